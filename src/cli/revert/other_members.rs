//! Refuses a revert from a backup that would harm a cluster which etcd already runs.
//!
//! A member that has served would lose its votes and the entries that it has acknowledged. And each
//! revision from the clock has the same log position. etcd takes equal positions for equal states,
//! so a second such directory would apply the cluster's log to other revisions, without an error.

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
use super::source::Bump;

const TIMEOUT: Duration = Duration::from_secs(2);

const REPLACE: &str = "replace this member with `etcdctl member remove` and `member add`";

/// What runs at the peer address of another member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Found {
    /// Nothing, another program, another cluster, or a member that waits for its data.
    NoData,
    /// An etcd with this cluster's data, in which the local member has not run.
    Data,
    /// An etcd of this cluster, in which the local member has run.
    EarlierRun,
    /// A process that cannot be asked, because the command has no peer certificate.
    Unknown,
}

/// Asks all members of `cluster` but `own_id`, and refuses if one of them shows a danger.
pub(super) fn check(cluster: &Cluster, own_id: u64, bump: Bump) -> Result<(), Error> {
    let others = cluster.peers.iter().filter(|peer| peer.id != own_id);
    let answers = join_all(others.map(async |peer| (peer, ask(cluster, peer, own_id).await)));
    let answers = block_on(answers).map_err(|_| Error::Failed {
        step: "asking the other members",
        source: io::Error::other("the runtime did not start"),
    })?;
    let refusal = answers.into_iter().find_map(|(peer, found)| refusal(peer, found, bump));
    refusal.map_or(Ok(()), |why| Err(Error::refused(why)))
}

fn refusal(Peer { name, address, .. }: &Peer, found: Found, bump: Bump) -> Option<String> {
    match (found, bump) {
        (Found::EarlierRun, _) => Some(format!(
            "this member has already run in the etcd at {name} ({address}), and the backup lacks \
             what it has stored there. Do not revert it again, but {REPLACE}"
        )),
        (Found::Data, Bump::ByClock) => Some(format!(
            "etcd already has this cluster's data at the member {name} ({address}), and this \
             member would get other revisions. Do not revert it, but {REPLACE}"
        )),
        (Found::Unknown, _) => Some(format!(
            "a process runs at the address of the member {name} ({address}). If that is etcd, and \
             it has served clients since its revert, do not revert this member, but {REPLACE}. \
             Otherwise stop the other members, and repeat the command"
        )),
        (Found::NoData, _) | (Found::Data, Bump::Repeatable) => None,
    }
}

async fn ask(cluster: &Cluster, peer: &Peer, own_id: u64) -> Found {
    if cluster.is_https {
        let connected = timeout(TIMEOUT, TcpStream::connect(&peer.address)).await;
        return if matches!(connected, Ok(Ok(_))) { Found::Unknown } else { Found::NoData };
    }
    let Ok(address) = peer.address.parse() else { return Found::NoData };
    let list = Dialer::plain().get(&address, "/members", TIMEOUT).await;
    list.map_or(Found::NoData, |list| judge(&list, cluster.id, peer.id, own_id))
}

#[derive(Deserialize)]
struct ListedMember {
    id: u64,
    #[serde(default, rename = "isLearner")]
    is_learner: bool,
    /// Empty until the member has run.
    #[serde(default, rename = "clientURLs")]
    client_urls: Vec<String>,
}

/// Reads the answer of the member `asked_id` to etcd's peer request `GET /members`. A member that
/// waits for its data lists itself as a learner (`NewDirectory::awaiting_snapshot`).
fn judge(list: &Response<impl AsRef<[u8]>>, cluster_id: u64, asked_id: u64, own_id: u64) -> Found {
    let named = list.headers().get("x-etcd-cluster-id");
    if named.is_none_or(|named| *named != format!("{cluster_id:x}")) {
        return Found::NoData;
    }
    let members: Vec<ListedMember> =
        serde_json::from_slice(list.body().as_ref()).unwrap_or_default();
    if members.iter().any(|member| member.id == own_id && !member.client_urls.is_empty()) {
        Found::EarlierRun
    } else if members.iter().any(|member| member.id == asked_id && !member.is_learner) {
        Found::Data
    } else {
        Found::NoData
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn member_list_shows_whether_the_asked_member_has_data_and_the_local_one_has_run() {
        for (cluster_id, list, found) in [
            ("ab", r#"[{"id": 1, "clientURLs": ["a"]}, {"id": 2}]"#, Found::EarlierRun),
            ("ab", r#"[{"id": 1}, {"id": 2, "clientURLs": ["b"]}]"#, Found::Data),
            ("ab", r#"[{"id": 1}, {"id": 2, "isLearner": true}]"#, Found::NoData),
            ("cd", r#"[{"id": 1, "clientURLs": ["a"]}, {"id": 2}]"#, Found::NoData),
            ("ab", "not found", Found::NoData),
        ] {
            let answer = Response::builder().header("X-Etcd-Cluster-ID", cluster_id).body(list);
            assert_eq!(judge(&answer.unwrap(), 0xab, 2, 1), found, "{cluster_id} {list}");
        }
    }

    #[test]
    fn late_member_may_be_reverted_unless_it_takes_the_clock_or_may_have_run() {
        let peer = Peer { id: 2, name: "b".into(), address: "b:1".into(), is_learner: false };
        for (found, refuses_clock, refuses_repeatable) in [
            (Found::NoData, false, false),
            (Found::Data, true, false),
            (Found::Unknown, true, true),
            (Found::EarlierRun, true, true),
        ] {
            let refuses =
                [Bump::ByClock, Bump::Repeatable].map(|it| refusal(&peer, found, it).is_some());
            assert_eq!(refuses, [refuses_clock, refuses_repeatable], "{found:?}");
        }
    }
}
