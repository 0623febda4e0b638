//! The questions that a starting member asks its peers, and one round of their answers. Answers
//! expire with their round, because a peer may restart at any time with another directory, or as
//! etcd.

use std::collections::{BTreeMap, BTreeSet};

use sha2::{Digest, Sha256};

use crate::config::Config;
use crate::etcd::data_dir::{Offer, Outcome};
use crate::net::address::HostPort;
use crate::node::survey::Report;
use crate::raft::NodeId;
use crate::testpoints::mutate;
use crate::transport::AddressToken;

use super::identity::Identity;
use super::import::Responder;
use super::join::Declined;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Question {
    /// Asks another pod whether it has data. If `is_empty`, this pod also answers incoming queries
    /// with "empty" while it waits.
    Pods { is_empty: bool },
    /// Asks a member to describe its copy of etcd's data. If `offers` is true, this member also
    /// answers the same question from its peers while it waits.
    Copies { own: Box<Responder>, offers: bool },
    /// Asks a cluster for its member list.
    Members(Candidate),
    /// Asks whether the peer runs etcd, and lists a started member at the given address.
    Etcd(HostPort),
    /// Asks a member to report its state. If `listens` is true, this member also accepts the same
    /// request from peers while it waits. It sends them `inquiry` as its reply, and records the
    /// state that they report.
    Reports { inquiry: Box<Report>, listens: bool },
}

/// What a starting member serves on its peer port, until its Raft node runs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Shown {
    EmptyPod,
    /// The member asks to be accepted, in requests with this token.
    Applicant(AddressToken),
    Offer(Box<Responder>),
    Inquiry(Box<Report>),
}

impl Shown {
    /// The reply to a peer that has sent the report `caller` and asks for this member's state.
    /// `None` if there is no reply.
    pub fn answer(&self, caller: &Report) -> Option<Report> {
        match self {
            Self::EmptyPod | Self::Applicant(_) => None,
            Self::Offer(responder) => responder.answer(caller),
            Self::Inquiry(own) => Some(Report::clone(own)),
        }
    }
}

impl Question {
    pub(super) fn shown(&self) -> Option<Shown> {
        match self {
            Self::Pods { is_empty: true } => Some(Shown::EmptyPod),
            Self::Copies { own, offers: true } => Some(Shown::Offer(own.clone())),
            Self::Reports { inquiry, listens: true } => Some(Shown::Inquiry(inquiry.clone())),
            _ => None,
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Answer {
    /// No answer, and why.
    Silence(String),
    /// The peer is a pod without data. The value is the address that it reports for itself.
    EmptyPod(String),
    Report(Box<Report>),
    Offer(Offer),
    /// The peer is a member of a cluster that has imported etcd's data.
    Imported(Outcome, Option<Box<Report>>),
    Members(Listing),
    /// For [`Question::Etcd`], the peer is an etcd that lists this member as started. For
    /// [`Question::Reports`], the peer is running, but sent no report.
    Yes,
}

impl Answer {
    pub(super) fn report(&self) -> Option<&Report> {
        if let Self::Report(report) = self { Some(report) } else { None }
    }
}

#[derive(Clone, Debug, Default)]
pub(super) struct Round {
    asked: Vec<(Question, BTreeMap<HostPort, Answer>)>,
    /// The members that have declined a request to join.
    pub(super) declined: BTreeMap<HostPort, Declined>,
}

impl Round {
    pub(super) fn answers(&self, question: &Question) -> Option<&BTreeMap<HostPort, Answer>> {
        self.asked.iter().find(|(asked, _)| asked == question).map(|(_, answers)| answers)
    }

    pub(super) fn record(&mut self, question: Question, answers: Vec<(HostPort, Answer)>) {
        match self.asked.iter_mut().find(|(asked, _)| *asked == question) {
            Some((_, known)) => known.extend(answers),
            None => self.asked.push((question, answers.into_iter().collect())),
        }
    }
}

/// The hash of a `RAFT_CLUSTER_TOKEN`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Token(pub u64);

impl Token {
    /// The hash of this member's cluster token. Returns `None` for a joining member with the
    /// default token, because its operator may simply have omitted the setting. An initial member's
    /// token always counts, because it is part of the cluster id.
    pub fn of(config: &Config, identity: &Identity) -> Option<Self> {
        let hash = Sha256::digest(&config.cluster_token);
        let hash = u64::from_be_bytes(*hash.first_chunk().expect("a hash is longer"));
        (!identity.peers.is_empty() || config.has_cluster_token()).then_some(Self(hash))
    }
}

/// A starting node that asks its peers whether their cluster lists it as a member. This is not a
/// Raft candidate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Candidate {
    /// The node's id, or `None` if the node has to learn it from the cluster.
    pub id: Option<NodeId>,
    pub address: HostPort,
    pub token: Option<Token>,
}

/// A cluster's answer to a joining node: the member that it lists at the node's address, and its
/// cluster tokens.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Listing {
    /// The id of the member that the cluster lists at the asking node's address.
    pub listed: Option<NodeId>,
    /// The tokens that the members report, if they know theirs. A cluster that grew under release
    /// 0.2.0 may have several, because its members could join with any token.
    pub tokens: BTreeSet<Token>,
}

impl Candidate {
    pub(super) fn is_foreign(&self, cluster: &Listing) -> bool {
        mutate!(JoinTokenIgnored => return false);
        self.token.is_some_and(|own| !cluster.tokens.is_empty() && !cluster.tokens.contains(&own))
    }

    /// Whether the `cluster` has this candidate as a member, by id and address.
    pub(super) fn is_listed_in(&self, cluster: &Listing) -> bool {
        let is_listed = cluster.listed.is_some_and(|listed| self.id.is_none_or(|id| id == listed));
        is_listed && !self.is_foreign(cluster)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn default_cluster_token_counts_as_unset_for_a_joining_member() {
        let token = |pairs: &[(&str, &str)]| {
            let config = Config::from_pairs(pairs.iter().copied()).unwrap();
            Token::of(&config, &Identity::configured(&config))
        };
        let joins = [("RAFT_NODE_ID", "4"), ("RAFT_JOIN", "a:1"), ("RAFT_PEER_ADVERTISE", "d:1")];
        let blue = [("RAFT_CLUSTER_TOKEN", "blue")];
        assert_eq!(token(&joins), None);
        assert_eq!(token(&[&joins[..], &blue].concat()), token(&blue));
        assert!(token(&[]).is_some() && token(&blue).is_some() && token(&[]) != token(&blue));
    }
}
