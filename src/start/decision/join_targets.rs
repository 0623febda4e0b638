//! Chooses the members that an empty member asks to accept it.
//!
//! Addresses are reused, so one in `RAFT_JOIN` or `RAFT_PEERS` may lead to another cluster. A join
//! request changes the cluster that gets it, and with `RAFT_REPLACES` removes one of its members.
//! So the member first asks every address for its list of members, which changes nothing.

use std::ops::ControlFlow::{Break, Continue};

use crate::net::address::HostPort;
use crate::raft::NodeId;
use crate::start::cause::Cause;
use crate::start::identity::Identity;
use crate::start::join::{Applicant, Declined, Why};
use crate::start::round::{Answer, Candidate, Question, Token};
use crate::testpoints::mutate;

use super::step::{ClusterAct, IdentifyAct, Rule, Rules, Step, act};

const FOREIGN: &str = "it belongs to a cluster with another RAFT_CLUSTER_TOKEN. Correct the \
                       address in RAFT_JOIN or RAFT_PEERS, or set that cluster's token to join it";

impl Rules<'_> {
    /// `etcdctl member add` chooses an id, and the new member finds it by its peer address.
    pub(super) fn look_up_id(&self) -> Rule<IdentifyAct, NodeId> {
        let config = self.config;
        let candidate = Candidate { id: None, address: config.peer_advertise.clone(), token: None };
        let (mut has_answer, mut failures) = (false, Vec::new());
        for (address, answer) in self.ask(Question::Members(candidate), &config.join)? {
            match answer {
                Answer::Members(cluster) => match cluster.listed {
                    Some(id) => return Continue(id),
                    None => has_answer = true,
                },
                Answer::Silence(why) => failures.push(format!("{address}: {why}")),
                _ => {}
            }
        }
        match has_answer {
            // A replica needs no `member add`: it can take the id of its name.
            true if config.role.joins_as_replica => Continue(config.node_id.into()),
            true => Break(Step::Wait(Cause::Unlisted)),
            false => {
                Break(Step::Wait(Cause::NotAccepted { is_lost: false, failures, refused: None }))
            }
        }
    }

    /// Sends the request to one sponsor after the other. Returns why none has accepted it yet.
    pub(super) fn ask_to_join(
        &mut self,
        identity: &Identity,
        applicant: &Applicant,
        addresses: &[HostPort],
    ) -> Rule<ClusterAct, Cause> {
        // A cluster id is better evidence than a token. And etcd ignores the token of a member that
        // joins, so its flags often lack it.
        let names_cluster = matches!(applicant, Applicant::Lost { is_empty: false, .. })
            && self.held.own.cluster.is_some();
        let token =
            Token::of(self.config, identity).filter(|_| !names_cluster && !identity.is_launched);
        let own =
            Candidate { id: Some(identity.node_id()), address: identity.address.clone(), token };
        let answers = self.ask(Question::Members(own.clone()), addresses)?;
        let is_home =
            |answer: &Answer| matches!(answer, Answer::Members(one) if own.is_at_home(one));
        let has_home = answers.iter().any(|(_, answer)| is_home(answer));
        mutate!(OwnClusterNotPreferred => let has_home = false);
        let declined = &self.facts.round.declined;
        // An address that has not answered may still lead to a later release.
        let is_too_old = |one| declined.get(one).is_some_and(|one| one.why == Why::TooOld);
        let are_too_old = addresses.iter().all(is_too_old);
        let mut failures = Vec::new();
        for (address, answer) in answers {
            let why = match (answer, declined.get(address)) {
                (Answer::Members(cluster), _) if own.is_foreign(cluster) => FOREIGN,
                (Answer::Members(_), _) if has_home && !is_home(answer) => continue,
                (Answer::Members(_), None) => {
                    let is_new_voter = *applicant == Applicant::Voter && !has_home;
                    let replaces = match self.config.replaces.filter(|_| is_new_voter) {
                        Some(old) => self.member_to_replace(identity, address, old.into())?,
                        None => None,
                    };
                    let (join_target, applicant) = (address.clone(), applicant.clone());
                    return act(ClusterAct::Join { join_target, applicant, replaces });
                }
                (_, Some(one)) if are_too_old || is_final(one, address, applicant) => {
                    return Break(Step::Refuse(Cause::Declined(address.clone(), one.clone())));
                }
                (_, Some(Declined { text, .. })) | (Answer::Silence(text), None) => text,
                (_, None) => continue,
            };
            failures.push(format!("{address}: {why}"));
        }
        let is_lost = matches!(applicant, Applicant::Lost { .. });
        let mut refusals = declined.iter().map(|(by, declined)| (by.clone(), declined.why));
        let refused =
            refusals.find(|(_, why)| !matches!(why, Why::NotNow | Why::TooOld | Why::Other));
        Continue(Cause::NotAccepted { is_lost, failures, refused })
    }

    /// Only a member that does not answer is replaced. Otherwise the node joins beside the `old`
    /// member: a node that waited or exited would replace it during its next restart.
    fn member_to_replace(
        &mut self,
        identity: &Identity,
        join_target: &HostPort,
        old: NodeId,
    ) -> Rule<ClusterAct, Option<NodeId>> {
        mutate!(LiveMemberReplaced => return Continue(Some(old)));
        let Some(cluster) = self.inquire(identity, join_target)?.report() else {
            self.warn_of_kept_member(old, "is not known to be down");
            return Continue(None);
        };
        // The cluster itself answers for an id that is no member.
        let Some(address) = cluster.members.get(&old).and_then(|at| at.parse().ok()) else {
            return Continue(Some(old));
        };
        let answers = match self.inquire(identity, &address)? {
            Answer::Report(theirs) => theirs.id == old && theirs.cluster_id == cluster.cluster_id,
            answer => *answer == Answer::Yes,
        };
        if answers || cluster.id == old {
            self.warn_of_kept_member(old, "answers");
            Continue(None)
        } else if cluster.reached.contains(&old) {
            Break(Step::Wait(Cause::ReplacedMemberRuns(old)))
        } else {
            Continue(Some(old))
        }
    }

    fn warn_of_kept_member(&mut self, old: NodeId, predicate: &str) {
        self.warnings.push(format!(
            "RAFT_REPLACES has no effect: member {old} {predicate}, so this node joins beside it. \
             To remove that member all the same, run `etcdctl member remove {:x}`",
            old.get()
        ));
    }
}

/// Whether no member would accept the request, now or later. A member that returns has `contacts`.
/// Its other addresses may have been reused, and the refusal of another cluster must not end it.
fn is_final(declined: &Declined, by: &HostPort, applicant: &Applicant) -> bool {
    let contacts = match applicant {
        Applicant::Voter | Applicant::Replica => None,
        Applicant::Lost { contacts, .. } => Some(&contacts[..]),
        Applicant::Rejoined => Some(&[][..]),
    };
    match declined.why {
        Why::NotNow | Why::TooOld | Why::OnlyCopy | Why::OtherAddress(_) => false,
        Why::NoMember => contacts.is_none_or(|contacts| contacts.contains(by)),
        Why::IdSpent(_) | Why::IdInUse | Why::AddressInUse(_) | Why::Other => {
            contacts.is_none_or(|contacts| contacts.is_empty() || contacts.contains(by))
        }
    }
}
