//! Reachability goals (*sometimes* properties). A search must reach its goals, to show that its
//! invariants did not hold vacuously.

use std::collections::BTreeSet;

use raft_node::raft::{Payload, Role, Term};

use crate::model::server::Event;
use crate::model::system_state::{Events, SystemState};

/// A situation that at least one explored path must reach.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Goal {
    /// A member leads term 2 or a later term.
    LeaderInTerm2,
    /// Two members are leaders at the same time, in different terms.
    TwoLeaders,
    /// A client's command is committed.
    CommandCommitted,
    /// An entry of an earlier term is committed by a leader of a later one.
    OldTermCommitted,
    /// A member other than the leader commits.
    FollowerCommits,
    /// A crash loses entries that were not yet durable.
    SuffixLost,
    /// A read is answered on the leader.
    LeaderRead,
    /// A read is answered on a follower.
    FollowerRead,
    /// A request is refused.
    Refused,
    /// A snapshot replaces a follower's log.
    SnapshotInstalled,
    /// The target of a leadership transfer becomes leader.
    TransferCompleted,
    /// A leader steps down on its own.
    SteppedDown,
    /// A non-joint configuration is committed.
    ConfigurationCommitted,
    /// A joint configuration is committed.
    JointCommitted,
    /// A member that joined later votes for another.
    NewcomerVotes,
    /// A member that lost its disk votes again.
    RejoinedVotes,
    /// A new leader succeeds a leader that was removed from the cluster.
    RemovedLeaderFollowed,
}

/// The goals that were reached.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Goals(BTreeSet<Goal>);

impl Goals {
    pub fn has(&self, goal: Goal) -> bool {
        self.0.contains(&goal)
    }

    pub fn extend(&mut self, more: Self) {
        self.0.extend(more.0);
    }

    /// Records the goals that one step reaches.
    pub fn note(&mut self, before: &SystemState, after: &SystemState, events: &Events) {
        for (at, event) in events {
            self.note_event(before, after, *at, event);
        }
        let (old, new) = (before.ghost.committed.entries(), after.ghost.committed.entries());
        for entry in &new[old.len()..] {
            let led = |part: &std::sync::Arc<crate::model::intern::Interned>| {
                let node = &part.server.node;
                node.role() == Role::Leader && node.committed() >= entry.id.index
            };
            let terms = after.servers.iter().filter(|part| led(part));
            if terms.map(|part| part.server.node.term()).max() > Some(entry.id.term) {
                self.0.insert(Goal::OldTermCommitted);
            }
            match &entry.payload {
                Payload::Command(_) => self.0.insert(Goal::CommandCommitted),
                Payload::Config(config) if config.is_joint() => self.0.insert(Goal::JointCommitted),
                Payload::Config(_) => self.0.insert(Goal::ConfigurationCommitted),
                Payload::Noop => false,
            };
        }
        for (old, new) in before.servers.iter().zip(&after.servers) {
            if !std::sync::Arc::ptr_eq(old, new) {
                self.note_change(&old.server, &new.server);
            }
        }
    }

    fn note_event(&mut self, before: &SystemState, after: &SystemState, at: usize, event: &Event) {
        let leads =
            |system: &SystemState, at: usize| system.servers[at].server.node.role() == Role::Leader;
        match event {
            Event::Leads(term) => {
                let removed = |system: &SystemState| {
                    let led = |part: &&std::sync::Arc<crate::model::intern::Interned>| {
                        part.server.node.role() == Role::Leader && part.server.node.is_removed()
                    };
                    system.servers.iter().any(|part| led(&part))
                };
                if removed(before) {
                    self.0.insert(Goal::RemovedLeaderFollowed);
                }
                if *term >= Term(2) {
                    self.0.insert(Goal::LeaderInTerm2);
                }
                if (0..after.servers.len()).filter(|at| leads(after, *at)).count() > 1 {
                    self.0.insert(Goal::TwoLeaders);
                }
                let wanted = before.servers.iter().any(|part| {
                    part.server.node.status().transferring_to == Some(after.servers[at].server.id)
                });
                if wanted {
                    self.0.insert(Goal::TransferCompleted);
                }
            }
            Event::Granted(_) => {
                let here = if leads(after, at) { Goal::LeaderRead } else { Goal::FollowerRead };
                self.0.insert(here);
            }
            Event::Refused(_) => {
                self.0.insert(Goal::Refused);
            }
            Event::LostWrites => {
                self.0.insert(Goal::SuffixLost);
            }
            Event::Proposed | Event::Reads(_) | Event::Crashed => {}
        }
    }

    fn note_change(
        &mut self,
        old: &crate::model::server::Server,
        new: &crate::model::server::Server,
    ) {
        let leads = new.node.role() == Role::Leader;
        if new.node.committed() > old.node.committed() && !leads {
            self.0.insert(Goal::FollowerCommits);
        }
        if new.planned.base.last > old.planned.last() {
            self.0.insert(Goal::SnapshotInstalled);
        }
        let (had, has) = (old.durable.hard_state.vote, new.durable.hard_state.vote);
        let joined = new.planned.base.config.voters.is_empty();
        if joined && has.is_some_and(|vote| vote != new.id) && has != had {
            self.0.insert(Goal::NewcomerVotes);
        }
        if new.rejoined_in.is_some() && has.is_some_and(|vote| vote != new.id) && has != had {
            self.0.insert(Goal::RejoinedVotes);
        }
        let stepped_down = old.node.role() == Role::Leader && !leads;
        if stepped_down && old.node.term() == new.node.term() {
            self.0.insert(Goal::SteppedDown);
        }
    }
}
