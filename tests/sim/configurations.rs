//! The configurations of a cluster, checked where each is first written and where it is committed
//! (§6, thesis chapter 4).

use std::collections::{BTreeSet, HashMap};
use std::rc::Rc;

use raft_node::raft::testing::invariants::{assert_holds, configuration_follows};
use raft_node::raft::{Configuration, EntryId, Index, NodeId};

/// All configurations ever written, and the committed one.
pub struct Configurations {
    written: HashMap<EntryId, Rc<Configuration>>,
    /// The latest committed configuration, and its index.
    standing: (Index, Rc<Configuration>),
    /// All members of any committed configuration.
    members_ever: BTreeSet<NodeId>,
    /// How many were committed.
    pub committed: u64,
    /// Of those, joint ones.
    pub committed_joint: u64,
}

impl Configurations {
    /// The cluster begins under `first`.
    pub fn new(first: Rc<Configuration>) -> Self {
        Self {
            written: HashMap::new(),
            members_ever: first.members(),
            standing: (Index(0), first),
            committed: 0,
            committed_joint: 0,
        }
    }

    /// The latest one committed.
    pub fn standing(&self) -> &Rc<Configuration> {
        &self.standing.1
    }

    /// Whether that member was removed permanently.
    pub fn has_removed(&self, id: NodeId) -> bool {
        let stands = self.standing();
        self.members_ever.contains(&id) && !stands.is_member(id) && !stands.is_joint()
    }

    /// What a configuration entry says, if `id` is one.
    pub fn of_entry(&self, id: EntryId) -> Option<&Rc<Configuration>> {
        self.written.get(&id)
    }

    /// `next` is written at `id`, after the configuration `before`, while the commit index is
    /// `committed`.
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
            "one change at a time: {id} comes on top of the one at {since}, and {committed} is \
             committed"
        );
        assert_holds(configuration_follows(before, next));
    }

    /// The configuration at `id` is committed.
    pub fn commit(&mut self, id: EntryId) {
        let Some(config) = self.written.get(&id).cloned() else { return };
        for new in config.members().difference(&self.standing().members()) {
            assert!(
                !self.members_ever.contains(new),
                "an id comes back: {new} was a member long before {id}"
            );
        }
        self.members_ever.extend(config.members());
        self.committed += 1;
        self.committed_joint += u64::from(config.is_joint());
        self.standing = (id.index, config);
    }
}
