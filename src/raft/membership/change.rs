//! The kinds of membership change, and their effect on a configuration (§6, thesis §4.3).
//!
//! A request may contain several changes, which are applied in order and lead to one target. How
//! the cluster gets there is in `joint_consensus`, and when a leader may begin in `reconfigure`.
//!
//! A new member always begins as a learner: a voter without the data would count in quorums to
//! which it cannot contribute.

use thiserror::Error;

use crate::raft::types::{Attributes, Configuration, DirectoryId, NodeId};
use crate::testpoints::mutate;

/// Maximum number of members, learners included. The leader needs a replication stream for each
/// member.
pub(crate) const MEMBERS_MAX: usize = 64;

/// Maximum number of replicas. The leader sends every entry to each of them.
pub(crate) const REPLICAS_MAX: usize = 16;

/// Maximum number of changes in one request.
pub(crate) const CHANGES_MAX: usize = 16;

/// Maximum number of removed ids that a configuration lists, since every change copies the list.
/// Beyond the limit, the lowest ids are dropped, and `removed_upto` covers them.
pub(crate) const REMOVED_MAX: usize = 256;

/// Longest address in bytes: a DNS name, a colon and a port.
pub(crate) const ADDRESS_BYTES_MAX: usize = 260;

/// Longest name, or address for clients, that a member may publish, in bytes.
pub(crate) const ATTRIBUTE_BYTES_MAX: usize = 512;

/// One change of the membership.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Change {
    /// A new member, which begins as a learner.
    Add {
        /// Its id, which no member has had.
        id: NodeId,
        /// Its address for other members.
        address: String,
        /// Its final role.
        role: TargetRole,
    },
    /// A learner that has caught up becomes a voter.
    Promote(NodeId),
    /// A member is removed. Its id is never used again.
    Remove(NodeId),
    /// Changes a member's peer address.
    UpdateAddress {
        /// The member.
        id: NodeId,
        /// The member's new peer address.
        address: String,
    },
    /// A member lost its data directory and begins again with an empty one.
    Rejoin {
        /// The member.
        id: NodeId,
        /// The id of the member's new data directory. Only the id's random bits are used. Its other
        /// part, the count of lost directories, is derived from the configuration.
        directory: DirectoryId,
    },
    /// A member publishes its name and its address for clients.
    Publish {
        /// The member.
        id: NodeId,
        /// Name and address.
        attributes: Attributes,
    },
}

impl Change {
    /// Whether this change only publishes a member's attributes.
    pub(super) fn only_publishes(&self) -> bool {
        match self {
            Self::Publish { .. } => true,
            Self::Add { .. }
            | Self::Promote(_)
            | Self::Remove(_)
            | Self::UpdateAddress { .. }
            | Self::Rejoin { .. } => false,
        }
    }
}

/// The final role of a new member.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum TargetRole {
    /// The new member stays a learner until an operator promotes it.
    Learner,
    /// The new member becomes a voter as soon as it has caught up.
    Voter {
        /// The member to remove when the new member is promoted, if any.
        replaces: Option<NodeId>,
    },
}

/// Why a membership change was refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Error)]
pub enum ChangeError {
    /// An earlier change is not complete yet. Only one may be in progress at a time.
    #[error("another change is under way: retry when that membership change is complete")]
    InProgress,
    /// The leader is new, and has not committed an entry of its own term yet.
    #[error("the leader has not committed anything in its term yet: retry shortly")]
    LeaderNotReady,
    /// An existing member already has this id or address.
    #[error("a member has this id or address: choose another, or remove that member first")]
    Exists,
    /// The id belonged to a member that was removed.
    #[error("a member of this id was removed")]
    WasRemoved,
    /// No member has this id.
    #[error("no member has this id")]
    Unknown,
    /// The member to be promoted is a voter already.
    #[error("the member is not a learner")]
    NotLearner,
    /// The learner lacks too much of the log.
    #[error("the learner has not caught up")]
    NotCaughtUp,
    /// The reachable voters would not form a quorum.
    #[error("the reachable voters would not form a quorum after this membership change")]
    NoQuorum,
    /// The data directory that was reported lost is still in use.
    #[error("the member is in touch with the leader, so its data directory cannot count as lost")]
    InTouch,
    /// The cluster already has [`MEMBERS_MAX`] members, or [`REPLICAS_MAX`] replicas.
    #[error("a cluster has at most {MEMBERS_MAX} members, of which {REPLICAS_MAX} may be replicas")]
    TooMany,
    /// The change would have no effect.
    #[error("nothing would change")]
    NoChange,
}

impl Configuration {
    /// Returns the result of applying `changes` to this configuration, which must not be joint.
    pub(crate) fn changed(&self, changes: &[Change]) -> Result<Self, ChangeError> {
        let mut target = self.clone();
        for change in changes {
            target.apply(change)?;
        }
        if target.voters.is_empty() {
            return Err(ChangeError::NoQuorum);
        }
        if target == *self { Err(ChangeError::NoChange) } else { Ok(target) }
    }

    fn apply(&mut self, change: &Change) -> Result<(), ChangeError> {
        match change {
            Change::Add { id, address, role } => self.add(*id, address, *role),
            Change::Promote(id) => self.promote(*id),
            Change::Remove(id) => self.remove(*id),
            Change::UpdateAddress { id, address } => {
                if !self.is_member(*id) {
                    return Err(ChangeError::Unknown);
                }
                let taken = self.addresses.iter().any(|(other, at)| other != id && at == address);
                if taken {
                    return Err(ChangeError::Exists);
                }
                self.addresses.insert(*id, address.clone());
                Ok(())
            }
            Change::Rejoin { id, directory } => {
                if !self.is_member(*id) {
                    return Err(ChangeError::Unknown);
                }
                let known = self.directories.get(id).copied().unwrap_or_default();
                if known.random() != directory.random() {
                    let lost = known.lost().saturating_add(1);
                    self.directories.insert(*id, DirectoryId::new(lost, directory.0));
                }
                Ok(())
            }
            Change::Publish { id, attributes } => {
                if !self.is_member(*id) {
                    return Err(ChangeError::Unknown);
                }
                self.publish(*id, attributes)
            }
        }
    }

    fn add(&mut self, id: NodeId, address: &str, role: TargetRole) -> Result<(), ChangeError> {
        if self.is_member(id) || self.addresses.values().any(|taken| taken == address) {
            return Err(ChangeError::Exists);
        }
        // Never reuse an id. Example: if a new member took the id of the removed member 3, a
        // delayed acknowledgement from the old member would count for entries that the new one
        // lacks.
        let was_removed = self.was_removed(id);
        mutate!(RemovedReturns => let was_removed = false);
        if was_removed {
            return Err(ChangeError::WasRemoved);
        }
        if self.members().len() >= MEMBERS_MAX {
            return Err(ChangeError::TooMany);
        }
        if let TargetRole::Voter { replaces } = role {
            if replaces.is_some_and(|replaced| !self.is_member(replaced)) {
                return Err(ChangeError::Unknown);
            }
            self.promoting.insert(id, replaces);
        }
        self.learners.insert(id);
        self.addresses.insert(id, address.to_owned());
        Ok(())
    }

    fn promote(&mut self, id: NodeId) -> Result<(), ChangeError> {
        if !self.learners.remove(&id) {
            return Err(if self.is_member(id) {
                ChangeError::NotLearner
            } else {
                ChangeError::Unknown
            });
        }
        self.voters.insert(id);
        self.unmark(id);
        match self.promoting.remove(&id).flatten() {
            // Remove the replaced member, unless another change has done so already.
            Some(replaced) if self.is_member(replaced) => self.remove(replaced),
            Some(_) | None => Ok(()),
        }
    }

    fn remove(&mut self, id: NodeId) -> Result<(), ChangeError> {
        if !self.is_member(id) {
            return Err(ChangeError::Unknown);
        }
        self.voters.remove(&id);
        self.learners.remove(&id);
        self.promoting.remove(&id);
        self.addresses.remove(&id);
        self.attributes.remove(&id);
        self.directories.remove(&id);
        self.removed.insert(id);
        while self.removed.len() > REMOVED_MAX {
            let lowest = self.removed.pop_first().expect("the set is over its limit, so not empty");
            // Take the maximum, so that `removed_upto` never decreases when a low id is removed
            // after hundreds of higher ones.
            self.removed_upto = self.removed_upto.max(lowest.get());
        }
        Ok(())
    }

    /// The configuration with which `id` begins a new cluster after the loss of a majority. No
    /// leader makes this change, since no quorum agrees to it.
    ///
    /// `id` is the only voter. The other members become learners, and former voters are promoted
    /// again once they have the data. Their data directories are marked as lost, because older
    /// configurations in the log still list them as voters. Each of them takes part only after the
    /// log names its new directory (see `rejoin`).
    #[must_use]
    pub(crate) fn alone(&self, id: NodeId) -> Self {
        let promoted = self.promoting.keys().chain(&self.voters);
        let mut alone = Self {
            voters: [id].into(),
            outgoing: [].into(),
            learners: self.learners.union(&self.voters).copied().collect(),
            promoting: promoted.map(|member| (*member, None)).collect(),
            request: None,
            ..self.clone()
        };
        alone.learners.remove(&id);
        alone.promoting.remove(&id);
        alone.removed.remove(&id);
        alone.unmark(id);
        for other in &alone.learners {
            let lost = alone.directories.get(other).copied().unwrap_or_default().lost();
            // Record a placeholder id, which matches no real directory.
            alone.directories.insert(*other, DirectoryId::new(lost.saturating_add(1), 0));
        }
        alone.leave_joint()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::types::is_current;

    fn id(raw: u64) -> NodeId {
        NodeId::new(raw).expect("positive")
    }

    fn three() -> Configuration {
        Configuration::of_voters([1, 2, 3].map(id))
    }

    fn add(raw: u64, role: TargetRole) -> Change {
        Change::Add { id: id(raw), address: format!("node{raw}:5001"), role }
    }

    const VOTER: TargetRole = TargetRole::Voter { replaces: None };

    #[test]
    fn each_rejoin_increments_the_count_of_lost_data_directories() {
        let rejoin = |random| Change::Rejoin { id: id(2), directory: DirectoryId::new(0, random) };
        let second = three().changed(&[rejoin(7)]).expect("a member");
        let third = second.changed(&[rejoin(8)]).expect("a member");
        for (config, lost, random) in [(&second, 1, 7), (&third, 2, 8)] {
            assert_eq!(config.directories, [(id(2), DirectoryId::new(lost, random))].into());
            assert_eq!(config.changed(&[rejoin(random)]), Err(ChangeError::NoChange), "repeated");
        }
    }

    #[test]
    fn joint_configuration_keeps_the_data_directory_id_of_an_outgoing_voter() {
        let config =
            Configuration { directories: [(id(3), DirectoryId::new(1, 7))].into(), ..three() };
        let target = config.changed(&[Change::Remove(id(3))]).expect("a member");
        let joint = config.towards(target.clone());
        assert_eq!(joint.directories, config.directories, "the outgoing voter must still vote");
        assert_eq!(joint.leave_joint(), target);
    }

    #[test]
    fn new_member_starts_as_learner_and_is_promoted_by_joint_consensus() {
        let learning = three().changed(&[add(4, VOTER)]).expect("below the limit");
        assert_eq!(learning.learners, [id(4)].into());
        assert_eq!(learning.promoting, [(id(4), None)].into());
        assert_eq!(three().towards(learning.clone()), learning, "no quorum changes");

        let target = learning.changed(&[Change::Promote(id(4))]).expect("it is a learner");
        assert_eq!(target.voters, [1, 2, 3, 4].map(id).into());
        assert!(target.learners.is_empty() && target.promoting.is_empty());
        let joint = learning.towards(target.clone());
        assert_eq!((&joint.voters, &joint.outgoing), (&target.voters, &three().voters));
        assert_eq!(joint.leave_joint(), target);
    }

    #[test]
    fn promoting_a_replacement_member_also_removes_the_voter_that_it_replaces() {
        let role = TargetRole::Voter { replaces: Some(id(1)) };
        let learning = three().changed(&[add(4, role)]).expect("below the limit");
        assert!(learning.voters.contains(&id(1)), "1 stays a voter until 4 is promoted");
        let target = learning.changed(&[Change::Promote(id(4))]).expect("it is a learner");
        assert_eq!(target.voters, [2, 3, 4].map(id).into());
        assert_eq!(target.removed, [id(1)].into());

        let gone = learning.changed(&[Change::Remove(id(1))]).expect("a member");
        let target = gone.changed(&[Change::Promote(id(4))]).expect("removed meanwhile");
        assert_eq!(target.voters, [2, 3, 4].map(id).into());
    }

    #[test]
    fn configuration_keeps_a_members_name_and_client_address_until_its_removal() {
        let attributes = Attributes { name: "two".to_owned(), client_addr: "two:2379".to_owned() };
        let publish = |raw| Change::Publish { id: id(raw), attributes: attributes.clone() };
        let published = three().changed(&[publish(2)]).expect("a member");
        assert_eq!(published.attributes, [(id(2), attributes.clone())].into());
        assert_eq!(Configuration { attributes: [].into(), ..published.clone() }, three());
        assert_eq!(three().towards(published.clone()), published, "no quorum changes");
        assert_eq!(published.changed(&[publish(2)]), Err(ChangeError::NoChange));
        assert_eq!(published.changed(&[publish(4)]), Err(ChangeError::Unknown));
        let gone = published.changed(&[Change::Remove(id(2))]).expect("a member");
        assert!(gone.attributes.is_empty());
    }

    #[test]
    fn removed_member_id_cannot_be_reused_even_after_many_membership_changes() {
        let last = 4 + 2 * REMOVED_MAX as u64;
        let replaced = (4..last).fold(three(), |config, raw| {
            let added = config.changed(&[add(raw, TargetRole::Learner)]).expect("below the limit");
            added.changed(&[Change::Remove(id(raw))]).expect("a member")
        });
        let gone = replaced.changed(&[Change::Remove(id(1))]).expect("a member");
        for config in [&replaced, &gone] {
            assert!(config.removed.len() <= REMOVED_MAX);
            assert!((4..last).all(|raw| config.was_removed(id(raw))), "{}", config.removed_upto);
        }
        assert!(gone.was_removed(id(1)) && !gone.was_removed(id(2)) && !gone.was_removed(id(last)));
    }

    #[test]
    fn forcing_a_new_cluster_discards_pending_membership_changes() {
        let addresses = [1, 2, 3].map(|raw| (id(raw), format!("node{raw}:5001"))).into();
        let three = Configuration { addresses, ..three() };
        let role = TargetRole::Voter { replaces: Some(id(1)) };
        let learning = three.changed(&[add(4, role)]).expect("below the limit");
        let target = learning.changed(&[Change::Promote(id(4))]).expect("it is a learner");
        let joint = learning.towards(target);
        let table: [(_, _, &[u64]); 5] = [
            (&three, 2, &[1, 3]),
            (&learning, 2, &[1, 3, 4]),
            (&learning, 4, &[1, 2, 3]),
            (&joint, 1, &[2, 3, 4]),
            (&joint, 4, &[2, 3]),
        ];
        for (config, last, others) in table {
            let alone = config.alone(id(last));
            assert_eq!(alone.voters, [id(last)].into(), "{config:?}");
            assert!(!alone.is_joint() && !alone.removed.contains(&id(last)));
            assert_eq!(alone.learners, others.iter().copied().map(id).collect(), "{config:?}");
            assert_eq!(alone.promoting, others.iter().map(|raw| (id(*raw), None)).collect());
            assert!(alone.addresses.keys().eq(&alone.members()), "{alone:?}");
        }
        let with_learner = three.changed(&[add(4, TargetRole::Learner)]).expect("below the limit");
        assert!(!with_learner.alone(id(1)).promoting.contains_key(&id(4)), "4 stays a learner");
    }

    #[test]
    fn members_need_new_data_directories_to_rejoin_after_a_new_cluster_is_forced() {
        let again = DirectoryId::new(4, 8);
        let config = Configuration { directories: [(id(3), again)].into(), ..three() };
        let alone = config.alone(id(1));
        for (other, old) in [(2, DirectoryId::new(0, 7)), (3, again)] {
            let other = id(other);
            let counts =
                |directory| is_current(&alone.directories, Some(old), other, Some(directory));
            assert!(!counts(old) && !counts(DirectoryId::new(0, 9)), "{other}");
            let rejoin = Change::Rejoin { id: other, directory: DirectoryId::new(0, 9) };
            let back = alone.changed(&[rejoin, Change::Promote(other)]).expect("a learner");
            assert!(back.is_voter(other) && counts(back.directories[&other]), "{back:?}");
        }
    }

    #[test]
    fn invalid_membership_changes_are_refused() {
        let with_learner =
            three().changed(&[add(4, TargetRole::Learner)]).expect("below the limit");
        let moved = Change::UpdateAddress { id: id(2), address: "node4:5001".to_owned() };
        let same = Change::UpdateAddress { id: id(4), address: "node4:5001".to_owned() };
        let replaces = TargetRole::Voter { replaces: Some(id(9)) };
        let table = [
            (vec![], ChangeError::NoChange),
            (vec![same], ChangeError::NoChange),
            (vec![add(4, TargetRole::Learner)], ChangeError::Exists),
            (vec![add(2, VOTER)], ChangeError::Exists),
            (vec![moved], ChangeError::Exists),
            (vec![add(5, replaces)], ChangeError::Unknown),
            (vec![Change::Promote(id(2))], ChangeError::NotLearner),
            (vec![Change::Promote(id(9))], ChangeError::Unknown),
            (vec![Change::Remove(id(9))], ChangeError::Unknown),
            (vec![Change::Remove(id(4)), add(4, VOTER)], ChangeError::WasRemoved),
            ([1, 2, 3].map(|raw| Change::Remove(id(raw))).into(), ChangeError::NoQuorum),
            ((5..90).map(|raw| add(raw, VOTER)).collect(), ChangeError::TooMany),
        ];
        for (changes, why) in table {
            assert_eq!(with_learner.changed(&changes), Err(why), "{changes:?}");
        }
        let gone = with_learner.changed(&[Change::Remove(id(4))]).expect("a member");
        assert_eq!(gone.changed(&[add(4, VOTER)]), Err(ChangeError::WasRemoved));
        assert!(gone.addresses.is_empty(), "the removed member's address is dropped");
    }
}
