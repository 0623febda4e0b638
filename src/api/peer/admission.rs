//! Decides whether a host may add itself to the cluster through the peer port (ADR 63).
//!
//! A member gets all data, and can act as any user. So a join demands at least as much as the
//! client port does.

use std::time::Instant;

use bcrypt::HashParts;
use bytes::Bytes;
use futures_util::future::BoxFuture;
use tonic::Status;
use tonic::metadata::MetadataMap;

use crate::net::address::HostPort;
use crate::net::guesses::Guesses;
use crate::proto::{NOT_ADDED_KEY, ROOT_PROOF_KEY};

use super::root_proof::{self, Permit};

/// The settings of this member that restrict who joins.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Policy {
    /// Whether the member runs with etcd's flags.
    pub(crate) follows_etcd: bool,
    /// Whether the settings demand a login or a certificate from clients.
    pub(crate) guards_clients: bool,
}

/// What is known about a node that is no member yet, and about the cluster that it asks.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Facts {
    /// Whether the node has a certificate of the members' CA, or the members' secret.
    pub(super) has_credentials: bool,
    /// Whether the node claims the address of a pod of this member's `StatefulSet`.
    pub(super) is_pod: bool,
    pub(super) are_logins_on: bool,
}

/// What a node needs in order to become a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Demand {
    Nothing,
    /// The node must answer at its address, which only Kubernetes can give to it.
    AnswerAtAddress,
    /// The node must prove root's password, unless root adds it.
    RootPassword,
    /// `etcdctl member add` must add the node.
    Addition,
}

impl Policy {
    pub(super) fn demand(self, Facts { has_credentials, is_pod, are_logins_on }: Facts) -> Demand {
        if self.follows_etcd {
            Demand::Addition
        } else if has_credentials || !(self.guards_clients || are_logins_on) {
            Demand::Nothing
        } else if is_pod {
            Demand::AnswerAtAddress
        } else if are_logins_on {
            Demand::RootPassword
        } else {
            Demand::Addition
        }
    }
}

/// Reads the bcrypt hash of root's password, without blocking its caller's thread.
pub(crate) type RootHash = Box<dyn Fn() -> BoxFuture<'static, Option<Bytes>> + Send + Sync>;
/// Whether an address is that of a pod of this member's `StatefulSet`.
pub(crate) type IsPod = Box<dyn Fn(&HostPort) -> bool + Send + Sync>;

pub(crate) struct Admission {
    pub(super) policy: Policy,
    pub(super) is_pod: IsPod,
    /// The lock lets a flood of requests occupy only one thread.
    root_hash: tokio::sync::Mutex<RootHash>,
    guesses: Guesses,
}

impl Admission {
    pub(crate) fn new(policy: Policy, is_pod: IsPod, root_hash: RootHash) -> Self {
        Self { policy, is_pod, root_hash: root_hash.into(), guesses: Guesses::new(Instant::now()) }
    }

    /// Checks the proof of root's password in `metadata`. The refusal lets the node compute one.
    pub(super) async fn check_password(
        &self,
        permit: Permit<'_>,
        metadata: &MetadataMap,
    ) -> Result<(), Status> {
        let hash = (self.root_hash.lock().await)().await;
        let parse = |hash: Bytes| str::from_utf8(&hash).ok()?.parse::<HashParts>().ok();
        // A root that logs in by its certificate has no password.
        let Some(hash) = hash.and_then(parse) else { return Err(not_added()) };
        let proof = metadata.get_bin(ROOT_PROOF_KEY).and_then(|proof| proof.to_bytes().ok());
        let why = match proof {
            Some(proof)
                if self.guesses.check(Instant::now(), || permit.is_proved(&hash, &proof)) =>
            {
                return Ok(());
            }
            Some(_) => "the node's RAFT_ROOT_PASSWORD is not root's present password",
            None => {
                "logins are on, so a new member needs root's password in RAFT_ROOT_PASSWORD, or \
                 root's `etcdctl member add`"
            }
        };
        Err(refusal(why, &root_proof::challenge(&hash)))
    }
}

/// The refusal of a node that only `etcdctl member add` can admit.
pub(super) fn not_added() -> Status {
    refusal("this cluster admits a new member only after `etcdctl member add`", "")
}

fn refusal(why: &str, challenge: &str) -> Status {
    let mut status = Status::permission_denied(why);
    status.metadata_mut().insert(NOT_ADDED_KEY, challenge.parse().expect("a hash is ASCII"));
    status
}

#[cfg(test)]
mod tests {
    use super::Demand::{Addition, AnswerAtAddress, Nothing, RootPassword};
    use super::*;

    #[test]
    fn join_demands_at_least_as_much_as_the_client_port() {
        let open = Policy::default();
        let guarded = Policy { guards_clients: true, ..open };
        let etcd = Policy { follows_etcd: true, ..open };
        let stranger = Facts::default();
        let logins = Facts { are_logins_on: true, ..stranger };
        for (policy, facts, expected) in [
            (open, stranger, Nothing),
            (open, Facts { is_pod: true, ..stranger }, Nothing),
            (open, logins, RootPassword),
            (open, Facts { has_credentials: true, ..logins }, Nothing),
            (open, Facts { is_pod: true, ..logins }, AnswerAtAddress),
            (guarded, stranger, Addition),
            (guarded, logins, RootPassword),
            (guarded, Facts { has_credentials: true, ..stranger }, Nothing),
            (guarded, Facts { is_pod: true, ..stranger }, AnswerAtAddress),
            (etcd, stranger, Addition),
            (etcd, logins, Addition),
            (etcd, Facts { has_credentials: true, ..stranger }, Addition),
        ] {
            assert_eq!(policy.demand(facts), expected, "{policy:?} {facts:?}");
        }
    }
}
