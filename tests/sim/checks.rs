//! Checks Raft's invariants (`raft::testing`), and those of restarts and of the store, on whole
//! members after each of their steps (`docs/verification.md`).
//!
//! The checker records for each member what it was asked to write, and how much of that its disk
//! has confirmed. After a restart, the member must have everything that was confirmed, and may have
//! more, up to any point.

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

/// A log reduced to its terms, which identify the entries, and its configurations.
#[derive(Clone, Debug, Default)]
struct Terms {
    /// The last entry before the log.
    base: EntryId,
    after: VecDeque<Term>,
    /// The membership as of the base.
    first: Rc<Configuration>,
    /// The later configurations, in ascending order.
    configs: VecDeque<(Index, Rc<Configuration>)>,
}

impl Terms {
    fn last(&self) -> EntryId {
        let index = Index(self.base.index.0 + self.after.len() as u64);
        EntryId { index, term: self.after.back().copied().unwrap_or(self.base.term) }
    }

    /// The term at `index`, if that is after the base.
    fn at(&self, index: Index) -> Option<Term> {
        let place = index.0.checked_sub(self.base.index.0 + 1)?;
        self.after.get(place as usize).copied()
    }

    /// Whether the log has that entry; entries up to the base count as covered.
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

/// One batch on its way to a disk.
#[derive(Clone, Debug)]
struct Batch {
    seq: PersistSeq,
    hard_state: HardState,
    snapshot: Option<(EntryId, Rc<Configuration>)>,
    first: Index,
    terms: Vec<Term>,
    configs: Vec<(Index, Rc<Configuration>)>,
}

/// The expected content of a disk, from the writes that it was given.
#[derive(Clone, Debug, Default)]
struct Disk {
    hard_state: HardState,
    log: Terms,
}

impl Disk {
    fn write(&mut self, batch: &Batch) {
        self.log.write(batch);
        self.hard_state = batch.hard_state;
    }

    /// Whether this content matches `restored`.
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
struct Book {
    durable: Disk,
    pending: VecDeque<Batch>,
    /// The log including all pending writes.
    issued: Terms,
    watermarks: Watermarks,
    restarts: u64,
    /// Its disk was lost once, and with it votes that it gave.
    forgetful: bool,
    /// What lost disks held. Quorums count on it until the member votes again.
    lost: Vec<Terms>,
    /// The last of its own snapshots that it reported as durable.
    snapshot: Index,
}

impl Book {
    /// The record of a member that starts with the configuration `birth`.
    fn new(birth: Rc<Configuration>) -> Self {
        let log = Terms::under(birth);
        let durable = Disk { hard_state: HardState::default(), log: log.clone() };
        Self { durable, issued: log, ..Self::default() }
    }

    /// Whether a quorum may count on this member for `id`.
    fn vouches_for(&self, id: EntryId) -> bool {
        self.durable.log.holds(id) || self.lost.iter().any(|log| log.holds(id))
    }

    /// Whether its disk is consistent with a vote for `leader` in `term`.
    fn may_have_voted(&self, leader: NodeId, term: Term) -> bool {
        let disk = self.durable.hard_state;
        self.forgetful || disk.term > term || (disk.term == term && disk.vote == Some(leader))
    }
}

/// A summary of a state machine.
#[derive(Clone, Debug, PartialEq, Eq)]
struct State {
    hash: StoreHash,
    leases: Vec<LeaseState>,
    /// Whether requests need an identity, and the auth revision.
    auth: (bool, u64),
}

/// Whether a member replayed everything that its disk had confirmed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Memory {
    /// All that was confirmed is there.
    Whole,
    /// Something that was confirmed is missing.
    Short,
}

/// The records of all members.
pub struct Checker {
    /// The membership history.
    pub configurations: Configurations,
    leaders: Leaders,
    committed: Committed,
    written: Written,
    books: Vec<Book>,
    /// The state after an index, as a member had it.
    states: BTreeMap<Index, State>,
    /// Elections won.
    pub elections: u64,
    /// States compared between members.
    pub states_compared: u64,
}

impl Checker {
    /// The records of `places` machines, of which `first` are the initial members.
    pub fn new(places: usize, first: &Configuration) -> Self {
        let first = Rc::new(first.clone());
        let births = (0..places).map(|at| {
            let is_first = first.is_member(Simulator::id(at));
            if is_first { Rc::clone(&first) } else { Rc::default() }
        });
        let books = births.map(Book::new);
        Self {
            books: books.collect(),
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

    /// Checks after any event that a member's state never regresses, and that each stage of the log
    /// lies within the previous one.
    pub fn observe<T: Replies>(&mut self, at: usize, engine: &Engine<T>) {
        let (raft, book) = (engine.raft(), &mut self.books[at]);
        let before = book.watermarks.hard_state.commit;
        assert_holds(book.watermarks.advance(raft));
        assert_eq!(raft.applied_index(), engine.applied(), "member {at}: one applied index");
        let commit = raft.committed();
        if commit > before && commit > self.committed() {
            self.first_committed(at, raft);
        }
    }

    /// Checks that entries which a member is the first to see committed are on a quorum of disks.
    fn first_committed(&mut self, at: usize, raft: &RaftNode) {
        let (from, to) = (self.committed().next().0, raft.committed().0);
        for index in (from..=to).map(Index) {
            let term = raft.term_at(index).expect("nothing is forgotten that nobody applied");
            let id = EntryId { index, term };
            let holds = |voter: NodeId| self.books[Simulator::place(voter)].vouches_for(id);
            // A configuration entry is committed under itself. Other entries are committed under
            // the leader's configuration when it last acted, or under one that it wrote since.
            let (had, has) = (self.books[at].issued.config(), raft.membership());
            let is_durable = || match self.configurations.of_entry(id) {
                Some(own) => is_quorum(own, holds),
                None => is_quorum(had, holds) || is_quorum(has, holds),
            };
            let entry = self.written.get(id).expect("a committed entry was written");
            assert_holds(self.committed.commit(Simulator::id(at), entry, is_durable));
            self.configurations.commit(id);
        }
    }

    /// Checks that the membership that a member uses is the one in the log that it has asked to
    /// write.
    pub fn acted(&self, at: usize, raft: &RaftNode) {
        let told = self.books[at].issued.config();
        let goes_by = raft.membership();
        assert_eq!(&**told, goes_by, "member {at}: the log is the one source of the membership");
    }

    /// Whether some log, of a machine that still counts, holds a change that is not committed.
    pub fn unsettled(&self) -> bool {
        let committed = self.committed();
        let open = |book: &Book| book.issued.configs.back().is_some_and(|(at, _)| *at > committed);
        self.books.iter().any(open)
    }

    /// A member reports another role, term or leader.
    pub fn soft_state<T: Replies>(&mut self, at: usize, soft_state: SoftState, engine: &Engine<T>) {
        let SoftState { term, role, leader: _ } = soft_state;
        let id = Simulator::id(at);
        if role != Role::Leader || !assert_holds(self.leaders.elected(id, term)) {
            return;
        }
        self.elections += 1;
        // Nothing was written since the votes were counted.
        let config = Rc::clone(self.books[at].issued.config());
        // A member that only an uncommitted entry removes may have to lead, to commit it (thesis
        // §4.2.2).
        let committed = engine.raft().membership_at(engine.raft().committed());
        let may_lead = config.is_voter(id) || committed.is_voter(id);
        assert!(may_lead, "member {at} leads and is no voter: {config:?}");
        let votes = |voter: NodeId| self.books[Simulator::place(voter)].may_have_voted(id, term);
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

    /// A member wants a batch written.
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
        let book = &mut self.books[at];
        let leads = self.leaders.of(persist.hard_state.term) == Some(Simulator::id(at));
        let appends = first.0 == 0 || first == book.issued.last().index.next();
        assert!(
            appends || !leads,
            "leader append-only: member {at} replaces {first} in its own term"
        );
        book.issued.write(&batch);
        let mut before = if first.0 == 0 {
            Term(0)
        } else if first.prev() == book.issued.base.index {
            book.issued.base.term
        } else {
            book.issued.at(first.prev()).expect("a batch continues the log")
        };
        book.pending.push_back(batch);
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
            None => self.books[at].issued.config_at(batch.first.prev()),
        };
        let (mut since, mut before) = (before.0, Rc::clone(before.1));
        let configs = batch.configs.iter();
        for (index, config) in configs {
            let entry = &entries[(index.0 - batch.first.0) as usize];
            self.configurations.write(entry.id, config, (since, &before), committed);
            (since, before) = (*index, Rc::clone(config));
        }
    }

    /// The disk of a member holds every batch up to `seq`.
    pub fn durable(&mut self, at: usize, seq: PersistSeq) {
        let book = &mut self.books[at];
        while book.pending.front().is_some_and(|batch| batch.seq <= seq) {
            let batch = book.pending.pop_front().expect("the front was just seen");
            book.durable.write(&batch);
        }
    }

    /// A snapshot of a member's own is durable, and its log names it.
    pub fn saved(&mut self, at: usize, last: EntryId) {
        assert_holds(self.committed.contains(Simulator::id(at), last));
        self.books[at].snapshot = self.books[at].snapshot.max(last.index);
    }

    /// A member hands an entry to its state machine.
    pub fn applies(&self, at: usize, entry: &Entry) {
        assert_holds(self.committed.agrees(Simulator::id(at), entry));
    }

    /// A member's state is as of `applied`. All members must have the same state there.
    pub fn state(&mut self, at: usize, applied: Index, machine: &Machine) {
        let hash = machine.store().hash(0).expect("the present can be read");
        let (leases, auth) = (machine.store().leases().collect(), machine.store().auth());
        let here = State { hash, leases, auth: (auth.is_enabled(), auth.revision()) };
        let known = self.states.entry(applied).or_insert_with(|| here.clone());
        assert_eq!(*known, here, "member {at} has another state after {applied}");
        self.states_compared += 1;
    }

    /// Checks that the state which a message reveals is durable at its sender.
    pub fn sends(&self, at: usize, message: &Message) {
        let Disk { hard_state, log } = &self.books[at].durable;
        assert_holds(revealed_is_durable(hard_state, log.last(), message));
    }

    /// Checks the state that a member replayed. Confirmed data may be missing only after an
    /// injected disk fault, which the caller checks.
    pub fn replayed(&mut self, at: usize, replayed: &Replayed<SimDisk>) -> Memory {
        let committed = self.committed();
        let Replayed { restored, applied, machine, restarts, latest_snapshot, .. } = replayed;
        let book = &mut self.books[at];
        assert!(*restarts > book.restarts, "member {at}: opening {restarts} is not its first");
        book.restarts = *restarts;
        let mut disk = book.durable.clone();
        let mut explained = disk.explains(restored);
        for batch in &book.pending {
            if explained {
                break;
            }
            disk.write(batch);
            explained = disk.explains(restored);
        }
        let memory = if explained && *latest_snapshot >= book.snapshot {
            Memory::Whole
        } else {
            Memory::Short
        };
        assert!(
            applied.index <= committed,
            "member {at} applied {applied} at its start, but only {committed} is committed"
        );
        assert!(restored.hard_state.commit <= committed, "member {at}: a commit from nowhere");
        let log = log_of(restored);
        *book = Book {
            issued: log.clone(),
            durable: Disk { hard_state: restored.hard_state, log },
            watermarks: Watermarks {
                hard_state: HardState { commit: applied.index, ..restored.hard_state },
                applied: applied.index,
            },
            restarts: *restarts,
            snapshot: *latest_snapshot,
            pending: VecDeque::new(),
            forgetful: book.forgetful,
            lost: std::mem::take(&mut book.lost),
        };
        for entry in &restored.entries {
            assert_eq!(self.written.get(entry.id), Some(entry), "member {at} has another entry");
        }
        if memory == Memory::Whole {
            self.state(at, applied.index, machine);
        }
        memory
    }

    /// All committed commands; `None` if no release understands one of them.
    pub fn log(&self) -> Option<Log> {
        let mut log = Log::default();
        for entry in self.committed.entries() {
            let Payload::Command(proposal) = &entry.payload else { continue };
            let envelope = versions::decode(&proposal.data).ok()?;
            log.push(LogPosition { term: entry.id.term.0, index: entry.id.index.0 }, envelope);
        }
        Some(log)
    }

    /// What a member last acknowledged, for a report.
    pub fn acknowledged(&self, at: usize) -> String {
        let Disk { hard_state, log } = &self.books[at].durable;
        format!("{hard_state:?}, log up to {}", log.last())
    }

    /// The disk of a member is lost. It restarts without a membership.
    pub fn lose_disk(&mut self, at: usize) {
        let mut book = std::mem::take(&mut self.books[at]);
        book.lost.push(book.durable.log);
        self.books[at] = Book { forgetful: true, lost: book.lost, ..Book::new(Rc::default()) };
    }

    /// Whether the disk of a member holds the entry that names its `directory`.
    pub fn has_rejoined(&self, at: usize, directory: DirectoryId) -> bool {
        let config = self.books[at].durable.log.config();
        config.directories.get(&Simulator::id(at)) == Some(&directory)
    }

    /// The member votes again, and nobody counts on its lost disks any more.
    pub fn rebuilt(&mut self, at: usize) {
        self.books[at].lost.clear();
    }
}

/// The log in memory of a member that has just come back.
fn log_of(restored: &Restored) -> Terms {
    Terms {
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
