//! Checks invariants after each step of a simulated member: those of Raft (`raft::testing`), of
//! restarts, and of the store. See `docs/verification.md`.
//!
//! For each member, the checker records the writes that it issued, and which of them its disk has
//! confirmed. After a restart, the member must have all confirmed writes. It may also have any
//! prefix of the unconfirmed writes.

use std::collections::{BTreeMap, VecDeque};
use std::rc::Rc;

use raft_node::kv::{LeaseState, LogPosition, Machine, StoreHash};
use raft_node::node::replay::Replayed;
use raft_node::node::{Engine, Replies};
use raft_node::raft::testing::invariants::{
    Committed, Leaders, Watermarks, Written, assert_holds, configuration_in, is_quorum,
    revealed_is_durable,
};
use raft_node::raft::{
    Configuration, DirectoryId, Entry, EntryId, HardState, Index, Message, NodeId, Payload,
    Persist, PersistSeq, RaftNode, Restored, Role, SnapshotMeta, SoftState, Term,
};
use raft_node::storage::testing::SimDisk;

use crate::configurations::Configurations;
use crate::log::Log;
use crate::simulator::Simulator;
use crate::versions;

/// A summary of a log: its configurations, and the term of each entry. An index and a term identify
/// an entry.
#[derive(Clone, Debug, Default)]
struct LogSummary {
    /// The last entry before the log.
    base: EntryId,
    after: VecDeque<Term>,
    /// The membership as of `base`.
    first: Rc<Configuration>,
    /// The configurations that follow `first`, in order of log index.
    configs: VecDeque<(Index, Rc<Configuration>)>,
}

impl LogSummary {
    fn last(&self) -> EntryId {
        let index = Index(self.base.index.0 + self.after.len() as u64);
        EntryId { index, term: self.after.back().copied().unwrap_or(self.base.term) }
    }

    /// The term at `index`, if `index` is after `base`.
    fn at(&self, index: Index) -> Option<Term> {
        let place = index.0.checked_sub(self.base.index.0 + 1)?;
        self.after.get(place as usize).copied()
    }

    /// Whether the log has the entry `id`. All entries up to `base` count as present.
    fn holds(&self, id: EntryId) -> bool {
        id.index <= self.base.index || self.at(id.index) == Some(id.term)
    }

    /// The membership as of `index`, and the index at which it began.
    fn config_at(&self, index: Index) -> (Index, &Rc<Configuration>) {
        let change = self.configs.iter().rev().find(|(since, _)| *since <= index);
        change.map_or((Index(0), &self.first), |(since, config)| (*since, config))
    }

    /// The latest membership in the log.
    fn config(&self) -> &Rc<Configuration> {
        self.configs.back().map_or(&self.first, |(_, config)| config)
    }

    /// An empty log with the membership `first`.
    fn under(first: Rc<Configuration>) -> Self {
        Self { first, ..Self::default() }
    }

    fn write(&mut self, batch: &Batch) {
        if let Some((base, config)) = &batch.snapshot {
            *self = Self { base: *base, ..Self::under(Rc::clone(config)) };
        }
        if batch.terms.is_empty() {
            return;
        }
        let kept = batch.first.0 - self.base.index.0 - 1;
        self.after.truncate(kept as usize);
        self.after.extend(&batch.terms);
        while self.configs.back().is_some_and(|(since, _)| *since >= batch.first) {
            self.configs.pop_back();
        }
        self.configs.extend(batch.configs.iter().cloned());
    }
}

/// A batch of writes that was issued to a disk.
#[derive(Clone, Debug)]
struct Batch {
    seq: PersistSeq,
    hard_state: HardState,
    snapshot: Option<(EntryId, Rc<Configuration>)>,
    first: Index,
    terms: Vec<Term>,
    configs: Vec<(Index, Rc<Configuration>)>,
}

/// The expected content of a disk, computed from the writes issued to it.
#[derive(Clone, Debug, Default)]
struct Disk {
    hard_state: HardState,
    log: LogSummary,
}

impl Disk {
    fn write(&mut self, batch: &Batch) {
        self.log.write(batch);
        self.hard_state = batch.hard_state;
    }

    /// Whether this expected disk content matches the state that the member loaded at startup.
    fn explains(&self, restored: &Restored) -> bool {
        let found = restored.hard_state;
        let last = restored.entries.last().map_or(restored.base.last, |entry| entry.id);
        (found.term, found.vote) == (self.hard_state.term, self.hard_state.vote)
            && self.log.last() == last
            && self.log.holds(restored.base.last)
            && restored.entries.iter().all(|entry| self.log.holds(entry.id))
            && self.log.config() == log_of(restored).config()
    }
}

/// The checker's record of one member.
#[derive(Clone, Debug, Default)]
struct Record {
    durable: Disk,
    pending: VecDeque<Batch>,
    /// The log including all pending writes.
    issued: LogSummary,
    watermarks: Watermarks,
    restarts: u64,
    /// Whether the member ever lost its disk, and thus the record of its votes.
    has_lost_votes: bool,
    /// The logs of the member's lost disks. They count towards quorums until the member is rebuilt.
    lost: Vec<LogSummary>,
    /// The index of the latest snapshot that the member saved itself and reported as durable.
    snapshot: Index,
}

impl Record {
    /// The record of a member that starts with the configuration `initial`.
    fn new(initial: Rc<Configuration>) -> Self {
        let log = LogSummary::under(initial);
        let durable = Disk { hard_state: HardState::default(), log: log.clone() };
        Self { durable, issued: log, ..Self::default() }
    }

    /// Whether this member counts towards the quorum that stores the entry `id`.
    fn vouches_for(&self, id: EntryId) -> bool {
        self.durable.log.holds(id) || self.lost.iter().any(|log| log.holds(id))
    }

    /// Whether the member's disk is consistent with a vote for `leader` in `term`.
    fn may_have_voted(&self, leader: NodeId, term: Term) -> bool {
        let disk = self.durable.hard_state;
        self.has_lost_votes || disk.term > term || (disk.term == term && disk.vote == Some(leader))
    }
}

/// A summary of a state machine.
#[derive(Clone, Debug, PartialEq, Eq)]
struct State {
    hash: StoreHash,
    leases: Vec<LeaseState>,
    /// Whether authentication is enabled, and the auth revision.
    auth: (bool, u64),
}

/// Whether a member replayed everything that its disk had confirmed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Memory {
    /// All confirmed writes were replayed.
    Whole,
    /// A confirmed write is missing.
    Short,
}

/// Checks the invariants, and keeps a record of each member for that purpose.
pub struct Checker {
    /// The membership history.
    pub configurations: Configurations,
    leaders: Leaders,
    committed: Committed,
    written: Written,
    records: Vec<Record>,
    /// The state after each index, as first reported by any member.
    states: BTreeMap<Index, State>,
    /// Elections won.
    pub elections: u64,
    /// States compared between members.
    pub states_compared: u64,
}

impl Checker {
    /// Creates a checker for `places` machines, with the initial configuration `first`.
    pub fn new(places: usize, first: &Configuration) -> Self {
        let first = Rc::new(first.clone());
        let initial_configs = (0..places).map(|at| {
            let is_first = first.is_member(Simulator::id(at));
            if is_first { Rc::clone(&first) } else { Rc::default() }
        });
        let records = initial_configs.map(Record::new);
        Self {
            records: records.collect(),
            configurations: Configurations::new(first),
            leaders: Leaders::default(),
            committed: Committed::default(),
            written: Written::default(),
            states: BTreeMap::new(),
            elections: 0,
            states_compared: 0,
        }
    }

    /// The last index that is committed anywhere.
    pub fn committed(&self) -> Index {
        self.committed.last().index
    }

    /// Checks after each event that a member's state never regresses, and that its log indexes stay
    /// in order (for example, applied never exceeds committed).
    pub fn observe<T: Replies>(&mut self, at: usize, engine: &Engine<T>) {
        let (raft, record) = (engine.raft(), &mut self.records[at]);
        let before = record.watermarks.hard_state.commit;
        assert_holds(record.watermarks.advance(raft));
        assert_eq!(raft.applied_index(), engine.applied(), "member {at}: applied indexes differ");
        let commit = raft.committed();
        if commit > before && commit > self.committed() {
            self.first_committed(at, raft);
        }
    }

    /// Checks that newly committed entries are durable on a quorum. Member `at` is the first to see
    /// them committed.
    fn first_committed(&mut self, at: usize, raft: &RaftNode) {
        let (from, to) = (self.committed().next().0, raft.committed().0);
        for index in (from..=to).map(Index) {
            let term = raft.term_at(index).expect("unapplied entries are not compacted");
            let id = EntryId { index, term };
            let holds = |voter: NodeId| self.records[Simulator::place(voter)].vouches_for(id);
            // A configuration entry needs a quorum of the configuration that it contains. Any other
            // entry needs a quorum of the leader's configuration, either the one at its last flush
            // or the current one.
            let (previous, current) = (self.records[at].issued.config(), raft.membership());
            let is_durable = || match self.configurations.of_entry(id) {
                Some(config) => is_quorum(config, holds),
                None => is_quorum(previous, holds) || is_quorum(current, holds),
            };
            let entry = self.written.get(id).expect("a committed entry was written");
            assert_holds(self.committed.commit(Simulator::id(at), entry, is_durable));
            self.configurations.commit(id);
        }
    }

    /// Checks that a member uses the latest membership in its log, including pending writes.
    pub fn acted(&self, at: usize, raft: &RaftNode) {
        let logged = self.records[at].issued.config();
        let in_use = raft.membership();
        assert_eq!(&**logged, in_use, "member {at}: its membership differs from its log's");
    }

    /// Whether any member's log holds an uncommitted membership change.
    pub fn unsettled(&self) -> bool {
        let committed = self.committed();
        let open =
            |record: &Record| record.issued.configs.back().is_some_and(|(at, _)| *at > committed);
        self.records.iter().any(open)
    }

    /// Handles a change of role, term or leader: checks that a new leader was validly elected.
    pub fn soft_state<T: Replies>(&mut self, at: usize, soft_state: SoftState, engine: &Engine<T>) {
        let SoftState { term, role, leader: _ } = soft_state;
        let id = Simulator::id(at);
        if role != Role::Leader || !assert_holds(self.leaders.elected(id, term)) {
            return;
        }
        self.elections += 1;
        // The latest configuration in the log is the one that elected the leader, because nothing
        // was written since the votes were counted.
        let config = Rc::clone(self.records[at].issued.config());
        // A member whose removal is not committed yet may still lead, because it may be needed to
        // commit the removal (thesis §4.2.2).
        let committed = engine.raft().membership_at(engine.raft().committed());
        let may_lead = config.is_voter(id) || committed.is_voter(id);
        assert!(may_lead, "member {at} leads but is not a voter: {config:?}");
        let votes = |voter: NodeId| self.records[Simulator::place(voter)].may_have_voted(id, term);
        assert!(
            is_quorum(&config, votes),
            "member {at} leads {term} without a quorum of {config:?}"
        );
        let raft = engine.raft();
        let contains = |last: EntryId| {
            last.index < raft.first_index() || raft.term_at(last.index) == Some(last.term)
        };
        assert_holds(self.committed.in_log_of(id, term, contains));
    }

    /// Records and checks a batch that a member issues to its disk.
    pub fn persist(&mut self, at: usize, persist: &Persist) {
        let first = persist.entries.first().map_or(Index(0), |entry| entry.id.index);
        let snapshot = |meta: &SnapshotMeta| (meta.last, Rc::new(meta.config.clone()));
        let batch = Batch {
            seq: persist.seq,
            hard_state: persist.hard_state,
            snapshot: persist.snapshot.as_ref().map(snapshot),
            first,
            terms: persist.entries.iter().map(|entry| entry.id.term).collect(),
            configs: configs_of(&persist.entries),
        };
        self.changes(at, &batch, &persist.entries);
        let record = &mut self.records[at];
        let leads = self.leaders.of(persist.hard_state.term) == Some(Simulator::id(at));
        let appends = first.0 == 0 || first == record.issued.last().index.next();
        assert!(
            appends || !leads,
            "leader append-only: member {at} replaces {first} in its own term"
        );
        record.issued.write(&batch);
        let mut before = if first.0 == 0 {
            Term(0)
        } else if first.prev() == record.issued.base.index {
            record.issued.base.term
        } else {
            record.issued.at(first.prev()).expect("a batch continues the log")
        };
        record.pending.push_back(batch);
        for entry in &persist.entries {
            assert_holds(self.written.add(before, entry));
            before = entry.id.term;
        }
    }

    /// Checks each configuration in a batch against its predecessor.
    fn changes(&mut self, at: usize, batch: &Batch, entries: &[Entry]) {
        let committed = self.committed();
        let before = match &batch.snapshot {
            Some((_, config)) => (Index(0), config),
            None => self.records[at].issued.config_at(batch.first.prev()),
        };
        let (mut since, mut before) = (before.0, Rc::clone(before.1));
        let configs = batch.configs.iter();
        for (index, config) in configs {
            let entry = &entries[(index.0 - batch.first.0) as usize];
            self.configurations.write(entry.id, config, (since, &before), committed);
            since = *index;
            before = Rc::clone(config);
        }
    }

    /// Records that a member's batches up to `seq` are durable.
    pub fn durable(&mut self, at: usize, seq: PersistSeq) {
        let record = &mut self.records[at];
        while record.pending.front().is_some_and(|batch| batch.seq <= seq) {
            let batch = record.pending.pop_front().expect("the queue is not empty");
            record.durable.write(&batch);
        }
    }

    /// Records that a snapshot saved by the member is durable and referenced by its log.
    pub fn saved(&mut self, at: usize, last: EntryId) {
        assert_holds(self.committed.contains(Simulator::id(at), last));
        self.records[at].snapshot = self.records[at].snapshot.max(last.index);
    }

    /// Checks that an entry that a member applies equals the committed entry at that index.
    pub fn applies(&self, at: usize, entry: &Entry) {
        assert_holds(self.committed.agrees(Simulator::id(at), entry));
    }

    /// Checks that a member's state at `applied` equals the other members' state at that index.
    pub fn state(&mut self, at: usize, applied: Index, machine: &Machine) {
        let hash = machine.store().hash(0).expect("the current revision is readable");
        let (leases, auth) = (machine.store().leases().collect(), machine.store().auth());
        let here = State { hash, leases, auth: (auth.is_enabled(), auth.revision()) };
        let known = self.states.entry(applied).or_insert_with(|| here.clone());
        assert_eq!(*known, here, "member {at} has a diverging state after {applied}");
        self.states_compared += 1;
    }

    /// Checks that a member sends `message` only after the state that the message reveals is
    /// durable.
    pub fn sends(&self, at: usize, message: &Message) {
        let Disk { hard_state, log } = &self.records[at].durable;
        assert_holds(revealed_is_durable(hard_state, log.last(), message));
    }

    /// Checks the state that a member replayed. Confirmed data may be missing only after an
    /// injected disk fault, which the caller checks.
    pub fn replayed(&mut self, at: usize, replayed: &Replayed<SimDisk>) -> Memory {
        let committed = self.committed();
        let Replayed { restored, applied, machine, restarts, latest_snapshot, .. } = replayed;
        let record = &mut self.records[at];
        assert!(*restarts > record.restarts, "member {at}: restart count {restarts} is reused");
        record.restarts = *restarts;
        let mut disk = record.durable.clone();
        let mut explained = disk.explains(restored);
        for batch in &record.pending {
            if explained {
                break;
            }
            disk.write(batch);
            explained = disk.explains(restored);
        }
        let memory = if explained && *latest_snapshot >= record.snapshot {
            Memory::Whole
        } else {
            Memory::Short
        };
        assert!(
            applied.index <= committed,
            "member {at} applied {applied} at its start, but only {committed} is committed"
        );
        assert!(restored.hard_state.commit <= committed, "member {at}: commit index too high");
        let log = log_of(restored);
        *record = Record {
            issued: log.clone(),
            durable: Disk { hard_state: restored.hard_state, log },
            watermarks: Watermarks {
                hard_state: HardState { commit: applied.index, ..restored.hard_state },
                applied: applied.index,
            },
            restarts: *restarts,
            snapshot: *latest_snapshot,
            pending: VecDeque::new(),
            has_lost_votes: record.has_lost_votes,
            lost: std::mem::take(&mut record.lost),
        };
        for entry in &restored.entries {
            assert_eq!(self.written.get(entry.id), Some(entry), "member {at}: an entry changed");
        }
        if memory == Memory::Whole {
            self.state(at, applied.index, machine);
        }
        memory
    }

    /// All committed commands; `None` if one of them cannot be decoded by either release.
    pub fn log(&self) -> Option<Log> {
        let mut log = Log::default();
        for entry in self.committed.entries() {
            let Payload::Command(proposal) = &entry.payload else { continue };
            let envelope = versions::decode(&proposal.data).ok()?;
            log.push(LogPosition { term: entry.id.term.0, index: entry.id.index.0 }, envelope);
        }
        Some(log)
    }

    /// Describes a member's durable state, for a failure message.
    pub fn acknowledged(&self, at: usize) -> String {
        let Disk { hard_state, log } = &self.records[at].durable;
        format!("{hard_state:?}, log up to {}", log.last())
    }

    /// Records that a member lost its disk. The member restarts without a membership.
    pub fn lose_disk(&mut self, at: usize) {
        let mut record = std::mem::take(&mut self.records[at]);
        record.lost.push(record.durable.log);
        self.records[at] =
            Record { has_lost_votes: true, lost: record.lost, ..Record::new(Rc::default()) };
    }

    /// Whether a member's durable configuration lists `directory` as its data directory.
    pub fn has_rejoined(&self, at: usize, directory: DirectoryId) -> bool {
        let config = self.records[at].durable.log.config();
        config.directories.get(&Simulator::id(at)) == Some(&directory)
    }

    /// Records that a member is rebuilt, so that its lost disks no longer count towards quorums.
    pub fn rebuilt(&mut self, at: usize) {
        self.records[at].lost.clear();
    }
}

/// Summarises the log of a member that has just restarted.
fn log_of(restored: &Restored) -> LogSummary {
    LogSummary {
        base: restored.base.last,
        after: restored.entries.iter().map(|entry| entry.id.term).collect(),
        first: Rc::new(restored.base.config.clone()),
        configs: configs_of(&restored.entries).into(),
    }
}

/// The configurations among `entries`.
fn configs_of(entries: &[Entry]) -> Vec<(Index, Rc<Configuration>)> {
    let config = |entry: &Entry| {
        configuration_in(entry).map(|config| (entry.id.index, Rc::new(config.clone())))
    };
    entries.iter().filter_map(config).collect()
}
