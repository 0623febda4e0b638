//! An in-memory model of the log, and helpers that build entries and snapshots for tests.

use bytes::Bytes;

use crate::raft::types::{
    Attributes, Configuration, DirectoryId, Entry, EntryId, HardState, Index, NodeId, Payload,
    Proposal, RequestId, SnapshotMeta, Term,
};
use crate::storage::{
    DataDir, Disk, Error, Identity, OpenedDataDir, Options, Record, SnapshotInfo, SnapshotStore,
};

pub(crate) fn node(id: u64) -> NodeId {
    NodeId::new(id).expect("above 0")
}

pub(crate) fn identity() -> Identity {
    Identity { cluster_id: 0x00c1_0057_e41d, node_id: node(1) }
}

pub(crate) fn members() -> Configuration {
    Configuration::of_voters([node(1), node(2), node(3)])
}

pub(crate) fn id(index: u64, term: u64) -> EntryId {
    EntryId { index: Index(index), term: Term(term) }
}

/// A command entry that member 2 proposed.
pub fn command(index: u64, term: u64, data: impl Into<Bytes>) -> Entry {
    let request = RequestId { origin: node(2), sequence: 1000 + index };
    Entry {
        id: id(index, term),
        payload: Payload::Command(Proposal { id: request, data: data.into() }),
    }
}

fn attributes(name: &str, client_addr: &str) -> Attributes {
    Attributes { name: name.to_owned(), client_addr: client_addr.to_owned() }
}

pub(crate) fn meta(index: u64, term: u64) -> SnapshotMeta {
    let config = Configuration {
        learners: [node(9)].into(),
        promoting: [(node(9), Some(node(1)))].into(),
        removed: [node(7), node(8)].into(),
        removed_upto: 6,
        addresses: [(node(1), "one:5001".to_owned()), (node(9), String::new())].into(),
        attributes: [(node(1), attributes("one", "one:2379")), (node(9), attributes("", ""))]
            .into(),
        // Include directory ids only at odd indexes, to cover both configuration encodings.
        directories: (index % 2 == 1)
            .then_some((node(2), DirectoryId(u64::MAX)))
            .into_iter()
            .collect(),
        request: Some(RequestId { origin: node(2), sequence: index }),
        ..members()
    };
    SnapshotMeta { last: id(index, term), config }
}

/// Tiny segments, so that a few writes fill one.
pub(crate) fn small() -> Options {
    Options {
        segment_bytes: 4096,
        urgent_segment_bytes: 2048,
        recycled_max: 1,
        large_sync_bytes: 512,
    }
}

/// The content of a log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Model {
    /// Term, vote and commit.
    pub hard_state: HardState,
    /// The snapshot after which the log begins.
    pub base: SnapshotMeta,
    /// The entries after the base snapshot.
    pub entries: Vec<Entry>,
}

impl Model {
    pub(in crate::storage) fn new() -> Self {
        Self {
            hard_state: HardState::default(),
            base: SnapshotMeta { last: EntryId::default(), config: members() },
            entries: Vec::new(),
        }
    }

    /// The last entry.
    pub fn last(&self) -> EntryId {
        self.entries.last().map_or(self.base.last, |entry| entry.id)
    }

    pub(in crate::storage) fn append(
        &mut self,
        hard_state: HardState,
        snapshot: Option<&SnapshotMeta>,
        entries: &[Entry],
    ) {
        if let Some(snapshot) = snapshot {
            self.base = snapshot.clone();
            self.entries.clear();
        }
        if let Some(first) = entries.first() {
            self.entries.retain(|entry| entry.id.index < first.id.index);
            self.entries.extend_from_slice(entries);
        }
        self.hard_state = hard_state;
    }

    pub(in crate::storage) fn release(&mut self, base: &SnapshotMeta) {
        self.base = base.clone();
        self.entries.retain(|entry| entry.id.index > base.last.index);
    }

    /// Applies a replayed record to the model.
    fn replay(&mut self, record: Record) {
        match record {
            Record::Entry(entry) => {
                let index = entry.id.index;
                self.entries.retain(|held| held.id.index < index);
                assert_eq!(self.last().index.next(), index, "replayed entries must have no gap");
                self.entries.push(entry);
            }
            Record::HardState(hard_state) => self.hard_state = hard_state,
            Record::Restart => self.entries.clear(),
        }
    }

    /// Whether the two models are equal, ignoring the commit index, which may lag.
    pub(in crate::storage) fn matches(&self, other: &Self) -> bool {
        let lasting = |model: &Self| (model.hard_state.term, model.hard_state.vote);
        self.base == other.base && self.entries == other.entries && lasting(self) == lasting(other)
    }
}

pub(crate) fn open<D: Disk>(disk: &D, options: Options) -> Result<OpenedDataDir<D>, Error> {
    crate::storage::open(disk, options, identity(), &members())
}

/// Opens the directory and returns its content. Reads the snapshot to its end.
pub fn reopen<D: Disk>(disk: &D, options: Options) -> Result<(DataDir<D>, Model), Error> {
    let opening = open(disk, options)?;
    let mut model = Model { base: opening.base().clone(), ..Model::new() };
    if let Some(mut snapshot) = opening.read_snapshot()? {
        assert_eq!(snapshot.info().meta, model.base);
        let mut content = Vec::new();
        while let Some(chunk) = snapshot.next_chunk()? {
            content.extend_from_slice(&chunk);
        }
        assert_eq!(content, snapshot_content(&model.base));
    } else {
        assert_eq!(model.base.last, EntryId::default());
    }
    let (hard_state, last) = (opening.hard_state(), opening.last());
    let dir = opening.replay(|record| {
        model.replay(record);
        Ok::<(), Error>(())
    })?;
    assert_eq!((model.hard_state, model.last()), (hard_state, last));
    assert_eq!((dir.wal.hard_state(), dir.wal.last()), (hard_state, last));
    assert_eq!(dir.wal.base(), &model.base);
    Ok((dir, model))
}

/// Deterministic test content for the snapshot `meta`.
pub(crate) fn snapshot_content(meta: &SnapshotMeta) -> Vec<u8> {
    let word = meta.last.index.0 * 31 + meta.last.term.0;
    (0..200 + word % 700).flat_map(|at| (word ^ at).to_le_bytes()).collect()
}

pub(crate) fn write_snapshot<D: Disk>(
    store: &SnapshotStore<D>,
    meta: &SnapshotMeta,
) -> Result<SnapshotInfo, Error> {
    let mut writer = store.create(meta)?;
    for piece in snapshot_content(meta).chunks(333) {
        writer.write(piece)?;
    }
    writer.finish()
}
