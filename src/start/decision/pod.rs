//! Which member a pod of a `StatefulSet` is (`RAFT_POD_VOLUME`, ADR 47). A pod with data is the
//! member that it was, and asks nobody.

use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroU64;
use std::ops::ControlFlow::{Break, Continue};
use std::time::Duration;

use crate::config::{Peer, Pod, PodAddress};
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

/// A pod that outlives its member's removal by this long is to stay, and joins again.
const DELETION_WAIT: Duration = Duration::from_mins(2);

impl Rules<'_> {
    pub(super) fn take_owner(&mut self, pod: &Pod) -> Rule<IdentifyAct, IdentifyAct> {
        let (config, own, record) = (self.config, &self.held.own, self.held.owner.as_ref());
        let uid = (self.facts.waited < DELETION_WAIT).then_some(pod.uid);
        let Some(volume) = Volume::of(own, record.and_then(ChosenMember::owner), uid) else {
            let (path, what) = (config.data_dir.clone(), "no file names the member of its data");
            let unnamed = Damage { path, offset_bytes: 0, what: what.to_owned() };
            return Break(Step::Refuse(Cause::Damaged(own.damage.clone().unwrap_or(unnamed))));
        };
        let (ordinal, initial_replicas) = (pod.address.ordinal, pod.initial_replicas);
        let formation = self.formation(None);
        let present = config.join.iter().filter_map(|addr| pod.address.ordinal_of(addr.as_str()));
        let mut others: BTreeSet<u64> = present.collect();
        // Bitnami's chart counts from 0.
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
                // Release 0.2.0 let pods join that the settings lack. Those count if they answer.
                let all = (first..first + Pod::REPLICAS_MAX).filter(|one| *one != ordinal);
                let (further, _) = self.ask_pods(pod, volume, all)?;
                answers.extend(further.into_iter().filter(|(_, one)| *one != pod::Answer::Silence));
            }
        } else if !is_awaited && formation != Formation::Never {
            self.warnings.push(Cause::UnknownToEmptyMembers.explain(config));
        }
        let answering = answers.iter().filter(|(_, answer)| **answer != pod::Answer::Silence);
        let further = answering.filter_map(|(other, _)| pod.address.sibling(*other));
        let further = further.filter(|addr| !config.join.contains(addr));
        let join = config.join.iter().cloned().chain(further).collect();
        Break(match decide(&answers) {
            Decision::Resume(owner) => {
                let initial_members =
                    record.map(|record| record.initial_members.clone()).unwrap_or_default();
                let identity = Identity::new(config, owner.id, initial_members, join);
                Step::Act(IdentifyAct::Become(self.recall(identity), Record::Nothing))
            }
            Decision::Begin(owner) => {
                let initial_member = |id| {
                    Some(Peer {
                        id: NonZeroU64::new(id)?,
                        addr: pod.address.sibling(first + id - 1)?,
                    })
                };
                let initial_members: Vec<Peer> =
                    (1..=owner.initial_members).filter_map(initial_member).collect();
                let identity = Identity::new(config, owner.id, initial_members.clone(), join);
                let chosen = ChosenMember { id: Some(identity.id), initial_members };
                Step::Act(IdentifyAct::Become(identity, Record::VolumeOwner(volume, chosen)))
            }
            // If the data vanish before they have a leader, this pod must not start empty.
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

    /// The answers of these pods, and the reason for each silence.
    fn ask_pods(
        &self,
        pod: &Pod,
        volume: Volume,
        ordinals: impl Iterator<Item = u64>,
    ) -> Rule<IdentifyAct, (BTreeMap<u64, pod::Answer>, Vec<String>)> {
        let ordinal_of = |address: &str| pod.address.ordinal_of(address);
        let (ordinals, addresses): (Vec<_>, Vec<_>) =
            ordinals.filter_map(|one| Some((one, pod.address.sibling(one)?))).unzip();
        let replies = self.ask(Question::Pods { is_vacant: volume.is_empty() }, &addresses)?;
        let (mut answers, mut failures) = (BTreeMap::new(), Vec::new());
        for (other, (_, reply)) in ordinals.into_iter().zip(replies) {
            // The DNS may still give an address that another pod has now.
            let answer = match reply {
                Answer::Report(report) if ordinal_of(&report.address) == Some(other) => {
                    Ok(pod::Answer::of(report, ordinal_of))
                }
                Answer::EmptyPod(address) if ordinal_of(address) == Some(other) => {
                    Ok(pod::Answer::Empty)
                }
                Answer::Silence(why) => Err(why.as_str()),
                _ => Err("another pod answers at its address"),
            };
            failures.extend(
                answer.as_ref().err().map(|why| format!("{}: {why}", pod.address.name_of(other))),
            );
            answers.insert(other, answer.unwrap_or(pod::Answer::Silence));
        }
        Continue((answers, failures))
    }

    /// Refuses a volume that was moved or copied from another namespace or release. Its member
    /// would wait for pods that are gone, or take the seat of the original in a cluster that runs.
    pub(super) fn check_set(
        &self,
        identity: &Identity,
        cluster: &Bootstrap,
        log: &Log,
    ) -> Rule<OpenAct> {
        mutate!(ForeignVolumeServed => return Continue(()));
        let Some(pod) = &self.config.pod else { return Continue(()) };
        // A sole voter dials nobody, and overrides are the operator's own way to the others.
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
