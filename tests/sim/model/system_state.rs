//! The state of a whole cluster, and the events that can happen next.
//!
//! The model has no clock: a timer may fire at any time, and a message may be delayed for ever,
//! which models its loss. A crash includes the restart, since a member that is down does nothing.
//! The number of faults and of messages in flight is bounded.

use std::sync::Arc;

use raft_node::raft::testing::durable::Durable;
use raft_node::raft::testing::invariants::{Checked, check};
use raft_node::raft::testing::state_encoding::{StateEncoder, Ticks};
use raft_node::raft::{Body, Configuration, Role, Term, is_current};

use crate::model::bounds::{BUDGETS, Budget, Budgets, Elections, Rules};
use crate::model::fingerprint::{self, Fingerprint};
use crate::model::ghost::Ghost;
use crate::model::intern::{Interned, Interner, Packet};
use crate::model::server::{Event, Input, Server};

#[derive(Clone)]
pub struct SystemState {
    pub servers: Vec<Arc<Interned>>,
    /// The messages in flight; their order has no meaning.
    pub net: Vec<Arc<Packet>>,
    pub ghost: Arc<Ghost>,
    spent: Budgets,
}

/// A transition. Servers and messages are identified by their index in the state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    Deliver(u8),
    /// Delivers the message, and keeps a copy in flight.
    Duplicate(u8),
    Drop(u8),
    Timeout(u8),
    Tick(u8),
    Heartbeat(u8),
    Silence(u8),
    /// `PreVote(server, voters)` makes `server` a candidate. `voters` is a bit mask.
    PreVote(u8, u8),
    /// `Elect(server, voters)` makes `server` the leader. `voters` is a bit mask.
    Elect(u8, u8),
    Propose(u8),
    Read(u8),
    DiskDone(u8),
    /// A crash, with the number of pending writes that reached the disk.
    Crash(u8, u8),
    LinkLost(u8, u8),
    Transfer(u8, u8),
    Compact(u8),
    /// `Change(server, index)` requests the membership change at `index` in `Rules::changes`.
    Change(u8, u8),
    LoseDisk(u8),
    /// `Rejoin(server, peer)` restarts `server` on an empty disk, in the current term of `peer`.
    Rejoin(u8, u8),
}

/// The events of a step, each with its server's index, for the reachability goals.
pub type Events = Vec<(usize, Event)>;

impl SystemState {
    pub fn new(interner: &Interner) -> Self {
        let rules = &interner.rules;
        let start = |id| {
            let joins = !rules.changes.is_empty() && !rules.initial.is_member(id);
            let birth = if joins { Configuration::default() } else { rules.initial.clone() };
            let mut durable = Durable::new(birth);
            if let Some((owner, entries)) = &rules.logs {
                // Every member voted for `owner` in term 1.
                durable.hard_state.term = Term(1);
                durable.hard_state.vote = Some(*owner);
                if *owner == id {
                    durable.entries.clone_from(entries);
                }
            }
            interner.part(Server::new(id, durable, rules))
        };
        let servers = rules.ids().map(start).collect();
        let spent = [0; BUDGETS];
        Self { servers, net: Vec::new(), ghost: Arc::default(), spent }
    }

    fn server(&self, at: usize) -> &Server {
        &self.servers[at].server
    }

    /// The state's fingerprint. States that differ only in the numbering of members get the same
    /// one.
    pub fn fingerprint(&self, interner: &Interner) -> Fingerprint {
        let disk_term = |part: &Arc<Interned>| part.server.durable.hard_state.term;
        let term = self.servers.iter().map(disk_term).min().unwrap_or_default();
        let renamed = interner.rules.permutations.iter().enumerate().map(|(at, names)| {
            let mut out = StateEncoder::new(names, Ticks::Ignore);
            self.ghost.encode(&mut out, term);
            self.spent.iter().for_each(|times| out.number(u64::from(*times)));
            // Add the fingerprints up, so that the order of servers and messages does not matter.
            let parts = self.servers.iter().map(|part| part.fingerprints[at]);
            let packets = self.net.iter().map(|packet| packet.fingerprints[at].rotate_left(1));
            parts.chain(packets).fold(fingerprint::of(out.list()), u128::wrapping_add)
        });
        renamed.min().expect("the identity permutation always exists")
    }

    /// The actions that are enabled in this state.
    pub fn actions(&self, rules: &Rules) -> Vec<Action> {
        let mut actions = Vec::new();
        for (at, packet) in (0u8..).zip(&self.net) {
            let twin = |other: &Arc<Packet>| Arc::ptr_eq(other, packet);
            if self.net[..usize::from(at)].iter().any(twin) {
                continue;
            }
            actions.push(Action::Deliver(at));
            if self.may(rules, Budget::Duplicates) {
                actions.push(Action::Duplicate(at));
            }
            if self.may(rules, Budget::Drops) {
                actions.push(Action::Drop(at));
            }
        }
        for at in 0..self.servers.len() {
            self.actions_of(at, rules, &mut actions);
        }
        actions
    }

    /// Whether server `at` accepts `packet`, given the sender's data directory id. The model
    /// compares that id only with the configuration. Unlike real members, it does not remember the
    /// first id seen from each peer.
    fn accepts_sender(&self, at: usize, packet: &Packet) -> bool {
        let named = &self.server(at).node.membership().directories;
        is_current(named, None, packet.message.from, Some(packet.directory))
    }

    /// Whether server `at` has applied the configuration that names the new data directory of
    /// server `lost`.
    fn knows_directory(&self, at: usize, lost: usize) -> bool {
        let (node, lost) = (&self.server(at).node, self.server(lost));
        let applied = node.membership_at(node.applied_index());
        !self.server(at).down && applied.directories.get(&lost.id) == Some(&lost.directory)
    }

    fn may(&self, rules: &Rules, budget: Budget) -> bool {
        self.spent[budget as usize] < rules.budgets[budget as usize]
    }

    fn actions_of(&self, at: usize, rules: &Rules, actions: &mut Vec<Action>) {
        let server = self.server(at);
        if server.down {
            let tells = |other: &u8| self.knows_directory(usize::from(*other), at);
            let others = (0..self.servers.len() as u8).filter(tells);
            actions.extend(others.map(|other| Action::Rejoin(at as u8, other)));
            return;
        }
        let leads = server.node.role() == Role::Leader;
        let me = at as u8;
        let others = (0..self.servers.len() as u8).filter(|other| *other != me);
        let mut add = |budget, action| {
            if self.may(rules, budget) {
                actions.push(action);
            }
        };
        if leads {
            add(Budget::Heartbeats, Action::Heartbeat(me));
            add(Budget::Silences, Action::Silence(me));
            others.clone().for_each(|to| add(Budget::Transfers, Action::Transfer(me, to)));
            let changes = 0..rules.changes.len() as u8;
            changes.for_each(|change| add(Budget::Changes, Action::Change(me, change)));
        }
        if server.node.term().0 < rules.terms_max {
            match rules.elections {
                Elections::EachMessage if leads => {}
                Elections::EachMessage => add(Budget::Timeouts, Action::Timeout(me)),
                Elections::PreVoteAtOnce => rules
                    .helpers(at)
                    .for_each(|with| add(Budget::Timeouts, Action::PreVote(me, with))),
                Elections::AtOnce => rules
                    .helpers(at)
                    .for_each(|with| add(Budget::Timeouts, Action::Elect(me, with))),
            }
        }
        if server.node.leader().is_some() {
            // Submit requests only where a leader is known. Other servers would refuse them at
            // once.
            add(Budget::Proposals, Action::Propose(me));
            add(Budget::Reads, Action::Read(me));
        }
        add(Budget::Ticks, Action::Tick(me));
        add(Budget::Losses, Action::LoseDisk(me));
        others.for_each(|peer| add(Budget::LinkLosses, Action::LinkLost(me, peer)));
        add(Budget::Compactions, Action::Compact(me));
        for done in 0..=server.writes.len() as u8 {
            add(Budget::Crashes, Action::Crash(me, done));
        }
        if !server.writes.is_empty() {
            actions.push(Action::DiskDone(me));
        }
    }

    /// The state after `action`. `None` if the action is impossible or exceeds the search's bounds.
    pub fn after(&self, action: Action, interner: &Interner) -> Checked<Option<(Self, Events)>> {
        let mut next = Step { system: self.clone(), interner, events: Vec::new() };
        if !next.take(action)? {
            return Ok(None);
        }
        let Step { mut system, events, .. } = next;
        let terms_max = interner.rules.terms_max;
        let beyond = system.servers.iter().any(|part| part.server.node.term().0 > terms_max);
        if !interner.rules.keeps_stale {
            system.drop_stale_messages();
        }
        let fits = system.net.len() <= interner.rules.in_flight_max && !beyond;
        Ok(fits.then_some((system, events)))
    }

    /// Drops messages that can no longer have an effect: responses from a term older than the one
    /// on their receiver's disk.
    fn drop_stale_messages(&mut self) {
        let servers = &self.servers;
        self.net.retain(|packet| {
            let message = &packet.message;
            let to = &servers[message.to.get() as usize - 1].server;
            let answer = matches!(
                message.body,
                Body::Vote { .. }
                    | Body::Appended { .. }
                    | Body::Rejected { .. }
                    | Body::HeartbeatReply { .. }
                    | Body::TimeoutNow
                    | Body::ReadIndexReply { .. }
            );
            !answer || message.term >= to.durable.hard_state.term
        });
    }
}

/// A transition in progress: the state being changed, and the events so far.
pub struct Step<'a> {
    pub system: SystemState,
    pub interner: &'a Interner,
    pub events: Events,
}

impl Step<'_> {
    fn take(&mut self, action: Action) -> Checked<bool> {
        let spend = |step: &mut Self, budget: Budget| step.system.spent[budget as usize] += 1;
        match action {
            Action::Deliver(at) => {
                let packet = self.system.net.swap_remove(usize::from(at));
                self.deliver(&packet)?;
                Ok(true)
            }
            Action::Duplicate(at) => {
                spend(self, Budget::Duplicates);
                let packet = self.system.net[usize::from(at)].clone();
                self.deliver(&packet)
            }
            Action::Drop(at) => {
                spend(self, Budget::Drops);
                let packet = self.system.net.swap_remove(usize::from(at));
                self.report_snapshot(&packet, false)?;
                Ok(true)
            }
            Action::Timeout(at) => self.spend_and_feed(Budget::Timeouts, at, &Input::Timeout),
            Action::PreVote(at, with) => {
                spend(self, Budget::Timeouts);
                self.elect(usize::from(at), with, true)
            }
            Action::Elect(at, with) => {
                spend(self, Budget::Timeouts);
                self.elect(usize::from(at), with, false)
            }
            Action::Tick(at) => self.spend_and_feed(Budget::Ticks, at, &Input::Tick),
            Action::Heartbeat(at) => self.spend_and_feed(Budget::Heartbeats, at, &Input::Heartbeat),
            Action::Silence(at) => self.spend_and_feed(Budget::Silences, at, &Input::Silence),
            Action::Propose(at) => self.spend_and_feed(Budget::Proposals, at, &Input::Propose),
            Action::Read(at) => self.spend_and_feed(Budget::Reads, at, &Input::Read),
            Action::DiskDone(at) => self.feed_and_send(at, &Input::DiskDone),
            Action::Crash(at, done) => {
                self.spend_and_feed(Budget::Crashes, at, &Input::Crash(usize::from(done)))
            }
            Action::LinkLost(at, peer) => {
                spend(self, Budget::LinkLosses);
                let peer = self.system.server(usize::from(peer)).id;
                self.feed_and_send(at, &Input::LinkLost(peer))
            }
            Action::Transfer(at, to) => {
                spend(self, Budget::Transfers);
                let to = self.system.server(usize::from(to)).id;
                self.feed_and_send(at, &Input::Transfer(to))
            }
            Action::Compact(at) => self.spend_and_feed(Budget::Compactions, at, &Input::Compact),
            Action::LoseDisk(at) => self.spend_and_feed(Budget::Losses, at, &Input::LoseDisk),
            Action::Rejoin(at, other) => {
                let term = self.system.server(usize::from(other)).node.term();
                self.feed_and_send(at, &Input::Rejoin(term))
            }
            Action::Change(at, change) => {
                spend(self, Budget::Changes);
                let change = self.interner.rules.changes[usize::from(change)];
                self.feed_and_send(at, &Input::Change(change))
            }
        }
    }

    /// Feeds an input that uses up one unit of `budget`.
    fn spend_and_feed(&mut self, budget: Budget, at: u8, input: &Input) -> Checked<bool> {
        self.system.spent[budget as usize] += 1;
        self.feed_and_send(at, input)
    }

    /// Feeds `input` and sends the resulting messages; false if it had no effect.
    pub fn feed_and_send(&mut self, at: u8, input: &Input) -> Checked<bool> {
        let before = self.system.servers[usize::from(at)].clone();
        let Some(sent) = self.feed(usize::from(at), input)? else { return Ok(false) };
        let matters =
            !sent.is_empty() || !Arc::ptr_eq(&before, &self.system.servers[usize::from(at)]);
        self.system.net.extend(sent);
        Ok(matters)
    }

    /// Delivers `packet`; false if it had no effect.
    pub fn deliver(&mut self, packet: &Packet) -> Checked<bool> {
        let to = packet.message.to.get() - 1;
        if !self.system.accepts_sender(to as usize, packet) {
            return self.report_snapshot(packet, false).map(|()| true);
        }
        let matters = self.feed_and_send(to as u8, &Input::Message(packet.message.clone()))?;
        self.report_snapshot(packet, true)?;
        Ok(matters)
    }

    /// If `packet` is a snapshot, reports to its sender whether it arrived.
    fn report_snapshot(&mut self, packet: &Packet, ok: bool) -> Checked<()> {
        let Body::InstallSnapshot { meta } = &packet.message.body else { return Ok(()) };
        let input = Input::SnapshotSent { to: packet.message.to, ok, upto: meta.last.index };
        self.feed_and_send(packet.message.from.get() as u8 - 1, &input)?;
        Ok(())
    }

    /// Applies `input` to the server at `at`, checks the invariants, and returns the messages that
    /// it sends. `None` if the input is impossible.
    fn feed(&mut self, at: usize, input: &Input) -> Checked<Option<Vec<Arc<Packet>>>> {
        let Some(done) = self.interner.react(&self.system.servers[at], input)? else {
            return Ok(None);
        };
        let changed = !Arc::ptr_eq(&self.system.servers[at], &done.part);
        if changed || !done.events.is_empty() {
            self.system.servers[at] = done.part.clone();
            let mut ghost = Ghost::clone(&self.system.ghost);
            let servers: Vec<&Server> =
                self.system.servers.iter().map(|part| &part.server).collect();
            ghost.observe(&servers, at, &self.interner.rules.initial, &done.events)?;
            if ghost != *self.system.ghost {
                self.system.ghost = Arc::new(ghost);
            }
            self.events.extend(done.events.iter().map(|event| (at, event.clone())));
        }
        for packet in done.sent.iter().filter(|sent| sent.message.body == Body::TimeoutNow) {
            let target = packet.message.to.get() as usize - 1;
            let target_last = self.system.server(target).durable.last();
            let leader_last = self.system.server(at).last();
            check(
                target_last >= leader_last,
                "a transfer target has the leader's whole log",
                || {
                    format!(
                        "{:?}, but the target has {target_last} of {leader_last}",
                        packet.message
                    )
                },
            )?;
        }
        Ok(Some(done.sent.clone()))
    }

    /// Runs an election in one step, as if all timers had expired. The servers in the bit mask
    /// `with` give server `at` their pre-votes and, unless `pre_vote_only`, their votes. Requests
    /// of these rounds to other servers are lost.
    pub fn elect(&mut self, at: usize, with: u8, pre_vote_only: bool) -> Checked<bool> {
        let concerned = with | 1 << at;
        for voter in (0..self.system.servers.len()).filter(|voter| concerned & 1 << voter != 0) {
            self.flush(voter)?;
            let node = &self.system.server(voter).node;
            let input = match node.leader() {
                Some(_) if node.role() == Role::Leader => Input::Silence,
                Some(leader) => Input::LinkLost(leader),
                None => continue,
            };
            // Make the server give up its current leader, and drop the messages that it sends.
            self.feed(voter, &input)?;
        }
        let wanted = if pre_vote_only { Role::Candidate } else { Role::Leader };
        // Campaign twice: a member that is a term behind only learns the term in the first attempt.
        for _ in 0..2 {
            self.campaign(at, concerned, pre_vote_only)?;
            if self.system.server(at).node.role() == wanted {
                return Ok(true);
            }
        }
        Ok(false)
    }

    fn campaign(&mut self, at: usize, concerned: u8, pre_vote_only: bool) -> Checked<()> {
        let mut outbox = self.feed(at, &Input::Timeout)?.unwrap_or_default();
        while let Some(packet) = outbox.pop() {
            let prompt = match &packet.message.body {
                Body::RequestVote { pre_vote, .. } | Body::Vote { pre_vote, .. } => {
                    *pre_vote || !pre_vote_only
                }
                _ => false,
            };
            let to = packet.message.to.get() as usize - 1;
            if !prompt {
                self.system.net.push(packet);
            } else if concerned & 1 << to != 0 && self.system.accepts_sender(to, &packet) {
                let input = Input::Message(packet.message.clone());
                outbox.extend(self.feed(to, &input)?.unwrap_or_default());
                if !pre_vote_only {
                    outbox.extend(self.flush(to)?);
                }
            }
        }
        Ok(())
    }

    /// Makes all pending writes durable, and returns the messages that this releases.
    pub fn flush(&mut self, at: usize) -> Checked<Vec<Arc<Packet>>> {
        let mut outbox = Vec::new();
        while let Some(sent) = self.feed(at, &Input::DiskDone)? {
            outbox.extend(sent);
        }
        Ok(outbox)
    }
}
