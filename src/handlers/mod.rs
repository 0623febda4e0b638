//! The store's operations, independent of a protocol.
//!
//! Each operation validates the request, checks permissions (`auth`), reserves memory for the
//! response, waits for a read index or proposes a command, and returns a typed outcome (etcd:
//! `etcdserver/v3_server.go`). `api` converts requests and maps errors; the probes of `admin` use
//! the same reads.
//!
//! [`Server`] keeps only limits, revision timestamps and token renewals as its own state. Pending
//! requests are in `node`, and the semantics of commands are in `kv`.

mod alarm;
mod auth;
mod availability;
mod compactor;
mod concurrency;
mod corruption;
mod election;
mod error;
mod health;
mod kv;
mod lease;
mod lock;
mod maintenance;
mod members;
mod overview;
mod per_connection;
mod range_stream;
mod read;
mod response_memory;
mod revision_times;
mod usage;
mod watch;

use std::sync::Arc;
use std::time::Duration;

use crate::node::Handle;
use crate::raft::Term;

pub use auth::{Caller, Credentials, JwtOptions, Tokens};
pub(crate) use auth::{Password, PasswordWork, Passwords, ReadPermit, WatchOwner};
pub(crate) use compactor::Retention;
pub(crate) use concurrency::SESSION_TTL_S;
pub(crate) use corruption::Divergence;
pub(crate) use election::LeaderKey;
pub use error::Error;
pub(crate) use health::HealthMonitor;
pub(crate) use lease::lease_ttl_min_s;
pub(crate) use lease::{LEASE_TTL_MIN_S, LeaderCalls, LeaseAnswer, LeaseBatcher};
pub(crate) use maintenance::TransferCalls;
pub(crate) use members::{LostDirectory, Membership, NewMember, NotRegistered, Registered};
pub(crate) use overview::Outage;
pub(crate) use overview::{ClusterView, MemberView, Overview, PeerContact, PeerReports};
pub(crate) use range_stream::RangeChunk;
pub(crate) use read::STEP_KEYS;
pub use response_memory::ResponseMemory;
pub(crate) use response_memory::STALL_MAX;
pub(crate) use response_memory::{MESSAGE_BYTES_MAX, Outgoing, Reservation, STALL_TIMEOUT, Work};
pub(crate) use watch::WatchCounts;
pub use watch::{
    Hub, Kinds, NO_WATCH, SharedEvent, WatchLimits, WatchRequest, WatchResponse, WatchStream,
};

/// How often a watch with `progress_notify` receives a progress notification. It is etcd's default.
const WATCH_PROGRESS_INTERVAL: Duration = Duration::from_mins(10);

/// A token expires this long after its last use. This is etcd's default.
const TOKEN_TTL: Duration = Duration::from_mins(5);

/// The text of [`Error::ReplicaStale`].
pub(crate) const REPLICA_STALE: &str =
    "etcdserver: replica is further behind than RAFT_REPLICA_MAX_LAG";

/// The text of [`Error::NotReady`].
pub(crate) const NOT_READY: &str = "etcdserver: member is not ready";

/// The operations of one node. Clones share the state.
#[derive(Clone)]
pub struct Server {
    handle: Handle,
    has_node: bool,
    response_memory: ResponseMemory,
    watches: Hub,
    watch_progress_interval: Duration,
    abandoned: concurrency::Abandoned,
    queues: concurrency::Queues,
    leases: LeaseBatcher,
    health: HealthMonitor,
    lease_ttl_min_s: i64,
    tokens: Arc<Tokens>,
    passwords: Passwords,
    hashes: maintenance::KeptHashes,
    transfers: Option<Arc<dyn TransferCalls>>,
    overview: Option<Overview>,
    revision_times: revision_times::RevisionTimes,
    txn_ops_max: usize,
}

/// Identifies an open connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ConnectionId(pub usize);

/// How recent the data of a read has to be.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Consistency {
    /// The read sees the state that this member has applied, which may be stale.
    Serializable,
    /// The read sees all writes that were acknowledged before it began (Raft §6.4).
    Linearizable,
}

/// The result of an operation.
#[derive(Debug)]
pub struct Outcome<R> {
    /// The response.
    pub response: R,
    /// The term of the response, for its header.
    pub term: Term,
    /// Memory reserved for the response, released on drop. Small responses have no reservation.
    pub(crate) reservation: Option<Reservation>,
}

impl Server {
    /// Creates a server for the node behind `handle`. Its responses share `response_memory`.
    pub fn new(handle: Handle, response_memory: ResponseMemory) -> Self {
        let watches = Hub::new(handle.clone(), WatchLimits::default());
        let leases = LeaseBatcher::new(handle.clone(), None);
        let health = HealthMonitor::new(handle.without_store());
        Self {
            handle,
            has_node: true,
            response_memory,
            watches,
            watch_progress_interval: WATCH_PROGRESS_INTERVAL,
            abandoned: concurrency::Abandoned::default(),
            queues: concurrency::Queues::default(),
            leases,
            health,
            lease_ttl_min_s: LEASE_TTL_MIN_S,
            tokens: Arc::new(Tokens::signed(TOKEN_TTL)),
            passwords: Passwords::unattended(),
            hashes: maintenance::KeptHashes::default(),
            txn_ops_max: crate::kv::TXN_OPS_MAX,
            transfers: None,
            overview: None,
            revision_times: revision_times::RevisionTimes::default(),
        }
    }

    /// Sets the maximum number of operations in a transaction.
    #[must_use]
    pub(crate) fn with_txn_ops_max(self, txn_ops_max: usize) -> Self {
        Self { txn_ops_max, ..self }
    }

    /// Sets the cluster overview. The leader uses it to clear the alarm of a member that is down.
    #[must_use]
    pub(crate) fn with_overview(self, overview: Overview) -> Self {
        Self { overview: Some(overview), ..self }
    }

    /// Sets the time between progress notifications of a watch.
    #[must_use]
    pub(crate) fn with_progress_interval(self, watch_progress_interval: Duration) -> Self {
        Self { watch_progress_interval, ..self }
    }

    /// Sets the memory limit of all watches. Call this before [`watches`](Self::watches).
    #[must_use]
    pub(crate) fn with_watch_memory(self, memory_bytes: usize) -> Self {
        let limits = WatchLimits { memory_bytes, ..WatchLimits::default() };
        Self { watches: Hub::new(self.handle.clone(), limits), ..self }
    }

    /// The hub that delivers events to watches. The caller must spawn [`Hub::run`].
    pub fn watches(&self) -> &Hub {
        &self.watches
    }

    /// The monitor that notifies streams of health changes. The caller must spawn
    /// [`HealthMonitor::run`].
    pub fn health(&self) -> &HealthMonitor {
        &self.health
    }

    /// Opens a watch stream.
    ///
    /// # Errors
    ///
    /// [`Error::Request`] if the member is stopping, or if the client requires a leader and none
    /// was known for longer than an election takes.
    pub fn watch(&self, requires_leader: bool) -> Result<WatchStream, Error> {
        self.refuse_without_changes()?;
        if requires_leader && *self.health.leaderless().borrow() {
            self.require_leader()?;
        }
        WatchStream::open(self.watches.clone(), requires_leader, self.watch_progress_interval)
    }

    pub(crate) fn revision_times(&self) -> &revision_times::RevisionTimes {
        &self.revision_times
    }

    /// The handle of the local node.
    pub fn handle(&self) -> &Handle {
        &self.handle
    }

    /// The memory that responses share.
    pub(crate) fn response_memory(&self) -> &ResponseMemory {
        &self.response_memory
    }

    /// Waits until this member may serve a read with the given `consistency`.
    pub async fn wait_for(&self, consistency: Consistency) -> Result<(), Error> {
        self.wait_for_root().await?;
        self.refuse_when_halted()?;
        match consistency {
            Consistency::Serializable => self.refuse_without_recent_data()?,
            Consistency::Linearizable => {
                self.wait_for_start().await?;
                self.handle.read_index().await?;
            }
        }
        // Check for corruption last: after a restart, the alarm may be among the entries that were
        // applied during the wait.
        self.refuse_when_corrupt()
    }
}
