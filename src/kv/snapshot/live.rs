//! Builds a store snapshot from individual keys, to import data from other sources.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;

use crate::kv::auth::Auth;
use crate::kv::command::codec::put_u64;
use crate::kv::read::hash::Hasher;
use crate::kv::snapshot;
use crate::kv::store::revision::Revision;
use crate::kv::types::{LeaseId, LeaseState};

use super::foreign::{ForeignVersions, Retained};
use super::sections::{self, Section};

/// A snapshot built from individual keys. It yields chunks for
/// [`SnapshotLoader`](crate::kv::SnapshotLoader).
#[derive(Debug)]
pub(crate) struct LiveSnapshot {
    head: Option<Vec<u8>>,
    keys: Retained,
    sections: VecDeque<Section>,
    hasher: Hasher,
    versions: u64,
    done: bool,
}

impl LiveSnapshot {
    /// A snapshot at `revision` with the history after `compacted`, and with these leases, users
    /// and roles. A key whose lease is not in `leases` is kept without a lease.
    pub(crate) fn new(
        revision: i64,
        compacted: i64,
        versions: ForeignVersions,
        leases: &BTreeMap<LeaseId, LeaseState>,
        auth: &Auth,
    ) -> Self {
        let keys = versions.retained(compacted, leases.keys().copied().collect());
        let is_compacted = compacted > Revision::EMPTY_MAIN;
        let compacted = if is_compacted { compacted } else { Revision::NEVER_COMPACTED };
        let leases = sections::leases(leases.values().copied());
        let sections = [leases].into_iter().chain(sections::auth(auth)).collect();
        Self::of(revision, compacted, keys, sections)
    }

    pub(super) fn of(
        revision: i64,
        compacted: i64,
        keys: Retained,
        sections: VecDeque<Section>,
    ) -> Self {
        Self {
            head: Some(snapshot::head(revision, compacted)),
            keys,
            sections,
            hasher: Hasher::default(),
            versions: 0,
            done: false,
        }
    }

    /// The next chunk, or none after the last. It exceeds `bytes_max` only slightly, unless a
    /// single key is larger.
    pub(crate) fn next_chunk(&mut self, bytes_max: usize) -> Option<Bytes> {
        if let Some(head) = self.head.take() {
            return Some(head.into());
        }
        let mut out = Vec::new();
        while out.len() < bytes_max
            && let Some(version) = self.keys.next()
        {
            if out.is_empty() {
                out.push(snapshot::VERSIONS);
            }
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
