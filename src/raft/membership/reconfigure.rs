//! Membership changes on a running cluster (§6, thesis §4.2, §4.3).
//!
//! The leader appends the new configuration. If the voters change, it appends a joint configuration
//! first (`joint_consensus`). A configuration is in force as soon as it is appended, so every
//! member counts quorums by the latest one in its log. A change may begin only if the current
//! configuration is committed and not joint, and the leader has committed an entry of its own term.
//!
//! Learners that are to vote are promoted as soon as they lag by less than an election timeout. A
//! leader that is removed continues, without counting itself, until the change is committed (thesis
//! §4.2.2); then it transfers leadership. Removed members still get the entries up to the change
//! that removed them. One that missed it will request votes, and gets the reply that it was
//! removed.

use crate::raft::config::Config;
use crate::raft::message::{Body, Refusal};
use crate::raft::node::RaftNode;
use crate::raft::quorum::majority;
use crate::raft::replication::progress::{Progress, ProgressState};
use crate::raft::types::{Configuration, NodeId, Payload, RequestId};
use crate::testpoints::{Mark, mark, mutate};

use super::change::{Change, ChangeError};

impl RaftNode {
    /// Begins `changes` as one atomic membership change, or forwards them to the leader. A refusal
    /// comes in `Ready.refused`. The change is complete once a non-joint configuration whose
    /// `request` is `id` has been applied.
    pub fn change_membership(&mut self, id: RequestId, changes: Vec<Change>) {
        if let Some(leader) = self.role.reachable_leader() {
            self.send(leader, Body::Change { id, changes });
        } else if let Err(why) = self.take_change(id, &changes) {
            self.out.refused.push((id, why));
        }
        self.assert_invariants();
    }

    /// Handles a change that a follower forwarded. A duplicate gets no reply, because the original
    /// may still take effect.
    pub(crate) fn handle_change(&mut self, from: NodeId, id: RequestId, changes: &[Change]) {
        if !self.forwards.is_fresh_change(id) {
            return;
        }
        if let Err(why) = self.take_change(id, changes) {
            self.send(from, Body::Refused { ids: vec![id], why });
        }
    }

    fn take_change(&mut self, id: RequestId, changes: &[Change]) -> Result<(), Refusal> {
        let leader = self.role.leader().ok_or(Refusal::NotLeader)?;
        if leader.transfer.is_some() {
            return Err(Refusal::Transferring);
        }
        self.begin_change(Some(id), changes).map_err(Refusal::Change)
    }

    fn begin_change(
        &mut self,
        request: Option<RequestId>,
        changes: &[Change],
    ) -> Result<(), ChangeError> {
        // Allow one change at a time. Example: leader 1 is changing {1, 2, 3} to {1, 4, 5}. A
        // second change would start from {1, 4, 5} and could commit without members 2 and 3, which
        // may know of neither change and elect a leader of their own.
        let underway =
            self.membership.current().is_joint() || self.membership.since() > self.log.committed();
        mutate!(ChangesAtOnce => let underway = false);
        if underway {
            mark(Mark::SecondChangeRefused);
            return Err(ChangeError::InProgress);
        }
        if self.log.term_at(self.log.committed()) != Some(self.term) {
            return Err(ChangeError::LeaderNotReady);
        }
        // Copy the peer addresses from the local settings into the new configuration, unless the
        // change only publishes a member's name and client address. The exception lets operators
        // keep editing addresses in the settings until the first real membership change.
        let only_publishes = changes.iter().all(Change::only_publishes);
        let present =
            if only_publishes { self.membership.current().clone() } else { self.with_addresses() };
        let wanted = match present.changed(changes) {
            // Store an address that only the settings have, or the log would not show the move.
            Err(ChangeError::NoChange) if present != *self.membership.current() => present.clone(),
            outcome => outcome?,
        };
        let target = Configuration { request, ..wanted };
        self.check_feasible(&present, &target)?;
        let next = present.towards(target);
        mark(if next.is_joint() { Mark::JointEntered } else { Mark::LearnerChanged });
        self.append_configuration(next);
        Ok(())
    }

    /// The configuration in force, with every address that this member knows.
    fn with_addresses(&self) -> Configuration {
        let mut config = self.membership.current().clone();
        for id in config.members() {
            if let Some(address) = self.config.addresses.get(&id) {
                config.addresses.entry(id).or_insert_with(|| address.clone());
            }
        }
        config
    }

    /// Checks that the cluster would stay available under the configuration `target`. New voters
    /// must hold the data, a quorum must be reachable, and the change must not replace a data
    /// directory that is still in use.
    fn check_feasible(
        &self,
        present: &Configuration,
        target: &Configuration,
    ) -> Result<(), ChangeError> {
        if target.voters.difference(&present.voters).any(|new| !self.has_caught_up(*new)) {
            return Err(ChangeError::NotCaughtUp);
        }
        if self.hears_replaced(present, target) {
            return Err(ChangeError::InTouch);
        }
        let moves = |voter: &NodeId| target.addresses.get(voter) != present.addresses.get(voter);
        let voters = || target.voters.iter().copied();
        let replaced = target.replaced_since(present).next().is_some();
        if target.voters == present.voters && !replaced && !voters().any(|voter| moves(&voter)) {
            return Ok(());
        }
        // A majority of the new voters must be reachable. Example: with member 3 down, removing
        // member 2 would leave {1, 3}, which can commit nothing, not even a change to undo it.
        let at_its_address = |voter: NodeId| self.is_reached(voter, target, moves(&voter));
        let in_touch =
            voters().filter(|voter| self.in_touch(*voter) && at_its_address(*voter)).count();
        let enough = in_touch >= majority(target.voters.len());
        mutate!(QuorumGivenUp => let enough = true);
        if !enough {
            return Err(ChangeError::NoQuorum);
        }
        Ok(())
    }

    /// Whether this member's last connection to `voter` used the right address: the one in
    /// `config`, or a locally configured override. An override does not count if the membership
    /// change gives the voter a new address (`moves`).
    ///
    /// Example: member 3 was given a wrong address, but its replies still arrive. If it counted as
    /// reachable, member 2 could be removed, leaving leader 1 with no voter that it can dial.
    fn is_reached(&self, voter: NodeId, config: &Configuration, moves: bool) -> bool {
        mutate!(MovedCounted => return true);
        if voter == self.config.id {
            return true;
        }
        let reached = match self.reached.get(&voter) {
            None => return !moves,
            Some(None) => return false,
            Some(Some(reached)) => reached,
        };
        let overridden = self.config.address_overrides.get(&voter) == Some(reached);
        let logged = config.addresses.get(&voter);
        logged.is_none_or(|logged| logged == reached) || overridden && !moves
    }

    /// Whether `voter` replied within an election timeout. A voter in the `Probe` state does not
    /// count: a new leader starts `ticks_since_contact` at zero, so that voter may never have
    /// replied.
    fn in_touch(&self, voter: NodeId) -> bool {
        let silent_max = self.config.election_ticks_max;
        voter == self.config.id
            || self.role.progress(voter).is_some_and(|progress| {
                progress.ticks_since_contact < silent_max
                    && !matches!(progress.state(), ProgressState::Probe { .. })
            })
    }

    /// Whether a learner keeps up with the log (thesis §4.2.1).
    fn has_caught_up(&self, learner: NodeId) -> bool {
        let Config { election_ticks_min, election_ticks_max, .. } = self.config;
        self.role.progress(learner).is_some_and(|progress| {
            matches!(progress.state(), ProgressState::Replicate(_))
                && progress.catch_up.keeps_up(election_ticks_max)
                && progress.ticks_since_contact < election_ticks_min
        })
    }

    pub(super) fn append_configuration(&mut self, config: Configuration) {
        let replaced: Vec<NodeId> = config.replaced_since(self.membership.current()).collect();
        let entry = self.next_entry(Payload::Config(Box::new(config)));
        self.membership.append(&entry);
        self.log.append(entry);
        let next = self.log.last().index.next();
        let (own_id, config) = (self.config.id, self.membership.current());
        let Some(leader) = self.role.leader_mut() else {
            unreachable!("only the leader changes the membership");
        };
        // Reset the state of members that rejoin with an empty directory: they no longer hold what
        // they acknowledged, and their request numbers restart.
        for peer in replaced {
            leader.peers.remove(&peer);
            self.forwards.forget(peer);
        }
        for member in config.members().into_iter().filter(|member| *member != own_id) {
            leader.peers.entry(member).or_insert_with(|| Progress::new(next));
        }
        let transfer_ends =
            leader.transfer.as_ref().is_some_and(|transfer| !config.is_voter(transfer.target));
        if transfer_ends {
            leader.transfer = None;
        }
        // Check the pending reads again, since the new configuration may have a smaller quorum.
        self.release_reads();
    }

    /// Continues a membership change once its latest configuration entry is committed, even if an
    /// earlier leader began the change.
    pub(crate) fn advance_change(&mut self) {
        let Some(leader) = self.role.leader() else { return };
        // Wait until the configuration is committed. Example: if leader 1 left the joint phase from
        // {1, 2, 3} to {1, 4, 5} before 2 or 3 had seen it, those two could elect a leader while 1
        // commits with 4 and 5.
        let settled = self.membership.since() <= self.log.committed();
        mutate!(JointLeftEarly => let settled = true);
        if !settled || self.log.term_at(self.log.committed()) != Some(self.term) {
            return;
        }
        let config = self.membership.current();
        // Finish a joint change first. After that, a leader that is not a voter transfers
        // leadership. Example: learner 4 was elected only because it had the newest log
        // (`campaign_as_learner`), so it makes way for voter 1, 2 or 3.
        mutate!(LearnerKeepsLeading if config.learners.contains(&self.config.id) => return);
        if config.is_joint() {
            self.leave_joint_configuration();
        } else if !config.is_voter(self.config.id) && leader.transfer.is_none() {
            mark(Mark::RemovedLeaderHandsOver);
            // The leadership transfer fails if no voter is reachable. The next tick retries it.
            let _ = self.transfer_leadership(None);
        }
    }

    /// Promotes the learner `peer` if it is due to become a voter and has caught up. A refused
    /// promotion is retried on the learner's next reply.
    pub(crate) fn promote_when_due(&mut self, peer: NodeId) {
        let last = self.log.last().index;
        let ticks_max = self.config.election_ticks_max;
        let Some(leader) = self.role.leader_mut() else { return };
        if self.membership.current().learners.contains(&peer)
            && let Some(progress) = leader.peers.get_mut(&peer)
        {
            progress.catch_up.advance(progress.matched(), last, ticks_max);
        }
        let wanted = self.membership.current().promoting.contains_key(&peer);
        if wanted && leader.transfer.is_none() && self.has_caught_up(peer) {
            let _ = self.begin_change(None, &[Change::Promote(peer)]);
        }
    }

    /// Stops replicating to removed members that know of their removal, do not reply, or would need
    /// a snapshot.
    pub(crate) fn drop_removed_peers(&mut self) {
        let silent_max = self.config.election_ticks_max;
        let (config, since) = (self.membership.current(), self.membership.since());
        let Some(leader) = self.role.leader_mut() else { return };
        leader.peers.retain(|peer, progress| {
            let knows_removal = progress.matched() >= since && progress.commit_sent >= since;
            let gone = progress.ticks_since_contact > silent_max
                || matches!(progress.state(), ProgressState::Snapshot { .. });
            config.is_member(*peer) || !(knows_removal || gone)
        });
    }

    /// Whether the configuration in force is committed and lists `peer` as removed.
    pub(crate) fn has_removed(&self, peer: NodeId) -> bool {
        self.membership.since() <= self.log.committed()
            && self.membership.current().was_removed(peer)
    }

    /// Handles a peer's reply that this member was removed. It is ignored outside a campaign,
    /// because `Removed` is only ever sent in reply to a vote request.
    pub(crate) fn handle_removed(&mut self, from: NodeId) {
        if self.role.candidacy().is_some() && self.membership.contains(from) {
            mark(Mark::RemovalToldLate);
            self.removal_notified = true;
        }
    }

    /// Whether this member was removed from the cluster, according to its own log or a peer's
    /// reply.
    pub fn is_removed(&self) -> bool {
        self.removal_notified || self.has_removed(self.config.id)
    }
}
