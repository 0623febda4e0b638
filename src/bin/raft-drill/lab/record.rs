//! What the lab has seen: of the cluster by its own connections, and of clients on the wire.

use super::fault::{Fault, Kind, Ms};
use super::finding::Finding;
use super::secrets::Secrets;
use super::traffic::{Call, Change, Connection, Keys, Watch};
use serde::Serialize;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Range;
use std::sync::Arc;
use std::time::SystemTime;

/// Bounds the calls, watches, events and changes of a run.
const BYTES_MAX: usize = 512 << 20;

const TOO_MUCH: &str = "the traffic outgrew the lab's record of 512 MiB: lower the load";

/// The client's name for the lab's own load and for `--ready`, whose calls are not recorded.
pub const LAB: &str = "the lab";

#[derive(Clone, Default)]
pub struct Record {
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
    pub processes: Vec<Process>,
    /// The process of each client. A client is the part of a process with one user agent.
    pub clients: BTreeMap<Arc<str>, usize>,
    /// The process group of `--ready`.
    pub probe: Option<i32>,
    /// The calls that have no response yet, and the watches that have not ended, by a serial
    /// number.
    pub open_calls: BTreeMap<u64, Call>,
    pub open_watches: BTreeMap<u64, Watch>,
    pub serial: u64,
    /// In the order of their ends.
    pub calls: Vec<Call>,
    pub watches: Vec<Watch>,
    /// The connections that the proxy accepted while no member could serve them, by process.
    pub turned_away: Vec<(usize, Range<Ms>)>,
    /// The latest lines of the application's output.
    pub output: VecDeque<(Ms, Arc<str>)>,
    pub secrets: Secrets,
    /// The time to live of each lease that a client has been told of, until the lease ends.
    pub ttls_s: BTreeMap<i64, i64>,
    /// The prefixes under which clients queue for a lock or an election.
    pub queues: BTreeSet<Vec<u8>>,
    /// The keys that clients have ever watched.
    pub watched: BTreeSet<Keys>,
    /// When the client of a silent connection sent a ping.
    pub pings: BTreeSet<(Connection, Ms)>,
    /// The writes whose replies the present fault has dropped.
    pub lost_replies: BTreeSet<u64>,
    /// Why the record is incomplete, and so proves nothing.
    pub blind_spot: Option<&'static str>,
    pub bytes: usize,
    /// When the faults were over, or the run was cut short; 0 until then.
    pub end: Ms,
}

/// What became of the command and the schedule of a run.
#[derive(Clone, Default)]
pub struct Course {
    /// The number of faults in the schedule.
    pub planned: usize,
    /// The faults of the scenario that this lab cannot play, and why.
    pub omitted: Vec<(Kind, &'static str)>,
    pub needs_login: bool,
    /// The lab changes the watched keys, and has held that back until the first fault.
    pub changes_watched: bool,
    /// When the command had exited, and was started again.
    pub restarts: Vec<Ms>,
    /// Those of the `restarts` that followed a failure.
    pub crashes: Vec<Ms>,
    /// How often `--ready` was asked after a fault.
    pub ready_checks: usize,
    /// What was proved before the next fault began, which may have healed it.
    pub findings: Vec<Finding>,
    /// How the command, `--ready` or `--verify` failed.
    pub failure: Option<String>,
    /// Why the lab could not go on.
    pub obstacle: Option<String>,
    pub notes: Vec<String>,
}

/// A process of the application, or all that call from one other host.
#[derive(Clone, Debug, Default)]
pub struct Process {
    /// The program and its process id, or the address.
    pub name: String,
    pub program: String,
    pub pid: Option<i32>,
    /// The time of its first connection.
    pub began: Ms,
    pub ended: Option<Ms>,
    /// For each member, the open connections.
    pub connections: Vec<u32>,
    /// The maximum number of connections at one time.
    pub connections_peak: u32,
}

impl Record {
    /// Whether something of this size is to be kept. If so, it counts towards the bound.
    pub fn admits(&mut self, bytes: usize) -> bool {
        self.bytes += bytes;
        if self.bytes > BYTES_MAX {
            self.go_blind(TOO_MUCH);
        }
        self.bytes <= BYTES_MAX
    }

    pub fn next_serial(&mut self) -> u64 {
        self.serial += 1;
        self.serial
    }

    pub fn process_of(&self, client: &str) -> Option<&Process> {
        self.clients.get(client).map(|at| &self.processes[*at])
    }

    /// Ends the run `now`, with all calls and watches that are still open.
    pub fn close(&mut self, now: Ms) {
        if self.end == 0 {
            self.end = now;
        }
        for call in std::mem::take(&mut self.open_calls).into_values() {
            self.add_call(Call { ended: now, ..call });
        }
        for watch in std::mem::take(&mut self.open_watches).into_values() {
            self.add_watch(Watch { ended: now, ..watch });
        }
    }

    /// What happens after the end of a run is not judged, and so hides nothing.
    pub fn go_blind(&mut self, why: &'static str) {
        if self.end == 0 {
            self.blind_spot.get_or_insert(why);
        }
    }

    /// A connection with the wrong choice of TLS carries nothing. Some clients try one after an
    /// error, so only an application that has no other has to be mended.
    pub fn note_mismatch(&mut self, why: &'static str) {
        let note = format!("Warning: {why}.");
        if self.calls.is_empty() {
            self.go_blind(why);
        } else if !self.course.notes.contains(&note) {
            self.course.notes.push(note);
        }
    }

    pub fn add_call(&mut self, call: Call) {
        let reads: usize = call.reads.iter().map(Keys::bytes).sum();
        let is_late = self.end != 0 && call.sent >= self.end;
        let bytes = size_of::<Call>() + call.key.len() + reads;
        if !is_late && *call.client != *LAB && self.admits(bytes) {
            self.calls.push(call);
        }
    }

    pub fn add_watch(&mut self, watch: Watch) {
        if *watch.client != *LAB && self.admits(size_of::<Watch>() + watch.keys.bytes()) {
            self.watches.push(watch);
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn record_stops_at_its_bound() {
        let mut record = Record { bytes: BYTES_MAX - 1000, ..Record::default() };
        record.add_call(Call::default());
        assert_eq!((record.calls.len(), record.blind_spot), (1, None));
        record.add_call(Call { key: vec![0; 1000], ..Call::default() });
        assert_eq!((record.calls.len(), record.blind_spot), (1, Some(TOO_MUCH)));
    }
}
