//! The record of all acknowledged writes, and the checks of reads against it. It does no I/O, so
//! the checks can be tested.
//!
//! Every write has its own key, and the value follows from the key. So the order of two writes does
//! not matter: every linearizable read that begins after the acknowledgement must return the key
//! once, with that value. Each read requests the key of the acknowledged write with the highest
//! revision, so even a slightly stale state is detected.
//!
//! Every response contains its revision, so revisions order all requests. A history is linearizable
//! if two conditions hold. First, each response has the right keys and values for its revision.
//! Second, the order agrees with real time: a request that begins after a response is ordered after
//! it. The ledger checks both, which is complete and cheap.

use bytes::Bytes;
use raft_node::proto::mvccpb::KeyValue;
use std::collections::{BTreeMap, HashMap};
use std::ops::Range;
use std::time::{Duration, Instant};

/// The length of a value: the key, then padding.
const VALUE_BYTES: usize = 128;
/// Maximum number of examples kept per kind of violation; all violations are counted.
const EXAMPLES_MAX: usize = 5;

/// Identifies a write by the member that it was sent to and a sequence number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct WriteId {
    /// The member's index among the endpoints.
    pub member: usize,
    /// The sequence number, counted from 0 for each member.
    pub number: u64,
}

/// A write in flight.
#[derive(Clone, Copy, Debug)]
pub struct Begun {
    /// The write's id.
    pub id: WriteId,
    at: Instant,
    /// The highest revision in any response before the write began. The write's revision must be
    /// higher.
    highest_seen: i64,
}

/// A read in flight.
#[derive(Clone, Copy, Debug)]
pub struct Expected {
    /// The newest acknowledged write when the read began. The read requests its key.
    pub newest: Ack,
    /// The highest revision in any response before the read began. The read's revision must not be
    /// lower.
    highest_seen: i64,
}

/// An acknowledged write.
#[derive(Clone, Copy, Debug)]
pub struct Ack {
    /// When the response arrived.
    pub at: Instant,
    /// The time from the request to the response.
    pub latency: Duration,
    /// The write's id.
    pub id: WriteId,
    /// The revision in the response.
    pub revision: i64,
}

/// A count of violations, with a few examples.
#[derive(Clone, Debug, Default, PartialEq, Eq, serde::Serialize)]
pub struct Violations {
    /// The number of violations.
    pub count: u64,
    /// Descriptions of the first few.
    pub examples: Vec<String>,
}

impl Violations {
    /// Records a violation.
    pub fn add(&mut self, what: String) {
        self.count += 1;
        if self.examples.len() < EXAMPLES_MAX {
            self.examples.push(what);
        }
    }
}

/// The outcomes of one kind of request at one member.
#[derive(Clone, Debug, Default, serde::Serialize)]
pub struct Outcomes {
    /// Requests sent.
    pub sent: u64,
    /// Successful requests.
    pub ok: u64,
    /// Unanswered or refused requests, by error message.
    pub failed: BTreeMap<String, u64>,
}

impl Outcomes {
    /// All failures.
    pub fn failures(&self) -> u64 {
        self.failed.values().sum()
    }
}

/// A stretch of time without an acknowledged write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Gap {
    /// The time of the last acknowledgement before the gap.
    pub from: Instant,
    /// The duration.
    pub length: Duration,
}

/// The findings of the read-back after a run.
#[derive(Clone, Debug, Default, PartialEq, Eq, serde::Serialize)]
pub struct Findings {
    /// The number of acknowledged writes that the read-back checked.
    pub checked: u64,
    /// Acknowledged writes whose key is missing, and keys with a wrong value.
    pub lost: Violations,
    /// Keys that were written twice, or at a different revision than was acknowledged.
    pub duplicated: Violations,
    /// Keys that exist although the probe never wrote them.
    pub phantom: Violations,
}

impl Findings {
    /// Whether no violation was found.
    pub fn clean(&self) -> bool {
        self.lost.count + self.duplicated.count + self.phantom.count == 0
    }
}

/// All requests and acknowledgements of one run.
pub struct Ledger {
    prefix: String,
    /// Writes, by member.
    pub writes: Vec<Outcomes>,
    /// Linearizable reads, by member.
    pub reads: Vec<Outcomes>,
    /// Stale responses: those that missed a revision which was visible before their request began.
    pub stale: Violations,
    acks: Vec<Ack>,
    revisions: HashMap<WriteId, i64>,
    newest: Option<Ack>,
    /// The highest revision in any answer so far.
    highest_seen: i64,
}

impl Ledger {
    /// An empty ledger; every key of the run begins with `prefix`.
    pub fn new(prefix: String) -> Self {
        Self {
            prefix,
            writes: Vec::new(),
            reads: Vec::new(),
            stale: Violations::default(),
            acks: Vec::new(),
            revisions: HashMap::new(),
            newest: None,
            highest_seen: 0,
        }
    }

    /// Adds a member, and returns its index.
    pub fn add_member(&mut self) -> usize {
        self.writes.push(Outcomes::default());
        self.reads.push(Outcomes::default());
        self.writes.len() - 1
    }

    /// The prefix of all keys.
    pub fn prefix(&self) -> &str {
        &self.prefix
    }

    /// Records the start of a write to `member`, and assigns its id.
    pub fn begin_write(&mut self, member: usize, at: Instant) -> Begun {
        let number = self.writes[member].sent;
        self.writes[member].sent += 1;
        Begun { id: WriteId { member, number }, at, highest_seen: self.highest_seen }
    }

    /// Records an acknowledgement: from now on the write must always be visible.
    pub fn acknowledged(&mut self, write: Begun, revision: i64, at: Instant) {
        let id = write.id;
        let ack = Ack { at, latency: at - write.at, id, revision };
        assert!(self.acks.last().is_none_or(|last| last.at <= at), "acks arrive in time order");
        self.writes[id.member].ok += 1;
        self.acks.push(ack);
        let known = self.revisions.insert(id, revision);
        assert!(known.is_none(), "a write is answered once");
        if self.newest.is_none_or(|newest| newest.revision < revision) {
            self.newest = Some(ack);
        }
        if revision <= write.highest_seen {
            self.stale.add(format!(
                "member {} acknowledged a write at revision {revision}, although revision {} was \
                 visible before the write began",
                id.member + 1,
                write.highest_seen
            ));
        }
        self.highest_seen = self.highest_seen.max(revision);
    }

    /// Records a failure: the write may or may not have been applied.
    pub fn write_failed(&mut self, id: WriteId, why: String) {
        *self.writes[id.member].failed.entry(why).or_default() += 1;
    }

    /// Begins a read at `member`, and returns what it must see; `None` before any acknowledgement.
    pub fn begin_read(&mut self, member: usize) -> Option<Expected> {
        let newest = self.newest?;
        self.reads[member].sent += 1;
        Some(Expected { newest, highest_seen: self.highest_seen })
    }

    /// Checks the response to a read against `expected`.
    pub fn read_answered(
        &mut self,
        member: usize,
        expected: Expected,
        seen: Option<&KeyValue>,
        at: i64,
    ) {
        self.reads[member].ok += 1;
        let newest = expected.newest;
        let good = seen.is_some_and(|kv| {
            kv.value == value(&self.key(newest.id)) && kv.mod_revision == newest.revision
        });
        if !good || at < expected.highest_seen {
            self.stale.add(format!(
                "member {} answered a read at revision {at} ({}), although revision {} was \
                 visible before the read began",
                member + 1,
                if good { "complete" } else { "without the newest write" },
                expected.highest_seen
            ));
        }
        self.highest_seen = self.highest_seen.max(at);
    }

    /// Counts a failed read. It has no effect on the consistency checks.
    pub fn read_failed(&mut self, member: usize, why: String) {
        *self.reads[member].failed.entry(why).or_default() += 1;
    }

    /// How many writes have begun so far, by member.
    pub fn sent(&self) -> Vec<u64> {
        self.writes.iter().map(|writes| writes.sent).collect()
    }

    /// The key of a write.
    pub fn key(&self, id: WriteId) -> Bytes {
        Bytes::from(format!("{}{}/{:010}", self.prefix, id.member, id.number))
    }

    /// The longest time within `window` without an acknowledged write: at `member` if given, else
    /// at any member. The edges of the window count as acknowledgements.
    pub fn longest_gap(&self, window: &Range<Instant>, member: Option<usize>) -> Gap {
        let acks = self.acks(window).iter();
        let times = acks.filter(|ack| member.is_none_or(|member| ack.id.member == member));
        let mut longest = Gap { from: window.start, length: Duration::ZERO };
        let mut last = window.start;
        for at in times.map(|ack| ack.at).chain([window.end]) {
            let length = at.saturating_duration_since(last);
            if length > longest.length {
                longest = Gap { from: last, length };
            }
            last = at;
        }
        longest
    }

    /// The acknowledged writes within `window`, in order.
    pub fn acks(&self, window: &Range<Instant>) -> &[Ack] {
        let begin = self.acks.partition_point(|ack| ack.at < window.start);
        let end = self.acks.partition_point(|ack| ack.at < window.end);
        &self.acks[begin..end.max(begin)]
    }

    /// The last acknowledgement that `member` gave.
    pub fn last_ack(&self, member: usize) -> Option<Instant> {
        self.acks.iter().rev().find(|ack| ack.id.member == member).map(|ack| ack.at)
    }

    /// The key and revision of each acknowledged write that was sent to the member `writer`, and
    /// whose sequence number is in `numbers`.
    ///
    /// Call this before reading the keys back, because that read may miss writes that are
    /// acknowledged later.
    pub fn acked_writes(&self, writer: usize, numbers: Range<u64>) -> BTreeMap<Bytes, i64> {
        let ids = numbers.map(|number| WriteId { member: writer, number });
        ids.filter_map(|id| Some((self.key(id), *self.revisions.get(&id)?))).collect()
    }

    /// Checks the keys `found` at the member `reader` against the acknowledged writes.
    pub fn judge(
        &self,
        reader: usize,
        acked_writes: BTreeMap<Bytes, i64>,
        found: &[KeyValue],
        findings: &mut Findings,
    ) {
        let reader = reader + 1;
        findings.checked += acked_writes.len() as u64;
        let mut absent = acked_writes;
        for kv in found {
            let key = String::from_utf8_lossy(&kv.key);
            let acked_revision = absent.remove(&kv.key);
            if !self.was_sent(&key) {
                findings.phantom.add(format!("member {reader} holds {key}, which no client wrote"));
            } else if kv.value != value(&kv.key) {
                findings.lost.add(format!("member {reader} holds the wrong value for {key}"));
            } else if kv.version != 1
                || acked_revision.is_some_and(|acked| acked != kv.mod_revision)
            {
                findings.duplicated.add(format!(
                    "member {reader} has {key} at revision {}, version {}; \
                     acknowledged: {acked_revision:?}",
                    kv.mod_revision, kv.version
                ));
            }
        }
        for (key, revision) in absent {
            findings.lost.add(format!(
                "member {reader} lacks {}, acknowledged at revision {revision}",
                String::from_utf8_lossy(&key)
            ));
        }
    }

    fn was_sent(&self, key: &str) -> bool {
        let rest = key.strip_prefix(&self.prefix).and_then(|rest| rest.split_once('/'));
        let Some((member, number)) = rest else {
            return false;
        };
        let (Ok(member), Ok(number)) = (member.parse::<usize>(), number.parse::<u64>()) else {
            return false;
        };
        self.writes.get(member).is_some_and(|writes| number < writes.sent)
    }
}

/// The value that belongs to a key.
pub fn value(key: &[u8]) -> Bytes {
    let mut value = key.to_vec();
    value.resize(VALUE_BYTES.max(key.len()), b'.');
    Bytes::from(value)
}

#[cfg(test)]
mod tests {
    use super::*;

    const PREFIX: &str = "drill/test/";

    fn stored(ledger: &Ledger, id: WriteId, revision: i64) -> KeyValue {
        let key = ledger.key(id);
        KeyValue {
            value: value(&key),
            key,
            create_revision: revision,
            mod_revision: revision,
            version: 1,
            lease: 0,
        }
    }

    /// Three acknowledged writes of member 0, 10 ms apart, at revisions 2, 3 and 4.
    fn three_acks() -> (Ledger, Instant, Vec<KeyValue>) {
        let mut ledger = Ledger::new(PREFIX.to_owned());
        assert_eq!([ledger.add_member(), ledger.add_member()], [0, 1]);
        let start = Instant::now();
        let mut stored_now = Vec::new();
        for step in 0..3_u32 {
            let write = ledger.begin_write(0, start);
            let revision = i64::from(step) + 2;
            ledger.acknowledged(write, revision, start + Duration::from_millis(10) * step);
            stored_now.push(stored(&ledger, write.id, revision));
        }
        (ledger, start, stored_now)
    }

    #[test]
    fn longest_pause_between_writes_is_measured_within_the_given_period_and_member() {
        let (mut ledger, start, _) = three_acks();
        let at = |ms| start + Duration::from_millis(ms);
        let write = ledger.begin_write(1, at(0));
        ledger.acknowledged(write, 5, at(70));
        let all = ledger.longest_gap(&(start..at(75)), None);
        assert_eq!(all, Gap { from: at(20), length: Duration::from_millis(50) });
        let tail = ledger.longest_gap(&(start..at(200)), None);
        assert_eq!(tail, Gap { from: at(70), length: Duration::from_millis(130) });
        let other = ledger.longest_gap(&(start..at(75)), Some(1));
        assert_eq!(other.length, Duration::from_millis(70));
        let nothing = ledger.longest_gap(&(at(80)..at(90)), None);
        assert_eq!(nothing.length, Duration::from_millis(10));
    }

    #[test]
    fn consistency_check_passes_when_all_acknowledged_writes_are_read_back_unchanged() {
        let (ledger, _, found) = three_acks();
        let mut findings = Findings::default();
        ledger.judge(1, ledger.acked_writes(0, 0..3), &found, &mut findings);
        assert!(findings.clean());
        assert_eq!(findings.checked, 3);
    }

    #[test]
    fn consistency_check_detects_lost_altered_duplicated_and_phantom_writes() {
        let (ledger, _, found) = three_acks();
        let judged = |found: &[KeyValue]| {
            let mut findings = Findings::default();
            ledger.judge(0, ledger.acked_writes(0, 0..3), found, &mut findings);
            findings
        };
        assert_eq!(judged(&found[..2]).lost.count, 1);

        let mut changed = found.clone();
        changed[1].value = Bytes::from_static(b"other");
        assert_eq!(judged(&changed).lost.count, 1);

        let mut doubled = found.clone();
        doubled[2].version = 2;
        doubled[2].mod_revision = 9;
        assert_eq!(judged(&doubled).duplicated.count, 1);

        let mut invented = found.clone();
        invented.push(stored(&ledger, WriteId { member: 0, number: 3 }, 5));
        assert_eq!(judged(&invented).phantom.count, 1);
    }

    #[test]
    fn write_acknowledged_during_the_read_back_is_not_reported_as_lost() {
        let (mut ledger, start, found) = three_acks();
        let acked_writes = ledger.acked_writes(0, 0..4);
        let write = ledger.begin_write(0, start);
        ledger.acknowledged(write, 5, start + Duration::from_secs(1));
        let mut findings = Findings::default();
        ledger.judge(0, acked_writes, &found, &mut findings);
        assert!(findings.clean());
        ledger.judge(0, ledger.acked_writes(0, 0..4), &found, &mut findings);
        assert_eq!(findings.lost.count, 1);
    }

    #[test]
    fn consistency_check_passes_whether_or_not_an_unacknowledged_write_was_stored() {
        let (mut ledger, start, mut found) = three_acks();
        let id = ledger.begin_write(0, start).id;
        ledger.write_failed(id, "no answer".to_owned());
        let mut findings = Findings::default();
        ledger.judge(0, ledger.acked_writes(0, 0..4), &found, &mut findings);
        found.push(stored(&ledger, id, 5));
        ledger.judge(0, ledger.acked_writes(0, 0..4), &found, &mut findings);
        assert!(findings.clean());
    }

    #[test]
    fn read_counts_as_stale_when_it_misses_a_previously_acknowledged_write() {
        let (mut ledger, start, found) = three_acks();
        let expected = ledger.begin_read(1).unwrap();
        assert_eq!(expected.newest.revision, 4);
        // This write is acknowledged while the read is in flight, so the read need not see it.
        let write = ledger.begin_write(1, start);
        ledger.acknowledged(write, 5, start + Duration::from_secs(1));
        ledger.read_answered(1, expected, Some(&found[2]), 4);
        assert_eq!(ledger.stale.count, 0);
        ledger.read_answered(1, expected, None, 3);
        assert_eq!(ledger.stale.count, 1);
        ledger.read_answered(1, expected, Some(&found[2]), 3);
        assert_eq!(ledger.stale.count, 2);
    }

    #[test]
    fn response_counts_as_stale_when_its_revision_contradicts_real_time_order() {
        let (mut ledger, start, found) = three_acks();
        let read = ledger.begin_read(0).unwrap();
        let [early, late] = [0, 1].map(|member| ledger.begin_write(member, start));
        // Another client's write made revision 9, and a read showed it.
        ledger.read_answered(0, read, Some(&found[2]), 9);
        let at = start + Duration::from_secs(1);
        ledger.acknowledged(early, 8, at);
        assert_eq!(ledger.stale.count, 0, "the write began before revision 9 was seen");
        let read = ledger.begin_read(1).unwrap();
        let kv = stored(&ledger, early.id, 8);
        ledger.read_answered(1, read, Some(&kv), 8);
        assert_eq!(ledger.stale.count, 1, "the read has the newest write, but misses revision 9");
        ledger.acknowledged(late, 10, at);
        let write = ledger.begin_write(0, at);
        ledger.acknowledged(write, 7, at);
        assert_eq!(ledger.stale.count, 2, "a write begun after revision 10 got revision 7");
    }
}
