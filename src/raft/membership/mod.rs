//! The configurations in the log (§6, thesis §4.1).
//!
//! A configuration is in force as soon as its entry is appended, committed or not. So truncating
//! the log restores the previous one, and a snapshot includes its own. How a change modifies a
//! configuration is in `change`; when one may begin is in `reconfigure`.

pub(crate) mod change;
pub(crate) mod joint_consensus;
pub(crate) mod reconfigure;
pub(crate) mod rejoin;
pub(crate) mod replicas;

use std::collections::VecDeque;

#[cfg(feature = "sim")]
use super::testing::state_encoding::StateEncoder;
use super::types::{Configuration, Entry, Index, NodeId, Payload};

/// The configuration at the start of the in-memory log, and each later configuration in that log.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Membership {
    base: Configuration,
    /// The configuration entries in the log, in ascending order of index.
    changes: VecDeque<(Index, Configuration)>,
    /// Whether the configuration has changed since the last [`take_changed`](Self::take_changed).
    unreported: bool,
}

impl Membership {
    /// Starts with `base`, the configuration at the beginning of the log.
    pub(crate) fn new(base: Configuration) -> Self {
        Self { base, changes: VecDeque::new(), unreported: false }
    }

    /// The configuration in force: the latest in the log.
    pub(crate) fn current(&self) -> &Configuration {
        self.changes.back().map_or(&self.base, |(_, config)| config)
    }

    /// The log index of the current configuration entry, or 0 if that entry is not in the in-memory
    /// log.
    pub(crate) fn since(&self) -> Index {
        self.changes.back().map_or(Index(0), |(index, _)| *index)
    }

    /// The configuration in force, if it changed since the last call.
    pub(crate) fn take_changed(&mut self) -> Option<Configuration> {
        std::mem::take(&mut self.unreported).then(|| self.current().clone())
    }

    /// The configuration as of `index`.
    pub(crate) fn at(&self, index: Index) -> &Configuration {
        let change = self.changes.iter().rev().find(|(at, _)| *at <= index);
        change.map_or(&self.base, |(_, config)| config)
    }

    /// Whether `id` is a voter or a learner.
    pub(crate) fn contains(&self, id: NodeId) -> bool {
        self.current().is_member(id)
    }

    /// Whether `id` is a member in the current configuration, or in an earlier one that is still in
    /// memory.
    pub(crate) fn has_named(&self, id: NodeId) -> bool {
        self.base.is_member(id) || self.changes.iter().any(|(_, config)| config.is_member(id))
    }

    /// Puts the configuration in a newly appended `entry` in force. Returns false if it has none.
    pub(crate) fn append(&mut self, entry: &Entry) -> bool {
        match &entry.payload {
            Payload::Noop | Payload::Command(_) => false,
            Payload::Config(config) => {
                assert!(
                    self.changes.back().is_none_or(|(last, _)| *last < entry.id.index),
                    "configurations come in log order"
                );
                self.changes.push_back((entry.id.index, Configuration::clone(config)));
                self.unreported = true;
                true
            }
        }
    }

    /// Drops the configurations at index `from` and later, when the log is truncated there.
    pub(crate) fn truncate(&mut self, from: Index) {
        while self.changes.back().is_some_and(|(index, _)| *index >= from) {
            self.changes.pop_back();
            self.unreported = true;
        }
    }

    /// Drops the configuration entries up to `upto` when the log is compacted. The newest of them
    /// becomes `base`, the configuration at the start of the log.
    pub(crate) fn compact(&mut self, upto: Index) {
        while self.changes.front().is_some_and(|(index, _)| *index <= upto) {
            let (_, config) = self.changes.pop_front().expect("the queue is not empty");
            self.base = config;
        }
    }

    /// Replaces all configurations with `config`, when a snapshot replaces the log.
    pub(crate) fn restore(&mut self, config: Configuration) {
        let unreported = self.unreported || config != *self.current();
        *self = Self { unreported, ..Self::new(config) };
    }
}

#[cfg(feature = "sim")]
impl Membership {
    /// Encodes this state for the model checker, which uses it to recognise visited states.
    pub(crate) fn encode(&self, out: &mut StateEncoder<'_>) {
        let Self { base, changes, unreported: _ } = self;
        out.configuration(base);
        out.list_of(changes.iter(), |out, (index, config)| {
            out.number(index.0);
            out.configuration(config);
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::types::{EntryId, Term};

    fn entry(index: u64, payload: Payload) -> Entry {
        Entry { id: EntryId { term: Term(1), index: Index(index) }, payload }
    }

    fn voters(raw: &[u64]) -> Configuration {
        Configuration::of_voters(raw.iter().map(|id| NodeId::new(*id).expect("positive")))
    }

    fn config(raw: &[u64]) -> Payload {
        Payload::Config(Box::new(voters(raw)))
    }

    #[test]
    fn truncating_a_configuration_entry_restores_the_previous_membership() {
        let mut membership = Membership::new(voters(&[1]));
        assert!(!membership.append(&entry(1, Payload::Noop)));
        assert!(membership.append(&entry(2, config(&[1, 2]))));
        assert!(membership.append(&entry(4, config(&[1, 2, 3]))));
        assert_eq!(membership.current(), &voters(&[1, 2, 3]));
        assert_eq!(membership.at(Index(1)), &voters(&[1]));
        assert_eq!(membership.at(Index(3)), &voters(&[1, 2]));
        membership.truncate(Index(5));
        assert_eq!(membership.current(), &voters(&[1, 2, 3]));
        membership.truncate(Index(4));
        assert_eq!(membership.current(), &voters(&[1, 2]));
        membership.truncate(Index(1));
        assert_eq!(membership.current(), &voters(&[1]));
    }

    #[test]
    fn membership_is_preserved_when_its_log_entry_is_compacted() {
        let mut membership = Membership::new(voters(&[1]));
        membership.append(&entry(2, config(&[1, 2])));
        membership.append(&entry(4, config(&[1, 2, 3])));
        membership.compact(Index(3));
        assert_eq!(membership.at(Index(3)), &voters(&[1, 2]));
        membership.truncate(Index(4));
        assert_eq!(membership.current(), &voters(&[1, 2]));
        membership.append(&entry(4, config(&[4])));
        membership.restore(voters(&[5, 6]));
        membership.truncate(Index(1));
        assert_eq!(membership.current(), &voters(&[5, 6]));
    }
}
