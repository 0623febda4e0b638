//! The consensus core of three members in one thread, with a disk and a network that take no time.

use raft_node::raft::{
    Config, Configuration, DirectoryId, EntryId, HardState, Index, NodeId, RaftNode, Restored,
    Role, SnapshotMeta,
};

/// An in-memory Raft cluster whose first node is the leader.
pub struct Cluster {
    /// The nodes, in the order of their ids.
    pub nodes: Vec<RaftNode>,
    /// Entries applied by all members together.
    pub applied: u64,
    /// Reads answered.
    pub reads: u64,
    /// Messages sent.
    pub messages: u64,
}

/// A member's id.
pub fn id(raw: u64) -> NodeId {
    NodeId::new(raw).expect("positive")
}

fn node(raw: u64) -> RaftNode {
    let config = Config {
        id: id(raw),
        directory_id: DirectoryId::default(),
        heartbeat_ticks: 5,
        election_ticks_min: 15,
        election_ticks_max: 30,
        leader_lost_delay_ticks_max: 2,
        append_bytes_max: 1 << 20,
        inflight_messages_max: 256,
        inflight_bytes_max: 8 << 20,
        uncommitted_bytes_max: 64 << 20,
        reads_pending_max: 4096,
        ready_bytes_max: 4 << 20,
        addresses: std::collections::BTreeMap::new(),
        address_overrides: std::collections::BTreeMap::new(),
        seed: 1,
    };
    let base = SnapshotMeta {
        last: EntryId::default(),
        config: Configuration::of_voters((1..=3).map(id)),
    };
    let hard_state = HardState::default();
    RaftNode::new(
        config,
        Restored { hard_state, base, entries: Vec::new(), applied: Index(0), rejoined_in: None },
    )
}

impl Cluster {
    /// A cluster with a leader.
    pub fn new() -> Self {
        let nodes = (1..=3).map(node).collect();
        let mut cluster = Self { nodes, applied: 0, reads: 0, messages: 0 };
        cluster.nodes[0].campaign();
        cluster.settle();
        assert!(cluster.nodes[0].role() == Role::Leader, "the only candidate must win");
        cluster
    }

    /// Processes the nodes' output until no node has work left.
    pub fn settle(&mut self) {
        let mut quiet = false;
        while !quiet {
            quiet = true;
            for at in 0..self.nodes.len() {
                let mut ready = self.nodes[at].ready();
                if ready.is_empty() {
                    continue;
                }
                quiet = false;
                if let Some(batch) = ready.persist {
                    self.nodes[at].persisted(batch.seq);
                    ready.messages.extend(batch.messages_after);
                }
                if let Some(last) = ready.committed.last() {
                    self.applied += ready.committed.len() as u64;
                    self.nodes[at].applied(last.id.index);
                }
                self.reads += ready.reads.len() as u64;
                self.messages += ready.messages.len() as u64;
                for message in ready.messages {
                    let to = usize::try_from(message.to.get() - 1).expect("one of three");
                    self.nodes[to].step(message);
                }
            }
        }
        for node in &mut self.nodes {
            let applied = node.applied_index();
            node.compact(Index(applied.0.saturating_sub(1000)));
        }
    }
}
