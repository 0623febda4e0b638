//! Writes an etcd data directory. It looks like that of a member that has received a snapshot and
//! some later entries, a state from which every etcd since 3.4 can start (ADR 49).

use std::fs::{DirBuilder, File, OpenOptions};
use std::io::{self, BufWriter, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::Path;

use prost::Message;
use serde_json::{Map, Value, json};

use crate::kv::Store;
use crate::os::durable::sync_parent;

use super::messages::{
    ConfState, EtcdRecord, HardState, Owner, SnapshotContent, SnapshotFile, SnapshotMark,
    SnapshotMeta,
};
use super::tail::Tail;
use super::{Paths, Position, wal};
use crate::backup::cluster::Cluster;
use crate::backup::export::Export;

const KEYS_PER_STEP: usize = 1000;
const FIRST_SEGMENT: &str = "0000000000000000-0000000000000000.wal";

/// The content of an etcd data directory that a revert is about to write.
#[derive(Debug)]
pub(crate) struct NewDirectory {
    /// The members as of `committed`.
    pub(crate) cluster: Cluster,
    pub(crate) member_id: u64,
    pub(crate) committed: Position,
    pub(crate) term: u64,
    /// The id that the member voted for in `term`, or 0 if it has not voted.
    pub(crate) vote: u64,
    pub(crate) tail: Tail,
    /// The members as the files list them.
    listed: Cluster,
    database: Export,
}

impl NewDirectory {
    /// Captures the state of `store`, which must have applied the entries up to `committed`. The
    /// store may apply later entries before the files are written.
    pub(crate) fn new(
        cluster: Cluster,
        member_id: u64,
        committed: Position,
        store: &Store,
    ) -> Self {
        let database =
            Export::new(store, committed.index, committed.term).for_member_of(&cluster, store);
        let term = committed.term;
        let (listed, tail) = (cluster.clone(), Tail::default());
        Self { cluster, member_id, committed, term, vote: 0, tail, listed, database }
    }

    /// The directory of a member that must not lead until a leader's snapshot has replaced `store`.
    ///
    /// Its log ends at the first entry, and lists the member as a learner. etcd's learners vote but
    /// never campaign, and the snapshot brings the real roles. It is the only learner there,
    /// because etcd limits their number.
    pub(crate) fn awaiting_snapshot(cluster: Cluster, member_id: u64, store: &Store) -> Self {
        let mut listed = cluster.clone();
        for peer in &mut listed.peers {
            peer.is_learner = peer.id == member_id;
        }
        Self { cluster, ..Self::new(listed, member_id, Position { term: 1, index: 1 }, store) }
    }

    /// The last entry of the log.
    pub(crate) fn last(&self) -> Position {
        let position =
            |entry: &super::messages::Entry| Position { term: entry.term, index: entry.index };
        self.tail.entries.last().map_or(self.committed, position)
    }

    /// Creates and syncs the files, with the same file permissions as etcd.
    pub(crate) fn write(&mut self, store: &Store, paths: &Paths) -> io::Result<()> {
        for folder in [&paths.snap, &paths.wal] {
            DirBuilder::new().recursive(true).mode(0o700).create(folder)?;
        }
        create(&paths.snap.join("db"), |file| {
            while let Some(part) =
                self.database.step(store, KEYS_PER_STEP).map_err(io::Error::other)?
            {
                file.write_all(&part)?;
            }
            Ok(())
        })?;
        let Position { term, index } = self.committed;
        let snapshot = paths.snap.join(format!("{term:016x}-{index:016x}.snap"));
        create(&snapshot, |file| file.write_all(&self.snapshot()))?;
        create(&paths.wal.join(FIRST_SEGMENT), |file| wal::write_segment(file, self.records()))
    }

    fn roles(&self) -> ConfState {
        let (voters, learners) = (self.listed.voters(), self.listed.learners());
        ConfState { voters, learners, auto_leave: false }
    }

    fn snapshot(&self) -> Vec<u8> {
        let Position { term, index } = self.committed;
        let meta = SnapshotMeta { members: self.roles(), index, term };
        let v2_store = v2_store(&self.listed).to_string().into();
        let data = SnapshotContent { v2_store, meta }.encode_to_vec();
        SnapshotFile { crc: crc32c::crc32c(&data), data: data.into() }.encode_to_vec()
    }

    fn records(&self) -> impl Iterator<Item = (i64, Vec<u8>)> {
        let Position { term, index } = self.committed;
        let owner = Owner { member_id: self.member_id, cluster_id: self.cluster.id };
        let mark = SnapshotMark { index, term, members: Some(self.roles()) };
        let state = HardState { term: self.term, vote: self.vote, commit: index };
        let head = [
            (EtcdRecord::OWNER, owner.encode_to_vec()),
            // Every etcd log begins with an empty snapshot record.
            (EtcdRecord::SNAPSHOT, SnapshotMark::default().encode_to_vec()),
            (EtcdRecord::SNAPSHOT, mark.encode_to_vec()),
        ];
        let entries =
            self.tail.entries.iter().map(|entry| (EtcdRecord::ENTRY, entry.encode_to_vec()));
        head.into_iter().chain(entries).chain([(EtcdRecord::HARD_STATE, state.encode_to_vec())])
    }
}

fn create(
    path: &Path,
    content: impl FnOnce(&mut BufWriter<File>) -> io::Result<()>,
) -> io::Result<()> {
    let file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(path)?;
    let mut file = BufWriter::new(file);
    content(&mut file)?;
    file.into_inner()?.sync_all()?;
    sync_parent(path)
}

/// Builds the JSON tree of the v2 store, in which etcd 3.5 and earlier keep the member list.
fn v2_store(cluster: &Cluster) -> Value {
    let members = cluster.peers.iter().map(|peer| {
        let path = format!("/0/members/{:x}", peer.id);
        let raft = json!({ "peerURLs": [cluster.url(peer)], "isLearner": peer.is_learner });
        let name = json!({ "name": peer.name });
        let files = [("raftAttributes", raft), ("attributes", name)]
            .map(|(name, value)| file(&format!("{path}/{name}"), &value.to_string()));
        folder(&path, files)
    });
    let removed = cluster.removed.iter().map(|id| file(&format!("/0/removed_members/{id:x}"), ""));
    let lists = [folder("/0/members", members), folder("/0/removed_members", removed)];
    let (_, root) = folder("/", [folder("/0", lists), folder("/1", [])]);
    json!({ "Root": root, "CurrentIndex": 1, "CurrentVersion": 2 })
}

/// A node of the v2 store: its name within its parent, and its JSON value.
type Node = (String, Value);

fn file(path: &str, value: &str) -> Node {
    let name = path.rsplit('/').next().unwrap_or_default();
    (name.to_owned(), json!({ "Path": path, "Value": value }))
}

fn folder(path: &str, children: impl IntoIterator<Item = Node>) -> Node {
    let (name, mut node) = file(path, "");
    node["Children"] = Map::from_iter(children).into();
    (name, node)
}
