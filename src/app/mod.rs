//! Starts all threads and tasks of the process, and creates the channels between its modules. A
//! module may have further channels of its own.
//!
//! | thread | runs | receives | from |
//! |---|---|---|---|
//! | `consensus` | one-threaded runtime: driver, transport, peer port | events, bounded | all |
//! | `wal` | the persister | batches | driver, snapshotter |
//! | `spare` | allocates log segments in advance | jobs | persister |
//! | `free` | closes removed files, which frees their blocks | files, bounded | persister |
//! | `apply` | the applier | committed entries | driver |
//! | `snapshot` | the snapshotter | exports | applier |
//! | `responses` | sorts and frees long lists | work, bounded | clients |
//! | `passwords`, one for two cores | hashes passwords | work, bounded | clients |
//! | `clients` | runtime of the client port: gRPC and HTTP | sockets | clients |
//! | `handshakes`, for each port with TLS | TLS handshakes | sockets | new connections |
//! | `offer`, only before an import of etcd's data | the peer port | sockets | peers |
//! | `scrub` | searches the data directory for damage | – | – |
//! | `certificates` | reloads the files for TLS | – | – |
//! | `stop` | waits for the other threads when the node stops | – | – |
//! | `log` | writes the log to standard error | lines, bounded in bytes | all |
//! | `audit` | writes the audit log, if there is one | lines, bounded in bytes | clients |
//!
//! | task of `clients` | does |
//! |---|---|
//! | `read_batcher` | requests one read index for all reads that wait |
//! | `proposal_batcher` | passes commands that arrived together to the driver in one event |
//! | `reply_batcher` | replies to the callers of commands that were applied |
//! | `server::LeaseBatcher` | sends lease requests to the leader, in batches |
//! | `server::Hub` | delivers new events to the matching watches |
//! | `server::HealthMonitor` | notifies streams when this member's health changes, and when it shuts down |
//! | `keep_alarms`, `compare_data` | raises and clears alarms; compares the members' data |
//! | `compact_automatically` | compacts history, if that is configured |
//! | `Backups::run` | writes backups, if that is configured |
//! | `delete_abandoned_keys` | deletes the keys of clients that left a lock or an election |
//! | `ResponseMemory::cancel_stalled` | cancels responses that their clients do not read |
//! | `server::Overview` | collects the status of all members for the console |
//! | `tasks::load::sample` | samples the load from clients, for the console |
//! | `trace::Exporter` | sends traces of requests, if there is a collector |
//! | `publish`, `tasks::memory::give_back` | publishes this member's name and address; returns freed memory to the system |
//! | `create_root` | turns authentication on in a new cluster, if there is a root password |
//! | `tasks::metrics_port` | serves probes and metrics on a port of their own, if that is configured |
//! | `tasks::systemd::notify` | tells systemd that the member is ready, and that it stops |
//! | `tasks::preferred_leader::run` | asks for leadership, if that is configured |
//!
//! The tasks of `consensus` are those of the [transport](crate::transport), the `survey` of the
//! members' data directories, and one for each lease request of a peer, until that is answered.
//!
//! | channel | holds | bound | when full |
//! |---|---|---|---|
//! | client port → read batcher, proposal batcher | linearizable reads, commands | [`REQUESTS_MAX`](settings::REQUESTS_MAX) | `RESOURCE_EXHAUSTED` to the client |
//! | client port → lease task | keep-alives | 16384 | the client's stream waits |
//! | clients → driver | requests | [`REQUESTS_MAX`](settings::REQUESTS_MAX) | `RESOURCE_EXHAUSTED` to the client |
//! | clients → responses | lists to sort or free | [`RESPONSE_WORK_MAX`](serve::RESPONSE_WORK_MAX) | `clients` does it itself |
//! | clients → passwords | logins, new passwords | [`PASSWORDS_MAX`](authentication::PASSWORDS_MAX) | `RESOURCE_EXHAUSTED` to the client |
//! | transport → driver | messages | [`MESSAGES_MAX`](node::MESSAGES_MAX) | the peer's stream waits |
//! | peer port, transport → survey | reports of callers; rejections | [`QUEUE_MAX`](crate::tasks::survey::QUEUE_MAX) | `UNAVAILABLE` to the caller; the transport waits |
//! | threads → driver | completions | [`COMPLETIONS_MAX`](node::COMPLETIONS_MAX) | the thread waits |
//! | clients → exporter of traces | traced calls | 1024 | the trace is lost, and counted |
//! | applier, driver → reply batcher | outcomes of commands | the proposals that wait | – |
//! | applier → watches | the newest revision | one | the newest replaces it |
//! | watches → a client's stream | events | 1024, or 1 MiB | the stream reads history instead |
//! | driver → status | the newest status | one | the newest replaces it |
//! | persister → spare, applier → snapshotter → persister | one piece of work | one at a time | – |
//! | persister → free | removed files | [`REMOVED_MAX`](workers::REMOVED_MAX) | the persister frees the file |
//! | driver → persister, applier | batches | the core's windows of uncommitted and unapplied bytes | – |
//!
//! The consensus thread does no work for clients except to pass their requests on, so no load from
//! clients delays a heartbeat. The driver and the transport share a thread, so that messages do not
//! have to change threads.

mod advice;
mod authentication;
pub(crate) mod bridge;
pub(crate) mod host;
mod node;
mod peer_calls;
mod round_trips;
mod scrape;
pub(crate) mod serve;
pub(crate) mod settings;
mod stop;
pub(crate) mod supervisor;
mod unused;
mod workers;

use std::io;
use std::process::ExitCode;
use std::time::Duration;

use tokio::runtime::Runtime;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tracing::{error, info, warn};

use crate::api::health_client;
use crate::config::Config;
use crate::kv::Store;
use crate::net::dial::Dialer;
use crate::net::tls::Dialling;
use crate::node::survey::{FIRST_INDEX, Verdict};
use crate::storage::{Fence, FenceReason, RealDisk};

use crate::start::security::{self, Security};
use crate::start::{Bootstrap, Lost, fence};
use advice::Advice;
use host::Host;
use settings::VERSIONS;

pub use crate::cli::inspect::inspect;
pub use crate::process::{exit, log};
pub use crate::start::error::StartError;
pub use node::Node;

/// The version of this program and of the API that it serves, in one line.
pub fn version() -> String {
    format!("raft-node {} (serves the API of etcd {})", VERSIONS.node, VERSIONS.server)
}

/// Runs a node until a signal stops it, or the cluster has removed it.
pub fn run(config: &Config) -> ExitCode {
    info!(
        version = VERSIONS.node,
        etcd_api = VERSIONS.server,
        node_id = (!config.node_id_is_auto).then(|| config.node_id.get()),
        name = config.node_name,
        "starting"
    );
    config.warnings.iter().for_each(|warning| warn!("{warning}"));
    crate::tasks::memory::follow_limit(config);
    crate::net::listener::raise_descriptor_limit(config.client_limits.connections);
    // This comes early because process 1 of a container ignores signals by default, and one that
    // arrives while the log is read must not be lost.
    let mut signals = match Signals::new() {
        Ok(signals) => signals,
        Err(error) => exit::fatal(exit::BUG, &format!("signals cannot be received: {error}")),
    };
    security::warn_of_open_ports(config);
    let security = match Security::load(config, authentication::faults(config)) {
        Ok(security) => security,
        Err(error) => {
            let text = error.to_string();
            let (others, last) = text.rsplit_once('\n').unwrap_or(("", &text));
            others.lines().for_each(|fault| error!("{fault}"));
            exit::fatal(error.exit_code(), last)
        }
    };
    let config = &match signals.unless_signalled(crate::start::identify(config, &security)) {
        Ok(Ok(identified)) => identified,
        Ok(Err(error)) => fatal(config, &error),
        Err(signal) => {
            info!(signal, "stopped before this node was a member");
            signals.runtime.shutdown_background();
            return ExitCode::from(exit::CLEAN);
        }
    };
    let mut bootstrap = None;
    loop {
        let lost = match run_with_directory(config, &security, &mut signals, bootstrap.take()) {
            End::Stopped => break,
            End::DirectoryLost(lost) => lost,
        };
        let why = &lost.why;
        warn!("{why}. The other members are asked to take this one back with an empty directory");
        match signals.unless_signalled(Bootstrap::rejoin(config, &security, &lost)) {
            Ok(Ok(rejoined)) => bootstrap = Some(rejoined),
            Ok(Err(error)) => fatal(config, &error),
            Err(signal) => {
                info!(signal, "stopped before the cluster took this member back");
                break;
            }
        }
    }
    // Dropping it would wait until every name is resolved.
    signals.runtime.shutdown_background();
    ExitCode::from(exit::CLEAN)
}

/// Why a node has ended.
enum End {
    /// A signal stopped it, or it was removed from the cluster.
    Stopped,
    /// Its data directory is lost or damaged, and there are other members.
    DirectoryLost(Lost),
}

/// Runs a node until it stops or its data directory is lost.
fn run_with_directory(
    config: &Config,
    security: &Security,
    signals: &mut Signals,
    bootstrap: Option<Bootstrap>,
) -> End {
    let has_others = !config.other_members().is_empty();
    let lost = |error: &StartError| has_others && error.is_loss();
    let found_lost = |error: &StartError| {
        End::DirectoryLost(Lost { why: error.to_string(), is_empty: false, contacts: Vec::new() })
    };
    let found = async {
        match bootstrap {
            Some(bootstrap) => Ok(bootstrap),
            None => Bootstrap::find(config, security).await,
        }
    };
    let bootstrap = match signals.unless_signalled(found) {
        Ok(Ok(bootstrap)) => bootstrap,
        Ok(Err(StartError::Fenced(fence))) => return fenced(config, &fence),
        Ok(Err(error)) if lost(&error) => return found_lost(&error),
        Ok(Err(error)) => fatal(config, &error),
        Err(signal) => {
            info!(signal, "stopped before this node joined the cluster");
            return End::Stopped;
        }
    };
    let node = match Node::start_from(config, &bootstrap, security, &Host::Process) {
        Ok(node) => node,
        Err(error) if lost(&error) => return found_lost(&error),
        Err(error) => fatal(config, &error),
    };
    // The wait must not be an argument of the macro, which does not evaluate arguments if the log
    // level is off.
    match signals.unless_signalled(node.verdict()) {
        Err(signal) => info!(signal, "stopping"),
        Ok(Verdict::Removed) => info!("removed from the cluster: stopping"),
        Ok(Verdict::Fenced(mut fence)) => {
            if fence.reason.is_rebuilt() {
                let handle = node.handle().clone();
                node.abandon();
                // A client may have written since the verdict. Then the directory must stay.
                let is_unused = handle.status().last_index <= FIRST_INDEX
                    || handle.with_store(Store::is_unused);
                if fence.reason == FenceReason::Emptied && !is_unused {
                    fence.reason = FenceReason::Superseded;
                    let written =
                        RealDisk::open(&config.data_dir).and_then(|dir| fence.write(&dir));
                    written.unwrap_or_else(|error| fatal(config, &error.into()));
                }
            }
            return fenced(config, &fence);
        }
    }
    node.stop(Duration::from_millis(config.shutdown_grace_ms));
    info!("stopped");
    End::Stopped
}

fn fatal(config: &Config, error: &StartError) -> ! {
    exit::fatal(error.exit_code(), &Advice::new(config).on_start(error))
}

/// Has a fenced directory rebuilt, or ends the process. No orderly shutdown: this member must send
/// nothing more.
fn fenced(config: &Config, fence: &Fence) -> End {
    let why = fence::explain(config, fence);
    let contacts: Vec<_> = fence.contacts.iter().filter_map(|text| text.parse().ok()).collect();
    if !fence.reason.is_rebuilt() || (contacts.is_empty() && config.other_members().is_empty()) {
        exit::fatal(exit::DISK, &why);
    }
    End::DirectoryLost(Lost { why, is_empty: fence.reason == FenceReason::Emptied, contacts })
}

/// The signals that end a node.
struct Signals {
    runtime: Runtime,
    terminate: Signal,
    interrupt: Signal,
}

impl Signals {
    fn new() -> std::io::Result<Self> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let entered = runtime.enter();
        let terminate = signal(SignalKind::terminate())?;
        let interrupt = signal(SignalKind::interrupt())?;
        drop(entered);
        Ok(Self { runtime, terminate, interrupt })
    }

    /// The result of `work`, or the name of the signal that came first.
    fn unless_signalled<T>(&mut self, work: impl Future<Output = T>) -> Result<T, &'static str> {
        let Self { runtime, terminate, interrupt } = self;
        runtime.block_on(async {
            tokio::select! {
                _ = terminate.recv() => Err("SIGTERM"),
                _ = interrupt.recv() => Err("SIGINT"),
                done = work => Ok(done),
            }
        })
    }
}

/// The command `raft-node health`: asks the node with this configuration whether `service` is
/// healthy.
pub fn health(config: &Config, service: &str) -> ExitCode {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let answer = runtime.map_err(|error| error.to_string()).and_then(|runtime| {
        let tls = config.client_tls.as_ref().map(Dialling::itself);
        let dialer = tls.map_or_else(Dialer::plain, Dialer::secured);
        let itself = config.client_loopback();
        let asked = health_client::health(&dialer, &itself, service);
        runtime.block_on(asked).map_err(|error| error.to_string())
    });
    match answer {
        Ok(true) => {
            log::print(&mut io::stdout(), "SERVING");
            ExitCode::from(exit::CLEAN)
        }
        Ok(false) => {
            log::print(&mut io::stdout(), "NOT_SERVING");
            ExitCode::from(exit::UNHEALTHY)
        }
        Err(why) => {
            log::print(&mut io::stderr(), &why);
            ExitCode::from(exit::UNHEALTHY)
        }
    }
}
