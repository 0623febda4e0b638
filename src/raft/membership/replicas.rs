//! Replicas: learners that serve clients, and stay learners (ADR 50).
//!
//! The configuration marks a replica by a suffix on its published name. No valid member name has
//! that suffix. The suffix is part of the stored format.

use crate::raft::types::{Attributes, Configuration, NodeId};

use super::change::{Change, ChangeError, REPLICAS_MAX, TargetRole};

const MARK: &str = " (replica)";

impl Attributes {
    /// Returns these attributes with the replica suffix on the name.
    #[must_use]
    pub fn of_replica(self) -> Self {
        Self { name: self.unmarked().name + MARK, ..self }
    }

    fn unmarked(&self) -> Self {
        let name = self.name.strip_suffix(MARK).unwrap_or(&self.name).to_owned();
        Self { name, client_addr: self.client_addr.clone() }
    }
}

impl Change {
    /// The changes that add a replica. Send them in one request, so that the new member is never an
    /// ordinary learner.
    pub fn add_replica(id: NodeId, address: String) -> Vec<Self> {
        let attributes = Attributes::default().of_replica();
        vec![Self::Add { id, address, role: TargetRole::Learner }, Self::Publish { id, attributes }]
    }
}

impl Configuration {
    /// Whether `id` is a replica. The name suffix that marks a replica is ignored on a voter, and
    /// on a learner that awaits promotion.
    pub fn is_replica(&self, id: NodeId) -> bool {
        self.stays_learner(id)
            && self.attributes.get(&id).is_some_and(|published| published.name.ends_with(MARK))
    }

    /// The replicas.
    pub fn replicas(&self) -> impl Iterator<Item = NodeId> {
        self.learners.iter().copied().filter(|id| self.is_replica(*id))
    }

    /// The name and client address that member `id` has published, without the name suffix that
    /// marks a replica. `None` if the member has never run.
    pub(crate) fn published(&self, id: NodeId) -> Option<Attributes> {
        self.attributes
            .get(&id)
            .filter(|published| published.name != MARK)
            .map(Attributes::unmarked)
    }

    /// Whether `id` is a learner that will not be promoted automatically.
    pub(crate) fn stays_learner(&self, id: NodeId) -> bool {
        self.learners.contains(&id) && !self.promoting.contains_key(&id)
    }

    /// Sets the attributes of the member `id`. If the member is a replica, its new name also gets
    /// the suffix that marks replicas.
    pub(super) fn publish(
        &mut self,
        id: NodeId,
        attributes: &Attributes,
    ) -> Result<(), ChangeError> {
        let is_replica =
            self.is_replica(id) || (self.stays_learner(id) && attributes.name.ends_with(MARK));
        if is_replica && self.replicas().filter(|other| *other != id).count() >= REPLICAS_MAX {
            return Err(ChangeError::TooMany);
        }
        let plain = attributes.unmarked();
        self.attributes.insert(id, if is_replica { plain.of_replica() } else { plain });
        Ok(())
    }

    /// Removes the replica suffix from the name of `id`, which has become a voter.
    pub(super) fn unmark(&mut self, id: NodeId) {
        match self.published(id) {
            Some(attributes) => self.attributes.insert(id, attributes),
            None => self.attributes.remove(&id),
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(raw: u64) -> NodeId {
        NodeId::new(raw).expect("positive")
    }

    fn with_replicas(count: u64) -> Result<Configuration, ChangeError> {
        (2..2 + count).try_fold(Configuration::of_voters([id(1)]), |config, raw| {
            config.changed(&Change::add_replica(id(raw), format!("node{raw}:5001")))
        })
    }

    fn named() -> Attributes {
        Attributes { name: "far".to_owned(), client_addr: "far:2379".to_owned() }
    }

    #[test]
    fn member_stays_a_read_replica_until_it_is_promoted_to_voter() {
        let publish = |attributes| [Change::Publish { id: id(2), attributes }];
        let added = with_replicas(1).expect("below the limit");
        assert!(added.is_replica(id(2)) && added.published(id(2)).is_none());
        let started = added.changed(&publish(named())).expect("a member");
        assert!(started.is_replica(id(2)));
        assert_eq!(started.published(id(2)), Some(named()));
        assert_eq!(started.changed(&publish(named().of_replica())), Err(ChangeError::NoChange));
        let voter = started.changed(&[Change::Promote(id(2))]).expect("a learner");
        assert_eq!((voter.is_replica(id(2)), &voter.attributes[&id(2)]), (false, &named()));
        assert_eq!(voter.changed(&publish(named().of_replica())), Err(ChangeError::NoChange));
    }

    #[test]
    fn ordinary_learners_do_not_count_towards_the_read_replica_limit() {
        assert_eq!(with_replicas(17), Err(ChangeError::TooMany));
        let learner = Change::Add { id: id(99), address: "a:1".into(), role: TargetRole::Learner };
        let publish = |raw| Change::Publish { id: id(raw), attributes: named() };
        let full = with_replicas(16).expect("below the limit");
        let full = full.changed(&[learner, publish(99), publish(2)]).expect("no further replica");
        assert_eq!(full.replicas().count(), 16);
    }

    #[test]
    fn other_read_replicas_stay_learners_when_a_replica_forces_a_new_cluster() {
        let mut config = with_replicas(2).expect("below the limit");
        // Give voter 1 a name that still ends in the replica marker. An earlier release leaves the
        // marker in place when it promotes a replica.
        config.attributes.insert(id(1), named().of_replica());
        let alone = config.alone(id(2));
        assert_eq!(alone.voters, [id(2)].into());
        assert_eq!(alone.replicas().collect::<Vec<_>>(), [id(3)]);
        assert_eq!(alone.promoting, [(id(1), None)].into());
    }
}
