//! A file `snap/*.snap`: the position of a snapshot, and etcd's v2 store, which lists the members.

use std::collections::BTreeMap;

use bytes::Bytes;
use prost::Message;
use serde::Deserialize;
use serde::de::IgnoredAny;

use super::Position;
use super::members::{Member, Membership};
use super::messages::{Attributes, ConfState, SnapshotContent, SnapshotFile, parse_id};

/// A decoded snapshot file. The default value means that there is no snapshot, and that the log
/// begins at index 0.
#[derive(Debug, Default)]
pub(super) struct Snapshot {
    pub(super) last: Position,
    /// The ids of Raft's voters and learners.
    pub(super) ids: ConfState,
    pub(super) v2_store: Bytes,
}

impl Snapshot {
    /// Verifies and decodes a snapshot file. Returns `None` if it is damaged.
    pub(super) fn parse(file: Bytes) -> Option<Self> {
        let SnapshotFile { crc, data } = SnapshotFile::decode(file).ok()?;
        (!data.is_empty() && crc == crc32c::crc32c(&data)).then(|| Self::unchecked(data))?
    }

    /// Decodes the content of a snapshot file without verifying its checksum.
    pub(super) fn unchecked(content: Bytes) -> Option<Self> {
        let SnapshotContent { v2_store, meta } = SnapshotContent::decode(content).ok()?;
        let last = Position { term: meta.term, index: meta.index };
        Some(Self { last, ids: meta.members, v2_store })
    }

    /// The members in the v2 store, or `None` if the store cannot be decoded.
    pub(super) fn membership(&self) -> Option<Membership> {
        let mut membership = Membership::default();
        if self.last.index == 0 {
            return Some(membership);
        }
        let store: Store = serde_json::from_slice(&self.v2_store).ok()?;
        let cluster = store.root.children?.cluster.children?;
        for (id, folder) in cluster.members.and_then(|all| all.children).unwrap_or_default() {
            let MemberFiles { raft_attributes, attributes } = folder.children?;
            let mut member: Member = serde_json::from_str(&raft_attributes.value).ok()?;
            member.id = parse_id(id.as_bytes())?;
            if let Some(attributes) = attributes {
                member.name = serde_json::from_str::<Attributes>(&attributes.value).ok()?.name;
            }
            membership.members.insert(member.id, member);
        }
        for id in cluster.removed_members.and_then(|all| all.children).unwrap_or_default().keys() {
            membership.removed.insert(parse_id(id.as_bytes())?);
        }
        Some(membership)
    }
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Store {
    root: Folder<Root>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Folder<T> {
    children: Option<T>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct File {
    value: String,
}

/// The root of the v2 store. Only folder `0` is decoded; folder `1` holds the clients' keys.
#[derive(Deserialize)]
struct Root {
    #[serde(rename = "0")]
    cluster: Folder<Cluster>,
}

/// The v2 store's folders of current and removed members. Their children are named by member id.
#[derive(Deserialize)]
#[allow(clippy::zero_sized_map_values, reason = "it is an object in JSON")]
struct Cluster {
    members: Option<Folder<BTreeMap<String, Folder<MemberFiles>>>>,
    removed_members: Option<Folder<BTreeMap<String, IgnoredAny>>>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct MemberFiles {
    raft_attributes: File,
    /// The v2 store entry that holds the member's name. `None` until the member has run.
    attributes: Option<File>,
}
