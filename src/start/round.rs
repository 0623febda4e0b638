//! One round of answers from other members. Answers count only within their round, because a member
//! may return with another directory, or as etcd, at any time.

use std::collections::{BTreeMap, BTreeSet};

use sha2::{Digest, Sha256};

use crate::config::NodeConfig;
use crate::etcd::data_dir::{Offer, Outcome};
use crate::net::address::HostPort;
use crate::node::survey::Report;
use crate::raft::NodeId;
use crate::testpoints::mutate;

use super::identity::Identity;
use super::import::Reporter;
use super::join::Declined;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Question {
    /// What does this pod hold? A pod that `is_vacant` tells the others so meanwhile.
    Pods { is_vacant: bool },
    /// Which copy of etcd's data does this member have? One that `offers` shows its own meanwhile.
    Copies { own: Box<Reporter>, offers: bool },
    /// Which members does this cluster have? Every release answers that.
    Members(Candidate),
    /// Does an etcd run here that has seen the member at this address start?
    Etcd(HostPort),
    /// What does the member here report to this `inquiry`? An asker that `listens` answers surveys
    /// with the inquiry meanwhile, and the report of each caller counts as an answer.
    Reports { inquiry: Box<Report>, listens: bool },
}

/// What a start serves at its peer port, before there is a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Shown {
    EmptyPod,
    Offer(Box<Reporter>),
    Inquiry(Box<Report>),
}

impl Shown {
    /// The response to the survey of `caller`, if there is one.
    pub fn answer(&self, caller: &Report) -> Option<Report> {
        match self {
            Self::EmptyPod => None,
            Self::Offer(reporter) => reporter.answer(caller),
            Self::Inquiry(own) => Some(Report::clone(own)),
        }
    }
}

impl Question {
    pub(super) fn shown(&self) -> Option<Shown> {
        match self {
            Self::Pods { is_vacant: true } => Some(Shown::EmptyPod),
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
    /// The empty pod with this address.
    EmptyPod(String),
    Report(Box<Report>),
    Offer(Offer),
    /// A member of a cluster that has imported etcd's data.
    Imported(Outcome, Option<Box<Report>>),
    Members(Listing),
    /// To [`Question::Etcd`]; or to [`Question::Reports`], from a member that gives no report.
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
    /// The token for which this member can vouch. An initial member's token is part of the cluster
    /// id. A member that joined with the default has said nothing about its cluster.
    pub fn of(config: &NodeConfig, identity: &Identity) -> Option<Self> {
        let hash = Sha256::digest(&config.cluster_token);
        let hash = u64::from_be_bytes(*hash.first_chunk().expect("a hash is longer"));
        (!identity.peers.is_empty() || config.has_cluster_token()).then_some(Self(hash))
    }
}

/// A node that looks for its cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Candidate {
    /// `None` if only the cluster knows the id.
    pub id: Option<NodeId>,
    pub address: HostPort,
    pub token: Option<Token>,
}

/// What the members of a cluster mean for a [`Candidate`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Listing {
    /// The member at the candidate's address.
    pub listed: Option<NodeId>,
    /// The tokens for which the members vouch. Release 0.2.0 names none, and let members join with
    /// any token, so there may be several.
    pub tokens: BTreeSet<Token>,
}

impl Candidate {
    pub(super) fn is_foreign(&self, cluster: &Listing) -> bool {
        mutate!(JoinTokenIgnored => return false);
        self.token.is_some_and(|own| !cluster.tokens.is_empty() && !cluster.tokens.contains(&own))
    }

    /// Whether the `cluster` has this candidate as a member, by id and address.
    pub(super) fn is_at_home(&self, cluster: &Listing) -> bool {
        let is_listed = cluster.listed.is_some_and(|listed| self.id.is_none_or(|id| id == listed));
        is_listed && !self.is_foreign(cluster)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn default_token_is_evidence_only_at_an_initial_member() {
        let token = |pairs: &[(&str, &str)]| {
            let config = NodeConfig::from_pairs(pairs.iter().copied()).unwrap();
            Token::of(&config, &Identity::configured(&config))
        };
        let joins = [("RAFT_NODE_ID", "4"), ("RAFT_JOIN", "a:1"), ("RAFT_PEER_ADVERTISE", "d:1")];
        let blue = [("RAFT_CLUSTER_TOKEN", "blue")];
        assert_eq!(token(&joins), None);
        assert_eq!(token(&[&joins[..], &blue].concat()), token(&blue));
        assert!(token(&[]).is_some() && token(&blue).is_some() && token(&[]) != token(&blue));
    }
}
