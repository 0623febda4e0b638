//! Checks each configuration of a cluster when it is first written and when it is committed (§6,
//! thesis chapter 4).

use std::collections::{BTreeSet, HashMap};
use std::rc::Rc;

use raft_node::raft::testing::invariants::{assert_holds, configuration_follows};
use raft_node::raft::{Configuration, EntryId, Index, NodeId};

/// All configurations ever written, and the committed one.
pub struct Configurations {
    written: HashMap<EntryId, Rc<Configuration>>,
    /// The latest committed configuration, and its index.
    current: (Index, Rc<Configuration>),
    /// All members of any committed configuration.
    members_ever: BTreeSet<NodeId>,
    /// The number of committed configurations.
    pub committed: u64,
    /// The number of committed joint configurations.
    pub committed_joint: u64,
}

impl Configurations {
    /// Creates the record of configurations, starting with the initial configuration `first`.
    pub fn new(first: Rc<Configuration>) -> Self {
        Self {
            written: HashMap::new(),
            members_ever: first.members(),
            current: (Index(0), first),
            committed: 0,
            committed_joint: 0,
        }
    }

    /// The latest committed configuration.
    pub fn current(&self) -> &Rc<Configuration> {
        &self.current.1
    }

    /// Whether the member `id` was removed permanently.
    pub fn has_removed(&self, id: NodeId) -> bool {
        let config = self.current();
        self.members_ever.contains(&id) && !config.is_member(id) && !config.is_joint()
    }

    /// The configuration in the entry `id`, if it is a configuration entry.
    pub fn of_entry(&self, id: EntryId) -> Option<&Rc<Configuration>> {
        self.written.get(&id)
    }

    /// Records the new configuration `next` in log entry `id`. Checks that it is a valid successor
    /// of the previous configuration, and that the previous configuration is committed.
    pub fn write(
        &mut self,
        id: EntryId,
        next: &Rc<Configuration>,
        before: (Index, &Configuration),
        committed: Index,
    ) {
        if self.written.insert(id, Rc::clone(next)).is_some() {
            return;
        }
        let (since, before) = before;
        assert!(
            since <= committed,
            "overlapping membership changes: {id} follows the change at {since}, but the commit \
             index is {committed}"
        );
        assert_holds(configuration_follows(before, next));
    }

    /// Records that the entry `id` is committed. For a configuration, checks that it reuses no id.
    pub fn commit(&mut self, id: EntryId) {
        let Some(config) = self.written.get(&id).cloned() else { return };
        for new in config.members().difference(&self.current().members()) {
            assert!(
                !self.members_ever.contains(new),
                "member id {new} is reused by {id} after its removal"
            );
        }
        self.members_ever.extend(config.members());
        self.committed += 1;
        self.committed_joint += u64::from(config.is_joint());
        self.current = (id.index, config);
    }
}
