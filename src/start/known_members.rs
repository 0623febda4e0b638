//! The member list that a member started as `raft-node etcd` saves for its next start.
//!
//! etcd reads its `--initial-*` flags only once, so deployments drop them or let them go stale. The
//! Raft log is no substitute for those flags: it lacks the addresses of the initial members until
//! the membership changes, and a member whose log is damaged still has to find its cluster.

use std::collections::BTreeMap;
use std::num::NonZeroU64;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};
use tracing::warn;

use crate::config::{Config, Peer};
use crate::raft::{Configuration, NodeId};

use super::file_system::FileSystem;
use super::identity::{Bootstrap, Identity, is_launched, non_zero};
use super::json_file;

const VERSION: u32 = 1;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KnownMembers {
    version: u32,
    /// The cluster id derived from the initial settings ([`Identity::plain_cluster_id`]). `None` if
    /// this member joined later.
    founded: Option<u64>,
    /// The peer addresses, this member's included.
    pub(crate) members: BTreeMap<NonZeroU64, String>,
}

fn path(config: &Config) -> PathBuf {
    config.data_dir.join("members")
}

impl KnownMembers {
    /// Builds the member list to save. Only `raft-node etcd` saves one, so other members get
    /// `None`. `membership` comes from the log, and is empty in a node that has just joined.
    pub(super) fn of(
        identity: &Identity,
        cluster: &Bootstrap,
        membership: &Configuration,
    ) -> Option<Self> {
        let mut addresses: BTreeMap<NodeId, String> = cluster.peers.iter().cloned().collect();
        addresses.retain(|id, _| membership.voters.is_empty() || membership.is_member(*id));
        addresses.insert(identity.node_id(), identity.address.to_string());
        addresses.extend(membership.addresses.clone());
        identity.is_launched.then(|| Self {
            version: VERSION,
            founded: (!identity.peers.is_empty()).then_some(identity.plain_cluster_id),
            members: addresses.into_iter().map(|(id, at)| (non_zero(id), at)).collect(),
        })
    }

    pub(crate) fn read(fs: &impl FileSystem, config: &Config) -> Option<Self> {
        let read = is_launched(config).then(|| json_file::read::<Self>(fs, &path(config)))?;
        let known = read.inspect_err(|error| {
            warn!(
                file = %path(config).display(),
                %error,
                "could not read the saved member list; using the members in the flags instead"
            );
        });
        known.ok()?.filter(|known| known.version == VERSION)
    }

    pub(super) fn write(&self, fs: &impl FileSystem, config: &Config) {
        if let Err(error) = json_file::write(fs, &path(config), self) {
            warn!(
                file = %path(config).display(),
                %error,
                "could not save the member list; keep --initial-cluster set for the next start"
            );
        }
    }

    /// Merges the saved member list into the identity from the `flags`. Saved addresses win.
    pub(super) fn correct(&self, config: &Config, flags: Identity, has_data: bool) -> Identity {
        let lists_others = flags.peers.len() > 1;
        // Ignore the saved list if the member has no data and the flags list other members. The
        // operator can then still correct a wrong list through the flags.
        let Some(own) = self.members.get(&flags.id).filter(|_| has_data || !lists_others) else {
            return flags;
        };
        let parse =
            |(id, addr): (&NonZeroU64, &String)| Some(Peer { id: *id, addr: addr.parse().ok()? });
        let members: Vec<Peer> = self.members.iter().filter_map(parse).collect();
        let others =
            members.iter().filter(|peer| peer.id != flags.id).map(|peer| peer.addr.clone());
        let contacts = others.chain(flags.others.iter().cloned()).collect();
        let founded = self.founded.filter(|_| members.len() > 1);
        let mut peers = flags.peers;
        if founded.is_some() {
            peers.retain(|peer| !self.members.contains_key(&peer.id));
            peers.extend(members);
            peers.sort();
        }
        Identity {
            // If the flags list other members, derive the cluster id from the flags, not from the
            // saved list. Example: member 3 loses its disk, so it has only the flags. Members 1 and
            // 2 must derive the same id to recognise member 3.
            plain_cluster_id: founded.filter(|_| !lists_others).unwrap_or(flags.plain_cluster_id),
            imported: flags.imported,
            ..Identity::new(config, flags.id.into(), peers, contacts).known_at(config, own)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::member_id;
    use crate::net::address::HostPort;

    /// The settings of the member `a`, with a list of `name=address`.
    fn config(list: &str) -> Config {
        let entries = list.split(',').map(|entry| entry.split_once('=').unwrap());
        let peers: Vec<_> = entries.map(|(name, at)| format!("{}={at}", member_id(name))).collect();
        let launched = [("RAFT_NODE_ID", "auto"), ("RAFT_ETCD_DATA_DIR", "/no/etcd")];
        let peers = peers.join(",");
        let listed = [("RAFT_NODE_NAME", "a"), ("RAFT_PEERS", peers.as_str())];
        Config::from_pairs(launched.into_iter().chain(listed)).unwrap()
    }

    #[test]
    fn saved_member_list_overrides_the_flags_when_the_member_has_data() {
        let first = config("a=a:1,b=b:1,c=c:1");
        let members = first.peers.iter().map(|peer| (peer.id, peer.addr.to_string())).collect();
        let known = KnownMembers { version: VERSION, founded: Some(7), members };
        for (list, has_data, expected, is_recalled_id) in [
            ("a=127.0.0.1:1", true, "a=a:1,b=b:1,c=c:1", true),
            ("a=127.0.0.1:1", false, "a=a:1,b=b:1,c=c:1", true),
            ("a=a:1,b=b:2", true, "a=a:1,b=b:1,c=c:1", false),
            ("a=a:1,d=d:1", true, "a=a:1,b=b:1,c=c:1,d=d:1", false),
            ("a=a:1,b=b:2,c=c:1", false, "a=a:1,b=b:2,c=c:1", false),
        ] {
            let now = config(list);
            let identity = known.correct(&now, Identity::configured(&now), has_data);
            assert_eq!(identity.peers, config(expected).peers, "{list}");
            assert_eq!(identity.address.as_str(), "a:1", "{list}");
            assert_eq!(identity.plain_cluster_id == 7, is_recalled_id, "{list}");
        }
    }

    #[test]
    fn added_member_reads_peer_addresses_from_a_saved_member_list_of_version_1() {
        let text = r#"{"version": 1, "founded": null, "members": {"4": "b:1", "9": "a:1"}}"#;
        let known: KnownMembers = serde_json::from_str(text).unwrap();
        let (now, id) = (config("a=localhost:1"), NodeId::new(9).unwrap());
        let identity = known.correct(&now, Identity::added(&now, id), true);
        assert_eq!((identity.peers.len(), identity.address.as_str()), (0, "a:1"));
        assert_eq!(identity.others, ["b:1".parse::<HostPort>().unwrap()]);
    }
}
