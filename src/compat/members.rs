//! Translates the flags for this member's identity, its data directory, and the other members.

use std::path::Path;

use crate::config::member_id;

use super::translation::Translation;
use super::url::{self, Url};
use super::{Environment, ports};

const PEER_PORT: u16 = 2380;
/// The member's own directory, inside etcd's: on the same volume, and beside etcd's `member`.
const OWN_DIRECTORY: &str = "raft-node";
const FORCE_NEW_CLUSTER: &str = "RAFT_FORCE_NEW_CLUSTER";

pub(super) fn translate(translation: &mut Translation, environment: &Environment) {
    let name = translation.text("name").unwrap_or_else(|| "default".to_owned());
    let token = translation.text("initial-cluster-token");
    translation.set("RAFT_NODE_NAME", &name);
    translation.set("RAFT_NODE_ID", "auto");
    translation.set("RAFT_CLUSTER_TOKEN", token.as_deref().unwrap_or("etcd-cluster"));
    let has_data = directories(translation, &name);
    let was_discovered = discovery(translation, has_data);

    let listen = translation.urls("listen-peer-urls");
    let listen = listen.unwrap_or_else(|| vec![Url::http("localhost", PEER_PORT)]);
    let (own, members) = initial_cluster(translation, &name, &listen[0]);
    ports::translate_peers(translation, &listen, &own);
    translation.set("RAFT_PEER_ADVERTISE", own.to_string());
    let peers = members.iter().map(|(name, url)| format!("{}={url}", member_id(name)));
    translation.set("RAFT_PEERS", url::join(peers));

    let is_existing = translation.parse("initial-cluster-state", |state| match state {
        "new" | "existing" => Ok(state == "existing"),
        _ => Err("new or existing".to_owned()),
    });
    if is_existing == Some(true) || was_discovered {
        translation.set("RAFT_BOOTSTRAP", "never");
        if members.len() > 1 {
            let others = members.iter().map(|(_, url)| url).filter(|url| **url != own);
            translation.set("RAFT_JOIN", url::join(others));
        } else if !has_data && !was_discovered {
            let reason = "the member has no data, and --initial-cluster names no other to join";
            translation.refuse("initial-cluster-state", reason);
        }
    }
    // The variable holds the confirmation that the flag asks for.
    if translation.is_on("force-new-cluster") && !environment.contains_key(FORCE_NEW_CLUSTER) {
        translation.set(FORCE_NEW_CLUSTER, "true");
    }
}

/// Returns whether etcd or this program has been a member here.
fn directories(translation: &mut Translation, name: &str) -> bool {
    let of_etcd = translation.text("data-dir").unwrap_or_else(|| format!("{name}.etcd"));
    let own = Path::new(&of_etcd).join(OWN_DIRECTORY);
    let has_data = Path::new(&of_etcd).join("member").exists()
        || own.read_dir().is_ok_and(|mut entries| entries.next().is_some());
    translation.set("RAFT_DATA_DIR", own.display().to_string());
    translation.set("RAFT_ETCD_DATA_DIR", of_etcd);
    translation.copy("wal-dir", "RAFT_ETCD_WAL_DIR");
    has_data
}

/// Returns whether the flags ask for discovery. etcd needs that only to form a cluster.
fn discovery(translation: &mut Translation, has_data: bool) -> bool {
    let mut is_asked = false;
    for flag in ["discovery", "discovery-srv", "discovery-endpoints"] {
        is_asked |= translation.text(flag).is_some();
        if has_data {
            translation.warn(flag, " is ignored: the members are in the data");
        } else {
            translation
                .refuse(flag, "there is no discovery; list the members in --initial-cluster");
        }
    }
    is_asked
}

/// This member's peer URL, and the names and URLs of all members.
fn initial_cluster(
    translation: &mut Translation,
    name: &str,
    listen: &Url,
) -> (Url, Vec<(String, Url)>) {
    const ADVERTISE: &str = "initial-advertise-peer-urls";
    let advertised = translation.urls(ADVERTISE).unwrap_or_default();
    let advertised: Vec<Url> = advertised.into_iter().map(Url::dialable).collect();
    let mut entries = translation.parse("initial-cluster", parse_members).unwrap_or_default();
    // As in etcd, the flag's default stands for this member alone, whatever its name.
    if entries == [("default".to_owned(), Url::http("localhost", PEER_PORT))] {
        entries.clear();
    }
    let mut members: Vec<(String, Url)> = Vec::new();
    for (member, url) in entries {
        if members.iter().any(|(known, _)| *known == member) {
            let remark = format!(": a member has one peer URL, so {url} is ignored");
            translation.warn("initial-cluster", &remark);
        } else {
            members.push((member, url));
        }
    }
    let entry = members.iter().find(|(member, _)| member == name).map(|(_, url)| url.clone());
    if entry.is_none() && !members.is_empty() {
        translation.refuse("initial-cluster", &format!("it lacks this member, --name={name:?}"));
    }
    // etcd's default would be port 2380 wherever it listens, and another member may be there.
    let own = entry.or(advertised.first().cloned()).unwrap_or_else(|| listen.clone().dialable());
    if advertised.iter().any(|url| *url != own) {
        translation.warn(ADVERTISE, &format!(": a member has one peer URL, which is {own}"));
    }
    if members.is_empty() {
        members.push((name.to_owned(), own.clone()));
    }
    (own, members)
}

fn parse_members(list: &str) -> Result<Vec<(String, Url)>, String> {
    let member = |entry: &str| {
        let (name, url) = entry.split_once('=').ok_or("name=URL for each member")?;
        Ok((name.trim().to_owned(), Url::parse(url)?.dialable()))
    };
    list.split(',').filter(|entry| !entry.trim().is_empty()).map(member).collect()
}
