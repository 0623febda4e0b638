//! One member: the production core, its disk, and the writes in progress.
//!
//! [`react`] passes an input to the core and performs all work that the core then requests, except
//! work that waits for a disk write. The state machine adds no delay: it applies committed entries
//! at once, and a snapshot as soon as it is durable.

use std::collections::VecDeque;

use raft_node::raft::testing::durable::Durable;
use raft_node::raft::testing::invariants::Checked;
use raft_node::raft::testing::state_encoding::{Permutation, StateEncoder};
use raft_node::raft::{
    Body, Configuration, DirectoryId, EntryId, Index, Message, NodeId, Persist, Proposal, RaftNode,
    ReadState, Ready, Refusal, RequestId, Restored, Role, SnapshotMeta, Term,
};

use crate::model::bounds::{DiskPace, FIRST_DIRECTORY, RequestedChange, Rules, SECOND_DIRECTORY};
use crate::model::fingerprint::{self, Fingerprint};
use crate::model::steps;

#[derive(Clone, Debug)]
pub struct Server {
    pub id: NodeId,
    pub node: RaftNode,
    pub durable: Durable,
    /// The disk's content once all pending writes are done, which equals the log in memory.
    pub planned: Durable,
    pub writes: VecDeque<Persist>,
    /// The sequence number of the latest request submitted to this server.
    pub sequence: u64,
    /// The id of the server's current data directory.
    pub directory: DirectoryId,
    /// The content of the member's lost disk. Durability checks still count it until the member may
    /// vote again.
    pub lost: Option<Durable>,
    /// Whether the member has lost its disk and has not rejoined yet.
    pub down: bool,
    /// The term in which the member rejoined after losing its disk.
    pub rejoined_in: Option<Term>,
    /// Whether a message from the leader has arrived recently. A tick, a restart or a broken
    /// connection to the leader resets this flag.
    pub hears: bool,
    /// Whether the connection to the leader broke, and no message from the leader has arrived
    /// since.
    pub cut_off: bool,
}

/// An input to one server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Input {
    Message(Message),
    Timeout,
    Tick,
    /// A tick of a leader.
    Heartbeat,
    /// The leader gets no responses, and time passes until it steps down.
    Silence,
    Propose,
    Read,
    /// The oldest pending write becomes durable.
    DiskDone,
    /// A power failure and restart; this many pending writes reached the disk.
    Crash(usize),
    LinkLost(NodeId),
    Transfer(NodeId),
    /// A change of the membership is requested.
    Change(RequestedChange),
    /// Snapshots all applied entries, and removes them from the log.
    Compact,
    /// The member loses its disk, and its process stops.
    LoseDisk,
    /// The member rejoins with an empty disk, in this term.
    Rejoin(Term),
    SnapshotSent {
        to: NodeId,
        ok: bool,
        upto: Index,
    },
}

/// An externally visible effect of a server's handling of one input.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    Proposed,
    Reads(RequestId),
    Granted(ReadState),
    Refused(RequestId),
    Leads(Term),
    /// A crash lost entries that were not yet durable.
    LostWrites,
    Crashed,
}

/// The server after an input, and its outputs.
pub struct Reaction {
    pub server: Server,
    pub sent: Vec<Message>,
    pub events: Vec<Event>,
}

impl Server {
    pub fn new(id: NodeId, durable: Durable, rules: &Rules) -> Self {
        Self {
            id,
            node: RaftNode::new(rules.config(id, FIRST_DIRECTORY), durable.restored()),
            planned: durable.clone(),
            durable,
            writes: VecDeque::new(),
            directory: FIRST_DIRECTORY,
            lost: None,
            down: false,
            rejoined_in: None,
            sequence: 0,
            hears: false,
            cut_off: false,
        }
    }

    pub fn fingerprint(&self, names: &Permutation, rules: &Rules) -> Fingerprint {
        let mut out = StateEncoder::new(names, rules.ticks);
        out.member(self.id);
        out.node(&self.node);
        self.durable.encode(&mut out);
        out.list_of(self.writes.iter(), |out, batch| {
            let Persist { seq: _, hard_state, snapshot, entries, messages_after } = batch;
            out.hard_state(hard_state);
            out.list_of(snapshot.iter(), StateEncoder::snapshot);
            out.list_of(entries.iter(), StateEncoder::entry);
            out.bag_of(messages_after.iter(), StateEncoder::message);
        });
        out.number(self.sequence);
        out.number(self.directory.0);
        out.flag(self.down);
        out.number(self.rejoined_in.map_or(0, |term| term.0));
        out.list_of(self.lost.iter(), |out, lost| lost.encode(out));
        fingerprint::of(out.list())
    }

    pub fn last(&self) -> EntryId {
        self.planned.last()
    }

    /// Whether this member counts towards a quorum that stores entry `id`. An entry on a lost disk
    /// counts too, because the member will not vote before it has the entry again.
    pub fn vouches_for(&self, id: EntryId) -> bool {
        self.durable.holds(id) || self.lost.as_ref().is_some_and(|lost| lost.holds(id))
    }

    fn receive(&mut self, message: &Message) {
        let leads = matches!(
            message.body,
            Body::Append { .. } | Body::Heartbeat { .. } | Body::InstallSnapshot { .. }
        );
        self.node.step(message.clone());
        let heard = leads && self.node.leader() == Some(message.from);
        self.hears |= heard;
        self.cut_off &= !heard;
    }

    fn lose_disk(&mut self, rules: &Rules) {
        let empty = Durable::new(Configuration::default());
        self.lost = Some(std::mem::replace(&mut self.durable, empty));
        self.down = true;
        self.directory = SECOND_DIRECTORY;
        self.restart(rules);
    }

    /// Restarts the node from its durable state.
    fn restart(&mut self, rules: &Rules) {
        let restored = Restored { rejoined_in: self.rejoined_in, ..self.durable.restored() };
        self.node = RaftNode::new(rules.config(self.id, self.directory), restored);
        self.planned = self.durable.clone();
        self.writes.clear();
        self.hears = false;
        self.cut_off = false;
    }
}

/// Applies `input`. `None` if it is impossible in this state.
pub fn react(before: &Server, input: &Input, rules: &Rules) -> Checked<Option<Reaction>> {
    let mut reaction = Reaction { server: before.clone(), sent: Vec::new(), events: Vec::new() };
    if before.down != matches!(input, Input::Rejoin(_)) {
        return Ok(None);
    }
    if !reaction.take(input, rules) {
        return Ok(None);
    }
    for message in &reaction.sent {
        steps::of_a_message(&reaction.server.durable, message)?;
    }
    reaction.settle(rules)?;
    steps::of_a_step(before, input, &reaction)?;
    Ok(Some(reaction))
}

impl Reaction {
    fn take(&mut self, input: &Input, rules: &Rules) -> bool {
        let Self { server, sent, events } = self;
        let node = &mut server.node;
        match input {
            Input::Message(message) => server.receive(message),
            Input::Timeout if node.role() == Role::Leader => return false,
            Input::Timeout => node.campaign(),
            Input::Tick => {
                // Assume that any tick may end the leader lease: only the core tracks when it
                // expires.
                server.hears = false;
                server.node.tick();
            }
            Input::Heartbeat if node.role() == Role::Leader => node.tick(),
            Input::Heartbeat => return false,
            // A sole voter is its own quorum, so it never steps down.
            Input::Silence if votes_alone(node) => return false,
            Input::Silence => {
                // Tick until the leader steps down, and drop the messages that it sends.
                while node.role() == Role::Leader {
                    node.tick();
                    node.ready();
                }
            }
            Input::Propose => {
                let id = server.next_request();
                events.push(Event::Proposed);
                server.node.propose(vec![Proposal { id, data: bytes::Bytes::new() }]);
            }
            Input::Read => {
                let id = server.next_request();
                events.push(Event::Reads(id));
                server.node.read_index(id);
            }
            Input::DiskDone => {
                let Some(batch) = server.writes.pop_front() else { return false };
                server.written(&batch, sent);
            }
            Input::Crash(done) => return self.crash(*done, rules),
            Input::LinkLost(peer) => {
                if node.leader() == Some(*peer) {
                    server.hears = false;
                    server.cut_off = true;
                }
                server.node.peer_lost(*peer);
            }
            Input::Transfer(to) => {
                // The core decides whether the transfer is possible.
                let _ = node.transfer_leadership(Some(*to));
            }
            Input::Change(change) => {
                if let RequestedChange::Rejoin(lost) = change {
                    server.hear_all_but(*lost, rules);
                }
                let id = server.next_request();
                server.node.change_membership(id, change.changes());
            }
            Input::Compact => return server.compact(),
            Input::LoseDisk if server.directory != FIRST_DIRECTORY => return false,
            Input::LoseDisk => {
                events.push(Event::Crashed);
                server.lose_disk(rules);
            }
            Input::Rejoin(term) => {
                server.down = false;
                server.rejoined_in = Some(*term);
                server.restart(rules);
            }
            Input::SnapshotSent { to, ok, upto } => node.snapshot_sent(*to, *ok, *upto),
        }
        true
    }

    /// Crashes and restarts the server after `done` pending writes have reached the disk. Each
    /// write is atomic. Returns false if fewer writes are pending.
    fn crash(&mut self, done: usize, rules: &Rules) -> bool {
        let server = &mut self.server;
        let mut writes = std::mem::take(&mut server.writes);
        if done > writes.len() {
            return false;
        }
        for batch in writes.drain(..done) {
            server.durable.write(&batch);
        }
        if writes.iter().any(|batch| !batch.entries.is_empty()) {
            self.events.push(Event::LostWrites);
        }
        self.events.push(Event::Crashed);
        server.restart(rules);
        true
    }

    /// Carries out the work that the Raft core requests, until none is left.
    fn settle(&mut self, rules: &Rules) -> Checked<()> {
        let Self { server, sent, events } = self;
        loop {
            let ready = server.node.ready();
            if ready.is_empty() {
                return Ok(());
            }
            let Ready {
                messages,
                persist,
                committed,
                reads,
                refused,
                snapshots_wanted,
                soft_state,
                configuration: _,
                notices: _,
            } = ready;
            for message in messages {
                steps::of_a_message(&server.durable, &message)?;
                sent.push(message);
            }
            for to in snapshots_wanted {
                sent.extend(server.snapshot_for(to));
            }
            for entry in committed {
                steps::of_an_apply(server, &entry)?;
                server.node.applied(entry.id.index);
            }
            for grant in reads {
                steps::of_a_grant(server)?;
                events.push(Event::Granted(grant));
            }
            // Skip refused membership changes: they are reported to the operator, not to a client.
            let requests =
                refused.into_iter().filter(|(_, why)| !matches!(why, Refusal::Change(_)));
            events.extend(requests.map(|(id, _)| Event::Refused(id)));
            if let Some(soft_state) = soft_state.filter(|now| now.role == Role::Leader) {
                events.push(Event::Leads(soft_state.term));
            }
            if let Some(batch) = persist {
                server.planned.write(&batch);
                match rules.disk {
                    DiskPace::AtOnce => {
                        let before = sent.len();
                        server.written(&batch, sent);
                        for message in &sent[before..] {
                            steps::of_a_message(&server.durable, message)?;
                        }
                    }
                    DiskPace::Deferred => server.writes.push_back(batch),
                }
            }
        }
    }
}

impl Server {
    /// Advances time by an election timeout, while every member except `lost` answers heartbeats.
    /// Outgoing messages are dropped, since they would change nothing.
    fn hear_all_but(&mut self, lost: u64, rules: &Rules) {
        let others = rules.ids().filter(|id| *id != self.id && id.get() != lost);
        let others: Vec<NodeId> = others.collect();
        for _ in 0..=rules.config(self.id, self.directory).election_ticks_max {
            self.node.tick();
            for from in &others {
                let body = Body::HeartbeatReply { round: 0 };
                let (to, term) = (self.id, self.node.term());
                self.node.step(Message { from: *from, to, term, body });
            }
            self.node.ready();
        }
    }

    fn next_request(&mut self) -> RequestId {
        self.sequence += 1;
        RequestId { origin: self.id, sequence: self.sequence }
    }

    /// Makes `batch` durable, notifies the core, and sends the messages that waited for the write.
    fn written(&mut self, batch: &Persist, sent: &mut Vec<Message>) {
        self.durable.write(batch);
        if self.durable.configuration().directories.get(&self.id) == Some(&self.directory) {
            self.lost = None;
        }
        sent.extend(batch.messages_after.iter().cloned());
        self.node.persisted(batch.seq);
        if let Some(meta) = &batch.snapshot {
            self.node.applied(meta.last.index);
        }
    }

    fn compact(&mut self) -> bool {
        let applied = self.node.applied_index();
        // Do not compact while writes are pending: they could add entries older than the snapshot.
        if !self.writes.is_empty() || applied <= self.durable.base.last.index {
            return false;
        }
        let term = self.node.term_at(applied).expect("the last applied entry is in memory");
        let config = self.node.membership_at(applied).clone();
        let meta = SnapshotMeta { last: EntryId { term, index: applied }, config };
        self.durable.save_snapshot(meta.clone());
        self.planned.save_snapshot(meta);
        self.node.compact(applied);
        true
    }

    /// An `InstallSnapshot` message for the newest snapshot; `None` if there is no snapshot.
    fn snapshot_for(&self, to: NodeId) -> Option<Message> {
        let meta = self.durable.base.clone();
        let body = Body::InstallSnapshot { meta: Box::new(meta) };
        (self.durable.base.last.index > Index(0)).then(|| Message {
            from: self.id,
            to,
            term: self.node.term(),
            body,
        })
    }
}

fn votes_alone(node: &RaftNode) -> bool {
    let config = node.membership();
    config.voters.iter().chain(&config.outgoing).all(|voter| *voter == node.id())
}
