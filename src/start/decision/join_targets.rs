//! Chooses the members that an empty member asks to accept it.
//!
//! Addresses are reused, so one in `RAFT_JOIN` or `RAFT_PEERS` may lead to another cluster. A join
//! request changes the cluster that gets it, and with `RAFT_REPLACES` removes one of its members.
//! So the member first asks every address for its list of members, which changes nothing.

use std::ops::ControlFlow::{Break, Continue};

use crate::net::address::HostPort;
use crate::node::survey::{NamedBackup, RestoreOutcome};
use crate::raft::NodeId;
use crate::start::cause::Cause;
use crate::start::identity::Identity;
use crate::start::join::{Applicant, Declined, Why};
use crate::start::remedy::Deployment;
use crate::start::round::{Answer, Candidate, Question, Token};
use crate::testpoints::mutate;

use super::step::{ClusterAct, IdentifyAct, Rule, Rules, Step, act};

pub(super) const FOREIGN: &str = "that member belongs to a cluster with another \
    RAFT_CLUSTER_TOKEN. Correct the address in RAFT_JOIN or RAFT_PEERS, or set that cluster's \
    token to join it";

impl Rules<'_> {
    /// Asks the cluster which id `etcdctl member add` has assigned to this node's peer address.
    pub(super) fn look_up_id(&self) -> Rule<IdentifyAct, NodeId> {
        let config = self.config;
        let candidate = Candidate { id: None, address: config.peer_advertise.clone(), token: None };
        let (mut cluster_at, mut failures) = (None, Vec::new());
        for (address, answer) in self.ask(Question::Members(candidate), &config.join)? {
            match answer {
                Answer::Members(cluster) => match cluster.listed {
                    Some(id) => return Continue(id),
                    None => cluster_at = cluster_at.or(Some(address)),
                },
                Answer::Silence(why) => failures.push(format!("{address}: {why}")),
                _ => {}
            }
        }
        let Some(address) = cluster_at else {
            let cause = Cause::NotAccepted { is_lost: false, failures, refused: None };
            return Break(Step::Wait(cause));
        };
        // A replica adds itself under the id derived from its name. With etcd's flags, only an
        // added member joins.
        if config.role.joins_as_replica && Deployment::of(config) == Deployment::Variables {
            return Continue(config.node_id.into());
        }
        let is_listed = false;
        match self.check_backup(&Identity::configured(config), address, is_listed)? {
            Some(cause @ Cause::OtherOrigin { .. }) => Break(Step::Refuse(cause)),
            Some(cause) => Break(Step::Wait(cause)),
            None => Break(Step::Wait(Cause::Unlisted)),
        }
    }

    /// Why a process with `RAFT_RESTORE` must not ask the cluster at `address` for a place. `None`
    /// if that cluster began with the backup, or if the process is only rebuilt at its address.
    ///
    /// Example: a restore drill has a copy of member 4's settings, with `RAFT_JOIN`. If it joined,
    /// its clients would change the data of production.
    fn check_backup<A>(
        &self,
        identity: &Identity,
        address: &HostPort,
        is_listed: bool,
    ) -> Rule<A, Option<Cause>> {
        mutate!(DrillJoins => return Continue(None));
        // A pod asks only the pods of its own set, which all share its settings.
        if self.config.restore.is_none() || self.config.pod.is_some() {
            return Continue(None);
        }
        let Some(report) = self.inquire(identity, address)?.report() else {
            let failures = vec![format!("{address}: no answer on how its cluster began")];
            return Continue(Some(Cause::NotAccepted { is_lost: false, failures, refused: None }));
        };
        let backup =
            NamedBackup { hash: self.facts.backup_hash, bump: self.config.restore_bump_revision };
        let outcome = backup.outcome_in(report);
        let is_rebuild = is_listed && report.has_met(identity.node_id());
        let may_join = is_rebuild || outcome == RestoreOutcome::Restored;
        let is_known = outcome != RestoreOutcome::Unknown;
        Continue((!may_join).then(|| Cause::OtherOrigin { at: address.clone(), is_known }))
    }

    /// Sends the join request to each join target in turn. Once all have been tried, returns why
    /// none has accepted it.
    pub(super) fn ask_to_join(
        &mut self,
        identity: &Identity,
        applicant: &Applicant,
        addresses: &[HostPort],
    ) -> Rule<ClusterAct, Cause> {
        // Skip the comparison of cluster tokens in two cases. First, the request carries a cluster
        // id, which identifies the cluster better. Second, the member runs as `raft-node etcd`:
        // etcd ignores a joining member's token, so flags often omit it.
        let names_cluster = matches!(applicant, Applicant::Lost { is_empty: false, .. })
            && self.held.own.cluster.is_some();
        let token =
            Token::of(self.config, identity).filter(|_| !names_cluster && !identity.is_launched);
        let candidate =
            Candidate { id: Some(identity.node_id()), address: identity.address.clone(), token };
        let answers = self.ask(Question::Members(candidate.clone()), addresses)?;
        let lists_candidate = |answer: &Answer| match answer {
            Answer::Members(cluster) => candidate.is_listed_in(cluster),
            _ => false,
        };
        let is_listed_anywhere = answers.iter().any(|(_, answer)| lists_candidate(answer));
        mutate!(OwnClusterNotPreferred => let is_listed_anywhere = false);
        let declined = &self.facts.round.declined;
        let (mut failures, mut obstacle) = (Vec::new(), None);
        for (address, answer) in answers {
            let why = match (answer, declined.get(address)) {
                // Never join a cluster that has another token.
                (Answer::Members(cluster), _) if candidate.is_foreign(cluster) => FOREIGN,
                // If some cluster lists this member, skip the clusters that do not. Example: member
                // 3 is rebuilt, and a test cluster now has member 1's old address. Only member 2
                // gets the request.
                (Answer::Members(_), _) if is_listed_anywhere && !lists_candidate(answer) => {
                    continue;
                }
                // This join target has not been tried in this round: send the request.
                (Answer::Members(_), None) => {
                    if let Some(cause) =
                        self.check_backup(identity, address, lists_candidate(answer))?
                    {
                        obstacle = Some(cause);
                        continue;
                    }
                    let is_new_voter = *applicant == Applicant::Voter && !is_listed_anywhere;
                    let replaces = match self.config.replaces.filter(|_| is_new_voter) {
                        Some(old) => self.member_to_replace(identity, address, old.into())?,
                        None => None,
                    };
                    let (join_target, applicant) = (address.clone(), applicant.clone());
                    return act(ClusterAct::Join { join_target, applicant, replaces });
                }
                // A permanent refusal ends the start.
                (_, Some(refusal)) if is_final(refusal, address, applicant) => {
                    return Break(Step::Refuse(Cause::Declined(address.clone(), refusal.clone())));
                }
                // After a temporary refusal or no answer, note the reason and try the next address.
                (_, Some(Declined { text, .. })) | (Answer::Silence(text), None) => text,
                (_, None) => continue,
            };
            failures.push(format!("{address}: {why}"));
        }
        let is_lost = matches!(applicant, Applicant::Lost { .. });
        // A member that was in a cluster keeps waiting, because its own cluster may be down.
        match obstacle.filter(|_| declined.is_empty()) {
            Some(cause @ Cause::OtherOrigin { .. })
                if failures.is_empty() && self.held.own.owner.is_none() =>
            {
                return Break(Step::Refuse(cause));
            }
            Some(cause) => return Continue(cause),
            None => {}
        }
        let mut refusals = declined.iter().map(|(by, declined)| (by.clone(), declined.why));
        let refused = refusals.find(|(_, why)| !matches!(why, Why::NotNow | Why::Other));
        Continue(Cause::NotAccepted { is_lost, failures, refused })
    }

    /// Returns `old` if that member is down and may be replaced. Returns `None` if it answers or
    /// its state is unknown, so that this node joins as an additional member.
    ///
    /// Example: node 4 has `RAFT_REPLACES=2` by mistake, and member 2 is healthy. If node 4 kept
    /// retrying instead of joining, it would remove member 2 during that member's next restart.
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
        // If `old` is not a member, send the request anyway, and let the cluster decide.
        let Some(address) = cluster.members.get(&old).and_then(|at| at.parse().ok()) else {
            return Continue(Some(old));
        };
        let is_running = match self.inquire(identity, &address)? {
            Answer::Report(report) => report.id == old && report.cluster_id == cluster.cluster_id,
            answer => *answer == Answer::Yes,
        };
        if is_running || cluster.id == old {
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
            "RAFT_REPLACES has no effect: member {old} {predicate}, so this node joins as an \
             additional member. To remove that member anyway, run `etcdctl member remove {:x}`",
            old.get()
        ));
    }
}

/// Whether a refusal is permanent, so that the start fails instead of retrying.
///
/// If the fence of a rejoining member lists `contacts`, only a refusal by a contact is permanent.
/// Example: member 3 asks to be rebuilt, and another cluster now has member 1's old address. That
/// cluster answers "no such member", and member 3 must keep trying member 2.
fn is_final(declined: &Declined, by: &HostPort, applicant: &Applicant) -> bool {
    let contacts = match applicant {
        Applicant::Voter | Applicant::Replica => None,
        Applicant::Lost { contacts, .. } => Some(&contacts[..]),
        Applicant::Rejoined => Some(&[][..]),
    };
    match declined.why {
        Why::NotNow
        | Why::OnlyCopy
        | Why::OtherAddress(_)
        | Why::NotAtAddress
        | Why::NotAdded
        | Why::NoRootPassword
        | Why::FounderFormsAlone => false,
        Why::NoMember => contacts.is_none_or(|contacts| contacts.contains(by)),
        Why::IdSpent(_) | Why::IdInUse | Why::AddressInUse(_) | Why::Other => {
            contacts.is_none_or(|contacts| contacts.is_empty() || contacts.contains(by))
        }
    }
}
