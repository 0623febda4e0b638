//! What the lab has seen of its cluster, and of the traffic to that cluster.

use super::{Call, Change, Connection, InstanceId, Keys, Log, Ms, Watch};
use serde::Serialize;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

#[derive(Clone, Default)]
pub struct Etcd {
    /// The members' ids. Each is 0 until that member has answered.
    pub ids: Vec<u64>,
    /// For each member, when its role changed.
    pub lanes: Vec<Vec<(Ms, Role)>>,
    pub elections: Vec<Election>,
    /// The member that a quorum follows.
    pub leader: Option<usize>,
    /// The times in which the leader answered the lab's linearizable reads; disjoint, and in order.
    pub serving: Vec<Range<Ms>>,
    /// All changes of keys, in order.
    pub changes: Log<Change>,
    pub leases: BTreeSet<i64>,
    pub lease_ends: BTreeMap<i64, Ms>,

    /// The number of requests that each member has received since the latest fault began.
    pub requests: Vec<u64>,
    pub processes: Vec<Process>,
    /// For each client, its index in `processes`. A client is one user agent within one process.
    pub clients: BTreeMap<Arc<str>, usize>,
    /// The calls in flight, keyed by serial number. `open_watches` uses the same keys.
    pub open_calls: BTreeMap<u64, Call>,
    pub open_watches: BTreeMap<u64, Watch>,
    pub serial: u64,
    /// The finished calls, ordered by end time.
    pub calls: Log<Call>,
    pub watches: Log<Watch>,
    /// The connections that the proxy accepted while no member could serve them, by process.
    pub turned_away: Log<(usize, Range<Ms>)>,
    /// The times in which the proxy kept a new connection waiting for long.
    pub holds: Vec<Range<Ms>>,
    /// The TTL of each live lease, as last returned to a client.
    pub ttls_s: BTreeMap<i64, i64>,
    /// The prefixes under which clients queue for a lock or an election.
    pub queues: BTreeSet<Vec<u8>>,
    /// The keys that clients have ever watched.
    pub watched: BTreeSet<Keys>,
    /// The connection and time of each HTTP/2 ping that a client sent during a `silent` fault.
    pub pings: BTreeSet<(Connection, Ms)>,
    /// The digests of the writes whose responses the active `lose-reply` fault has dropped.
    pub lost_replies: BTreeSet<u64>,
    /// For each fault id, the digests of the writes that the fault dropped before they reached a
    /// member.
    pub lost_requests: BTreeMap<usize, BTreeSet<u64>>,
}

impl Etcd {
    pub fn next_serial(&mut self) -> u64 {
        self.serial += 1;
        self.serial
    }

    /// Each role that `member` has had until `now`, with the time span of that role.
    pub fn periods(&self, member: usize, now: Ms) -> impl Iterator<Item = (Role, Range<Ms>)> {
        let lane = &self.lanes[member];
        let ends = lane.iter().skip(1).map(|(at, _)| *at).chain([now]);
        lane.iter().zip(ends).map(|((from, role), to)| (*role, *from..to))
    }
}

/// A local process of the application. All callers on one remote host, or in one life of a
/// container, count as one process.
#[derive(Clone, Debug, Default)]
pub struct Process {
    /// The program's or container's name with the process id, or else the IP address.
    pub name: String,
    pub program: String,
    pub pid: Option<i32>,
    pub instance: Option<InstanceId>,
    /// The time of the process's first connection.
    pub began: Ms,
    pub ended: Option<Ms>,
    /// For each member, the open connections.
    pub connections: Vec<u32>,
    /// The maximum number of connections at one time.
    pub connections_peak: u32,
}

/// A member's state, named as in the console.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Role {
    Leader,
    Follower,
    Leaderless,
    Unreachable,
}

#[derive(Clone, Debug, Serialize)]
pub struct Election {
    pub at_ms: Ms,
    pub leader: String,
    pub term: u64,
}
