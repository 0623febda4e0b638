//! What a pod does with its volume, given the answers of the other pods. No I/O.
//!
//! Three rules keep empty pods from displacing a cluster with data:
//!
//! 1. With `RAFT_BOOTSTRAP=all`, a cluster forms only if every pod answers that it is empty.
//!    Example: pods 1 and 2 lose their volumes while pod 3 is down. They wait for pod 3, although
//!    they are a majority.
//! 2. A pod that the settings omit cannot join, because empty pods would not wait for its data.
//!    With `RAFT_BOOTSTRAP=never` it can.
//! 3. Data is moved aside only after its member has learned of its own removal, from its log or
//!    from a peer with the same history. Example: pod 1 serves a cluster that does not list pod 2.
//!    Pod 2 keeps its data, because that cluster may have begun empty.

use std::collections::{BTreeMap, BTreeSet};

use crate::node::survey::{Formation, Report};
use crate::raft::{EntryId, NodeId};
use crate::start::directory::Directory;
use crate::storage::FenceReason;
use crate::testpoints::mutate;

/// The member that a volume belongs to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct VolumeOwner {
    /// Its id.
    pub(crate) id: NodeId,
    /// The number of initial members, or 0 if this member joined later.
    pub(crate) initial_members: u64,
}

/// The state of a pod's data directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Volume {
    /// No member has opened the directory.
    Empty,
    /// The pod's data directory is empty, but another pod is known to have data.
    Informed,
    /// A member has opened the directory and may have voted, but has no history.
    Unused(VolumeOwner),
    /// The member has lost its data, and the cluster has not rebuilt it yet.
    Rebuilding(VolumeOwner),
    /// The directory has a history, or may have one.
    Data(VolumeOwner),
    /// The member has learned that it was removed from its cluster.
    Removed {
        /// The member.
        id: NodeId,
        /// Whether the removed member served in this same pod. If so, the pod may be about to be
        /// deleted.
        is_same_pod: bool,
    },
}

impl Volume {
    /// Classifies the directory `own`. `recorded` is the member that the volume records. `uid` is
    /// the pod's UID hash, or `None` once the pod has stopped waiting for its deletion.
    ///
    /// Returns `None` if the directory has data, but no file says which member owns them.
    pub(crate) fn of(
        own: &Directory,
        recorded: Option<VolumeOwner>,
        uid: Option<u64>,
    ) -> Option<Self> {
        if let Some(id) = own.removed {
            return Some(Self::Removed { id, is_same_pod: Some(own.served_in) == uid });
        }
        let has_data = own.has_history || own.damage.is_some();
        let Some(owner) = recorded
            .or(own.owner.map(|identity| VolumeOwner { id: identity.node_id, initial_members: 0 }))
        else {
            return (!has_data)
                .then_some(own.fence.as_ref().map_or(Self::Empty, |_| Self::Informed));
        };
        Some(match (own.owner, own.fence.as_ref().map(|fence| fence.reason), own.rejoined) {
            _ if has_data => Self::Data(owner),
            (None, None, None) => Self::Empty,
            (_, None, None) => Self::Unused(owner),
            (_, None | Some(FenceReason::Emptied), _) => Self::Rebuilding(owner),
            // A directory that is fenced for any other reason counts as having data. The next
            // startup phase then handles the fence.
            _ => Self::Data(owner),
        })
    }

    /// Whether the pod has never had data, nor learned of data on another pod.
    pub(crate) fn is_new(self) -> bool {
        matches!(self, Self::Empty | Self::Unused(_))
    }

    /// Whether this pod reports "no data" when other pods ask.
    pub(crate) fn is_empty(self) -> bool {
        !matches!(self, Self::Data(_) | Self::Removed { .. })
    }
}

/// The answer of another pod.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Answer {
    /// The pod is down, or has data but does not run as a member.
    Silence,
    /// The pod has no history.
    Empty,
    /// The pod has a history, but no leader.
    Leaderless,
    /// The pod is in a cluster that has a leader.
    Serving(Roster),
}

/// The members of a cluster, as one of them knows them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Roster {
    committed: EntryId,
    /// The members that run in pods of this set, by ordinal.
    pods: BTreeMap<u64, NodeId>,
    members: BTreeSet<NodeId>,
    /// The highest id that was removed, or 0.
    last_removed: u64,
}

impl Answer {
    /// Classifies a pod by its survey `report`. `ordinal_of` maps an address to a pod ordinal of
    /// this `StatefulSet`.
    pub(crate) fn of(report: &Report, ordinal_of: impl Fn(&str) -> Option<u64>) -> Self {
        if !report.has_history() {
            return Self::Empty;
        }
        if !report.has_leader {
            return Self::Leaderless;
        }
        let members = report.members.iter();
        Self::Serving(Roster {
            committed: report.committed,
            pods: members.filter_map(|(id, address)| Some((ordinal_of(address)?, *id))).collect(),
            members: report.members.keys().copied().collect(),
            last_removed: report.removed.last().map_or(0, |id| id.get()),
        })
    }
}

/// The inputs of the decision for a starting pod.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PodFacts<'a> {
    /// The pod's ordinal in its `StatefulSet`.
    pub(crate) ordinal: u64,
    /// The state of the pod's data directory.
    pub(crate) volume: Volume,
    /// The lowest ordinal of the set.
    pub(crate) first: u64,
    /// How many pods form a new cluster, counted from `first`. Their member ids begin at 1.
    pub(crate) initial_replicas: u64,
    /// How many pods must be empty for a new cluster to form.
    pub(crate) formation: Formation,
    /// Whether the shared settings list this pod, so that empty pods ask it before forming a
    /// cluster.
    pub(crate) is_awaited: bool,
    /// The answers of the other pods, by ordinal.
    pub(crate) answers: &'a BTreeMap<u64, Answer>,
}

/// What a pod does.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Decision {
    /// Start as the member that the volume records.
    Resume(VolumeOwner),
    /// Move any old directory aside, and start empty as this initial or joining member.
    Begin(VolumeOwner),
    /// Ask the other pods again later.
    Wait(Wait),
    /// Exit, because empty pods would form a cluster without asking this pod for its data. Unlike
    /// waiting, a restart picks up corrected settings.
    Refuse,
}

/// What a pod waits for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Wait {
    /// The pod waits to be deleted. Its member was removed while the pod ran.
    Deletion,
    /// The pod waits until these pods, which have data, elect a leader.
    Leader(Vec<u64>),
    /// The pod waits for answers from these pods, because they may have data.
    Answers(Vec<u64>),
    /// A cluster that other pods form.
    Cluster,
}

/// Decides which member a starting pod runs, or what it waits for.
pub(crate) fn decide(facts: PodFacts) -> Decision {
    let PodFacts { ordinal, volume, answers, .. } = facts;
    let rosters = answers.values().filter_map(|answer| match answer {
        Answer::Serving(roster) => Some(roster),
        _ => None,
    });
    let roster = rosters.max_by_key(|roster| roster.committed);
    let listed = roster.and_then(|roster| roster.pods.get(&ordinal).copied());
    mutate!(UnlistedPodLeaves if roster.is_some() && listed.is_none() => {
        let id = new_id(facts, roster.expect("checked"));
        return Decision::Begin(VolumeOwner { id, initial_members: 0 });
    });
    let is_listed = |owner: VolumeOwner| listed == Some(owner.id);
    let has_cluster =
        roster.is_some() || answers.values().any(|reply| *reply == Answer::Leaderless);
    let may_join = facts.is_awaited || facts.formation == Formation::Never;
    mutate!(UnknownPodJoins => let may_join = true);
    match (volume, roster) {
        // A pod with data keeps its member id, whatever the other pods answer.
        (Volume::Data(owner), _) => Decision::Resume(owner),
        // A pod whose member was just removed waits to be deleted. Example: `etcdctl member remove`
        // removes member 3, and its container restarts before pod 3 is deleted. Joining again would
        // leave a dead member in the cluster.
        (Volume::Removed { is_same_pod: true, .. }, _) => {
            mutate!(RemovedPodReturns if roster.is_some() && listed.is_none() => {
                let id = new_id(facts, roster.expect("checked"));
                return Decision::Begin(VolumeOwner { id, initial_members: 0 });
            });
            Decision::Wait(Wait::Deletion)
        }
        // The member list is stale, because it still has the removed member. Wait for a newer one.
        (Volume::Removed { id, .. }, _) if listed == Some(id) => Decision::Wait(Wait::Cluster),
        // The cluster still lists the member, so its rebuild continues.
        (Volume::Rebuilding(owner), _) if is_listed(owner) => Decision::Resume(owner),
        // Reuse a directory that was opened but has no data, unless it was set up for a
        // single-member cluster. Such a member would elect itself while the other pods already
        // serve.
        (Volume::Unused(owner), _) if is_listed(owner) && owner.initial_members != 1 => {
            Decision::Resume(owner)
        }
        // Without a leader, an initial member resumes, because its vote may be needed. Example:
        // members 1 and 2 form a cluster, and member 1 restarts before it gets any entry.
        (Volume::Unused(owner), None) if has_cluster && owner.initial_members > 1 => {
            Decision::Resume(owner)
        }
        // A pod that the settings omit must not join. Example: `kubectl scale` adds pod 4. If pods
        // 1 to 3 later lost their volumes, they would not wait for pod 4's data.
        (_, Some(_)) if listed.is_none() && !may_join => Decision::Refuse,
        // Join the serving cluster, with the id that it lists for this pod, or else a new id.
        (_, Some(roster)) => {
            let id = listed.unwrap_or_else(|| new_id(facts, roster));
            Decision::Begin(VolumeOwner { id, initial_members: 0 })
        }
        (_, None) => without_leader(facts),
    }
}

/// The decision when no pod has a leader: form a new cluster, or wait.
fn without_leader(facts: PodFacts) -> Decision {
    let PodFacts { ordinal, volume, first, initial_replicas, formation, answers, .. } = facts;
    let pods_with = |answer: Answer| -> Vec<u64> {
        answers.iter().filter(|(_, reply)| **reply == answer).map(|(pod, _)| *pod).collect()
    };
    let with_data = pods_with(Answer::Leaderless);
    let silent = pods_with(Answer::Silence);
    if !with_data.is_empty() {
        return Decision::Wait(Wait::Leader(with_data));
    }
    let are_most_empty = 2 * silent.len() <= answers.len();
    let are_enough = formation.allows(are_most_empty, silent.is_empty());
    mutate!(LaterPodsUnheard => let are_enough = silent.iter().all(|pod| *pod > initial_replicas));
    let may_form_cluster = volume.is_new() && are_enough && ordinal < first + initial_replicas;
    let initial_member = NodeId::new(ordinal + 1 - first).filter(|_| may_form_cluster);
    match initial_member.map(|id| VolumeOwner { id, initial_members: initial_replicas }) {
        _ if !are_enough && !silent.is_empty() => Decision::Wait(Wait::Answers(silent)),
        Some(owner) if volume == Volume::Unused(owner) => Decision::Resume(owner),
        Some(owner) => Decision::Begin(owner),
        None => Decision::Wait(Wait::Cluster),
    }
}

/// Chooses an id that the cluster has never used, preferably the pod's ordinal.
///
/// Pods that start together choose different ids. Example: after member 8 was removed, pods 3, 4
/// and 5 choose 9, 10 and 11. If two still collide, the cluster refuses one, which restarts.
fn new_id(PodFacts { ordinal, answers, .. }: PodFacts, roster: &Roster) -> NodeId {
    let is_unused = |id: &NodeId| id.get() > roster.last_removed && !roster.members.contains(id);
    let last_member = roster.members.last().map_or(0, |id| id.get());
    let last_pod = answers.keys().copied().max().unwrap_or_default().max(ordinal);
    let is_before = |pod: &&u64| {
        let takes_ordinal = NodeId::new(**pod).as_ref().is_some_and(is_unused);
        **pod < ordinal && !roster.pods.contains_key(*pod) && !takes_ordinal
    };
    let rank = answers.keys().filter(is_before).count() as u64;
    let next = last_member.max(roster.last_removed).max(last_pod).saturating_add(1 + rank);
    NodeId::new(ordinal).filter(is_unused).or(NodeId::new(next)).expect("at least 1")
}

#[cfg(test)]
mod tests {
    use super::Answer::{Empty, Leaderless, Silence};
    use super::Decision::{Begin, Resume};
    use super::*;

    fn id(raw: u64) -> NodeId {
        NodeId::new(raw).unwrap()
    }

    fn owner(raw: u64, initial_members: u64) -> VolumeOwner {
        VolumeOwner { id: id(raw), initial_members }
    }

    /// The answer of a serving cluster whose members are `pods`, as (ordinal, member id).
    fn serving(pods: &[(u64, u64)], last_removed: u64) -> Answer {
        let pods: BTreeMap<_, _> = pods.iter().map(|(pod, raw)| (*pod, id(*raw))).collect();
        let members = pods.values().copied().collect();
        Answer::Serving(Roster { committed: EntryId::default(), pods, members, last_removed })
    }

    /// Decides for pod `ordinal`. `others` are the other pods' answers, in order from pod 1.
    fn decided(
        ordinal: u64,
        volume: Volume,
        start: (u64, Formation),
        others: &[Answer],
    ) -> Decision {
        let answers = &(1..).filter(|pod| *pod != ordinal).zip(others.iter().cloned()).collect();
        let (initial_replicas, formation) = start;
        let (first, is_awaited) = (1, true);
        decide(PodFacts {
            ordinal,
            volume,
            first,
            initial_replicas,
            formation,
            is_awaited,
            answers,
        })
    }

    #[test]
    fn pod_missing_from_the_settings_refuses_to_join_unless_bootstrap_is_disabled() {
        use Formation::{All, Never};
        let (without, with) = (serving(&[(1, 1)], 0), serving(&[(1, 1), (2, 2)], 0));
        let removed = Volume::Removed { id: id(7), is_same_pod: false };
        for (volume, answer, formation, is_awaited, expected) in [
            (Volume::Empty, &without, All, false, Decision::Refuse),
            (removed, &without, All, false, Decision::Refuse),
            (Volume::Empty, &without, All, true, Begin(owner(2, 0))),
            (Volume::Empty, &without, Never, false, Begin(owner(2, 0))),
            (Volume::Empty, &with, All, false, Begin(owner(2, 0))),
            (Volume::Data(owner(2, 0)), &with, All, false, Resume(owner(2, 0))),
        ] {
            let answers = &BTreeMap::from([(1, answer.clone())]);
            let facts = PodFacts {
                ordinal: 2,
                volume,
                first: 1,
                initial_replicas: 1,
                formation,
                is_awaited,
                answers,
            };
            assert_eq!(decide(facts), expected, "{facts:?}");
        }
    }

    #[test]
    fn cluster_forms_only_if_enough_pods_are_empty_and_none_has_data() {
        use Formation::{All, Majority, Never};
        let wait = Decision::Wait;
        let removed = Volume::Removed { id: id(1), is_same_pod: false };
        for (ordinal, volume, start, others, expected) in [
            (1, Volume::Empty, (1, All), &[][..], Begin(owner(1, 1))),
            (1, Volume::Empty, (1, All), &[Empty, Empty], Begin(owner(1, 1))),
            (1, Volume::Empty, (1, All), &[Empty, Silence], wait(Wait::Answers(vec![3]))),
            (1, Volume::Empty, (1, All), &[Leaderless, Empty], wait(Wait::Leader(vec![2]))),
            (1, Volume::Informed, (1, All), &[Empty, Empty], wait(Wait::Cluster)),
            (2, Volume::Empty, (1, All), &[Empty, Empty], wait(Wait::Cluster)),
            (3, Volume::Empty, (3, All), &[Empty, Empty], Begin(owner(3, 3))),
            (0, Volume::Empty, (3, All), &[Empty, Empty], wait(Wait::Cluster)),
            (1, Volume::Empty, (3, Never), &[Empty, Empty], wait(Wait::Cluster)),
            (1, Volume::Empty, (3, Majority), &[Empty, Silence], Begin(owner(1, 3))),
            (1, Volume::Empty, (2, Majority), &[Silence], wait(Wait::Answers(vec![2]))),
            (1, Volume::Unused(owner(1, 1)), (1, All), &[Silence], wait(Wait::Answers(vec![2]))),
            (1, Volume::Unused(owner(1, 2)), (2, All), &[Empty], Resume(owner(1, 2))),
            (1, Volume::Rebuilding(owner(1, 2)), (2, All), &[Empty], wait(Wait::Cluster)),
            (1, removed, (2, All), &[Empty], wait(Wait::Cluster)),
        ] {
            assert_eq!(decided(ordinal, volume, start, others), expected, "{volume:?} {others:?}");
        }
    }

    #[test]
    fn pod_moves_its_data_aside_only_after_learning_that_its_member_was_removed() {
        let (without, with) = (serving(&[(1, 1)], 2), serving(&[(1, 1), (2, 2)], 0));
        let (successor, data) = (serving(&[(1, 1), (2, 7)], 2), Volume::Data(owner(2, 0)));
        let removed = |is_same_pod| Volume::Removed { id: id(2), is_same_pod };
        for (volume, answer, expected) in [
            (data, &without, Resume(owner(2, 0))),
            (data, &successor, Resume(owner(2, 0))),
            (data, &Empty, Resume(owner(2, 0))),
            (removed(false), &without, Begin(owner(3, 0))),
            (removed(false), &successor, Begin(owner(7, 0))),
            (removed(false), &with, Decision::Wait(Wait::Cluster)),
            (removed(false), &Leaderless, Decision::Wait(Wait::Leader(vec![1]))),
            (removed(true), &without, Decision::Wait(Wait::Deletion)),
        ] {
            let found = decided(2, volume, (1, Formation::All), std::slice::from_ref(answer));
            assert_eq!(found, expected, "{volume:?} {answer:?}");
        }
    }

    #[test]
    fn empty_pod_takes_the_member_id_that_the_cluster_lists_for_it() {
        let listed = serving(&[(1, 1), (2, 2)], 0);
        for (volume, answer, expected) in [
            (Volume::Empty, &listed, Begin(owner(1, 0))),
            (Volume::Unused(owner(1, 1)), &listed, Begin(owner(1, 0))),
            (Volume::Unused(owner(1, 2)), &listed, Resume(owner(1, 2))),
            (Volume::Unused(owner(1, 2)), &Leaderless, Resume(owner(1, 2))),
            (Volume::Unused(owner(1, 1)), &Leaderless, Decision::Wait(Wait::Leader(vec![2]))),
            (Volume::Unused(owner(9, 0)), &listed, Begin(owner(1, 0))),
            (Volume::Rebuilding(owner(1, 1)), &listed, Resume(owner(1, 1))),
            (Volume::Rebuilding(owner(1, 1)), &serving(&[(2, 2)], 1), Begin(owner(3, 0))),
        ] {
            let found = decided(1, volume, (1, Formation::All), std::slice::from_ref(answer));
            assert_eq!(found, expected, "{volume:?} {answer:?}");
        }
    }

    #[test]
    fn pods_that_start_together_choose_different_ids() {
        for (last_removed, expected) in [(0, [3, 4, 5]), (4, [6, 7, 5]), (8, [9, 10, 11])] {
            let others = [serving(&[(1, 1), (2, 2)], last_removed), Silence, Silence, Silence];
            let found =
                [3, 4, 5].map(|pod| decided(pod, Volume::Empty, (1, Formation::All), &others));
            assert_eq!(found, expected.map(|raw| Begin(owner(raw, 0))));
        }
    }
}
