//! The command `raft-node doctor`: prints the advice that the console shows.

use std::io;
use std::process::ExitCode;
use std::time::Duration;

use crate::api::admin::advice::{Advice, Diagnosis, Severity};
use crate::config::Config;
use crate::net::address::HostPort;
use crate::net::dial::{ConnectionFailure, Dialer};
use crate::output::{exit, log};
use crate::start::cause::Cause;
use crate::start::description::Description;
use crate::start::directory::Directory;
use crate::start::file_system::RealFileSystem;
use crate::start::refusal;

use super::client::{Access, Connection, StepFailure, variable};
use super::local_member::{Uses, has_own_settings, own_dialer, runs_here, with_local_config};
use super::outcome::{block_on, complain};

const TIMEOUT: Duration = Duration::from_secs(15);

/// Which severities of advice make a command exit with an error.
#[derive(Clone, Copy, Debug)]
pub(super) enum Failing {
    Any,
    Critical,
}

impl Failing {
    fn covers(self, severity: Severity) -> bool {
        matches!(self, Self::Any) || severity == Severity::Critical
    }
}

pub(super) fn doctor(address: Option<String>, mut connection: Connection) -> ExitCode {
    connection.endpoints.extend(address);
    with_diagnosis(&connection, |diagnosis| report(diagnosis, Failing::Any))
}

/// Prints the advice of the first member that answers.
pub(super) fn examine(access: &Access, failing: Failing) -> ExitCode {
    ask_first(access).map_or_else(|code| code, |diagnosis| report(&diagnosis, failing))
}

/// Fetches one member's diagnosis, and passes it to `show`. Asks the local member, unless flags or
/// variables name a cluster.
pub(super) fn with_diagnosis(
    connection: &Connection,
    show: impl FnOnce(&Diagnosis) -> ExitCode,
) -> ExitCode {
    let names_cluster = !has_own_settings()
        && (variable("ENDPOINTS").is_some() || (connection.has_tls_or_discovery() && !runs_here()));
    if connection.endpoints.is_empty() && !names_cluster {
        return with_local_config(Uses::ClientPort, |config| match ask_local(config) {
            Ok(diagnosis) => show(&diagnosis),
            Err(why) => complain(exit::UNHEALTHY, &why),
        });
    }
    match connection.access(None) {
        Ok(access) => ask_first(&access).map_or_else(|code| code, |diagnosis| show(&diagnosis)),
        Err(why) => complain(exit::CONFIGURATION, &format!("{why}. {ADDRESS_HINT}")),
    }
}

/// Returns the diagnosis of the first member that responds. On failure, prints the reason and
/// returns the exit code.
fn ask_first(access: &Access) -> Result<Diagnosis, ExitCode> {
    let asked = access.first(async |address| match ask(&access.dialer, address).await {
        Ok(diagnosis) => diagnosis.map_err(|why| StepFailure { why, is_lasting: false }),
        Err(cause) => Err(access.unanswered(address, &cause).await),
    });
    block_on(asked)?.map_err(|failure| complain(exit::UNHEALTHY, &failure.why))
}

fn report(diagnosis: &Diagnosis, failing: Failing) -> ExitCode {
    log::print(&mut io::stdout(), &render(diagnosis));
    let fails = diagnosis.advice.iter().any(|advice| failing.covers(advice.severity));
    ExitCode::from(if fails { exit::UNHEALTHY } else { exit::CLEAN })
}

const ADDRESS_HINT: &str = "Run `raft-node doctor` on a member's machine with that member's RAFT_* \
                            variables, which give its address (RAFT_CLIENT_LISTEN) and its TLS. \
                            `raft-node doctor HOST:PORT` asks any member.";

const REBUILD_HINT: &str = "CRITICAL  This member lacks its data, and does not run. If its cluster \
                            has refused it, the last line of its log names the steps. Otherwise \
                            start it: only a quorum of the other members can rebuild it.";

fn ask_local(config: &Config) -> Result<Diagnosis, String> {
    let address = config.client_loopback();
    let asked = block_on(ask(&own_dialer(config), &address));
    let asked = asked.map_err(|_| "could not start the async runtime")?;
    let asked = asked.unwrap_or_else(|cause| {
        Err(format!(
            "{address} does not answer: {cause}. If a member should be there, the end of its log \
             says why it is not running.\n{ADDRESS_HINT}"
        ))
    });
    asked.map_err(|why| explain_fence(config).unwrap_or_else(|| with_refusal(config, &why)))
}

/// Explains the local member's fence, if it has one. Reads the data directory, because a fenced
/// member has exited.
fn explain_fence(config: &Config) -> Option<String> {
    let Directory { fence, owner, .. } = Directory::at(&RealFileSystem, &config.data_dir).ok()?;
    let is_rebuilt = fence.as_ref()?.reason.is_rebuilt();
    let why = Cause::Fenced(owner?.node_id, fence?).explain(config);
    if is_rebuilt {
        return Some(format!("{REBUILD_HINT}\n  {why}"));
    }
    Some(format!("CRITICAL  This member is fenced: {why}"))
}

/// Extends the error `why` with the reason for which the local member would refuse to start, or
/// else with a pointer to its log.
fn with_refusal(config: &Config, why: &str) -> String {
    match Description::read(&RealFileSystem, config).ok().and_then(|held| refusal(config, held)) {
        Some(cause) => format!(
            "{why}\nCRITICAL  A member with these variables does not start: {}",
            cause.explain(config)
        ),
        None => {
            format!("{why}\nIf the member has exited, the last line of its log names the cause.")
        }
    }
}

/// Fetches the diagnosis from `address`. The outer error is a failed request, the inner error an
/// invalid response.
async fn ask(
    dialer: &Dialer,
    address: &HostPort,
) -> Result<Result<Diagnosis, String>, ConnectionFailure> {
    let response = dialer.get(address, "/advice", TIMEOUT).await;
    let body = response.map_err(|error| ConnectionFailure::new(&error))?.into_body();
    if body.starts_with(b"This port speaks TLS") {
        return Err("the port requires TLS and refuses plain text".to_owned().into());
    }
    Ok(serde_json::from_slice(&body).map_err(|_| {
        let start = body[..body.len().min(100)].trim_ascii_end().escape_ascii();
        format!("{address} answered with \"{start}\" instead of advice. {ADDRESS_HINT}")
    }))
}

fn render(Diagnosis { by, advice, .. }: &Diagnosis) -> String {
    let mut lines = vec![match advice.len() {
        0 => format!("{by} sees nothing that needs attention."),
        1 => format!("{by} sees 1 condition that needs attention."),
        count => format!("{by} sees {count} conditions that need attention."),
    }];
    for Advice { severity, title, findings, effect, remedy, command, manual, .. } in advice {
        let severity = if *severity == Severity::Critical { "CRITICAL" } else { "WARNING" };
        lines.extend([String::new(), format!("{severity}  {title}")]);
        lines.extend(findings.iter().map(|finding| format!("  {}", finding.text)));
        lines.extend([format!("  Clients notice: {effect}"), format!("  What to do: {remedy}")]);
        lines.extend((!command.is_empty()).then(|| format!("    $ {command}")));
        lines.push(format!("  See {manual}"));
    }
    // Replace control characters: names and errors come from other machines, and could contain
    // terminal escapes.
    lines.iter().map(|line| line.replace(char::is_control, " ")).collect::<Vec<_>>().join("\n")
}
