//! The command `raft-node doctor`: prints the advice that the console shows.

use std::io;
use std::process::ExitCode;
use std::time::Duration;

use crate::admin::advice::{Advice, Diagnosis, Severity};
use crate::config::NodeConfig;
use crate::net::address::HostPort;
use crate::net::dial::{self, Dialer};
use crate::process::{exit, log};
use crate::start::fence;
use crate::storage::{self, Fence, RealDisk};

use super::neighbour::{Uses, beside, own_dialer};
use super::outcome::complain;

const TIMEOUT: Duration = Duration::from_secs(15);

/// Runs the command. Without an address it asks the member [`beside`] it.
pub(super) fn doctor(address: Option<&str>) -> ExitCode {
    let Some(address) = address else {
        return beside(Uses::ClientPort, |config| report(ask_own(config)));
    };
    match address.trim_start_matches("http://").trim_end_matches('/').parse() {
        Ok(address) => examine(&Dialer::plain(), &address),
        Err(_) => complain(exit::CONFIGURATION, ADDRESS_HINT),
    }
}

/// Prints the advice of the member at `address`.
pub(super) fn examine(dialer: &Dialer, address: &HostPort) -> ExitCode {
    report(ask(dialer, address))
}

fn report(answer: Result<Diagnosis, String>) -> ExitCode {
    match answer {
        Ok(diagnosis) => {
            log::print(&mut io::stdout(), &render(&diagnosis));
            ExitCode::from(if diagnosis.advice.is_empty() { exit::CLEAN } else { exit::UNHEALTHY })
        }
        Err(why) => complain(exit::UNHEALTHY, &why),
    }
}

const ADDRESS_HINT: &str = "Run `raft-node doctor` on a member's machine with that member's RAFT_* \
                            variables, which give its address (RAFT_CLIENT_LISTEN) and its TLS. \
                            Without TLS, `raft-node doctor HOST:PORT` asks any member.";

const REBUILD_HINT: &str = "CRITICAL  This member lacks its data, and only a quorum of the other \
                            members can rebuild it. If a majority has lost its data, see \"Loss of \
                            a majority\" in docs/recovery.md.";

fn ask_own(config: &NodeConfig) -> Result<Diagnosis, String> {
    ask(&own_dialer(config), &config.client_loopback())
        .map_err(|why| explain_fence(config).unwrap_or(why))
}

/// A fenced member has exited, so only its directory has the reason.
fn explain_fence(config: &NodeConfig) -> Option<String> {
    // Opening a data directory that does not exist would create it.
    let disk = config.data_dir.is_dir().then(|| RealDisk::open(&config.data_dir))?.ok()?;
    let found = Fence::read(&disk).ok()??;
    let why = fence::explain(config, storage::identity(&disk).ok()??.node_id, &found);
    if found.reason.is_rebuilt() {
        return Some(format!("{REBUILD_HINT}\n  {why}"));
    }
    Some(format!("CRITICAL  This member is fenced: {why}"))
}

fn ask(dialer: &Dialer, address: &HostPort) -> Result<Diagnosis, String> {
    let fetch =
        async { tokio::time::timeout(TIMEOUT, dialer.get(address, "/advice", TIMEOUT)).await? };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let body = runtime.and_then(|runtime| runtime.block_on(fetch)).map_err(|error| {
        format!(
            "{address} does not answer: {}. If a member should be there, the end of its log says \
             why it is not.\n{ADDRESS_HINT}",
            dial::describe(&error)
        )
    })?;
    serde_json::from_slice(&body).map_err(|_| {
        let start = body[..body.len().min(100)].escape_ascii();
        format!("{address} gives no advice, but \"{start}\". {ADDRESS_HINT}")
    })
}

fn render(Diagnosis { by, advice }: &Diagnosis) -> String {
    let mut lines = vec![match advice.len() {
        0 => format!("{by} sees nothing that needs attention."),
        1 => format!("{by} sees 1 condition that needs attention."),
        count => format!("{by} sees {count} conditions that need attention."),
    }];
    for Advice { severity, title, findings, effect, remedy, command, manual, .. } in advice {
        let severity = if *severity == Severity::Critical { "CRITICAL" } else { "WARNING" };
        lines.extend([String::new(), format!("{severity}  {title}")]);
        lines.extend(findings.iter().map(|finding| format!("  {}", finding.text)));
        lines.extend([
            format!("  Clients notice: {effect}"),
            format!("  What to do: {remedy}"),
            format!("    $ {command}"),
            format!("  See {manual}"),
        ]);
    }
    // Names and errors come from other machines, and must not control the terminal.
    lines.iter().map(|line| line.replace(char::is_control, " ")).collect::<Vec<_>>().join("\n")
}
