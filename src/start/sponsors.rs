//! Chooses the members that an empty member may ask to accept it.
//!
//! Addresses are reused, so one in `RAFT_JOIN` or `RAFT_PEERS` may lead to another cluster. A join
//! request changes the cluster that gets it, and with `RAFT_REPLACES` removes one of its members.
//! So the member first asks every address for its list of members, which changes nothing and which
//! every release answers.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use sha2::{Digest, Sha256};
use tonic::{Code, Extensions, Request, Status};

use crate::config::NodeConfig;
use crate::net::address::HostPort;
use crate::proto::TOKEN_KEY;
use crate::proto::node::Empty;
use crate::proto::node::node_registration_client::NodeRegistrationClient;
use crate::testpoints::mutate;
use crate::transport::{CallTimeouts, Callee, PeerClient};

use super::identity::Identity;

/// A list of members needs no quorum.
const TIMEOUTS: CallTimeouts =
    CallTimeouts { dial: Duration::from_secs(2), response: Duration::from_secs(2) };

/// How long the other addresses may take, once the member's own cluster has answered.
const STRAGGLER_TIMEOUT: Duration = Duration::from_millis(300);

const FOREIGN: &str = "it belongs to a cluster with another RAFT_CLUSTER_TOKEN. Correct the \
                       address in RAFT_JOIN or RAFT_PEERS, or set that cluster's token to join it";

const NO_PEER_PORT: &str = "it is no peer port of raft-node. Put the members' peer addresses into \
                            RAFT_JOIN, and not their client addresses";

/// The hash of a `RAFT_CLUSTER_TOKEN`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Token(pub u64);

impl Token {
    /// The token for which this member can vouch. An initial member's token is part of the cluster
    /// id. A member that joined with the default has said nothing about its cluster.
    pub(crate) fn of(config: &NodeConfig, identity: &Identity) -> Option<Self> {
        let hash = Sha256::digest(&config.cluster_token);
        let hash = u64::from_be_bytes(*hash.first_chunk().expect("a hash is longer"));
        (!identity.peers.is_empty() || config.has_cluster_token()).then_some(Self(hash))
    }
}

/// What the member at one address has answered.
#[derive(Clone, Debug, Default)]
pub struct Contact {
    /// Whether its cluster has the asking member, by id and address.
    pub lists_member: bool,
    /// The tokens for which the members of its cluster vouch. Release 0.2.0 names none, and let
    /// members join with any token, so there may be several.
    pub tokens: BTreeSet<Token>,
}

/// What becomes of an address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Decision {
    /// It gets the request.
    Ask,
    /// Its cluster has another token.
    Foreign,
    /// It has not answered, or another address leads to the member's own cluster.
    Skip,
}

/// A decision for each of `contacts`, where `None` stands for an address that has not answered.
pub fn decide(own: Option<Token>, contacts: &[Option<Contact>]) -> Vec<Decision> {
    let has_home = contacts.iter().flatten().any(|contact| is_home(own, contact));
    mutate!(OwnClusterNotPreferred => let has_home = false);
    let decide = |contact: &Option<Contact>| match contact {
        Some(contact) if is_foreign(own, contact) => Decision::Foreign,
        Some(contact) if contact.lists_member || !has_home => Decision::Ask,
        Some(_) | None => Decision::Skip,
    };
    contacts.iter().map(decide).collect()
}

fn is_foreign(own: Option<Token>, contact: &Contact) -> bool {
    mutate!(JoinTokenIgnored => return false);
    own.is_some_and(|own| !contact.tokens.is_empty() && !contact.tokens.contains(&own))
}

fn is_home(own: Option<Token>, contact: &Contact) -> bool {
    contact.lists_member && !is_foreign(own, contact)
}

/// The members of a cluster as one of them lists them, and its token.
struct Listing {
    /// Ids and addresses.
    members: BTreeSet<(String, String)>,
    token: Option<Token>,
}

/// Asks `addrs` at once. Returns those that may get the request, in their order, and a reason for
/// each that failed or is foreign.
pub(super) async fn find<'a>(
    client: &PeerClient,
    identity: &Identity,
    own: Option<Token>,
    addrs: &'a [HostPort],
) -> (Vec<&'a HostPort>, Vec<(&'a HostPort, String)>) {
    let ask = async |(at, addr)| (at, contact(client, identity, own, addr).await);
    let mut answers: FuturesUnordered<_> = addrs.iter().enumerate().map(ask).collect();
    let (mut contacts, mut failures) = (vec![None; addrs.len()], Vec::new());
    while let Some((at, answer)) = answers.next().await {
        match answer {
            Ok(contact) if is_home(own, &contact) => {
                // A dead address must not delay a rebuild, but the first to answer may be a member
                // that is cut off from its leader.
                contacts[at] = Some(contact);
                let rest = answers.by_ref().for_each(|(at, answer)| {
                    contacts[at] = answer.ok();
                    std::future::ready(())
                });
                drop(tokio::time::timeout(STRAGGLER_TIMEOUT, rest).await);
                break;
            }
            Ok(contact) => contacts[at] = Some(contact),
            Err(why) => failures.push((&addrs[at], why)),
        }
    }
    let mut sponsors = Vec::new();
    for (addr, decision) in addrs.iter().zip(decide(own, &contacts)) {
        match decision {
            Decision::Ask => sponsors.push(addr),
            Decision::Foreign => failures.push((addr, FOREIGN.to_owned())),
            Decision::Skip => {}
        }
    }
    (sponsors, failures)
}

async fn contact(
    client: &PeerClient,
    identity: &Identity,
    own: Option<Token>,
    addr: &HostPort,
) -> Result<Contact, String> {
    let Listing { members, token } = list(client, addr).await?;
    let itself = (identity.id.to_string(), identity.address.as_str().to_ascii_lowercase());
    let mut tokens: BTreeSet<Token> = token.into_iter().collect();
    if own.is_some() && own != token {
        let others = members.iter().filter(|member| **member != itself);
        let others = others.filter_map(|(_, address)| address.parse::<HostPort>().ok());
        let ask = async |other: HostPort| list(client, &other).await;
        let mut listings: FuturesUnordered<_> = others.map(ask).collect();
        // The address of a dead member may belong to a third cluster by now.
        let is_peer =
            |other: &Listing| 2 * other.members.intersection(&members).count() > members.len();
        while !own.is_some_and(|own| tokens.contains(&own))
            && let Some(listing) = listings.next().await
        {
            tokens.extend(listing.ok().filter(is_peer).and_then(|other| other.token));
        }
    }
    Ok(Contact { lists_member: members.contains(&itself), tokens })
}

async fn list(client: &PeerClient, addr: &HostPort) -> Result<Listing, String> {
    let listed = client.call_peer(Callee::Address(addr), TIMEOUTS, async |channel, metadata| {
        let request = Request::from_parts(metadata, Extensions::new(), Empty {});
        NodeRegistrationClient::new(channel).get_nodes(request).await
    });
    let why = |status: Status| match status.code() {
        Code::Unimplemented => NO_PEER_PORT.to_owned(),
        _ => status.message().to_owned(),
    };
    let (metadata, list, _) = listed.await.map_err(why)?.into_parts();
    let token = metadata.get(TOKEN_KEY).and_then(|text| text.to_str().ok()?.parse().ok());
    let members = list.nodes.into_iter().map(|node| (node.id, node.addr.to_ascii_lowercase()));
    Ok(Listing { members: members.collect(), token: token.map(Token) })
}

#[cfg(test)]
mod tests {
    use super::Decision::{Ask, Foreign, Skip};
    use super::*;

    #[test]
    fn request_goes_to_the_cluster_with_the_same_token_or_the_member() {
        let contact = |lists_member, tokens: &[u64]| {
            Some(Contact { lists_member, tokens: tokens.iter().copied().map(Token).collect() })
        };
        for (own, contacts, expected, case) in [
            (Some(1), [contact(false, &[2]), None], [Foreign, Skip], "another token"),
            (Some(1), [contact(true, &[2]), contact(false, &[1])], [Foreign, Ask], "a namesake"),
            (Some(1), [contact(false, &[1]), contact(false, &[1])], [Ask, Ask], "a new member"),
            (Some(1), [contact(false, &[]), None], [Ask, Skip], "a cluster of 0.2.0"),
            (Some(1), [contact(false, &[1, 2]), None], [Ask, Skip], "one member has a typo"),
            (None, [contact(false, &[2]), None], [Ask, Skip], "a joiner without a token"),
            (None, [contact(false, &[2]), contact(true, &[1])], [Skip, Ask], "it returns"),
            (Some(1), [contact(false, &[1]), contact(true, &[1])], [Skip, Ask], "equal tokens"),
        ] {
            assert_eq!(decide(own.map(Token), &contacts), expected, "{case}");
        }
    }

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
