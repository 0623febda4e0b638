//! Refuses to take a revision from the clock for a cluster that etcd already runs.
//!
//! Each such revert gets another revision at the same log position. etcd takes equal positions for
//! equal states, so the member would apply the cluster's log to other revisions, without an error.

use std::io;
use std::time::Duration;

use futures_util::future::join_all;
use http::Response;
use serde::Deserialize;
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::backup::cluster::{Cluster, Peer};
use crate::net::dial::Dialer;

use super::super::outcome::block_on;
use super::Error;

const TIMEOUT: Duration = Duration::from_secs(2);

const REPLACE: &str = "replace this member with `etcdctl member remove` and `member add`";

/// What runs at the peer address of another member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Found {
    /// Nothing, another program, another cluster, or a member that waits for its data.
    NoData,
    /// An etcd with this cluster's data.
    Data,
    /// A process that cannot be asked, because the command has no peer certificate.
    Unknown,
}

/// Asks all members of `cluster` but `own_id`, and refuses if one may have the cluster's data.
pub(super) fn check_without_data(cluster: &Cluster, own_id: u64) -> Result<(), Error> {
    let others = cluster.peers.iter().filter(|peer| peer.id != own_id);
    let answers = join_all(others.map(async |peer| (peer, ask(cluster, peer).await)));
    let answers = block_on(answers).map_err(|_| Error::Failed {
        step: "asking the other members",
        source: io::Error::other("the runtime did not start"),
    })?;
    answers.into_iter().try_for_each(|(Peer { name, address, .. }, found)| match found {
        Found::NoData => Ok(()),
        Found::Data => Err(Error::refused(format!(
            "etcd already has this cluster's data at the member {name} ({address}), and this \
             member would get other revisions. Do not revert it, but {REPLACE}"
        ))),
        Found::Unknown => Err(Error::refused(format!(
            "a process runs at the address of the member {name} ({address}). If that is etcd, and \
             it has served clients since its revert, this member would get other revisions: do \
             not revert it, but {REPLACE}. Otherwise stop the other members, and repeat the command"
        ))),
    })
}

async fn ask(cluster: &Cluster, peer: &Peer) -> Found {
    if cluster.is_https {
        let connected = timeout(TIMEOUT, TcpStream::connect(&peer.address)).await;
        return if matches!(connected, Ok(Ok(_))) { Found::Unknown } else { Found::NoData };
    }
    let Ok(address) = peer.address.parse() else { return Found::NoData };
    let list = Dialer::plain().get(&address, "/members", TIMEOUT).await;
    list.map_or(Found::NoData, |list| judge(&list, cluster.id, peer.id))
}

#[derive(Deserialize)]
struct ListedMember {
    id: u64,
    #[serde(default, rename = "isLearner")]
    is_learner: bool,
}

/// Reads the answer of the member `member_id` to etcd's peer request `GET /members`. A member that
/// waits for its data lists itself as a learner (`NewDirectory::awaiting_snapshot`).
fn judge(list: &Response<impl AsRef<[u8]>>, cluster_id: u64, member_id: u64) -> Found {
    let named = list.headers().get("x-etcd-cluster-id");
    let is_own_cluster = named.is_some_and(|named| *named == format!("{cluster_id:x}"));
    let members: Vec<ListedMember> =
        serde_json::from_slice(list.body().as_ref()).unwrap_or_default();
    let votes = members.iter().any(|member| member.id == member_id && !member.is_learner);
    if is_own_cluster && votes { Found::Data } else { Found::NoData }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_member_of_this_cluster_that_lists_itself_as_a_voter_has_data() {
        for (cluster_id, list, found) in [
            ("ab", r#"[{"id": 1}, {"id": 2}]"#, Found::Data),
            ("ab", r#"[{"id": 1}, {"id": 2, "isLearner": true}]"#, Found::NoData),
            ("cd", r#"[{"id": 1}, {"id": 2}]"#, Found::NoData),
            ("ab", "not found", Found::NoData),
        ] {
            let answer = Response::builder().header("X-Etcd-Cluster-ID", cluster_id).body(list);
            assert_eq!(judge(&answer.unwrap(), 0xab, 2), found, "{cluster_id} {list}");
        }
    }
}
