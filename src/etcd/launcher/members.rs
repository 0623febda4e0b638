//! Translates the flags for this member's identity, its data directory, and the other members.
//!
//! If the member already has data, the `--initial-*` flags only provide peer addresses to contact,
//! and never prevent a start.

use std::path::Path;

use crate::config::{member_id, member_name};

use super::translation::Translation;
use super::url::{self, Url};
use super::{Environment, ports};

const PEER_PORT: u16 = 2380;
/// raft-node's subdirectory in etcd's data directory. It is next to etcd's `member` directory, and
/// so on the same volume.
const OWN_DIRECTORY: &str = "raft-node";
const INITIAL_CLUSTER: &str = "initial-cluster";
const FORCE_NEW_CLUSTER: &str = "RAFT_FORCE_NEW_CLUSTER";

/// Translates the member flags. Returns whether the peers use TLS, or `None` if the flags do not
/// say.
///
/// During a revert to etcd (`is_revert`), the member counts as having data even if the directory
/// is empty, because the revert takes the members from the data or from a backup.
pub(super) fn translate(
    translation: &mut Translation,
    environment: &Environment,
    is_revert: bool,
) -> Option<bool> {
    let name = name(translation);
    check_name(translation, &name);
    let token = translation.text("initial-cluster-token");
    translation.set("RAFT_NODE_NAME", &name);
    translation.set("RAFT_NODE_ID", "auto");
    translation.set("RAFT_CLUSTER_TOKEN", token.as_deref().unwrap_or("etcd-cluster"));
    let has_data = translate_directories(translation) || is_revert;
    replace_peer_socket(translation, &name);
    let was_discovered = discovery(translation, has_data);

    let listen = translation.urls("listen-peer-urls");
    let has_listen_flag = listen.is_some();
    let listen = listen.unwrap_or_else(|| vec![Url::http("localhost", PEER_PORT)]);
    let mut others = initial_cluster(translation, has_data);
    let position = others.iter().position(|(member, _)| *member == name);
    let is_unlisted = position.is_none() && !others.is_empty();
    let entry = position.map(|position| others.remove(position).1);
    let has_own_url = entry.is_some() || translation.has("initial-advertise-peer-urls");
    let mut own = own_url(translation, entry, &listen, has_data);
    let is_https = ports::translate_peers(translation, &listen, &own);
    let uses_tls = has_listen_flag.then_some(is_https).or(has_own_url.then_some(own.is_https));
    if has_data {
        own.is_https = is_https;
        others = without_stale_parts(others, &own);
    }
    translation.set("RAFT_PEER_ADVERTISE", own.to_string());
    let initial_members = if is_unlisted { &[] } else { &others[..] };
    let mut peers = vec![format!("{}={own}", member_id(&name))];
    peers.extend(initial_members.iter().map(|(name, url)| format!("{}={url}", member_id(name))));
    translation.set("RAFT_PEERS", url::join(peers));
    if is_unlisted && has_data {
        translation.warn(
            INITIAL_CLUSTER,
            " lacks this member, so the member list in the data directory is used",
        );
    } else if is_unlisted {
        translation.refuse(
            INITIAL_CLUSTER,
            &format!("the list does not include this member, whose --name is {name:?}"),
        );
    }

    let is_existing = translation.parse("initial-cluster-state", |state| match state {
        "new" | "existing" => Ok(state == "existing"),
        _ => Err("new or existing".to_owned()),
    });
    if is_existing == Some(true) || was_discovered || is_unlisted {
        translation.set("RAFT_BOOTSTRAP", "never");
        if !others.is_empty() {
            translation.set("RAFT_JOIN", url::join(others.iter().map(|(_, url)| url)));
        } else if !has_data && !was_discovered {
            let reason = "the member has no data, and --initial-cluster names no other to join";
            translation.refuse("initial-cluster-state", reason);
        }
    } else if !environment.contains_key("RAFT_BOOTSTRAP") {
        // In etcd, a majority of the initial members forms a new cluster.
        translation.set("RAFT_BOOTSTRAP", "majority");
    }
    // Do not overwrite `RAFT_FORCE_NEW_CLUSTER` if it is set: it holds the operator's confirmation
    // code.
    if translation.is_on("force-new-cluster") && !environment.contains_key(FORCE_NEW_CLUSTER) {
        translation.set(FORCE_NEW_CLUSTER, "true");
    }
    uses_tls
}

fn name(translation: &mut Translation) -> String {
    translation.text("name").unwrap_or_else(|| "default".to_owned())
}

/// Refuses a name that would not pass through the variables unchanged. `RAFT_NODE_NAME` loses
/// blanks and quotes, which would give the member another id.
fn check_name(translation: &mut Translation, name: &str) {
    if let Err(expected) = member_name::parse(name) {
        translation.refuse("name", &format!("it is {name:?}, but expected {expected}"));
    } else if name.contains(" #") && !translation.has("data-dir") {
        let reason = "the data directory would seem to end in a comment. Put a comment on a line \
                      of its own, or give --data-dir";
        translation.refuse("name", reason);
    }
}

/// etcd's data directory.
pub(super) fn data_dir(translation: &mut Translation) -> String {
    translation.text("data-dir").unwrap_or_else(|| {
        let name = name(translation);
        // Begin with `./` where the variable's checks would see a URL, a quote or a home directory.
        let is_plain = name.starts_with('/') || member_name::file_name(&name) == name;
        format!("{}{name}.etcd", if is_plain { "" } else { "./" })
    })
}

/// Whether etcd's data `directory` contains data of etcd or of raft-node.
pub(super) fn has_data(directory: &Path) -> bool {
    directory.join("member").exists()
        || directory.join(OWN_DIRECTORY).read_dir().is_ok_and(|mut all| all.next().is_some())
}

/// Sets the variables for the data and WAL directories. Returns whether the member has data.
fn translate_directories(translation: &mut Translation) -> bool {
    let of_etcd = data_dir(translation);
    let directory = Path::new(&of_etcd);
    translation.set("RAFT_DATA_DIR", directory.join(OWN_DIRECTORY).display().to_string());
    translation.set("RAFT_ETCD_DATA_DIR", &of_etcd);
    translation.copy("wal-dir", "RAFT_ETCD_WAL_DIR");
    has_data(directory)
}

/// Handles a single member whose peer URL is a Unix socket, as in a restore by kOps. The node
/// always needs a TCP peer port, so it gets a free loopback port, and a random secret that keeps
/// other processes out.
fn replace_peer_socket(translation: &mut Translation, name: &str) {
    const LISTEN: &str = "listen-peer-urls";
    /// A Linux file that returns a new random UUID on every read.
    const RANDOM: &str = "/proc/sys/kernel/random/uuid";
    let is_own =
        |entry: &str| entry.split_once('=').is_some_and(|(member, _)| member.trim() == name);
    let has_only = |flag, is_wanted: &dyn Fn(&str) -> bool| {
        translation.peek(flag).map(|list| list.split(',').map(str::trim).all(is_wanted))
    };
    if has_only(LISTEN, &url::is_socket) != Some(true)
        || has_only(INITIAL_CLUSTER, &is_own) == Some(false)
    {
        return;
    }
    translation
        .warn(LISTEN, " is a Unix socket, so no other member can join this member's cluster");
    for flag in [LISTEN, "initial-advertise-peer-urls", INITIAL_CLUSTER] {
        translation.unset(flag);
    }
    translation.default_to(LISTEN, "http://127.0.0.1:0", "--listen-peer-urls");
    translation.set("RAFT_PEER_SECRET_FILE", RANDOM);
}

/// Returns whether a discovery flag is set. Such a flag is refused if the member has no data.
/// Otherwise it is ignored, because etcd uses discovery only to form a cluster.
fn discovery(translation: &mut Translation, has_data: bool) -> bool {
    let mut is_asked = false;
    for flag in ["discovery", "discovery-srv", "discovery-endpoints"] {
        is_asked |= translation.text(flag).is_some();
        if has_data {
            translation.warn(flag, " is ignored: the stored member list is used");
        } else {
            translation
                .refuse(flag, "there is no discovery; list the members in --initial-cluster");
        }
    }
    is_asked
}

/// The names and URLs in `--initial-cluster`. An invalid list is ignored if the member has data,
/// because etcd does not parse it then.
fn initial_cluster(translation: &mut Translation, has_data: bool) -> Vec<(String, Url)> {
    let list = translation.text(INITIAL_CLUSTER).unwrap_or_default();
    if has_data && parse_members(&list).is_err() {
        translation
            .warn(INITIAL_CLUSTER, " is invalid, and ignored: the stored member list is used");
        return Vec::new();
    }
    let mut entries = translation.parse(INITIAL_CLUSTER, parse_members).unwrap_or_default();
    // As in etcd, the flag's default value means a cluster of only this member, whatever its name.
    if entries == [("default".to_owned(), Url::http("localhost", PEER_PORT))] {
        entries.clear();
    }
    let mut members: Vec<(String, Url)> = Vec::new();
    for (member, url) in entries {
        if members.iter().any(|(known, _)| *known == member) {
            let remark = format!(": {url} is not used: only a member's first URL is dialled");
            translation.warn(INITIAL_CLUSTER, &remark);
        } else {
            members.push((member, url));
        }
    }
    members
}

/// Chooses this member's peer URL. Its `entry` in `--initial-cluster` is preferred, unless the
/// member has data and advertises other URLs, in which case the entry may be stale.
fn own_url(
    translation: &mut Translation,
    entry: Option<Url>,
    listen: &[Url],
    has_data: bool,
) -> Url {
    const ADVERTISE: &str = "initial-advertise-peer-urls";
    let advertised = translation.urls(ADVERTISE).unwrap_or_default();
    let advertised: Vec<Url> = advertised.into_iter().map(Url::dialable).collect();
    let entry = entry.filter(|url| !has_data || advertised.is_empty() || advertised.contains(url));
    // If no peer URL is advertised, use a listen URL. etcd would default to port 2380, but that
    // port may belong to another member.
    let served = listen.iter().find(|url| !url.is_loopback()).unwrap_or(&listen[0]);
    let own = entry.or(advertised.first().cloned()).unwrap_or_else(|| served.clone().dialable());
    if advertised.iter().any(|url| *url != own) {
        translation.warn(ADVERTISE, &format!(": only one peer URL is advertised, which is {own}"));
    }
    own
}

/// Gives the other members' URLs the same scheme as this member's URL, and drops duplicate
/// addresses.
fn without_stale_parts(others: Vec<(String, Url)>, own: &Url) -> Vec<(String, Url)> {
    let mut kept: Vec<(String, Url)> = Vec::new();
    for (name, mut url) in others {
        url.is_https = own.is_https;
        if url != *own && kept.iter().all(|(_, taken)| *taken != url) {
            kept.push((name, url));
        }
    }
    kept
}

fn parse_members(list: &str) -> Result<Vec<(String, Url)>, String> {
    let member = |entry: &str| {
        let (name, url) = entry.split_once('=').ok_or("name=URL for each member")?;
        Ok((name.trim().to_owned(), Url::parse(url)?.dialable()))
    };
    list.split(',').filter(|entry| !entry.trim().is_empty()).map(member).collect()
}
