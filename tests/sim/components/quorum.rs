//! Tests that a membership change always leaves a quorum of reachable voters.
//!
//! The leader of a cluster with crashed members is asked to remove voters. It must agree if and
//! only if a majority of the remaining voters is alive, since a cluster cannot recover a lost
//! quorum. Other runs change the addresses of voters. A voter counts as unreachable until the
//! leader has reached it at its new address.

use std::collections::BTreeMap;

use raft_node::raft::{
    Body, Change, ChangeError, Config, Configuration, DirectoryId, EntryId, HardState, Index,
    Message, NodeId, RaftNode, Refusal, RequestId, Restored, Role, SnapshotMeta,
};

use super::Rng;

/// The shortest election timeout.
const ELECTION_TICKS: u32 = 10;

/// The live members; messages to the others are lost.
struct Cluster {
    alive: BTreeMap<NodeId, RaftNode>,
    refused: Vec<Refusal>,
}

/// Checks one random membership request in one random cluster.
pub fn check(seed: u64) -> Result<(), String> {
    let mut rng = Rng::new(seed);
    let count = rng.of(&[3, 4, 5]);
    let ids: Vec<NodeId> = (1..=count).map(id).collect();
    let dead = rng.below((count - 1) / 2 + 1) as usize;
    let alive = &ids[..ids.len() - dead];
    let mut cluster = Cluster::new(&ids, alive, seed);
    let leader = cluster.settle()?;
    if rng.one_in(2) {
        return cluster.check_moves(leader, &ids, &mut rng);
    }
    let gone: Vec<NodeId> =
        ids.iter().copied().filter(|id| *id != leader && rng.one_in(3)).collect();
    if gone.is_empty() {
        return Ok(());
    }
    let stay = || ids.iter().filter(|id| !gone.contains(id));
    let enough = stay().filter(|id| alive.contains(id)).count() > stay().count() / 2;
    let node = cluster.alive.get_mut(&leader).expect("the leader is alive");
    let changes = gone.iter().map(|id| Change::Remove(*id)).collect();
    node.change_membership(RequestId { origin: leader, sequence: 1 }, changes);
    for _ in 0..10 * ELECTION_TICKS {
        cluster.tick();
    }
    let describe = || format!("removing {gone:?} from {ids:?} with {alive:?} alive");
    let refused = cluster.refused.contains(&Refusal::Change(ChangeError::NoQuorum));
    let voters = &cluster.alive[&leader].membership().voters;
    let done = stay().eq(voters) && !cluster.alive[&leader].membership().is_joint();
    match (enough, refused, done) {
        (true, false, true) | (false, true, false) => Ok(()),
        (true, ..) => Err(format!("{} is safe, but the voters are {voters:?}", describe())),
        (false, ..) => Err(format!("{} loses the quorum, but was not refused", describe())),
    }
}

fn id(raw: u64) -> NodeId {
    NodeId::new(raw).expect("ids start at 1")
}

impl Cluster {
    fn new(ids: &[NodeId], alive: &[NodeId], seed: u64) -> Self {
        let first = Configuration::of_voters(ids.iter().copied());
        let node = |id: &NodeId| {
            let base = SnapshotMeta { last: EntryId::default(), config: first.clone() };
            let (hard_state, applied) = (HardState::default(), Index(0));
            let restored =
                Restored { hard_state, base, entries: Vec::new(), applied, rejoined_in: None };
            (*id, RaftNode::new(config(*id, seed), restored))
        };
        Self { alive: alive.iter().map(node).collect(), refused: Vec::new() }
    }

    /// Requests new addresses for some voters, at which the leader has not reached them. The leader
    /// must accept if and only if the live voters that keep their address form a quorum.
    fn check_moves(&mut self, leader: NodeId, ids: &[NodeId], rng: &mut Rng) -> Result<(), String> {
        let alive: Vec<NodeId> = self.alive.keys().copied().collect();
        let node = self.alive.get_mut(&leader).expect("the leader is alive");
        for id in &alive {
            node.peer_reached(*id, Some(format!("host{id}:5001")));
        }
        let moved: Vec<NodeId> =
            ids.iter().copied().filter(|id| *id != leader && rng.one_in(2)).collect();
        if moved.is_empty() {
            return Ok(());
        }
        let staying = alive.iter().filter(|id| !moved.contains(id)).count();
        let enough = staying > ids.len() / 2;
        let to = |id: &NodeId| Change::UpdateAddress { id: *id, address: format!("nowhere{id}:9") };
        node.change_membership(
            RequestId { origin: leader, sequence: 1 },
            moved.iter().map(to).collect(),
        );
        for _ in 0..10 * ELECTION_TICKS {
            self.tick();
        }
        let refused = self.refused.contains(&Refusal::Change(ChangeError::NoQuorum));
        if refused == enough {
            let what = if enough { "refused" } else { "done" };
            return Err(format!(
                "moving {moved:?} of {ids:?} with {alive:?} alive was wrongly {what}"
            ));
        }
        Ok(())
    }

    /// Runs until a member leads, and knows which members are dead.
    fn settle(&mut self) -> Result<NodeId, String> {
        for _ in 0..40 * ELECTION_TICKS {
            self.tick();
        }
        let leads = |(_, node): &(&NodeId, &RaftNode)| node.role() == Role::Leader;
        let leader = self.alive.iter().find(leads).map(|(id, _)| *id);
        leader.ok_or_else(|| "no leader, although a majority is alive".to_owned())
    }

    /// Advances time, and delivers all messages.
    fn tick(&mut self) {
        self.alive.values_mut().for_each(RaftNode::tick);
        let mut messages = self.work();
        while !messages.is_empty() {
            for message in messages {
                if let Some(node) = self.alive.get_mut(&message.to) {
                    node.step(message);
                }
            }
            messages = self.work();
        }
    }

    /// Processes the pending work of all members, and returns their messages.
    fn work(&mut self) -> Vec<Message> {
        let mut messages = Vec::new();
        for node in self.alive.values_mut() {
            loop {
                let ready = node.ready();
                if ready.is_empty() {
                    break;
                }
                messages.extend(ready.messages);
                self.refused.extend(ready.refused.iter().map(|(_, why)| *why));
                if let Some(batch) = ready.persist {
                    messages.extend(batch.messages_after);
                    node.persisted(batch.seq);
                }
                if let Some(last) = ready.committed.last() {
                    node.applied(last.id.index);
                }
            }
        }
        // No log is compacted here, so no member needs a snapshot.
        messages.retain(|message| !matches!(message.body, Body::InstallSnapshot { .. }));
        messages
    }
}

/// The Raft settings of member `id`, with small limits.
fn config(id: NodeId, seed: u64) -> Config {
    Config {
        id,
        directory_id: DirectoryId::default(),
        heartbeat_ticks: 2,
        election_ticks_min: ELECTION_TICKS,
        election_ticks_max: 2 * ELECTION_TICKS,
        leader_lost_delay_ticks_max: 1,
        append_bytes_max: 1 << 20,
        inflight_messages_max: 16,
        inflight_bytes_max: 1 << 20,
        uncommitted_bytes_max: 1 << 20,
        reads_pending_max: 16,
        ready_bytes_max: 1 << 20,
        addresses: BTreeMap::new(),
        address_overrides: BTreeMap::new(),
        seed,
    }
}
