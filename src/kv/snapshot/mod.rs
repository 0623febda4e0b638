//! Exports the whole store as a snapshot, and loads it again.
//!
//! A cursor pins a revision and exports the history up to it in chunks, while writes and
//! compactions continue. The content depends on that state alone. It does not depend on the member,
//! on the progress of physical compaction, or on later writes. So two members make the same
//! snapshot of the same state, apart from the chunk boundaries.
//!
//! A chunk has one byte for its kind, followed by:
//!
//! - head (1), the first: format version, revision, compacted revision;
//! - versions (2), ordered by key and then by age: each `create`, `version`, `lease`, revision
//!   (`main`, `sub`), key and value, to the end of the chunk;
//! - sections (from 10 on), ordered by kind: tables besides the keys (see [`sections`]);
//! - tail (3), the last: the number of versions, and the [hash](super::read::hash) of them and of
//!   the sections.
//!
//! Files, transfers and their checksums, and the log index to which the state belongs, are handled
//! by `storage` and `transport`.

pub(super) mod bump;
pub(crate) mod error;
pub(crate) mod foreign;
pub(crate) mod live;
pub(crate) mod sections;

use std::collections::VecDeque;
use std::ops::Bound;

use bytes::Bytes;

use crate::testpoints::{Mark, mark, mutate};

use super::command::codec::{DecodeError, Reader, put_bytes, put_i64, put_u64};
use super::read::hash::Hasher;
use super::store::Store;
use super::store::key::Key;
use super::store::key_index::{Builder, Fields, KeyVersions, Version};
use super::store::pins::Pin;
use super::store::revision::Revision;
use super::store::revision_log::RevisionLog;

use error::SnapshotError;
use sections::{Section, Tables};

/// The only version of the format so far.
const FORMAT: u8 = 1;

const HEAD: u8 = 1;
pub(super) const VERSIONS: u8 = 2;
pub(super) const TAIL: u8 = 3;

/// Exports a snapshot in chunks.
#[derive(Debug)]
pub struct SnapshotCursor {
    revision: i64,
    compacted: i64,
    /// Pins the history from `compacted` on.
    pin: Pin,
    sections: VecDeque<Section>,
    stage: Stage,
    versions: u64,
    hasher: Hasher,
}

#[derive(Debug)]
enum Stage {
    Head,
    /// Exports the versions after the given key and revision, or from the start if `None`.
    Versions(Option<(Key, Revision)>),
    Sections,
    Tail,
    Done,
}

impl SnapshotCursor {
    /// Begins a snapshot of `store` as it is now.
    pub fn new(store: &Store) -> Self {
        Self {
            revision: store.revision,
            compacted: store.compacted,
            pin: store.pins.pin(store.compacted),
            sections: sections::written(store),
            stage: Stage::Head,
            versions: 0,
            hasher: Hasher::default(),
        }
    }

    /// The revision of the snapshot.
    pub fn revision(&self) -> i64 {
        self.revision
    }

    /// The next chunk, or none after the last. It exceeds `bytes_max` only slightly, unless a
    /// single version is larger.
    pub fn next_chunk(
        &mut self,
        store: &Store,
        bytes_max: usize,
    ) -> Result<Option<Bytes>, SnapshotError> {
        self.pin.check(&store.pins).inspect_err(|_| mark(Mark::ExportAbandoned))?;
        if matches!(self.stage, Stage::Head) {
            self.stage = Stage::Versions(None);
            return Ok(Some(head(self.revision, self.compacted).into()));
        }
        let mut out = Vec::with_capacity(64);
        if let Stage::Versions(after) = &mut self.stage {
            let after = after.take();
            out.reserve_exact(bytes_max.min(1 << 20) + 1024);
            out.push(VERSIONS);
            let last = self.fill(store, after.as_ref(), &mut out, bytes_max);
            self.stage = last.map_or(Stage::Sections, |last| Stage::Versions(Some(last)));
            if out.len() > 1 {
                return Ok(Some(out.into()));
            }
            out.clear();
        }
        if matches!(self.stage, Stage::Sections) {
            while let Some(section) = self.sections.front_mut() {
                if section.take(&mut out, bytes_max) {
                    self.hasher.add_section(&out);
                    return Ok(Some(out.into()));
                }
                self.sections.pop_front();
            }
            self.stage = Stage::Tail;
        }
        if matches!(self.stage, Stage::Tail) {
            out.push(TAIL);
            put_u64(&mut out, self.versions);
            put_u64(&mut out, u64::from(self.hasher.clone().finish()));
            self.stage = Stage::Done;
            return Ok(Some(out.into()));
        }
        Ok(None)
    }

    /// Appends versions until `out` reaches `bytes_max`, and returns the position of the last
    /// version written. Returns `None` if no versions are left.
    fn fill(
        &mut self,
        store: &Store,
        after: Option<&(Key, Revision)>,
        out: &mut Vec<u8>,
        bytes_max: usize,
    ) -> Option<(Key, Revision)> {
        let begin = match after {
            Some((key, _)) => Bound::Included(key.as_slice()),
            None => Bound::Unbounded,
        };
        for (key, slot) in store.index.range((begin, Bound::Unbounded)) {
            let record = store.index.record(*slot);
            let written = after.filter(|(last, _)| last == key).map(|(_, at)| *at);
            for version in record.retained_after(written, self.compacted, self.revision) {
                put_version(out, version);
                self.versions += 1;
                self.hasher.add(version);
                if out.len() >= bytes_max {
                    return Some((key.clone(), version.revision()));
                }
            }
        }
        None
    }
}

/// Encodes the head, which is the first chunk of a snapshot.
pub(super) fn head(revision: i64, compacted: i64) -> Vec<u8> {
    let mut out = vec![HEAD, FORMAT];
    put_i64(&mut out, revision);
    put_i64(&mut out, compacted);
    out
}

pub(super) fn put_version(out: &mut Vec<u8>, version: &Version) {
    put_i64(out, version.create);
    put_i64(out, version.version);
    put_i64(out, version.lease);
    put_i64(out, version.main);
    put_u64(out, u64::from(version.sub));
    put_bytes(out, version.key());
    put_bytes(out, version.value());
}

/// Builds a store from the chunks of a snapshot. Never panics: chunks that do not form a valid
/// store cause an error.
#[derive(Debug, Default)]
pub struct SnapshotLoader {
    /// The revision and the compacted revision, once the head chunk is read.
    head: Option<(i64, i64)>,
    builder: Builder,
    /// The changes that are not compacted, each with the number of its record.
    changes: Vec<(Revision, u32)>,
    /// The keys that have a lease, each with the id of that lease.
    attached: Vec<(Key, i64)>,
    tables: Tables,
    versions: u64,
    size_bytes: u64,
    hasher: Hasher,
    done: bool,
}

impl SnapshotLoader {
    /// Creates an empty loader.
    pub fn new() -> Self {
        Self::default()
    }

    /// Adds the next chunk.
    pub fn chunk(&mut self, bytes: &Bytes) -> Result<(), SnapshotError> {
        let mut reader = Reader::new(bytes);
        let kind = reader.u8("chunk")?;
        if self.done {
            return Err(SnapshotError::Invalid("found more data after the final chunk"));
        }
        match (kind, self.head) {
            (HEAD, None) => self.head(reader),
            (VERSIONS, Some(_)) if self.tables.begun() => {
                Err(SnapshotError::Invalid("found key versions after the end of the key data"))
            }
            (VERSIONS, Some((revision, compacted))) => {
                while !reader.is_empty() {
                    self.version(&mut reader, revision, compacted)?;
                }
                Ok(())
            }
            (TAIL, Some(_)) => self.tail(reader),
            (HEAD, Some(_)) => Err(SnapshotError::Invalid("found a second header chunk")),
            (VERSIONS | TAIL, None) => Err(SnapshotError::Invalid("the header chunk is missing")),
            (kind, None) => Err(DecodeError::Kind { what: "chunk", kind }.into()),
            (kind, Some(_)) => {
                self.hasher.add_section(bytes);
                self.tables.read(kind, reader)
            }
        }
    }

    /// The size of the versions loaded so far, as the quota counts it.
    pub(crate) fn size_bytes(&self) -> u64 {
        self.size_bytes
    }

    /// Frees the key versions loaded so far, for a caller that only validates the snapshot. The
    /// last version is kept, because it is needed to validate the next. After this call, the store
    /// returned by [`finish`](Self::finish) must not be used.
    pub(crate) fn discard_versions(&mut self) {
        let built = std::mem::take(&mut self.builder);
        if let Some(last) = built.last().map(KeyVersions::head) {
            let (create, version, lease) = (last.create, last.version, last.lease);
            let fields = Fields { at: last.revision(), create, version, lease };
            self.builder.push(last.key(), last.value(), &fields);
        }
    }

    /// The store, after all chunks were added.
    pub fn finish(mut self) -> Result<Store, SnapshotError> {
        let Some((revision, compacted)) = self.head.filter(|_| self.done) else {
            return Err(SnapshotError::Invalid("truncated: the final chunk is missing"));
        };
        // The list of changes starts at the compacted revision, or at revision 2 (the first write)
        // if that is later.
        let first = compacted.max(Revision::EMPTY_MAIN + 1);
        self.changes.sort_unstable();
        let changes = RevisionLog::restore(first, revision, self.changes.into_iter());
        let mut store = Store::new();
        store.changes = changes.ok_or(SnapshotError::Invalid("changes are missing"))?;
        store.index = self.builder.finish();
        store.revision = revision;
        store.compacted = compacted;
        self.tables.finish(&mut store, &self.attached)?;
        mutate!(ImportForgetsCompaction => store.compacted = Revision::NEVER_COMPACTED);
        mutate!(RevisionByKeys => {
            let all = (Bound::Unbounded, Bound::Unbounded);
            let heads = store.index.range(all).map(|(_, slot)| store.index.record(*slot).head());
            let left = heads.filter(|head| !head.is_tombstone()).map(|head| head.revision().main);
            store.revision = left.max().unwrap_or(Revision::EMPTY_MAIN);
        });
        Ok(store)
    }

    fn head(&mut self, mut reader: Reader<'_>) -> Result<(), SnapshotError> {
        let format = reader.u8("format")?;
        if format != FORMAT {
            return Err(DecodeError::Version(format).into());
        }
        let (revision, compacted) = (reader.i64("revision")?, reader.i64("compacted revision")?);
        reader.end()?;
        let is_valid = revision >= Revision::EMPTY_MAIN
            && (Revision::NEVER_COMPACTED..=revision).contains(&compacted)
            && revision < i64::MAX;
        if !is_valid {
            return Err(SnapshotError::Invalid("invalid revisions"));
        }
        self.head = Some((revision, compacted));
        Ok(())
    }

    fn version(
        &mut self,
        reader: &mut Reader<'_>,
        revision: i64,
        compacted: i64,
    ) -> Result<(), SnapshotError> {
        let (create, version) = (reader.i64("creation")?, reader.i64("version")?);
        let lease = reader.i64("lease")?;
        let at = Revision { main: reader.i64("revision")?, sub: reader.u32("revision")? };
        let (key, value) = (reader.slice("key")?, reader.slice("value")?);
        let has_valid_revision =
            at.main > Revision::EMPTY_MAIN && at.main <= revision && at.sub < u32::MAX;
        let has_valid_fields = if version == 0 {
            create == 0 && lease == 0 && value.is_empty() && at.main >= compacted
        } else {
            version > 0 && create > Revision::EMPTY_MAIN && create <= at.main
        };
        if key.is_empty() || !has_valid_revision || !has_valid_fields {
            return Err(SnapshotError::Invalid("invalid version"));
        }
        let fields = Fields { at, create, version, lease };
        let number = self.builder.push(key, value, &fields);
        let number = number.ok_or(SnapshotError::Invalid("the key versions are out of order"))?;
        let record = self.builder.last().expect("a version was just added");
        // A key may have at most one version at or before the compacted revision.
        if record.retained(compacted, compacted).count() != record.upto(compacted) {
            return Err(SnapshotError::Invalid(
                "a key has versions that compaction should have removed",
            ));
        }
        if at.main >= compacted {
            self.changes.push((at, number));
        }
        // A key is attached only to the lease of its newest version, so drop an older attachment.
        if self.attached.last().is_some_and(|(last, _)| last.as_slice() == key) {
            self.attached.pop();
        }
        if lease != 0 {
            self.attached.push((Key::new(key), lease));
        }
        self.versions += 1;
        self.size_bytes += Store::version_bytes(key, value, lease != 0);
        self.hasher.add(record.head());
        Ok(())
    }

    fn tail(&mut self, mut reader: Reader<'_>) -> Result<(), SnapshotError> {
        let expected = (reader.u64("count")?, reader.u32("hash")?);
        reader.end()?;
        let (versions, hash) = (self.versions, self.hasher.clone().finish());
        if (versions, hash) != expected {
            return Err(SnapshotError::Mismatch { versions, hash });
        }
        self.done = true;
        Ok(())
    }
}
