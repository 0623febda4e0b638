//! Determines the member id of a pod in a `StatefulSet` (`RAFT_POD_VOLUME`, ADR 47). A pod with
//! data keeps its id, without asking the other pods.

use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroU64;
use std::ops::ControlFlow::{Break, Continue};
use std::time::Duration;

use crate::config::{Peer, Pod, PodAddress};
use crate::net::address::HostPort;
use crate::node::survey::Formation;
use crate::raft::{NodeId, is_quorum};
use crate::start::cause::Cause;
use crate::start::directory::{Damage, Log};
use crate::start::identity::{Bootstrap, Identity};
use crate::start::pod::{self, ChosenMember, Decision, PodFacts, Volume, VolumeOwner, Wait};
use crate::start::round::{Answer, Question};
use crate::storage::{Fence, FenceReason};
use crate::testpoints::mutate;

use super::step::{IdentifyAct, OpenAct, Record, Rule, Rules, Step};

/// How long a pod waits to be deleted after its member was removed. It then joins as a new member.
const DELETION_WAIT: Duration = Duration::from_mins(2);

impl Rules<'_> {
    /// Chooses the member that this pod runs, from its volume and the other pods' answers.
    pub(super) fn identify_pod(&mut self, pod: &Pod) -> Rule<IdentifyAct, IdentifyAct> {
        let (config, own) = (self.config, &self.held.own);
        let record = self.held.owner.as_ref();
        let uid = (self.facts.waited < DELETION_WAIT).then_some(pod.uid);
        let Some(volume) = Volume::of(own, record.and_then(ChosenMember::owner), uid) else {
            let what =
                "cannot tell which member owns the data: no file records the member id".to_owned();
            let unnamed = Damage { path: config.data_dir.clone(), offset_bytes: 0, what };
            return Break(Step::Refuse(Cause::Damaged(own.damage.clone().unwrap_or(unnamed))));
        };
        let (ordinal, initial_replicas) = (pod.address.ordinal, pod.initial_replicas);
        let formation = self.formation(None);
        let present = config.join.iter().filter_map(|addr| pod.address.ordinal_of(addr.as_str()));
        let mut others: BTreeSet<u64> = present.collect();
        // Ordinals begin at 1, or at 0 in a set that was migrated from Bitnami's chart.
        let first = u64::from(!others.contains(&0));
        others.extend((first..first + initial_replicas).filter(|_| formation != Formation::Never));
        let is_awaited = others.remove(&ordinal);
        let decide = |answers: &_| {
            pod::decide(PodFacts {
                ordinal,
                volume,
                first,
                initial_replicas,
                formation,
                is_awaited,
                answers,
            })
        };
        let (mut answers, mut failures) = (BTreeMap::new(), Vec::new());
        let asks = !matches!(volume, Volume::Data(_));
        mutate!(UnlistedPodLeaves => let asks = true);
        if asks {
            (answers, failures) = self.ask_pods(pod, volume, others.iter().copied())?;
            if let Decision::Begin(VolumeOwner { initial_members: 1.., .. })
            | Decision::Resume(VolumeOwner { initial_members: 1.., .. }) = decide(&answers)
            {
                // Before forming a cluster, also ask the pods that the settings omit. Release 0.2.0
                // let such pods join, so they may have data. An omitted pod that does not answer is
                // ignored.
                let all = (first..first + Pod::REPLICAS_MAX).filter(|other| *other != ordinal);
                let (mut further, _) = self.ask_pods(pod, volume, all)?;
                further.retain(|_, reply| *reply != pod::Answer::Silence);
                answers.extend(further);
            }
        } else if !is_awaited && formation != Formation::Never {
            self.warnings.push(Cause::UnknownToEmptyMembers.explain(config));
        }
        let join = self.join_addresses(pod, &answers);
        Break(match decide(&answers) {
            // The pod continues as the member that its volume records.
            Decision::Resume(owner) => {
                let initial_members =
                    record.map_or_default(|record| record.initial_members.clone());
                let identity = Identity::new(config, owner.id, initial_members, join);
                Step::Act(IdentifyAct::Become(self.recall(identity), Record::Nothing))
            }
            // The pod starts with an empty directory, and records its member on the volume.
            Decision::Begin(owner) => {
                let initial_members = initial_peers(pod, first, owner.initial_members);
                let identity = Identity::new(config, owner.id, initial_members.clone(), join);
                let chosen = ChosenMember { id: Some(identity.id), initial_members };
                Step::Act(IdentifyAct::Become(identity, Record::VolumeOwner(volume, chosen)))
            }
            // Write a fence file, so that this pod remembers that other pods have data. Example:
            // empty pod 1 finds data on pod 2, which has no leader. If pod 2 then loses its volume,
            // pod 1 must not form an empty cluster.
            Decision::Wait(Wait::Leader(_)) if volume.is_new() && formation != Formation::Never => {
                Step::Fence(Fence {
                    reason: FenceReason::Emptied,
                    contacts: vec![],
                    reporter: None,
                })
            }
            Decision::Wait(wait) => Step::Wait(Cause::Pod { wait, failures }),
            Decision::Refuse => Step::Refuse(Cause::UnknownToEmptyMembers),
        })
    }

    /// The addresses in `RAFT_JOIN`, followed by those of any further pods that have answered.
    fn join_addresses(&self, pod: &Pod, answers: &BTreeMap<u64, pod::Answer>) -> Vec<HostPort> {
        let configured = &self.config.join;
        let answering = answers.iter().filter(|(_, answer)| **answer != pod::Answer::Silence);
        let further = answering.filter_map(|(other, _)| pod.address.sibling(*other));
        let further = further.filter(|addr| !configured.contains(addr));
        configured.iter().cloned().chain(further).collect()
    }

    /// Asks the pods with these `ordinals`. Returns their answers, and why any of them gave none.
    fn ask_pods(
        &self,
        pod: &Pod,
        volume: Volume,
        ordinals: impl Iterator<Item = u64>,
    ) -> Rule<IdentifyAct, (BTreeMap<u64, pod::Answer>, Vec<String>)> {
        let ordinal_of = |address: &str| pod.address.ordinal_of(address);
        let (ordinals, addresses): (Vec<_>, Vec<_>) =
            ordinals.filter_map(|other| Some((other, pod.address.sibling(other)?))).unzip();
        let replies = self.ask(Question::Pods { is_empty: volume.is_empty() }, &addresses)?;
        let (mut answers, mut failures) = (BTreeMap::new(), Vec::new());
        for (other, (_, reply)) in ordinals.into_iter().zip(replies) {
            // Check which pod has answered: a stale DNS record may point to another pod.
            let answer = match reply {
                Answer::Report(report) if ordinal_of(&report.address) == Some(other) => {
                    Ok(pod::Answer::of(report, ordinal_of))
                }
                Answer::EmptyPod(address) if ordinal_of(address) == Some(other) => {
                    Ok(pod::Answer::Empty)
                }
                Answer::Silence(why) => Err(why.as_str()),
                _ => Err("a different pod answered at that pod's address; the DNS record may be \
                    stale"),
            };
            failures.extend(
                answer.as_ref().err().map(|why| format!("{}: {why}", pod.address.name_of(other))),
            );
            answers.insert(other, answer.unwrap_or(pod::Answer::Silence));
        }
        Continue((answers, failures))
    }

    /// Refuses a volume that was moved or copied from another namespace or Helm release.
    ///
    /// Example: member 1's volume is copied from `prod` to `test`. The copy would dial the pods in
    /// `prod`, and either wait for ever or displace the real member 1.
    pub(super) fn check_set(
        &self,
        identity: &Identity,
        cluster: &Bootstrap,
        log: &Log,
    ) -> Rule<OpenAct> {
        mutate!(ForeignVolumeServed => return Continue(()));
        let Some(pod) = &self.config.pod else { return Continue(()) };
        // Accept a moved volume in two cases: the member is the sole voter and so dials nobody, or
        // the operator has set the new addresses in `RAFT_PEER_OVERRIDES`.
        if is_quorum(&log.members, |id| id == identity.node_id())
            || !self.config.peer_overrides.is_empty()
        {
            return Continue(());
        }
        let mut addresses: BTreeMap<NodeId, String> = cluster.peers.iter().cloned().collect();
        addresses.extend(log.members.addresses.clone());
        addresses.retain(|id, _| log.members.is_member(*id));
        let is_of_other_set =
            |at: &String| PodAddress::parse(at).is_some() && pod.address.ordinal_of(at).is_none();
        match addresses.values().next() {
            Some(recorded) if addresses.values().all(is_of_other_set) => {
                Break(Step::Refuse(Cause::ForeignVolume(recorded.clone())))
            }
            _ => Continue(()),
        }
    }
}

/// The initial members with the ids 1 to `count`. Member 1 runs in the pod with ordinal `first`.
fn initial_peers(pod: &Pod, first: u64, count: u64) -> Vec<Peer> {
    let peer =
        |id| Some(Peer { id: NonZeroU64::new(id)?, addr: pod.address.sibling(first + id - 1)? });
    (1..=count).filter_map(peer).collect()
}
