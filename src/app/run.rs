//! The life of a member that owns its process: it runs until a signal or its removal, and is
//! started again whenever the cluster rebuilds its directory.

use std::process::ExitCode;
use std::time::Duration;

use tracing::{error, info, warn};

use crate::app::tasks::memory;
use crate::config::Config;
use crate::net::listener::raise_descriptor_limit;
use crate::output::exit;
use crate::start::cause::Cause;
use crate::start::file_system::RealFileSystem;
use crate::start::{Identity, StartError, pod, security};

use super::host::Host;
use super::node::Node;
use super::remedies::Remedies;
use super::settings::{VERSIONS, write_memory_bytes};
use super::signals::Signals;
use super::starter::{Abort, Starter, Wait};
use super::tasks::fencing::{RETRY_NOTICE, StopReason, UnwrittenFence};

/// Runs a node until a signal stops it, or the cluster has removed it.
pub fn run(config: &Config) -> ExitCode {
    info!(
        version = VERSIONS.node,
        commit = crate::version::commit(),
        etcd_api = VERSIONS.server,
        node_id = (!config.node_id_is_auto).then(|| config.node_id.get()),
        name = config.node_name,
        "starting"
    );
    config.warnings.iter().for_each(|warning| warn!("{warning}"));
    memory::follow_limit(config, write_memory_bytes(config));
    raise_descriptor_limit(config.client_limits.connections);
    // Install the signal handlers early. Process 1 of a container ignores signals by default, so a
    // signal that arrives while the log is being read would otherwise be lost.
    let mut signals = match Signals::new() {
        Ok(signals) => signals,
        Err(error) => exit::fatal(exit::BUG, &format!("cannot install signal handlers: {error}")),
    };
    security::warn_of_open_ports(config);
    match Starter::new(config, Host::Process, &mut signals) {
        Ok(mut starter) => {
            if let Err(error) = run_member(&mut starter, &mut signals) {
                fatal(config, &starter.identity, &error);
            }
        }
        Err(Abort::Failed(error)) => fatal(config, &Identity::configured(config), &error),
        Err(Abort::Signalled(signal)) => info!(signal, "stopped before this node was a member"),
    }
    signals.close();
    ExitCode::from(exit::CLEAN)
}

/// Runs the member until it stops. Starts a new node whenever the data directory is rebuilt.
fn run_member(starter: &mut Starter, signals: &mut Signals) -> Result<(), StartError> {
    let config = starter.config;
    loop {
        let may_rebuild = true;
        let node = match starter.start(may_rebuild, signals) {
            Ok(node) => node,
            Err(Abort::Failed(error)) => return Err(error),
            Err(Abort::Signalled(signal)) => {
                info!(signal, "stopped before the cluster accepted this node");
                return Ok(());
            }
        };
        let record_service = || pod::record_service(&RealFileSystem, config);
        // Keep this wait outside of `info!`: the macro does not evaluate its arguments if the log
        // level is off.
        match signals.wait(node.stop_reason_after(record_service)) {
            Err(signal) => info!(signal, "stopping"),
            Ok(StopReason::Removed) => {
                info!("{}", Cause::Removed.explain(config));
                pod::record_removal(&RealFileSystem, config, starter.identity.node_id())?;
            }
            Ok(StopReason::Rebuild(fence)) => {
                starter.abandon(node, fence)?;
                continue;
            }
            // Exit without a graceful shutdown, because a fenced member must send nothing more.
            Ok(StopReason::Fenced(fence)) => {
                fatal(config, &starter.identity, &StartError::Fenced(fence))
            }
            Ok(StopReason::FenceUnwritten(unwritten)) => {
                exit_once_fenced(starter, node, unwritten, signals)
            }
        }
        node.stop(Duration::from_millis(config.shutdown_grace_ms));
        info!("stopped");
        return Ok(());
    }
}

/// Stops `node`, and exits when the disk has accepted the fence or a signal arrives.
fn exit_once_fenced(
    starter: &Starter,
    node: Node,
    unwritten: UnwrittenFence,
    signals: &mut Signals,
) -> ! {
    let message = Remedies::new(starter.config, &starter.identity).on_unwritten_fence(&unwritten);
    error!(
        error = unwritten.error,
        reason = unwritten.fence.reason.as_str(),
        "this member {RETRY_NOTICE}"
    );
    let _probes = starter.serve_probes_only(node).inspect_err(|error| {
        warn!(%error, "health probes get no response while this member writes its fence file");
    });
    match signals.wait(unwritten.retry_until_written()) {
        Ok(()) => fatal(starter.config, &starter.identity, &StartError::Fenced(unwritten.fence)),
        Err(_signal) => exit::fatal(exit::DISK, &message),
    }
}

fn fatal(config: &Config, identity: &Identity, error: &StartError) -> ! {
    let why = match error {
        StartError::Security(faults) => {
            let (others, last) = faults.rsplit_once('\n').unwrap_or(("", faults));
            others.lines().for_each(|fault| error!("{fault}"));
            last.to_owned()
        }
        _ => Remedies::new(config, identity).on_start(error),
    };
    exit::fatal(error.exit_code(), &why)
}
