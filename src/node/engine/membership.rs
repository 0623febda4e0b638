//! The table of peers, membership changes, and the removal of this member.
//!
//! A peer is needed from the time a configuration that adds it is appended until a configuration
//! that removes it is committed. So the peer table is built from both the configuration in force
//! and the committed one. It is built here, not in the transport, so that the simulation covers it.

use std::collections::{BTreeMap, BTreeSet};

use crate::node::client::reply::{Replies, Reply};
use crate::raft::address_list::AddressList;
use crate::raft::{Change, Configuration, NodeId, SnapshotMeta};

use super::super::error::RequestError;
use super::super::event::{Effect, PeerTable};
use super::changes::Changes;
use super::pending::Tick;
use super::{Engine, EngineConfig};

/// The membership state that the engine keeps in addition to the Raft core's.
#[derive(Debug)]
pub(super) struct MembershipWork<T> {
    pub(super) changes: Changes<T>,
    /// Members just removed, their addresses, and until when they are still dialled.
    parting: BTreeMap<NodeId, (Option<String>, Tick)>,
    /// The peer table that the engine last emitted for the transport.
    table: PeerTable,
    /// Whether the configuration in `table` was committed when the table was built.
    settled: bool,
    /// Whether the engine has already reported that this member was removed from the cluster.
    removed: bool,
}

impl<T> MembershipWork<T> {
    pub(super) fn new() -> Self {
        Self {
            changes: Changes::new(),
            parting: BTreeMap::new(),
            table: PeerTable::default(),
            settled: false,
            removed: false,
        }
    }

    /// The addresses at which peers are dialled.
    pub(super) fn peers(&self) -> &BTreeMap<NodeId, String> {
        &self.table.peers
    }

    /// Whether all membership work is finished, so that later ticks have nothing to do.
    /// `is_removed` says whether this member has been removed.
    pub(super) fn is_settled(&self, is_removed: bool) -> bool {
        let unreported = is_removed && !self.removed;
        self.settled && !unreported && self.parting.is_empty() && self.changes.count() == 0
    }
}

impl EngineConfig {
    /// The address at which member `id` is dialled. The committed configuration takes precedence,
    /// because an uncommitted change to a wrong address might otherwise never commit.
    fn address_of(
        &self,
        id: NodeId,
        in_force: &Configuration,
        committed: &Configuration,
    ) -> Option<String> {
        let overridden = self.raft.address_overrides.get(&id);
        let first = self.raft.addresses.get(&id);
        let config = if committed.is_member(id) { committed } else { in_force };
        let logged = config.addresses.get(&id).or(first).or(in_force.addresses.get(&id));
        overridden.or(logged).cloned()
    }
}

impl<T: Replies> Engine<T> {
    pub(super) fn change(&mut self, changes: Vec<Change>, reply: T::Done) {
        if self.has_lost_leader() {
            return self.fail([Reply::Done(reply)], RequestError::NoLeader);
        }
        let deadline = self.deadline();
        if let Err(reply) = self.membership.changes.add(changes, reply, deadline) {
            self.fail([Reply::Done(reply)], RequestError::TooManyRequests);
        }
    }

    /// Submits the pending membership changes to the leader.
    pub(super) fn submit_changes(&mut self) {
        let (now, term) = (self.now, self.raft.term());
        let pending_proposals = &mut self.pending_proposals;
        while let Some((id, changes)) =
            self.membership.changes.next_due(now, term, || pending_proposals.fresh_id())
        {
            self.raft.change_membership(id, changes);
        }
    }

    /// Updates the peers for a new configuration. Removed members are still dialled for a while.
    pub(super) fn configuration_changed(&mut self) {
        let until = self.now + 4 * u64::from(self.config.raft.election_ticks_max);
        for id in self.membership.table.configuration.members() {
            let address = self.membership.table.peers.get(&id).cloned();
            self.membership.parting.insert(id, (address, until));
        }
        self.update_peers();
    }

    /// Stops dialling members that were removed some time ago, switches to a new address once it is
    /// committed, and reports this member's own removal.
    pub(super) fn tick_membership(&mut self) {
        let (now, work) = (self.now, &mut self.membership);
        let before = work.parting.len();
        work.parting.retain(|_, (_, until)| *until > now);
        let settles = !work.settled && self.raft.membership_since() <= self.raft.committed();
        if work.parting.len() != before || settles {
            self.update_peers();
        }
        if self.raft.is_removed() && !self.membership.removed {
            self.membership.removed = true;
            self.effects.push(Effect::Removed);
        }
    }

    /// Emits the peer table if it has changed. A joining node has no configuration yet, so it dials
    /// the addresses that it started with.
    pub(super) fn update_peers(&mut self) {
        let own_id = self.config.raft.id;
        let configuration = self.raft.membership().clone();
        let committed = self.raft.membership_at(self.raft.committed()).clone();
        let mut peers = BTreeMap::new();
        let mut reach = |id: NodeId, address: Option<String>| {
            if let Some(address) = address.filter(|_| id != own_id) {
                peers.insert(id, address);
            }
        };
        self.membership.parting.retain(|id, _| !configuration.is_member(*id));
        for (id, (address, _)) in &self.membership.parting {
            reach(*id, address.clone());
        }
        let needed = configuration.members().into_iter().chain(committed.members());
        for id in needed {
            reach(id, self.config.address_of(id, &configuration, &committed));
        }
        if configuration.members().is_empty() {
            // Apply the address overrides from the start. Changing an address later would close the
            // connection, and lose the first forwarded writes.
            for &id in self.config.raft.addresses.keys() {
                reach(id, self.config.address_of(id, &configuration, &committed));
            }
        }
        let gone = |id: &NodeId| committed.was_removed(*id) && !peers.contains_key(id);
        let removed: BTreeSet<NodeId> = committed.removed.iter().copied().filter(gone).collect();
        let work = &mut self.membership;
        work.settled = self.raft.membership_since() <= self.raft.committed();
        for id in peers.keys().filter(|id| !work.table.peers.contains_key(id)) {
            self.raft.peer_reached(*id, None);
        }
        let index = self.raft.membership_index().min(self.raft.committed());
        let address_list = AddressList { index, addresses: committed.addresses };
        let table = PeerTable { configuration, peers, removed, address_list };
        if table != work.table {
            work.table = table.clone();
            self.effects.push(Effect::Peers(table));
        }
    }

    /// Resolves the pending membership changes after a snapshot was installed. A change fails if
    /// the snapshot does not show its outcome.
    pub(super) fn membership_skipped_to(&mut self, meta: &SnapshotMeta) {
        let done = self.membership.changes.applied(&meta.config);
        self.effects.extend(done.map(Effect::ChangeDone));
        let hidden = self.membership.changes.take_unknown(&meta.config);
        self.fail(hidden.into_iter().map(Reply::Done), RequestError::LeaderChanged);
    }
}
