//! Membership changes: the requests of operators, the connections between members, and the checks
//! at the end.
//!
//! Disks are damaged only while no change is in progress, and only if the voters with intact disks
//! remain a quorum. Until the cluster has noticed a damaged disk, operators request one change at a
//! time, and only changes that leave a quorum of intact disks. Once the damaged member has been
//! silent for some time, the members themselves must refuse dangerous changes. The disk of a
//! removed member may be damaged at any time.

use std::collections::{BTreeMap, BTreeSet};

use raft_node::node::{Event, PeerTable, RequestError};
use raft_node::raft::{Attributes, Body, Change, Configuration, Message, NodeId, TargetRole};

use crate::faults::MembershipRequest;
use crate::member::process::CallId;
use crate::member::processes::Termination;
use crate::plan::{self, address};
use crate::simulator::{SimEvent, Simulator};
use crate::workloads::clients::What;

/// The time after which an abandoned membership change is assumed to be no longer in progress.
const CALM_US: u64 = 10_000_000;

/// How long the cluster may take to notice that a member with a damaged disk is down.
const DETECTION_US: u64 = 15_000_000;

/// How long an operator waits before reconfiguring a member that finds no leader. By then the
/// members have exchanged all their membership information.
const OPERATOR_DELAY_US: u64 = 20_000_000;

/// The number of addresses on which each machine listens.
const ADDRESSES: usize = 4;

const VOTER: TargetRole = TargetRole::Voter { replaces: None };

/// A requested change.
#[derive(Clone, Debug)]
pub struct Asked {
    /// The requested changes.
    pub changes: Vec<Change>,
    /// Whether the operator has stopped waiting for the response.
    pub ended: bool,
    /// Whether the change was reported as done.
    pub done: bool,
    /// Whether the change was reported to have no effect.
    pub refused: bool,
}

impl Simulator {
    /// Requests a membership change at member `at`, if the change is safe.
    pub fn ask_change(
        &mut self,
        at: usize,
        wanted: MembershipRequest,
        which: (usize, usize),
        starts_us: Option<u64>,
    ) {
        if self.members[at].process.is_none() || self.members[at].paused_until_us.is_some() {
            return;
        }
        let changes = self.changes_for(wanted, which);
        if !self.may_change(&changes) {
            return;
        }
        for change in &changes {
            if let (Change::Add { id, .. }, Some(starts_us)) = (change, starts_us)
                && self.members[Self::place(*id)].life == 0
            {
                let start = SimEvent::Start { at: Self::place(*id), life: 0 };
                self.queue.push(self.now_us + starts_us, start);
            }
        }
        self.stats.changes_asked += 1;
        self.asked_us = self.now_us;
        self.print_trace(|| format!("member {at} is asked for {changes:?}"));
        self.asked.push(Asked {
            changes: changes.clone(),
            ended: false,
            done: false,
            refused: false,
        });
        let call_id = self.open(at, What::Change { asked: self.asked.len() - 1 });
        self.give(at, Event::Change { changes, reply: call_id });
    }

    /// Builds the changes for `wanted` under the current membership. `first` and `second` are
    /// random numbers that select the members. An impossible request falls back to another kind of
    /// change.
    fn changes_for(
        &self,
        wanted: MembershipRequest,
        (first, second): (usize, usize),
    ) -> Vec<Change> {
        let current = self.checker.configurations.current();
        let members: Vec<NodeId> = current.members().into_iter().collect();
        let learners: Vec<NodeId> = current.learners.iter().copied().collect();
        let waiting = self.waiting();
        let moves = vec![if second % 3 == 0 {
            publication(pick(&members, first), second)
        } else {
            relocation(pick(&members, first), second)
        }];
        let few = current.voters.len() <= self.plan.voters_min;
        match wanted {
            MembershipRequest::Nonsense => nonsense(current, first, second),
            MembershipRequest::UpdateAddress => moves,
            MembershipRequest::Promote if learners.is_empty() => {
                vec![Change::Promote(pick(&members, first))]
            }
            MembershipRequest::Promote => vec![Change::Promote(pick(&learners, first))],
            MembershipRequest::Remove if !few => vec![Change::Remove(pick(&members, first))],
            MembershipRequest::RemoveLeader if !few => {
                let leader = self.leader().map(Self::id).filter(|id| current.is_member(*id));
                vec![Change::Remove(leader.unwrap_or(pick(&members, first)))]
            }
            _ if waiting.is_empty() => moves,
            MembershipRequest::Grow
            | MembershipRequest::Remove
            | MembershipRequest::RemoveLeader => vec![joining(&waiting, first, VOTER)],
            MembershipRequest::Learn => vec![joining(&waiting, first, TargetRole::Learner)],
            MembershipRequest::AddReplica => {
                let id = pick(&waiting, first);
                Change::add_replica(id, address(Self::place(id), 0))
            }
            MembershipRequest::Replace => {
                let replaces = Some(pick(&members, second));
                vec![joining(&waiting, first, TargetRole::Voter { replaces })]
            }
            MembershipRequest::Several if few => {
                [moves, vec![joining(&waiting, first, VOTER)]].concat()
            }
            MembershipRequest::Several => self.several(&waiting, first, second),
        }
    }

    /// The machines that may still join.
    fn waiting(&self) -> Vec<NodeId> {
        let current = self.checker.configurations.current();
        let ids = (self.plan.members..self.plan.places()).map(Self::id);
        ids.filter(|id| !current.is_member(*id) && !current.removed.contains(id)).collect()
    }

    /// Builds a request with two changes. It removes two voters only if enough voters remain.
    fn several(&self, waiting: &[NodeId], first: usize, second: usize) -> Vec<Change> {
        let current = self.checker.configurations.current();
        let voters: Vec<NodeId> = current.voters.iter().copied().collect();
        let learners: Vec<NodeId> = current.learners.iter().copied().collect();
        let goes = Change::Remove(pick(&voters, first));
        match second % 4 {
            0 => vec![goes, joining(waiting, second / 4, VOTER)],
            1 if voters.len() > self.plan.voters_min + 1 => {
                vec![goes, Change::Remove(pick(&voters, first + 1))]
            }
            2 if !learners.is_empty() => vec![Change::Promote(pick(&learners, second / 4)), goes],
            _ => vec![joining(waiting, first, VOTER), relocation(pick(&voters, first), second)],
        }
    }

    /// Whether `changes` are safe to request. While the cluster may be unaware of a damaged disk, a
    /// change is safe only if no other is in progress and the new voters have a quorum of intact
    /// disks.
    fn may_change(&self, changes: &[Change]) -> bool {
        let latent = (0..self.members.len()).any(|at| {
            let member = &self.members[at];
            let missed = member.ruined && member.ruined_us + DETECTION_US < self.now_us;
            member.damage.is_some() && !missed && !self.was_removed_permanently(at)
        });
        if !latent {
            return true;
        }
        let current = self.checker.configurations.current();
        let mut voters = current.voters.clone();
        for change in changes {
            match change {
                Change::Add { id, role: TargetRole::Voter { replaces }, .. } => {
                    voters.insert(*id);
                    voters.retain(|voter| Some(*voter) != *replaces);
                }
                Change::Promote(id) => {
                    voters.insert(*id);
                }
                Change::Remove(id) => {
                    voters.remove(id);
                }
                Change::Add { .. }
                | Change::UpdateAddress { .. }
                | Change::Publish { .. }
                | Change::Rejoin { .. } => {}
            }
        }
        self.is_calm() && !voters.is_empty() && self.has_good_quorum(&voters, None)
    }

    /// Whether no change is known to be in progress.
    pub fn is_calm(&self) -> bool {
        let current = self.checker.configurations.current();
        let ruined = |id: &NodeId| self.members[Self::place(*id)].ruined;
        self.asked_us + CALM_US < self.now_us
            && self.asked.iter().all(|asked| asked.ended)
            && !self.checker.unsettled()
            && !current.is_joint()
            && current.promoting.keys().all(ruined)
    }

    /// Whether a majority of `voters` has intact disks, even if the disk of `also_failed` fails.
    pub fn has_good_quorum(&self, voters: &BTreeSet<NodeId>, also_failed: Option<usize>) -> bool {
        let good = |id: &&NodeId| {
            let at = Self::place(**id);
            !self.members[at].ruined && self.members[at].damage.is_none() && also_failed != Some(at)
        };
        voters.iter().filter(good).count() > voters.len() / 2
    }

    /// Whether a member was removed permanently, so that no member relies on it.
    pub fn was_removed_permanently(&self, at: usize) -> bool {
        self.checker.configurations.has_removed(Self::id(at))
    }

    /// Whether a machine should run after healing. True for members, for machines whose addition
    /// was requested, and for about half of the removed members, which must not disturb the
    /// cluster.
    pub fn should_run(&self, at: usize) -> bool {
        let id = Self::id(at);
        if self.checker.configurations.has_removed(id) {
            return self.members[at].life.is_multiple_of(2);
        }
        let adds =
            |change: &Change| matches!(change, Change::Add { id: added, .. } if *added == id);
        at < self.plan.members
            || self.members[at].life > 0
            || self.asked.iter().flat_map(|asked| &asked.changes).any(adds)
    }

    /// Returns `at` if that machine runs or should run, and otherwise a machine that does.
    pub fn present_machine(&self, at: usize) -> usize {
        let there = |at: &usize| {
            let member = &self.members[*at];
            member.process.is_some() || (self.should_run(*at) && !member.retired)
        };
        if !self.plan.changing() || there(&at) {
            return at;
        }
        let all: Vec<usize> = (0..self.members.len()).filter(there).collect();
        all.get(at % all.len().max(1)).copied().unwrap_or(at)
    }

    /// The machines that clients connect to: all running machines, and all current members.
    pub fn homes(&self) -> Vec<usize> {
        let current = self.checker.configurations.current();
        let is_endpoint =
            |at: &usize| self.members[*at].process.is_some() || current.is_member(Self::id(*at));
        (0..self.members.len()).filter(is_endpoint).collect()
    }

    /// Handles a change that was reported as done. Checks that it is in force or was superseded.
    pub fn change_done(&mut self, at: usize, call_id: CallId) {
        let asked = match self.requests[call_id.0].what {
            What::Change { asked } => asked,
            What::Rejoin { at: lost, directory } => {
                let term = self.process(at).engine.seen().term;
                self.settle(at, call_id);
                return self.rejoin(lost, directory, term);
            }
            _ => unreachable!("only membership requests complete with ChangeDone"),
        };
        self.stats.changes_done += 1;
        self.asked[asked].done = true;
        self.print_trace(|| format!("member {at} completed {:?}", self.asked[asked].changes));
        self.is_in_force(asked);
        self.change_ended(asked);
        self.settle(at, call_id);
    }

    /// Records that a change was refused, or that its outcome is unknown.
    pub fn change_failed(&mut self, asked: usize, why: RequestError) {
        if why.is_definite() {
            self.asked[asked].refused = true;
            self.stats.changes_refused += 1;
        } else {
            self.stats.changes_open += 1;
        }
        self.change_ended(asked);
    }

    /// Records that the operator no longer waits for a change.
    pub fn change_ended(&mut self, asked: usize) {
        self.asked[asked].ended = true;
        self.asked_us = self.now_us;
    }

    fn is_in_force(&self, asked: usize) {
        let current = self.checker.configurations.current();
        let changes = &self.asked[asked].changes;
        let moved_again = |id: NodeId| {
            let moves = |change: &&Change| match change {
                Change::UpdateAddress { id: moved, .. } => *moved == id,
                Change::Add { .. }
                | Change::Promote(_)
                | Change::Remove(_)
                | Change::Publish { .. }
                | Change::Rejoin { .. } => false,
            };
            self.asked.iter().flat_map(|asked| &asked.changes).filter(moves).count() > 1
        };
        for change in changes {
            let holds = match change {
                Change::Add { id, .. } => current.is_member(*id) || current.removed.contains(id),
                Change::Promote(id) => current.voters.contains(id) || current.removed.contains(id),
                Change::Remove(id) => {
                    !current.voters.contains(id)
                        && !current.learners.contains(id)
                        && current.removed.contains(id)
                }
                Change::Publish { id, .. } => {
                    // Accept a promoted replica that has no attributes. Promotion removes the
                    // replica marker, which might have been its only attribute.
                    current.attributes.contains_key(id)
                        || current.removed.contains(id)
                        || (changes.len() > 1 && current.is_voter(*id))
                }
                Change::Rejoin { id, .. } => {
                    current.directories.contains_key(id) || current.removed.contains(id)
                }
                Change::UpdateAddress { id, address } => {
                    address_of(*id, current.addresses.get(id)) == *address
                        || current.removed.contains(id)
                        || moved_again(*id)
                }
            };
            assert!(
                holds,
                "completed change {change:?} of {changes:?} is not in force: {current:?}"
            );
        }
    }

    /// Checks that a refused membership change added no member. A machine is skipped if several
    /// requests tried to add it, which is rare.
    fn had_no_effect(&self, refused: &Asked) {
        let current = self.checker.configurations.current();
        for change in &refused.changes {
            let Change::Add { id, .. } = change else { continue };
            let adds = |asked: &&Asked| {
                let is_same =
                    |other: &Change| matches!(other, Change::Add { id: same, .. } if same == id);
                asked.changes.iter().any(is_same)
            };
            let alone = self.asked.iter().filter(adds).count() == 1;
            let joined = current.is_member(*id) || current.removed.contains(id);
            let made = alone && joined && Self::place(*id) >= self.plan.members;
            assert!(!made, "a refused change took effect: {refused:?}: {current:?}");
        }
    }

    /// Checks at the end of a run that every completed change is in force, that no refused change
    /// is, and that every replaced member is gone.
    pub fn changes_hold(&self) {
        self.asked.iter().filter(|asked| asked.refused).for_each(|asked| self.had_no_effect(asked));
        let current = self.checker.configurations.current();
        for asked in (0..self.asked.len()).filter(|asked| self.asked[*asked].done) {
            self.is_in_force(asked);
            for change in &self.asked[asked].changes {
                let Change::Add { id, role: TargetRole::Voter { replaces }, .. } = change else {
                    continue;
                };
                if current.voters.contains(id) {
                    let stays = replaces.is_some_and(|replaced| current.is_member(replaced));
                    assert!(!stays, "the replaced member remains after {change:?}: {current:?}");
                }
            }
        }
    }

    /// Whether a run may end with this configuration: no change is or could be in progress.
    pub fn is_final(&self, config: &Configuration) -> bool {
        let ruined = |id: &NodeId| self.members[Self::place(*id)].ruined;
        !config.is_joint() && config.promoting.keys().all(ruined)
    }

    /// Whether the sender has a connection for `message`. A member can send anything to the peers
    /// that it dials, but only responses to other members that dialled it.
    pub fn reaches(&self, message: &Message) -> bool {
        let process = self.members[Self::place(message.from)].process.as_ref();
        let contacts = &process.expect("the sender is running").contacts;
        let answers = matches!(
            message.body,
            Body::Vote { .. }
                | Body::Appended { .. }
                | Body::Rejected { .. }
                | Body::HeartbeatReply { .. }
                | Body::ReadIndexReply { .. }
                | Body::Removed { .. }
                | Body::Members { .. }
                | Body::Refused { .. }
        );
        let dialled = contacts.table.peers.get(&message.to);
        dialled.is_some_and(|addr| listens(message.to, addr))
            || answers && contacts.callers.contains(&message.to)
    }

    /// The peer addresses that a member gets at its start. An initial member has them in its
    /// environment. A joining machine gets them from the cluster at its first start. A member that
    /// `rejoins` gets them at each start until it has data.
    pub fn start_addresses(&self, at: usize, rejoins: bool) -> BTreeMap<NodeId, String> {
        let joins = at >= self.plan.members;
        if rejoins || self.named.contains(&at) || joins && self.members[at].life == 0 {
            let current = self.checker.configurations.current();
            let address = |id: NodeId| (id, address_of(id, current.addresses.get(&id)));
            current.members().into_iter().map(address).collect()
        } else if joins {
            BTreeMap::new()
        } else {
            self.plan.first_addresses()
        }
    }

    /// Simulates an operator who follows the manual. A member whose known peers are all gone does
    /// not accept the leader's messages. After `OPERATOR_DELAY_US`, the operator restarts such a
    /// member with the current member list. `since_us` tracks when each member entered that state.
    pub fn name_members(&mut self, since_us: &mut BTreeMap<usize, u64>) {
        let Some(leader) = self.leader().map(Self::id) else { return };
        for at in self.sound() {
            let lost = self.members[at].process.as_ref().is_some_and(|process| {
                let raft = process.engine.raft();
                raft.leader().is_none() && raft.id() != leader && !raft.has_standing(leader)
            });
            if !lost {
                since_us.remove(&at);
            } else if *since_us.entry(at).or_insert(self.now_us) + OPERATOR_DELAY_US < self.now_us {
                since_us.remove(&at);
                self.print_trace(|| {
                    format!("the operator restarts {at} with the current member list")
                });
                self.stats.members_named += 1;
                self.named.insert(at);
                self.die(at, Termination::Killed, Some(1000));
            }
        }
    }

    /// Notifies `at` that its outbound connection to `peer` is up, after a message got through.
    pub fn notice_reached(&mut self, at: usize, peer: usize) {
        let id = Self::id(peer);
        let life = self.members[at].life;
        let contacts = &mut self.process(at).contacts;
        let Some(address) = contacts.table.peers.get(&id).cloned() else { return };
        if !listens(id, &address) || contacts.reached.get(&id) == Some(&address) {
            return;
        }
        contacts.reached.insert(id, address.clone());
        let event = Event::PeerReached { peer: id, address };
        self.queue.push(self.now_us, SimEvent::Give { at, life, event });
    }

    /// Whether `at` accepts a connection from `from`. A removed member is told of its removal.
    pub fn lets_in(&mut self, at: usize, from: usize) -> bool {
        let id = Self::id(from);
        let contacts = &mut self.process(at).contacts;
        if contacts.table.removed.contains(&id) {
            self.print_trace(|| format!("member {at} says that {from} was removed"));
            let there = &self.members[from];
            if there.process.is_some() && there.paused_until_us.is_none() {
                self.retire(from);
            }
            return false;
        }
        if !contacts.table.peers.contains_key(&id) {
            contacts.callers.insert(id);
        }
        true
    }

    /// Checks that a member's peer table covers the current and the committed configuration,
    /// because a quorum may need any of these peers.
    ///
    /// Peers with an unknown address are exempt. A restarted joiner knows only the addresses in its
    /// log, so the leader dials it. A rejoined member does not know removed initial members.
    pub fn check_peer_table(&self, at: usize) {
        let process = self.members[at].process.as_ref().expect("the member is running");
        let (raft, table) = (process.engine.raft(), &process.contacts.table);
        let (in_force, committed) = (raft.membership(), raft.membership_at(raft.committed()));
        let is_known = |id: &NodeId| {
            let logged = [&in_force.addresses, &committed.addresses];
            let was_removed = self.checker.configurations.current().was_removed(*id);
            let is_forgotten = self.members[at].disks_lost > 0 && was_removed;
            let is_configured = at < self.plan.members && !is_forgotten;
            is_configured || logged.iter().any(|addresses| addresses.contains_key(id))
        };
        let needed = in_force.members().into_iter().chain(committed.members());
        let mut others = needed.filter(|id| *id != Self::id(at) && is_known(id));
        let left_out = others.find(|id| !table.peers.contains_key(id));
        assert_eq!(left_out, None, "the peer table of member {at} lacks a member: {table:?}");
    }

    /// Sets a member's peer table. Connections to removed or moved peers are closed.
    pub fn set_peer_table(&mut self, at: usize, table: PeerTable) {
        let contacts = &mut self.process(at).contacts;
        let before = std::mem::replace(&mut contacts.table, table).peers;
        let PeerTable { peers: now, removed, configuration, .. } = contacts.table.clone();
        let named = configuration.directories;
        let replaced = self.process(at).directories.set_named(&named);
        for peer in replaced.into_iter().map(Self::place) {
            self.network.link(at, peer).epoch += 1;
            self.network.link(peer, at).epoch += 1;
        }
        let contacts = &mut self.process(at).contacts;
        contacts.callers.retain(|id| !now.contains_key(id) && !removed.contains(id));
        contacts.reached.retain(|id, address| now.get(id) == Some(&*address));
        for (id, address) in before {
            if now.get(&id) != Some(&address) {
                let peer = Self::place(id);
                self.network.link(at, peer).epoch += 1;
                self.network.link(peer, at).epoch += 1;
                self.notify_loss(peer, at);
            }
        }
    }

    /// Stops a member that has learned of its removal, and checks that it really was removed.
    pub fn retire(&mut self, at: usize) {
        let (id, current) = (Self::id(at), self.checker.configurations.current());
        let removed = current.removed.contains(&id) && !current.is_member(id);
        assert!(removed, "member {at} stops as removed, but was not removed: {current:?}");
        self.stats.members_removed += 1;
        self.members[at].retired = true;
        self.die(at, Termination::Killed, None);
    }

    /// Restarts a removed member on its old disk.
    pub fn revive(&mut self, which: usize) {
        let waits = |at: &usize| {
            let member = &self.members[*at];
            member.process.is_none() && !member.ruined && self.was_removed_permanently(*at)
        };
        let all: Vec<usize> = (0..self.members.len()).filter(waits).collect();
        if all.is_empty() {
            return;
        }
        let at = all[which % all.len()];
        self.stats.members_revived += 1;
        let life = self.members[at].life;
        self.queue.push(self.now_us, SimEvent::Start { at, life });
    }
}

/// Whether the machine of `id` listens on `address`.
fn listens(id: NodeId, address: &str) -> bool {
    (0..ADDRESSES).any(|which| *address == plan::address(Simulator::place(id), which))
}

/// A member's address: the one in the log, or else the one that its operator first configured.
fn address_of(id: NodeId, logged: Option<&String>) -> String {
    logged.cloned().unwrap_or_else(|| address(Simulator::place(id), 0))
}

fn pick(list: &[NodeId], which: usize) -> NodeId {
    list[which % list.len()]
}

fn joining(waiting: &[NodeId], which: usize, role: TargetRole) -> Change {
    let id = pick(waiting, which);
    Change::Add { id, address: address(Simulator::place(id), 0), role }
}

fn relocation(id: NodeId, which: usize) -> Change {
    Change::UpdateAddress { id, address: address(Simulator::place(id), which % ADDRESSES) }
}

fn publication(id: NodeId, which: usize) -> Change {
    let (name, client_addr) = (format!("name{which}"), address(Simulator::place(id), 0));
    Change::Publish { id, attributes: Attributes { name, client_addr } }
}

/// Changes that must be refused, or have no effect.
fn nonsense(current: &Configuration, first: usize, second: usize) -> Vec<Change> {
    let members: Vec<NodeId> = current.members().into_iter().collect();
    let voters: Vec<NodeId> = current.voters.iter().copied().collect();
    let removed: Vec<NodeId> = current.removed.iter().copied().collect();
    match second % 5 {
        0..=1 if !removed.is_empty() => vec![joining(&removed, first, VOTER)],
        0..=1 => vec![joining(&members, first, VOTER)],
        2 => vec![Change::Promote(pick(&voters, first))],
        3 => voters.into_iter().map(Change::Remove).collect(),
        _ => Vec::new(),
    }
}
