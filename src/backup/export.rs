//! Writes a store as etcd's database file, while writes and compactions continue.

use std::ops::RangeInclusive;

use bytes::Bytes;

use crate::kv::{KeyValueRef, LeaseState, LiveScan, SnapshotError, Store};

use super::cluster::Cluster;
use super::page::{self, BUCKET_ELEMENT, Meta, PAGE_BYTES};
use super::schema;
use super::tree::{Pages, Tree};

/// The number of pages before the keys: two meta pages and the freelist.
const PAGES_IN_FRONT: u64 = 3;
const FREELIST_PAGE: u64 = 2;
/// The revision of a store before its first change.
const EMPTY_REVISION: i64 = 1;

/// Exports a store as a file, in steps.
#[derive(Debug)]
pub struct Export {
    /// The scan over all keys as of the oldest exported revision.
    scan: LiveScan,
    /// The revisions whose changes are exported after `scan` has exported the initial state of the
    /// keys.
    history: RangeInclusive<i64>,
    /// The revisions in `history` that the export's current pass over the store has not written
    /// yet.
    history_left: RangeInclusive<i64>,
    /// The compaction revision to record in the file. It is recorded only if it is positive.
    compacted: i64,
    /// The leases, ordered by id as in the file.
    leases: Vec<LeaseState>,
    /// The progress of writing the leases. `None` until the export's current pass over the store
    /// has written all keys.
    tail: Option<Tail>,
    /// The buckets for users and roles.
    auth: [(&'static str, schema::Entries); 3],
    index: u64,
    term: u64,
    /// Additional entries for the bucket `meta`.
    more_meta: Vec<(&'static str, Vec<u8>)>,
    more_buckets: Vec<(&'static str, schema::Entries)>,
    keys: Tree,
    /// The revision of the last row of `keys`, or `EMPTY_REVISION` if there is no row yet.
    last_row: i64,
    pages: Pages,
    stage: Stage,
}

#[derive(Debug)]
struct Tail {
    /// The root page of the keys.
    keys: u64,
    leases: Tree,
    leases_done: usize,
}

#[derive(Debug)]
enum Stage {
    /// The export's first pass over the store. It only counts pages, to compute the meta pages at
    /// the front of the file.
    Measure,
    Write(Meta),
    Done(Meta),
}

impl Export {
    /// Begins to export the current revision of `store`. `index` and `term` are those of the last
    /// applied entry.
    pub fn new(store: &Store, index: u64, term: u64) -> Self {
        let mut leases = Vec::with_capacity(store.lease_count());
        leases.extend(store.leases());
        leases.sort_unstable_by_key(|lease| lease.id.0.to_be_bytes());
        let history = store.revision() + 1..=store.revision();
        Self {
            scan: LiveScan::with_last_deletions(store),
            history_left: history.clone(),
            history,
            compacted: store.revision(),
            leases,
            tail: None,
            auth: schema::auth(store.auth()),
            index,
            term,
            more_meta: Vec::new(),
            more_buckets: Vec::new(),
            keys: Tree::default(),
            last_row: EMPTY_REVISION,
            pages: Pages { next: PAGES_IN_FRONT, bytes: None },
            stage: Stage::Measure,
        }
    }

    /// Records `cluster` in the backup, under a `meta` key that etcd ignores.
    pub(crate) fn naming(self, cluster: &Cluster) -> Self {
        Self { more_meta: vec![cluster.entry_of_backup()], ..self }
    }

    /// Exports the database of an etcd member of `cluster`, including the history of `store`. The
    /// history must begin at the same revision on all members, because the outcome of a write can
    /// depend on a read at a past revision.
    pub(crate) fn for_member_of(self, cluster: &Cluster, store: &Store) -> Self {
        let scan = LiveScan::oldest(store);
        let history = scan.revision() + 1..=store.revision();
        Self {
            scan,
            history_left: history.clone(),
            history,
            compacted: store.compacted_revision(),
            more_meta: vec![cluster.entry_of_roles()],
            more_buckets: cluster.buckets(),
            ..self
        }
    }

    /// The length of the file, once it is known.
    pub fn total_bytes(&self) -> Option<u64> {
        match &self.stage {
            Stage::Measure => None,
            Stage::Write(meta) | Stage::Done(meta) => Some(meta.end * PAGE_BYTES as u64),
        }
    }

    /// Reads up to `keys_max` more keys of `store`, and returns the next part of the file, which
    /// may be empty. Returns `None` when the file is complete.
    ///
    /// # Errors
    ///
    /// If a snapshot from another member has replaced the store, or the history was freed.
    pub fn step(&mut self, store: &Store, keys_max: usize) -> Result<Option<Bytes>, SnapshotError> {
        if matches!(self.stage, Stage::Done(_)) {
            return Ok(None);
        }
        let scanned = self.step_keys(store, keys_max)?;
        let end = if scanned { self.step_tail(keys_max.max(1)) } else { None };
        match (&self.stage, end) {
            (Stage::Measure, Some(meta)) => {
                self.scan.rewind();
                self.history_left = self.history.clone();
                self.pages = Pages { next: PAGES_IN_FRONT, bytes: Some(front(&meta)) };
                self.stage = Stage::Write(meta);
                return Ok(Some(Bytes::new()));
            }
            (Stage::Write(meta), Some(end)) => {
                assert_eq!(*meta, end, "both passes must produce the same page layout");
                self.stage = Stage::Done(end);
            }
            (Stage::Measure | Stage::Write(_), None) => {}
            (Stage::Done(_), _) => unreachable!("`step` returns early once the export is done"),
        }
        let Some(bytes) = &mut self.pages.bytes else { return Ok(Some(Bytes::new())) };
        // Preallocate the next part, which will have a similar length, to avoid reallocations.
        let next = Vec::with_capacity(bytes.len() + bytes.len() / 8);
        Ok(Some(std::mem::replace(bytes, next).into()))
    }

    /// Writes up to `keys_max` more keys, or one revision of the history. Returns true when all
    /// keys and revisions have been written.
    fn step_keys(&mut self, store: &Store, keys_max: usize) -> Result<bool, SnapshotError> {
        let Self { scan, history_left, keys, last_row, pages, .. } = self;
        let mut write = |sub, kv: KeyValueRef<'_>| {
            *last_row = kv.mod_revision;
            if kv.version == 0 {
                let key_only = KeyValueRef { key: kv.key, ..KeyValueRef::default() };
                keys.push(&schema::deletion(*last_row, sub), &schema::Change(key_only), 0, pages);
            } else {
                keys.push(&schema::revision(*last_row, sub), &schema::Change(kv), 0, pages);
            }
        };
        if !scan.step(store, keys_max, &mut write)? {
            return Ok(false);
        }
        let Some(main) = history_left.next() else { return Ok(true) };
        (0..).zip(scan.changes(store, main)?).for_each(|(sub, kv)| write(sub, kv.by_reference()));
        Ok(false)
    }

    /// Writes up to `leases_max` more leases. After the last lease, writes the rest of the file and
    /// returns the content of its meta page.
    fn step_tail(&mut self, leases_max: usize) -> Option<Meta> {
        let mut tail = self.tail.take().unwrap_or_else(|| Tail {
            keys: self.finish_keys(),
            leases: Tree::default(),
            leases_done: 0,
        });
        for lease in self.leases.iter().skip(tail.leases_done).take(leases_max) {
            tail.leases.push(&lease.id.0.to_be_bytes(), &schema::lease(*lease), 0, &mut self.pages);
            tail.leases_done += 1;
        }
        if tail.leases_done < self.leases.len() {
            self.tail = Some(tail);
            return None;
        }
        let leases = tail.leases.finish(&mut self.pages);
        Some(self.finish(tail.keys, leases))
    }

    /// Completes the tree of keys, and returns its root page.
    fn finish_keys(&mut self) -> u64 {
        let (pages, revision) = (&mut self.pages, *self.history.end());
        // Add a marker row if no key has the store's revision: `etcdutl` takes the revision of a
        // file from its last row.
        if std::mem::replace(&mut self.last_row, EMPTY_REVISION) < revision {
            self.keys.push(&schema::deletion(revision, 0), &Vec::new(), 0, pages);
        }
        std::mem::take(&mut self.keys).finish(pages)
    }

    /// Writes the remaining buckets and the root bucket. `keys` and `leases` are the root pages of
    /// the two buckets that are already written.
    fn finish(&mut self, keys: u64, leases: u64) -> Meta {
        let pages = &mut self.pages;
        let mut meta_bucket = Tree::default();
        let mut entries = schema::meta(self.compacted, self.index, self.term);
        entries.extend_from_slice(&self.more_meta);
        entries.sort_unstable();
        for (name, value) in entries {
            meta_bucket.push(name.as_bytes(), &value, 0, pages);
        }
        let meta_bucket = meta_bucket.finish(pages);
        let mut buckets =
            vec![(schema::KEYS, keys), (schema::LEASES, leases), (schema::META, meta_bucket)];
        for (name, entries) in self.auth.iter().chain(&self.more_buckets) {
            let mut bucket = Tree::default();
            for (key, value) in entries {
                bucket.push(key, value, 0, pages);
            }
            buckets.push((*name, bucket.finish(pages)));
        }
        buckets.sort_unstable();
        let mut root = Tree::default();
        for (name, page) in buckets {
            // A bucket's value is its root page and its sequence number, which is unused.
            let bucket = [page.to_le_bytes(), 0_u64.to_le_bytes()].concat();
            root.push(name.as_bytes(), &bucket, BUCKET_ELEMENT, pages);
        }
        let root = root.finish(pages);
        let page_bytes = u32::try_from(PAGE_BYTES).expect("a constant");
        Meta { page_bytes, root, freelist: FREELIST_PAGE, end: pages.next, transaction: 1 }
    }
}

/// Encodes the pages before the keys: both meta pages and an empty freelist.
fn front(meta: &Meta) -> Vec<u8> {
    let mut out = Vec::new();
    page::meta(&mut out, 0, &Meta { transaction: 0, ..*meta });
    page::meta(&mut out, 1, meta);
    let from = out.len();
    page::header(&mut out, FREELIST_PAGE, page::FREELIST, 0, 0);
    page::fill(&mut out, from);
    out
}
