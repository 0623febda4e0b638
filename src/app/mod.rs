//! Starts all threads and tasks of the process, and creates the channels between its modules. A
//! module may have further channels of its own.
//!
//! `starter` has the one sequence that starts a member, and `stop` the one that ends it. `run` uses
//! them for the binary, and `supervisor` for an embedded member.
//!
//! | thread | runs | receives | from |
//! |---|---|---|---|
//! | `consensus` | one-threaded runtime: driver, transport, peer port | events, bounded | all |
//! | `relief` | the runtime of `consensus`, while that thread waits for the disk | – | – |
//! | `wal` | the persister | batches | driver, snapshotter |
//! | `spare` | allocates log segments in advance | jobs | persister |
//! | `free` | closes removed files, which frees their blocks | files, bounded | persister |
//! | `apply` | the applier | committed entries | driver |
//! | `snapshot` | the snapshotter | exports | applier |
//! | `responses` | sorts and frees long lists | work, bounded | clients |
//! | `passwords`, one for two cores | hashes passwords | work, bounded | clients |
//! | `clients` | runtime of the client port: gRPC and HTTP | sockets | clients |
//! | `handshakes`, for each port with TLS | TLS handshakes | sockets | new connections |
//! | `early-server`, while a start waits | the client port: probes, advice, the console | sockets | clients |
//! | `early-port`, while an import or an empty pod waits | the peer port | sockets | peers |
//! | `archive`, if that is on | the archive's uploader | applied entries, in a ring buffer | applier |
//! | `loading`, `memory`, under a memory limit | watch the memory during and after the start | – | – |
//! | `scrub` | searches the data directory for damage | – | – |
//! | `certificates` | reloads the files for TLS | – | – |
//! | `stop` | waits for the other threads when the node stops | – | – |
//! | `log`, for each output | writes the log | lines, bounded in bytes | all |
//! | `audit` | writes the audit log, if there is one | lines, bounded in bytes | clients |
//!
//! | task of `clients` | does |
//! |---|---|
//! | `read_batcher` | requests one read index for all reads that wait |
//! | `proposal_batcher` | passes commands that arrived together to the driver in one event |
//! | `reply_batcher` | replies to the callers of commands that were applied |
//! | `handlers::LeaseBatcher` | sends lease requests to the leader, in batches |
//! | `handlers::Hub` | delivers new events to the matching watches |
//! | `handlers::HealthMonitor` | notifies streams when this member's health changes, and when it shuts down |
//! | `api::Forwarder` | keeps a tunnel to a ready voter while this member cannot serve; each forwarded call has a task at both ends |
//! | `keep_alarms`, `corruption` | raises and clears alarms, and bounds held history; compares the members' data |
//! | `compact_and_report` | compacts history, if that is configured |
//! | `Backups::run` | writes backups, if that is configured |
//! | `delete_abandoned_keys` | deletes the keys of clients that left a lock or an election |
//! | `ResponseMemory::cancel_stalled` | cancels responses that their clients do not read |
//! | `handlers::Overview` | collects the status of all members for the console |
//! | `tasks::load::sample` | samples the load from clients, for the console |
//! | `trace::Exporter` | sends traces of requests, if there is a collector |
//! | `publish`, `tasks::memory::purge_periodically` | publishes this member's name and address; returns freed memory to the system |
//! | `keep_authentication_on` | turns authentication on, if there is a root password |
//! | `tasks::metrics_port` | serves probes and metrics on a port of their own, if that is configured |
//! | `tasks::size::follow` | in a pod, removes the surplus members after a scale-down |
//! | `tasks::stale_files` | retires etcd's files once the imported store has changed |
//! | `tasks::readiness::announce` | logs that the member is ready; notifies systemd of readiness and shutdown |
//! | `tasks::preferred_leader::run` | asks for leadership, if that is configured |
//!
//! The `consensus` thread runs the tasks of the [transport](crate::transport), the `survey` of the
//! members' data directories, and one task for each pending lease request of a peer.
//!
//! | channel | holds | bound | when full |
//! |---|---|---|---|
//! | client port → read batcher, proposal batcher | linearizable reads, commands | [`REQUESTS_MAX`](settings::REQUESTS_MAX) | `RESOURCE_EXHAUSTED` to the client |
//! | client port → lease task | keep-alives | 16384 | the client's stream waits |
//! | clients → driver | requests | [`REQUESTS_MAX`](settings::REQUESTS_MAX) | `RESOURCE_EXHAUSTED` to the client |
//! | clients → responses | lists to sort or free | [`RESPONSE_WORK_MAX`](serve::RESPONSE_WORK_MAX) | `clients` does it itself |
//! | clients → passwords | logins, new passwords | [`PASSWORDS_MAX`](authentication::PASSWORDS_MAX) | `RESOURCE_EXHAUSTED` to the client |
//! | transport → driver | messages | [`MESSAGES_MAX`](node::MESSAGES_MAX) | the peer's stream waits |
//! | peer port, transport → survey | reports of callers; rejections | [`QUEUE_MAX`](crate::app::tasks::survey::QUEUE_MAX) | `UNAVAILABLE` to the caller; the transport waits |
//! | peer port → client port | tunnels of other members | [`TUNNELS_MAX`](node::TUNNELS_MAX) | the other member dials again |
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

mod acceptance;
mod authentication;
mod bridge;
mod check;
mod corruption;
mod early_server;
mod host;
mod node;
mod peer_calls;
mod remedies;
mod round_trips;
mod run;
mod scrape;
mod serve;
mod settings;
mod signals;
mod snapshots;
mod starter;
mod stop;
mod supervisor;
mod tasks;
mod unused;
mod workers;

pub use check::check;
pub use run::run;
pub(crate) use stop::Shutdown;
pub(crate) use supervisor::{GRACEFUL, Presence, State, Supervisor};
