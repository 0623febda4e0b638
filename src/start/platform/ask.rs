//! Puts a [`Question`] to other members, at their peer ports.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use serde::Deserialize;
use tokio::time::timeout;
use tonic::{Code, Extensions, Request, Status};

use crate::api::health_client;
use crate::api::peer::import::{self, ImportState};
use crate::api::peer::{survey, vacant};
use crate::config::Config;
use crate::net::address::HostPort;
use crate::node::survey::Report;
use crate::proto::TOKEN_KEY;
use crate::proto::node::Empty;
use crate::proto::node::node_registration_client::NodeRegistrationClient;
use crate::raft::NodeId;
use crate::start::import::Responder;
use crate::start::round::{Answer, Candidate, Listing, Question, Token};
use crate::transport::{CallTimeouts, Callee, PeerClient};

/// The timeout of a starting member's query to a peer. It is short, because a member answers
/// without consulting a quorum.
const TIMEOUT: Duration = Duration::from_secs(2);
const TIMEOUTS: CallTimeouts = CallTimeouts { dial: TIMEOUT, response: TIMEOUT };

/// How long a joining node waits for the remaining answers, once one peer has listed it as a
/// member. The wait is short so that a dead address does not delay a rebuild. It is not zero,
/// because the first member to answer may be partitioned from its leader.
const STRAGGLER_TIMEOUT: Duration = Duration::from_millis(300);

const NO_PEER_PORT: &str = "the member at that address waits to restore a backup, to force a new \
    cluster or to import etcd's data, or the address is not a raft-node peer port. Use peer \
    addresses to join, not client addresses";

pub(super) struct Asker<'a> {
    pub(super) config: &'a Config,
    pub(super) client: &'a PeerClient,
}

impl Asker<'_> {
    /// Asks all `addresses` at once, and returns an answer for each.
    pub(super) async fn ask(
        &self,
        question: &Question,
        addresses: &[HostPort],
    ) -> Vec<(HostPort, Answer)> {
        let late = || Answer::Silence("the peer has not answered in time".to_owned());
        let mut answers: Vec<_> =
            addresses.iter().map(|address| (address.clone(), late())).collect();
        let ask = async |(at, address)| (at, self.ask_one(question, address).await);
        let mut pending: FuturesUnordered<_> = addresses.iter().enumerate().map(ask).collect();
        let mut next_timeout = Duration::MAX;
        while let Ok(Some((at, answer))) = timeout(next_timeout, pending.next()).await {
            if let (Question::Members(candidate), Ok(Answer::Members(cluster))) =
                (question, &answer)
                && candidate.is_listed_in(cluster)
            {
                next_timeout = STRAGGLER_TIMEOUT;
            }
            answers[at].1 = answer.unwrap_or_else(|why| Answer::Silence(why.message().to_owned()));
        }
        answers
    }

    async fn ask_one(&self, question: &Question, address: &HostPort) -> Result<Answer, Status> {
        let yes_if =
            |holds: bool| holds.then_some(Answer::Yes).ok_or_else(|| Status::unknown("no answer"));
        match question {
            Question::Pods { .. } => self.pod(address).await,
            Question::Copies { own, .. } => self.copy(own, address).await,
            Question::Members(candidate) => self.members(candidate, address).await,
            Question::Etcd(own) => {
                yes_if(self.etcd_members(address).await.is_some_and(|list| has_run(&list, own)))
            }
            Question::Reports { inquiry, .. } => {
                yes_if(health_client::answers(&self.client.dialer, address).await)?;
                let report = self.exchange(address, Report::clone(inquiry)).await;
                Ok(report.map_or(Answer::Yes, |report| Answer::Report(Box::new(report))))
            }
        }
    }

    async fn exchange(&self, address: &HostPort, own: Report) -> Result<Report, Status> {
        let exchange = |channel, metadata| survey::exchange(channel, metadata, own);
        self.client.call_peer(Callee::Address(address), TIMEOUTS, exchange).await
    }

    async fn pod(&self, address: &HostPort) -> Result<Answer, Status> {
        // The pod has no member id yet, so it identifies itself by its ordinal. If the peer
        // certificate lists member ids, those ids are the pods' ordinals.
        let ordinal = self.config.pod.as_ref().and_then(|pod| NodeId::new(pod.address.ordinal));
        let id = ordinal.unwrap_or(self.config.node_id.into());
        let inquiry = Report::inquiry(id, self.config.peer_advertise.to_string());
        match self.exchange(address, inquiry).await {
            Ok(report) => Ok(Answer::Report(Box::new(report))),
            Err(status) => match vacant::label_in(&status).filter(|at| !vacant::is_applicant(at)) {
                Some(pod_address) => Ok(Answer::EmptyPod(pod_address.to_owned())),
                None => Err(status),
            },
        }
    }

    async fn copy(&self, responder: &Responder, address: &HostPort) -> Result<Answer, Status> {
        let report = async || self.exchange(address, responder.inquiry()?).await.ok();
        match self.client.call_peer(Callee::Address(address), TIMEOUTS, import::ask).await {
            Ok(ImportState::Offered(offer)) => Ok(Answer::Offer(offer)),
            Ok(ImportState::Done(outcome)) => {
                Ok(Answer::Imported(outcome, report().await.map(Box::new)))
            }
            Err(status) if status.code() == Code::NotFound => {
                let peer_report = report().await.ok_or(status)?;
                if let Some(call) = responder.call(address, &peer_report) {
                    // Ignore a failure: the next round retries the call.
                    drop(self.exchange(address, call).await);
                }
                Ok(Answer::Report(Box::new(peer_report)))
            }
            Err(status) => Err(status),
        }
    }

    async fn members(&self, candidate: &Candidate, address: &HostPort) -> Result<Answer, Status> {
        let (mut members, token) = self.list(address).await?;
        let mut tokens: BTreeSet<Token> = token.into_iter().collect();
        if let Some(own) = candidate.token.filter(|own| Some(*own) != token) {
            let others = members.keys().filter_map(|other| other.parse::<HostPort>().ok());
            let others = others.filter(|other| *other != candidate.address);
            let ask = async |other: HostPort| self.list(&other).await;
            let mut lists: FuturesUnordered<_> = others.map(ask).collect();
            // Count a peer's cluster token only if the peer lists a majority of `members`. The
            // address of a dead member may belong to another cluster by now.
            let is_peer = |(peer_members, _): &(BTreeMap<String, String>, _)| {
                let shared = peer_members.iter().filter(|(at, id)| members.get(*at) == Some(*id));
                2 * shared.count() > members.len()
            };
            while !tokens.contains(&own)
                && let Some(list) = lists.next().await
            {
                tokens.extend(list.ok().filter(is_peer).and_then(|(_, token)| token));
            }
        }
        let listed = members.remove(&candidate.address.as_str().to_ascii_lowercase());
        let listed = listed.and_then(|id| NodeId::new(id.parse().ok()?));
        Ok(Answer::Members(Listing { listed, tokens }))
    }

    /// Asks the peer at `address` for its cluster's token and for the member id at each address.
    async fn list(
        &self,
        address: &HostPort,
    ) -> Result<(BTreeMap<String, String>, Option<Token>), Status> {
        let call = async |channel, metadata| {
            let request = Request::from_parts(metadata, Extensions::new(), Empty {});
            NodeRegistrationClient::new(channel).get_nodes(request).await
        };
        let listed = self.client.call_peer(Callee::Address(address), TIMEOUTS, call).await;
        let explain = |status: Status| match status.code() {
            Code::Unimplemented => Status::unimplemented(NO_PEER_PORT),
            _ => status,
        };
        let (metadata, list, _) = listed.map_err(explain)?.into_parts();
        let token = metadata.get(TOKEN_KEY).and_then(|text| text.to_str().ok()?.parse().ok());
        let members = list.nodes.into_iter().map(|node| (node.addr.to_ascii_lowercase(), node.id));
        Ok((members.collect(), token.map(Token)))
    }

    /// Fetches the member list from an etcd at `address`, with etcd's own peer request `GET
    /// /members`.
    async fn etcd_members(&self, address: &HostPort) -> Option<Vec<u8>> {
        // Skip the peer if it runs raft-node, because raft-node would log `GET /members` as an
        // error.
        let asked = self.client.call_peer(Callee::Address(address), TIMEOUTS, import::ask);
        if let Ok(answer) = timeout(TIMEOUT, asked).await
            && answer.err().is_none_or(|status| status.code() == Code::NotFound)
        {
            return None;
        }
        Some(self.client.dialer.get(address, "/members", TIMEOUT).await.ok()?.into_body().into())
    }
}

#[derive(Deserialize)]
struct EtcdMember {
    #[serde(rename = "peerURLs")]
    peer_urls: Vec<String>,
    /// Empty until the member has run.
    #[serde(default, rename = "clientURLs")]
    client_urls: Vec<String>,
}

/// Whether etcd's `list` has a started member at `address`.
fn has_run(list: &[u8], address: &HostPort) -> bool {
    let is_own = |url: &String| {
        url.split_once("://").is_some_and(|(_, at)| at.eq_ignore_ascii_case(address.as_str()))
    };
    let members: Vec<EtcdMember> = serde_json::from_slice(list).unwrap_or_default();
    members
        .iter()
        .any(|member| !member.client_urls.is_empty() && member.peer_urls.iter().any(is_own))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn etcd_member_counts_as_started_only_if_it_has_client_urls() {
        let list = br#"[{"id": 1, "peerURLs": ["https://a:1"], "clientURLs": ["https://a:2"]},
                        {"id": 2, "peerURLs": ["https://b:1"], "name": "b"}]"#;
        let has_run = |list, own: &str| has_run(list, &own.parse().unwrap());
        assert_eq!(["a:1", "b:1", "c:1"].map(|own| has_run(list, own)), [true, false, false]);
        assert!(!has_run(b"404 page not found", "a:1"));
    }
}
