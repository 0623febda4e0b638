//! What the lab has seen: of the cluster by its own connections, and of clients on the wire.

use super::fault::{Fault, Kind, Ms};
use serde::Serialize;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Instant, SystemTime};
use tokio::sync::watch;

/// Bounds the calls, watches, events and changes of a run.
const BYTES_MAX: usize = 512 << 20;

const TOO_MUCH: &str = "the traffic outgrew the lab's record of 512 MiB: lower the load";

/// The state that all tasks of a lab share.
pub struct Stage {
    began: Instant,
    /// The number of members.
    pub size: usize,
    /// The number of those that vote. They come first, and the others are replicas.
    pub voters: usize,
    pub active: watch::Sender<Vec<Fault>>,
    /// Whether each member accepts connections.
    pub listening: watch::Sender<Vec<bool>>,
    record: Mutex<Record>,
}

impl Stage {
    pub fn new(voters: usize, replicas: usize, is_judged: bool) -> Self {
        let size = voters + replicas;
        let record = Record {
            is_judged,
            began: Some(SystemTime::now()),
            ids: vec![0; size],
            lanes: vec![Vec::new(); size],
            requests: vec![0; size],
            open_watches: vec![0; size],
            ..Record::default()
        };
        Self {
            began: Instant::now(),
            size,
            voters,
            active: watch::Sender::new(Vec::new()),
            listening: watch::Sender::new(vec![false; size]),
            record: Mutex::new(record),
        }
    }

    pub fn now(&self) -> Ms {
        self.began.elapsed().as_millis() as Ms
    }

    pub fn record(&self) -> MutexGuard<'_, Record> {
        self.record.lock().expect("nothing panics with this lock")
    }

    pub fn is_active(&self, kind: Kind, member: usize) -> bool {
        self.active.borrow().iter().any(|fault| fault.kind == kind && fault.concerns(member))
    }
}

#[derive(Default)]
pub struct Record {
    /// Only a lab that gives a verdict keeps calls, watches and changes.
    pub is_judged: bool,
    /// The wall clock at the time 0.
    pub began: Option<SystemTime>,
    /// In the order of their beginnings. A fault's id is its index.
    pub faults: Vec<Fault>,
    pub course: Course,

    /// The members' ids, once they have answered.
    pub ids: Vec<u64>,
    /// For each member, when its role changed.
    pub lanes: Vec<Vec<(Ms, Role)>>,
    pub elections: Vec<Election>,
    /// The member that a quorum follows.
    pub leader: Option<usize>,
    /// The times in which the leader answered the lab's linearizable reads; disjoint, and in order.
    pub serving: Vec<Range<Ms>>,
    /// All changes of keys, in order.
    pub changes: Vec<Change>,
    pub leases: BTreeSet<i64>,
    pub lease_ends: BTreeMap<i64, Ms>,

    /// For each member, the requests since the last fault.
    pub requests: Vec<u64>,
    pub open_watches: Vec<u64>,
    /// In the order of their ends.
    pub calls: Vec<Call>,
    pub watches: Vec<Watch>,
    /// The time to live of each lease that a client has been told of, until the lease ends.
    pub ttls_s: BTreeMap<i64, i64>,
    /// The prefixes under which clients queue for a lock or an election.
    pub queues: BTreeSet<Vec<u8>>,
    /// The keys that clients have ever watched.
    pub watched: BTreeSet<Keys>,
    /// When the client of a silent connection sent a ping.
    pub pings: BTreeSet<(Connection, Ms)>,
    pub connections: u64,
    /// The writes whose replies the present fault has dropped.
    pub lost_replies: BTreeSet<u64>,
    /// Why the record is incomplete, and so proves nothing.
    pub blind_spot: Option<&'static str>,
    pub bytes: usize,
    /// When the faults were over, or the run was cut short; 0 until then.
    pub end: Ms,
}

/// What became of the command and the schedule of a run.
#[derive(Default)]
pub struct Course {
    /// The number of faults in the schedule.
    pub planned: usize,
    /// The faults of the scenario that the members do not survive.
    pub omitted: Vec<Kind>,
    /// When the command had exited with 0, and was started again.
    pub restarts: Vec<Ms>,
    /// How the command, `--ready` or `--verify` failed.
    pub failure: Option<String>,
    /// Why the lab could not go on.
    pub obstacle: Option<String>,
    pub notes: Vec<String>,
}

impl Record {
    /// Whether something of this size is to be kept. If so, it counts towards the bound.
    pub fn admits(&mut self, bytes: usize) -> bool {
        if self.is_judged {
            self.bytes += bytes;
        }
        if self.bytes > BYTES_MAX {
            self.go_blind(TOO_MUCH);
        }
        self.is_judged && self.bytes <= BYTES_MAX
    }

    /// What happens after the end of a run is not judged, and so hides nothing.
    pub fn go_blind(&mut self, why: &'static str) {
        if self.end == 0 {
            self.blind_spot.get_or_insert(why);
        }
    }

    pub fn add_call(&mut self, call: Call) {
        let reads: usize = call.reads.iter().map(Keys::bytes).sum();
        let is_late = self.end != 0 && call.sent >= self.end;
        if !is_late && self.admits(size_of::<Call>() + call.client.len() + call.key.len() + reads) {
            self.calls.push(call);
        }
    }

    /// The roles of `member` until `now`.
    pub fn periods(&self, member: usize, now: Ms) -> impl Iterator<Item = (Role, Range<Ms>)> {
        let lane = &self.lanes[member];
        let ends = lane.iter().skip(1).map(|(at, _)| *at).chain([now]);
        lane.iter().zip(ends).map(|((from, role), to)| (*role, *from..to))
    }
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

#[derive(Clone, Debug, Default)]
pub struct Change {
    /// When the lab learned of it.
    pub at: Ms,
    pub revision: i64,
    pub key: Vec<u8>,
    pub is_delete: bool,
    /// The lease of a put, or 0.
    pub lease: i64,
}

/// The number of an HTTP/2 connection. In HTTP/1, a connection says little about who calls.
pub type Connection = u64;

/// A key, or a range as etcd's requests give it.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Keys {
    pub key: Vec<u8>,
    pub end: Vec<u8>,
}

impl Keys {
    pub fn new(key: &[u8], end: &[u8]) -> Self {
        Self { key: key.to_vec(), end: end.to_vec() }
    }

    pub fn contains(&self, key: &[u8]) -> bool {
        match &self.end[..] {
            [] => key == self.key,
            [0] => key >= &self.key[..],
            end => key >= &self.key[..] && key < end,
        }
    }

    pub fn bytes(&self) -> usize {
        size_of::<Self>() + self.key.len() + self.end.len()
    }
}

/// The part of `key` up to its last slash.
pub fn directory(key: &[u8]) -> &[u8] {
    &key[..key.iter().rposition(|byte| *byte == b'/').map_or(0, |at| at + 1)]
}

/// The methods that the lab records. Others, such as `Lock`, may rightly take any time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Method {
    #[default]
    Range,
    RangeStream,
    Put,
    Delete,
    Txn,
    Grant,
    Revoke,
    KeepAlive,
    Watch,
}

impl Method {
    /// As in etcd's API.
    pub fn name(self) -> &'static str {
        match self {
            Self::Range => "Range",
            Self::RangeStream => "RangeStream",
            Self::Put => "Put",
            Self::Delete => "DeleteRange",
            Self::Txn => "Txn",
            Self::Grant => "LeaseGrant",
            Self::Revoke => "LeaseRevoke",
            Self::KeepAlive => "LeaseKeepAlive",
            Self::Watch => "Watch",
        }
    }
}

/// How a call or a watch ended.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Ending {
    Answered,
    /// By an error that a healthy cluster gives too.
    Refused,
    /// By an error of an unhealthy member, or a broken connection.
    #[default]
    Failed,
    /// By the client, or by its deadline.
    Cancelled,
    /// The write was applied, and the lab dropped the reply.
    ReplyLost,
    /// The history that the watch needs is gone.
    Compacted,
}

/// A request and its response. A stream has one for each keep-alive, and each creation of a watch.
#[derive(Clone, Debug, Default)]
pub struct Call {
    /// The user agent and the address.
    pub client: Arc<str>,
    pub connection: Option<Connection>,
    pub member: usize,
    pub method: Method,
    /// The key that the request writes, or else the first that it reads.
    pub key: Vec<u8>,
    pub sent: Ms,
    pub ended: Ms,
    pub ending: Ending,
    /// That of the response, or the earlier one at which the keys were read.
    pub revision: i64,
    /// The keys whose state the response has told the client.
    pub reads: Vec<Keys>,
    /// The request lets the member answer from its own state.
    pub is_serializable: bool,
    pub write: Option<Write>,
    pub lease: i64,
    pub ttl_s: i64,
    /// The stream of this keep-alive has carried an earlier one.
    pub is_streamed: bool,
}

#[derive(Clone, Copy, Debug, Default)]
pub struct Write {
    /// A hash of the request.
    pub digest: u64,
    /// A hash of the key and the value without their digits, which tells writers apart.
    pub shape: u64,
    /// The write depends on a comparison.
    pub is_guarded: bool,
    pub is_delete: bool,
}

impl Call {
    pub fn is_served(&self) -> bool {
        matches!(self.ending, Ending::Answered | Ending::Refused)
    }

    pub fn is_unary(&self) -> bool {
        !matches!(self.method, Method::KeepAlive | Method::Watch)
    }

    /// The write, if it was applied without a comparison, and to a key without a lease.
    pub fn plain_write(&self) -> Option<Write> {
        let is_applied = matches!(self.ending, Ending::Answered | Ending::ReplyLost);
        self.write.filter(|write| is_applied && !write.is_guarded && self.lease == 0)
    }
}

#[derive(Clone, Debug, Default)]
pub struct Watch {
    pub client: Arc<str>,
    pub connection: Option<Connection>,
    pub member: usize,
    pub keys: Keys,
    pub omits_puts: bool,
    pub omits_deletes: bool,
    pub names_revision: bool,
    /// The first revision that the watch covers, once that is known.
    pub first: i64,
    pub requested: Ms,
    pub created: Option<Ms>,
    pub ended: Ms,
    pub ending: Ending,
    /// The revisions whose events were passed to the client, in order, and when.
    pub delivered: Vec<(i64, Ms)>,
}

impl Watch {
    pub fn wants(&self, change: &Change) -> bool {
        !if change.is_delete { self.omits_deletes } else { self.omits_puts }
    }

    /// The revision from which the watch has to be resumed.
    pub fn position(&self) -> i64 {
        self.delivered.last().map_or(self.first, |(revision, _)| revision + 1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn record_stops_at_its_bound() {
        let mut record = Record { is_judged: true, bytes: BYTES_MAX - 1000, ..Record::default() };
        record.add_call(Call::default());
        assert_eq!((record.calls.len(), record.blind_spot), (1, None));
        record.add_call(Call { key: vec![0; 1000], ..Call::default() });
        assert_eq!((record.calls.len(), record.blind_spot), (1, Some(TOO_MUCH)));
    }
}
