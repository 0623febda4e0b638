//! Builds a snapshot of a store from single keys, for data from other sources.
//!
//! The snapshot has no history before its revision. Every revision of a store must contain a
//! change, but the last change at the snapshot's revision may have been a deletion, which leaves no
//! key. Then a deletion of a key that does not exist is added there.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;

use crate::kv::auth::Auth;
use crate::kv::command::codec::put_u64;
use crate::kv::read::hash::Hasher;
use crate::kv::snapshot;
use crate::kv::store::key_index::{Fields, Version};
use crate::kv::store::revision::Revision;
use crate::kv::types::{KeyValue, LeaseId, LeaseState};

use super::error::SnapshotError;
use super::sections::{self, Section};

/// The existing keys, each with the position of its last change within its revision.
pub type LiveKeys = BTreeMap<Bytes, (u32, KeyValue)>;

/// Exports such a snapshot in chunks, for [`SnapshotLoader`](crate::kv::SnapshotLoader).
#[derive(Debug)]
pub struct LiveSnapshot {
    head: Option<Vec<u8>>,
    keys: std::vec::IntoIter<(u32, KeyValue)>,
    sections: VecDeque<Section>,
    hasher: Hasher,
    versions: u64,
    scratch: Vec<u8>,
    done: bool,
}

impl LiveSnapshot {
    /// A snapshot at `revision` with these keys, leases, users and roles. A key whose lease is not
    /// in `leases` is not attached to any.
    ///
    /// # Errors
    ///
    /// [`SnapshotError::Invalid`] if the revision of a key is invalid.
    pub fn new(
        revision: i64,
        mut keys: LiveKeys,
        leases: &BTreeMap<LeaseId, LeaseState>,
        auth: &Auth,
    ) -> Result<Self, SnapshotError> {
        let written = revision > Revision::EMPTY_MAIN;
        for (_, kv) in keys.values_mut() {
            if kv.mod_revision > revision || kv.version < 1 {
                return Err(SnapshotError::Invalid("invalid version"));
            }
            if !leases.contains_key(&LeaseId(kv.lease)) {
                kv.lease = 0;
            }
        }
        if written && !keys.values().any(|(_, kv)| kv.mod_revision == revision) {
            let mut key = vec![0];
            while keys.contains_key(key.as_slice()) {
                key.push(0);
            }
            let gone = KeyValue { mod_revision: revision, ..KeyValue::default() };
            keys.insert(key.into(), (0, gone));
        }
        let compacted = if written { revision } else { Revision::NEVER_COMPACTED };
        let versions = keys.into_iter().map(|(key, (sub, kv))| (sub, KeyValue { key, ..kv }));
        Ok(Self::with_history(revision, compacted, versions.collect(), leases, auth))
    }

    /// A snapshot with the history after `compacted`. `versions` are ordered by key and then by
    /// age, each with its position within its revision. A deletion has version 0.
    pub(crate) fn with_history(
        revision: i64,
        compacted: i64,
        versions: Vec<(u32, KeyValue)>,
        leases: &BTreeMap<LeaseId, LeaseState>,
        auth: &Auth,
    ) -> Self {
        Self {
            head: Some(snapshot::head(revision, compacted)),
            keys: versions.into_iter(),
            sections: [sections::leases(leases.values().copied())]
                .into_iter()
                .chain(sections::auth(auth))
                .collect(),
            hasher: Hasher::default(),
            versions: 0,
            scratch: Vec::new(),
            done: false,
        }
    }

    /// The next chunk, or none after the last. It exceeds `bytes_max` only slightly, unless a
    /// single key is larger.
    pub fn next_chunk(&mut self, bytes_max: usize) -> Option<Bytes> {
        if let Some(head) = self.head.take() {
            return Some(head.into());
        }
        let mut out = Vec::new();
        while out.len() < bytes_max
            && let Some((sub, kv)) = self.keys.next()
        {
            if out.is_empty() {
                out.push(snapshot::VERSIONS);
            }
            let fields = Fields {
                at: Revision { main: kv.mod_revision, sub },
                create: kv.create_revision,
                version: kv.version,
                lease: kv.lease,
            };
            let version = Version::new(&kv.key, &kv.value, &fields, &mut self.scratch);
            snapshot::put_version(&mut out, &version);
            self.hasher.add(&version);
            self.versions += 1;
        }
        while out.is_empty()
            && let Some(section) = self.sections.front_mut()
        {
            if section.take(&mut out, bytes_max) {
                self.hasher.add_section(&out);
            } else {
                self.sections.pop_front();
            }
        }
        if out.is_empty() && !std::mem::replace(&mut self.done, true) {
            out.push(snapshot::TAIL);
            put_u64(&mut out, self.versions);
            put_u64(&mut out, u64::from(self.hasher.clone().finish()));
        }
        (!out.is_empty()).then(|| out.into())
    }
}
