//! Membership changes: the requests of operators, the connections between members, and the checks
//! at the end.
//!
//! Disks are damaged only as long as the voters with good disks remain a quorum. A disk may be
//! damaged while no change is in progress. While the cluster does not know of a damaged disk yet,
//! only single changes that leave a good quorum are requested. Once a member has been silent for
//! some time, the members themselves must refuse dangerous changes. The disk of a removed member
//! may be damaged at any time.

use std::collections::{BTreeMap, BTreeSet};

use raft_node::node::{Event, PeerTable, RequestError};
use raft_node::raft::{Attributes, Body, Change, Configuration, Message, NodeId, TargetRole};

use crate::faults::MembershipRequest;
use crate::member::process::CallId;
use crate::member::processes::Termination;
use crate::plan::{self, address};
use crate::simulator::{SimEvent, Simulator};
use crate::workloads::clients::What;

/// An abandoned change counts as no longer in progress after this time without news of it.
const CALM_US: u64 = 10_000_000;

/// How long the others may still count on a member whose disk turned out to be damaged.
const MISSED_US: u64 = 15_000_000;

/// How long an operator waits before intervening: by then the members have exchanged all that they
/// know.
const UNHEARD_US: u64 = 20_000_000;

/// Where each machine listens.
const ADDRESSES: usize = 4;

const VOTER: TargetRole = TargetRole::Voter { replaces: None };

/// A requested change.
#[derive(Clone, Debug)]
pub struct Asked {
    /// The requested changes.
    pub changes: Vec<Change>,
    /// Nobody waits for it any more.
    pub ended: bool,
    /// It was reported as done.
    pub done: bool,
    /// It was reported to have no effect.
    pub refused: bool,
}

impl Simulator {
    /// An operator requests a change at the member `at`, if that is safe.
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
        self.tell(|| format!("member {at} is asked for {changes:?}"));
        let (ended, done, refused) = (false, false, false);
        self.asked.push(Asked { changes: changes.clone(), ended, done, refused });
        let call_id = self.open(at, What::Change { asked: self.asked.len() - 1 });
        self.give(at, Event::Change { changes, reply: call_id });
    }

    /// The changes for a request under the current membership; an address change if it is
    /// impossible.
    fn changes_for(&self, wanted: MembershipRequest, (one, other): (usize, usize)) -> Vec<Change> {
        let standing = self.checker.configurations.standing();
        let members: Vec<NodeId> = standing.members().into_iter().collect();
        let learners: Vec<NodeId> = standing.learners.iter().copied().collect();
        let waiting = self.waiting();
        let moves = vec![if other % 3 == 0 {
            publication(of(&members, one), other)
        } else {
            relocation(of(&members, one), other)
        }];
        let few = standing.voters.len() <= self.plan.voters_min;
        match wanted {
            MembershipRequest::Nonsense => nonsense(standing, one, other),
            MembershipRequest::UpdateAddress => moves,
            MembershipRequest::Promote if learners.is_empty() => {
                vec![Change::Promote(of(&members, one))]
            }
            MembershipRequest::Promote => vec![Change::Promote(of(&learners, one))],
            MembershipRequest::Remove if !few => vec![Change::Remove(of(&members, one))],
            MembershipRequest::RemoveLeader if !few => {
                let leader = self.leader().map(Self::id).filter(|id| standing.is_member(*id));
                vec![Change::Remove(leader.unwrap_or(of(&members, one)))]
            }
            _ if waiting.is_empty() => moves,
            MembershipRequest::Grow
            | MembershipRequest::Remove
            | MembershipRequest::RemoveLeader => vec![joining(&waiting, one, VOTER)],
            MembershipRequest::Learn => vec![joining(&waiting, one, TargetRole::Learner)],
            MembershipRequest::AddReplica => {
                let id = of(&waiting, one);
                Change::add_replica(id, address(Self::place(id), 0))
            }
            MembershipRequest::Replace => {
                let replaces = Some(of(&members, other));
                vec![joining(&waiting, one, TargetRole::Voter { replaces })]
            }
            MembershipRequest::Several if few => {
                [moves, vec![joining(&waiting, one, VOTER)]].concat()
            }
            MembershipRequest::Several => self.several(&waiting, one, other),
        }
    }

    /// The machines that may still join.
    fn waiting(&self) -> Vec<NodeId> {
        let standing = self.checker.configurations.standing();
        let ids = (self.plan.members..self.plan.places()).map(Self::id);
        ids.filter(|id| !standing.is_member(*id) && !standing.removed.contains(id)).collect()
    }

    /// Two changes in one step, if there are enough voters for both.
    fn several(&self, waiting: &[NodeId], one: usize, other: usize) -> Vec<Change> {
        let standing = self.checker.configurations.standing();
        let voters: Vec<NodeId> = standing.voters.iter().copied().collect();
        let learners: Vec<NodeId> = standing.learners.iter().copied().collect();
        let goes = Change::Remove(of(&voters, one));
        match other % 4 {
            0 => vec![goes, joining(waiting, other / 4, VOTER)],
            1 if voters.len() > self.plan.voters_min + 1 => {
                vec![goes, Change::Remove(of(&voters, one + 1))]
            }
            2 if !learners.is_empty() => vec![Change::Promote(of(&learners, other / 4)), goes],
            _ => vec![joining(waiting, one, VOTER), relocation(of(&voters, one), other)],
        }
    }

    /// Whether `changes` are safe to request: any harm must not be the nemesis's own fault.
    fn may_change(&self, changes: &[Change]) -> bool {
        let latent = (0..self.members.len()).any(|at| {
            let member = &self.members[at];
            let missed = member.ruined && member.ruined_us + MISSED_US < self.now_us;
            member.damage.is_some() && !missed && !self.is_of_no_account(at)
        });
        if !latent {
            return true;
        }
        let standing = self.checker.configurations.standing();
        let mut voters = standing.voters.clone();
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
        let standing = self.checker.configurations.standing();
        let ruined = |id: &NodeId| self.members[Self::place(*id)].ruined;
        self.asked_us + CALM_US < self.now_us
            && self.asked.iter().all(|asked| asked.ended)
            && !self.checker.unsettled()
            && !standing.is_joint()
            && standing.promoting.keys().all(ruined)
    }

    /// Whether a majority of `voters` has good disks, even if the disk of `more` fails.
    pub fn has_good_quorum(&self, voters: &BTreeSet<NodeId>, more: Option<usize>) -> bool {
        let good = |id: &&NodeId| {
            let at = Self::place(**id);
            !self.members[at].ruined && self.members[at].damage.is_none() && more != Some(at)
        };
        voters.iter().filter(good).count() > voters.len() / 2
    }

    /// Whether a member was removed permanently, so that no member relies on it.
    pub fn is_of_no_account(&self, at: usize) -> bool {
        self.checker.configurations.has_removed(Self::id(at))
    }

    /// Whether a machine should run after healing: members, requested members, and about half of
    /// the removed ones, which must not disturb the cluster.
    pub fn has_a_place(&self, at: usize) -> bool {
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

    /// The machine `at` if it is present, or else another one.
    pub fn somebody(&self, at: usize) -> usize {
        let there = |at: &usize| {
            let member = &self.members[*at];
            member.process.is_some() || (self.has_a_place(*at) && !member.retired)
        };
        if !self.plan.changing() || there(&at) {
            return at;
        }
        let all: Vec<usize> = (0..self.members.len()).filter(there).collect();
        all.get(at % all.len().max(1)).copied().unwrap_or(at)
    }

    /// The members that clients use: those that run, or should run.
    pub fn homes(&self) -> Vec<usize> {
        let standing = self.checker.configurations.standing();
        let is_one =
            |at: &usize| self.members[*at].process.is_some() || standing.is_member(Self::id(*at));
        (0..self.members.len()).filter(is_one).collect()
    }

    /// A change was reported as done: it is in force, unless it was undone already.
    pub fn change_done(&mut self, at: usize, call_id: CallId) {
        let asked = match self.requests[call_id.0].what {
            What::Change { asked } => asked,
            What::Rejoin { at: lost, directory } => {
                let term = self.process(at).engine.seen().term;
                self.settle(at, call_id);
                return self.rejoin(lost, directory, term);
            }
            _ => unreachable!("only changes are done"),
        };
        self.stats.changes_done += 1;
        self.asked[asked].done = true;
        self.tell(|| format!("member {at} says done: {:?}", self.asked[asked].changes));
        self.is_in_force(asked);
        self.change_ended(asked);
        self.settle(at, call_id);
    }

    /// A change was refused, or its outcome is unknown.
    pub fn change_failed(&mut self, asked: usize, why: RequestError) {
        if why.is_definite() {
            self.asked[asked].refused = true;
            self.stats.changes_refused += 1;
        } else {
            self.stats.changes_open += 1;
        }
        self.change_ended(asked);
    }

    /// Nobody waits for a change any more.
    pub fn change_ended(&mut self, asked: usize) {
        self.asked[asked].ended = true;
        self.asked_us = self.now_us;
    }

    fn is_in_force(&self, asked: usize) {
        let standing = self.checker.configurations.standing();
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
                Change::Add { id, .. } => standing.is_member(*id) || standing.removed.contains(id),
                Change::Promote(id) => {
                    standing.voters.contains(id) || standing.removed.contains(id)
                }
                Change::Remove(id) => {
                    !standing.voters.contains(id)
                        && !standing.learners.contains(id)
                        && standing.removed.contains(id)
                }
                Change::Publish { id, .. } => {
                    // The promotion of a replica that never published removes its mark.
                    standing.attributes.contains_key(id)
                        || standing.removed.contains(id)
                        || (changes.len() > 1 && standing.is_voter(*id))
                }
                Change::Rejoin { id, .. } => {
                    standing.directories.contains_key(id) || standing.removed.contains(id)
                }
                Change::UpdateAddress { id, address } => {
                    found(*id, standing.addresses.get(id)) == *address
                        || standing.removed.contains(id)
                        || moved_again(*id)
                }
            };
            assert!(holds, "said to be done, and is not: {change:?} of {changes:?}: {standing:?}");
        }
    }

    /// Checks that a refused change had no effect. A machine usually joins by a single request, so
    /// its id shows that.
    fn had_no_effect(&self, refused: &Asked) {
        let standing = self.checker.configurations.standing();
        for change in &refused.changes {
            let Change::Add { id, .. } = change else { continue };
            let adds = |asked: &&Asked| {
                let is_same =
                    |one: &Change| matches!(one, Change::Add { id: same, .. } if same == id);
                asked.changes.iter().any(is_same)
            };
            let alone = self.asked.iter().filter(adds).count() == 1;
            let joined = standing.is_member(*id) || standing.removed.contains(id);
            let made = alone && joined && Self::place(*id) >= self.plan.members;
            assert!(!made, "refused for certain, and made: {refused:?}: {standing:?}");
        }
    }

    /// The final check: every change reported as done is in force, no refused one is, and every
    /// intended voter is one.
    pub fn changes_hold(&self) {
        self.asked.iter().filter(|asked| asked.refused).for_each(|asked| self.had_no_effect(asked));
        let standing = self.checker.configurations.standing();
        for asked in (0..self.asked.len()).filter(|asked| self.asked[*asked].done) {
            self.is_in_force(asked);
            for change in &self.asked[asked].changes {
                let Change::Add { id, role: TargetRole::Voter { replaces }, .. } = change else {
                    continue;
                };
                if standing.voters.contains(id) {
                    let stays = replaces.is_some_and(|replaced| standing.is_member(replaced));
                    assert!(!stays, "{change:?}, but both are members: {standing:?}");
                }
            }
        }
    }

    /// Whether a run may end with this configuration: no change is or could be in progress.
    pub fn is_final(&self, config: &Configuration) -> bool {
        let ruined = |id: &NodeId| self.members[Self::place(*id)].ruined;
        !config.is_joint() && config.promoting.keys().all(ruined)
    }

    /// Whether a member can send this: it dials its peers, and answers those that dialled it.
    pub fn reaches(&self, message: &Message) -> bool {
        let process = self.members[Self::place(message.from)].process.as_ref();
        let contacts = &process.expect("who sends runs").contacts;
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

    /// The addresses that a member gets at its start. An initial member has all of them in its
    /// environment; a joining machine gets them from the cluster, once. One that `rejoins` gets
    /// them at each start until it has data.
    pub fn told_addresses(&self, at: usize, rejoins: bool) -> BTreeMap<NodeId, String> {
        let joins = at >= self.plan.members;
        if rejoins || self.named.contains(&at) || joins && self.members[at].life == 0 {
            let standing = self.checker.configurations.standing();
            let address = |id: NodeId| (id, found(id, standing.addresses.get(&id)));
            standing.members().into_iter().map(address).collect()
        } else if joins {
            BTreeMap::new()
        } else {
            self.plan.first_addresses()
        }
    }

    /// All peers that a member knew may be gone, so that no trusted peer can tell it the leader.
    /// After `since_us` its operator names the current members, as the manual says.
    pub fn name_members(&mut self, since_us: &mut BTreeMap<usize, u64>) {
        let Some(leader) = self.leader().map(Self::id) else { return };
        for at in self.sound() {
            let lost = self.members[at].process.as_ref().is_some_and(|process| {
                let raft = process.engine.raft();
                raft.leader().is_none() && raft.id() != leader && !raft.has_standing(leader)
            });
            if !lost {
                since_us.remove(&at);
            } else if *since_us.entry(at).or_insert(self.now_us) + UNHEARD_US < self.now_us {
                since_us.remove(&at);
                self.tell(|| format!("the operator of {at} names the members"));
                self.stats.members_named += 1;
                self.named.insert(at);
                self.die(at, Termination::Killed, Some(1000));
            }
        }
    }

    /// A member learns that a connection it dialled is up: a message just reached a running peer.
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
            self.tell(|| format!("member {at} says that {from} was removed"));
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

    /// Checks that a member has every peer that a quorum may need: those of the current and of the
    /// committed configuration. A restarted joiner knows no address until the log has it, so the
    /// leader dials it. A rejoined member does not know removed initial members.
    pub fn speaks_with_all_needed(&self, at: usize) {
        let process = self.members[at].process.as_ref().expect("it acts");
        let (raft, table) = (process.engine.raft(), &process.contacts.table);
        let (in_force, committed) = (raft.membership(), raft.membership_at(raft.committed()));
        let is_known = |id: &NodeId| {
            let logged = [&in_force.addresses, &committed.addresses];
            let was_removed = self.checker.configurations.standing().was_removed(*id);
            let is_forgotten = self.members[at].disks_lost > 0 && was_removed;
            let is_configured = at < self.plan.members && !is_forgotten;
            is_configured || logged.iter().any(|addresses| addresses.contains_key(id))
        };
        let needed = in_force.members().into_iter().chain(committed.members());
        let mut others = needed.filter(|id| *id != Self::id(at) && is_known(id));
        let left_out = others.find(|id| !table.peers.contains_key(id));
        assert_eq!(left_out, None, "member {at} does not speak with a member: {table:?}");
    }

    /// Sets a member's peer table. Connections to removed or moved peers are closed.
    pub fn speak_with(&mut self, at: usize, table: PeerTable) {
        let contacts = &mut self.process(at).contacts;
        let before = std::mem::replace(&mut contacts.table, table).peers;
        let PeerTable { peers: now, removed, configuration } = contacts.table.clone();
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
                self.tell_loss(peer, at);
            }
        }
    }

    /// A member knows, or was told, that it was removed: its process ends.
    pub fn retire(&mut self, at: usize) {
        let (id, standing) = (Self::id(at), self.checker.configurations.standing());
        let removed = standing.removed.contains(&id) && !standing.is_member(id);
        assert!(removed, "member {at} takes itself for removed: {standing:?}");
        self.stats.members_removed += 1;
        self.members[at].retired = true;
        self.die(at, Termination::Killed, None);
    }

    /// A removed member is started on its old disk.
    pub fn revive(&mut self, which: usize) {
        let waits = |at: &usize| {
            let member = &self.members[*at];
            member.process.is_none() && !member.ruined && self.is_of_no_account(*at)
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

/// Whether the machine of `id` is at `address`.
fn listens(id: NodeId, address: &str) -> bool {
    (0..ADDRESSES).any(|which| *address == plan::address(Simulator::place(id), which))
}

/// A member's address: the one in the log, or else the one that its operator first configured.
fn found(id: NodeId, logged: Option<&String>) -> String {
    logged.cloned().unwrap_or_else(|| address(Simulator::place(id), 0))
}

fn of(list: &[NodeId], which: usize) -> NodeId {
    list[which % list.len()]
}

fn joining(waiting: &[NodeId], which: usize, role: TargetRole) -> Change {
    let id = of(waiting, which);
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
fn nonsense(standing: &Configuration, one: usize, other: usize) -> Vec<Change> {
    let members: Vec<NodeId> = standing.members().into_iter().collect();
    let voters: Vec<NodeId> = standing.voters.iter().copied().collect();
    let removed: Vec<NodeId> = standing.removed.iter().copied().collect();
    match other % 5 {
        0..=1 if !removed.is_empty() => vec![joining(&removed, one, VOTER)],
        0..=1 => vec![joining(&members, one, VOTER)],
        2 => vec![Change::Promote(of(&voters, one))],
        3 => voters.into_iter().map(Change::Remove).collect(),
        _ => Vec::new(),
    }
}
