//! A cluster's id and members, and their encoding in a backup and in etcd's database.

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::kv::LogPosition;

use super::reader::{Error, Reader, Source};
use super::{check, schema};

/// The key in the bucket `meta` under which a backup records its cluster. Use a new key if the
/// format of the value changes.
const ENTRY: &str = "raftNodeCluster1";

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Cluster {
    pub(crate) id: u64,
    /// The members, ordered by id.
    pub(crate) peers: Vec<Peer>,
    /// The ids of former members.
    #[serde(skip)]
    pub(crate) removed: Vec<u64>,
    /// Whether the peers use TLS. This comes from the configuration, and is not stored in a backup.
    #[serde(skip)]
    pub(crate) is_https: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Peer {
    pub(crate) id: u64,
    /// The member's name. Empty if the member has never run.
    pub(crate) name: String,
    /// The peer address, as `host:port`.
    pub(crate) address: String,
    pub(crate) is_learner: bool,
}

impl Cluster {
    /// Reads the cluster that a backup records, and the position of its last applied entry. Returns
    /// `None` if etcd or an earlier release wrote the backup.
    pub(crate) fn of_backup<S: Source + ?Sized>(
        source: &S,
    ) -> Result<Option<(Self, LogPosition)>, Error> {
        let reader = Reader::open(source)?;
        let buckets = reader.buckets()?;
        let mut last = LogPosition { term: 0, index: check::meta(&reader, &buckets)?.applied };
        // Ignore `ENTRY` in a backup written by etcd, where it is stale: etcd keeps the key when it
        // restores a raft-node backup, and copies it into its own backups.
        let is_of_etcd = buckets.contains_key(schema::MEMBERS.as_bytes());
        let Some(meta) = buckets.get(schema::META.as_bytes()).filter(|_| !is_of_etcd) else {
            return Ok(None);
        };
        let mut found = None;
        reader.walk(meta, &mut |name, value| {
            if name == ENTRY.as_bytes() {
                let cluster = serde_json::from_slice(&value);
                found =
                    Some(cluster.map_err(|_| Error::Content("the member list cannot be decoded"))?);
            } else if name == schema::TERM.as_bytes() {
                last.term = value.first_chunk().map_or(0, |term| u64::from_be_bytes(*term));
            }
            Ok(())
        })?;
        Ok(found.map(|cluster| (cluster, last)))
    }

    pub(crate) fn peer(&self, id: u64) -> Option<&Peer> {
        self.peers.iter().find(|peer| peer.id == id)
    }

    pub(crate) fn url(&self, peer: &Peer) -> String {
        format!("{}://{}", if self.is_https { "https" } else { "http" }, peer.address)
    }

    pub(crate) fn learners(&self) -> Vec<u64> {
        self.peers.iter().filter(|peer| peer.is_learner).map(|peer| peer.id).collect()
    }

    pub(crate) fn voters(&self) -> Vec<u64> {
        self.peers.iter().filter(|peer| !peer.is_learner).map(|peer| peer.id).collect()
    }

    /// Encodes `peer` in etcd's JSON format. Client URLs are omitted, because a member announces
    /// them whenever it starts.
    pub(crate) fn json(&self, peer: &Peer) -> Value {
        let Peer { id, name, is_learner, .. } = peer;
        json!({ "id": id, "name": name, "peerURLs": [self.url(peer)], "isLearner": is_learner })
    }

    pub(super) fn entry_of_backup(&self) -> (&'static str, Vec<u8>) {
        (ENTRY, serde_json::to_vec(self).expect("a cluster can always be encoded as JSON"))
    }

    pub(super) fn entry_of_roles(&self) -> (&'static str, Vec<u8>) {
        let (voters, learners) = (self.voters(), self.learners());
        let roles = json!({ "voters": voters, "learners": learners, "auto_leave": false });
        (schema::ROLES_IN_RAFT, roles.to_string().into_bytes())
    }

    /// The buckets that etcd's own database has in addition to those of a backup. The bucket
    /// `cluster` is left empty, so that the first etcd leader records its own version there.
    pub(crate) fn buckets(&self) -> Vec<(&'static str, schema::Entries)> {
        let row = |id: u64, value: String| (format!("{id:x}").into_bytes(), value.into_bytes());
        let members = self.peers.iter().map(|peer| row(peer.id, self.json(peer).to_string()));
        let removed = self.removed.iter().map(|id| row(*id, "removed".to_owned()));
        let mut buckets: Vec<(_, schema::Entries)> = vec![
            (schema::ALARMS, Vec::new()),
            (schema::CLUSTER, Vec::new()),
            (schema::MEMBERS, members.collect()),
            (schema::REMOVED_MEMBERS, removed.collect()),
        ];
        for (_, entries) in &mut buckets {
            entries.sort_unstable();
        }
        buckets
    }
}
