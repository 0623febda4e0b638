//! The command `raft-node health`: checks the health of one member, or of all members.

use std::process::ExitCode;

use futures_util::future::join_all;

use crate::api::admin::advice::{Diagnosis, Health, MemberHealth};
use crate::api::health_client::{self, HealthCheckError};
use crate::config::Config;
use crate::net::address::HostPort;
use crate::net::dial::ConnectionFailure;
use crate::output::exit;

use super::client::{Access, Connection, variable};
use super::doctor::with_diagnosis;
use super::local_member::{Uses, has_own_settings, own_dialer, runs_here, with_local_config};
use super::outcome::{block_on, complain, say};

/// Runs the health check. A local member takes precedence over `ETCDCTL_ENDPOINTS`, because a
/// container's probe must check its own member.
pub(super) fn run(service: &str, connection: &Connection) -> ExitCode {
    let is_remote = variable("ENDPOINTS").is_some() || connection.has_tls_or_discovery();
    let names_cluster = is_remote && !has_own_settings() && !runs_here();
    if connection.endpoints.is_empty() && !names_cluster {
        return with_local_config(Uses::ClientPort, |config| check_local(config, service));
    }
    match connection.access(None) {
        Ok(access) => check_all(&access, service),
        Err(why) => complain(exit::CONFIGURATION, &why),
    }
}

/// Asks one member about all members, and succeeds only if all of them are ready.
pub(super) fn run_for_cluster(connection: &Connection) -> ExitCode {
    with_diagnosis(connection, |Diagnosis { by, members, .. }| {
        // Replace control characters: names come from other machines, and could contain terminal
        // escapes.
        let printable = |text: String| text.replace(char::is_control, " ");
        for MemberHealth { name, health } in members {
            say(&printable(match health {
                Health::Serving => format!("{name} SERVING"),
                Health::NotServing => format!("{name} NOT_SERVING"),
                Health::Stopped => format!("{name} STOPPED"),
                Health::Unreachable => format!("{name} UNREACHABLE from {by}"),
                Health::Unknown => format!("{name} UNKNOWN: its report to {by} is late"),
            }));
        }
        let are_all_serving = members.iter().all(|member| member.health == Health::Serving);
        ExitCode::from(if are_all_serving { exit::CLEAN } else { exit::UNHEALTHY })
    })
}

fn check_local(config: &Config, service: &str) -> ExitCode {
    if config.client_listen.port() == 0 {
        let why = "RAFT_CLIENT_LISTEN must begin with a fixed TCP port for this command";
        return complain(exit::UNHEALTHY, why);
    }
    let (dialer, itself) = (own_dialer(config), config.client_loopback());
    match block_on(health_client::health(&dialer, &itself, service)) {
        Ok(answer) => ExitCode::from(report("", answer.map_err(|error| error.to_string()))),
        Err(code) => code,
    }
}

/// Succeeds only if every endpoint is healthy, as `etcdctl endpoint health` does.
fn check_all(access: &Access, service: &str) -> ExitCode {
    let check = async |address: &HostPort| {
        let cause = match health_client::health(&access.dialer, address, service).await {
            Ok(is_serving) => return report(&format!("{address} "), Ok(is_serving)),
            Err(HealthCheckError::Unreachable { source, .. }) => source.into(),
            Err(HealthCheckError::Refused { status, addr }) => {
                match std::error::Error::source(&status) {
                    Some(cause) => ConnectionFailure::new(cause),
                    None => {
                        return report(
                            "",
                            Err(HealthCheckError::Refused { status, addr }.to_string()),
                        );
                    }
                }
            }
        };
        report("", Err(access.unanswered(address, &cause).await.why))
    };
    match block_on(join_all(access.addresses.iter().map(check))) {
        Ok(codes) => ExitCode::from(codes.into_iter().max().unwrap_or(exit::UNHEALTHY)),
        Err(code) => code,
    }
}

fn report(label: &str, answer: Result<bool, String>) -> u8 {
    match &answer {
        Ok(true) => say(&format!("{label}SERVING")),
        Ok(false) => say(&format!("{label}NOT_SERVING")),
        Err(why) => _ = complain(exit::UNHEALTHY, why),
    }
    answer.ok().filter(|is_serving| *is_serving).map_or(exit::UNHEALTHY, |_| exit::CLEAN)
}
