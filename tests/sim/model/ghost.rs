//! The cluster-wide invariants, and the ghost state that they need: past leaders, committed
//! entries, and the responses to clients.

use raft_node::raft::testing::invariants::{
    Checked, Committed, Leaders, Requests, check, configuration_follows, configuration_in,
    is_quorum, logs_match,
};
use raft_node::raft::testing::state_encoding::StateEncoder;
use raft_node::raft::{Configuration, EntryId, Index, NodeId, Role, Term};

use crate::model::server::{Event, Server};

/// The history that the invariants need (ghost state).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Ghost {
    leaders: Leaders,
    pub committed: Committed,
    requests: Requests,
}

impl Ghost {
    /// Checks and records a step of the server at `at`; `servers` is the state after it.
    pub fn observe(
        &mut self,
        servers: &[&Server],
        at: usize,
        initial: &Configuration,
        events: &[Event],
    ) -> Checked {
        let server = servers[at];
        for event in events {
            match event {
                Event::Proposed | Event::LostWrites => {}
                Event::Reads(id) => self.requests.read(*id, &self.committed),
                Event::Granted(state) => self.requests.read_answered(*state)?,
                Event::Refused(id) => self.requests.refused(*id, &self.committed)?,
                Event::Leads(term) => {
                    self.leaders.elected(server.id, *term)?;
                    let contains = |last| server.planned.holds(last);
                    self.committed.in_log_of(server.id, *term, contains)?;
                }
                Event::Crashed => self.requests.crashed(server.id),
            }
        }
        self.commits(servers, at, initial)?;
        let others = servers.iter().filter(|other| other.id != server.id);
        for other in others {
            logs_match(&server.planned.entries, &other.planned.entries)?;
        }
        self.still_durable(servers, initial)?;
        let base = &server.planned.base;
        check(
            // Skip a server without a snapshot: a joining member has no configuration yet.
            base.last.index == Index(0)
                || base.config == *self.committed.configuration_at(base.last.index, initial),
            "a snapshot's membership is that of its last entry",
            || format!("{} has {base:?}", server.id),
        )
    }

    /// Checks that an entry is first committed by a leader, on a quorum of that leader's
    /// configuration.
    fn commits(&mut self, servers: &[&Server], at: usize, initial: &Configuration) -> Checked {
        let Server { id, node, planned, .. } = servers[at];
        for index in planned.base.last.index.0 + 1..=node.committed().0 {
            let entry = planned.entry(Index(index)).expect("the log reaches to the commit index");
            if self.committed.at(entry.id.index).is_some() {
                self.committed.agrees(*id, entry)?;
                continue;
            }
            check(node.role() == Role::Leader, "leaders commit", || {
                format!("{id} commits {index} as a {:?}", node.role())
            })?;
            self.requests.committed(entry, &self.committed)?;
            if let Some(next) = configuration_in(entry) {
                let before = self.committed.configuration_at(entry.id.index.prev(), initial);
                configuration_follows(before, next)?;
            }
            // Check a configuration entry against its own quorum, even if the node has already
            // moved on to a later configuration.
            let config = configuration_in(entry).unwrap_or(node.membership());
            self.committed.commit(*id, entry, || is_durable(servers, config, entry.id))?;
        }
        self.committed.contains(*id, planned.base.last)
    }

    /// Checks that committed entries stay on the disks of a quorum.
    fn still_durable(&self, servers: &[&Server], initial: &Configuration) -> Checked {
        let last = self.committed.last();
        // In a joint configuration, check only the incoming voters: the next configuration may
        // already have committed entries without the outgoing ones.
        let voters = &self.committed.configuration_at(last.index, initial).voters;
        let config = Configuration::of_voters(voters.iter().copied());
        let durable = last.index == Index(0) || is_durable(servers, &config, last);
        check(durable, "what is committed stays durable", || {
            format!("{last} is gone from a quorum's disks")
        })
    }

    /// Encodes the ghost state for a fingerprint. `term` is the lowest term on any disk. Leaders of
    /// earlier terms are omitted, because no server can win those terms any more.
    pub fn encode(&self, out: &mut StateEncoder<'_>, term: Term) {
        let leaders: Vec<_> = self.leaders.since(term).collect();
        out.list_of(leaders.into_iter(), |out, (term, id)| {
            out.number(term.0);
            out.member(id);
        });
        // Equal entry ids imply equal logs, so the last entry represents the whole log.
        out.number(self.committed.entries().len() as u64);
        out.entry_id(self.committed.last());
        out.bag_of(self.requests.refused.iter(), |out, id| out.request(*id));
        out.bag_of(self.requests.reads.iter(), |out, (id, least)| {
            out.request(*id);
            out.number(least.0);
        });
    }
}

/// Whether the disks of a quorum hold `id`.
fn is_durable(servers: &[&Server], config: &Configuration, id: EntryId) -> bool {
    let holds =
        |voter: NodeId| servers.iter().any(|server| server.id == voter && server.vouches_for(id));
    is_quorum(config, holds)
}
