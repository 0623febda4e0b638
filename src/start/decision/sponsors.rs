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

use super::step::{Rule, Rules, Step};

const FOREIGN: &str = "it belongs to a cluster with another RAFT_CLUSTER_TOKEN. Correct the \
                       address in RAFT_JOIN or RAFT_PEERS, or set that cluster's token to join it";

impl Rules<'_> {
    /// `etcdctl member add` chooses an id, and the new member finds it by its peer address.
    pub(super) fn look_up_id(&self) -> Rule<NodeId> {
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
        &self,
        identity: &Identity,
        applicant: &Applicant,
        addresses: &[HostPort],
    ) -> Rule<Cause> {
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
                    return Break(Step::Join(applicant.clone(), address.clone()));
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
        Why::NotNow | Why::TooOld | Why::OnlyCopy => false,
        Why::NoMember => contacts.is_none_or(|contacts| contacts.contains(by)),
        Why::IdSpent(_) | Why::IdInUse | Why::AddressInUse(_) | Why::Other => {
            contacts.is_none_or(|contacts| contacts.is_empty() || contacts.contains(by))
        }
    }
}
