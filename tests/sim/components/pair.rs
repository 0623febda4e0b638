//! A cluster of two engines without sockets or disks, for tests of the engine.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use raft_node::node::{Effect, Engine, EngineConfig, Event, LessorConfig};
use raft_node::raft::{
    self, Configuration, DirectoryId, EntryId, HardState, Index, LogCacheLimits, Message, NodeId,
    Payload, Restored, SnapshotMeta,
};

/// The members 1 and 2. Persisting and applying always succeed at once.
pub struct Pair {
    /// The engines, in the order of their ids.
    pub members: [Engine<u32>; 2],
    /// Each answered request, with the command whose result it received.
    pub answers: Vec<(u32, Bytes)>,
}

/// Converts `raw` to a member id.
pub fn id(raw: u64) -> NodeId {
    NodeId::new(raw).expect("ids start at 1")
}

/// The initial state of a member that never ran.
pub fn blank() -> Restored {
    let config = Configuration::of_voters([id(1), id(2)]);
    Restored {
        hard_state: HardState::default(),
        base: SnapshotMeta { last: EntryId::default(), config },
        entries: Vec::new(),
        applied: Index(0),
        rejoined_in: None,
    }
}

impl Pair {
    /// Creates the members from their settings and their disk contents.
    pub fn new(members: [(EngineConfig, Restored); 2]) -> Self {
        let members = members.map(|(config, restored)| Engine::new(config, restored, Index(0), 0));
        Self { members, answers: Vec::new() }
    }

    /// Advances by `ticks` ticks, and processes all effects of each.
    pub fn run(&mut self, ticks: u32) {
        for _ in 0..ticks {
            self.members.iter_mut().for_each(|member| member.handle(Event::Tick));
            let mut messages = self.work();
            while let Some(message) = messages.pop_front() {
                let to = message.to.get() as usize - 1;
                self.members[to].handle(Event::Message(message));
                messages.extend(self.work());
            }
        }
    }

    /// Processes the pending work of both members, and returns their messages.
    fn work(&mut self) -> VecDeque<Message> {
        let mut messages = VecDeque::new();
        for member in &mut self.members {
            loop {
                let effects = member.flush();
                if effects.is_empty() {
                    break;
                }
                for effect in effects {
                    match effect {
                        Effect::Send(message) => messages.push_back(message),
                        Effect::Persist(batch) => {
                            member.handle(Event::Persisted { seq: batch.seq });
                        }
                        Effect::Apply(entries) => {
                            for (entry, reply) in &entries {
                                if let (Payload::Command(command), Some(reply)) =
                                    (&entry.payload, reply)
                                {
                                    self.answers.push((*reply, command.data.clone()));
                                }
                            }
                            let index = entries.last().map_or(Index(0), |(last, _)| last.id.index);
                            let leases = Vec::new();
                            member.handle(Event::Applied { index, data_bytes: 0, leases });
                        }
                        _ => {}
                    }
                }
            }
        }
        messages
    }
}

/// The engine settings of member `raw`, with small limits.
pub fn settings(raw: u64, seed: u64) -> EngineConfig {
    EngineConfig {
        raft: raft::Config {
            id: id(raw),
            directory_id: DirectoryId::default(),
            heartbeat_ticks: 3,
            election_ticks_min: 10,
            election_ticks_max: 20,
            leader_lost_delay_ticks_max: 2,
            append_bytes_max: 1 << 20,
            inflight_messages_max: 8,
            inflight_bytes_max: 1 << 20,
            uncommitted_bytes_max: 1 << 20,
            reads_pending_max: 8,
            ready_bytes_max: 1 << 20,
            addresses: BTreeMap::new(),
            address_overrides: BTreeMap::new(),
            seed,
        },
        first_sequence: 1,
        request_ticks: 1000,
        queue_ticks: 40,
        disk_stall_ticks: 1000,
        proposals_max: 8,
        proposal_bytes_max: 1 << 20,
        reads_max: 8,
        log_cache_limits: LogCacheLimits { bytes_max: 1 << 20, lagging_bytes_max: 1 << 20 },
        snapshot_log_bytes_min: 1 << 20,
        lessor: LessorConfig { tick_us: 10_000, extension_ticks: 20, checkpoint_interval_s: 300 },
    }
}
