//! The encoding of the records in a group: a kind byte, followed by fixed-width little-endian
//! fields.
//!
//! The frame's checksums are verified before the records are decoded. So a decoding failure means
//! an unknown layout, not damage.

use std::collections::BTreeSet;

use bytes::Bytes;

use crate::raft::types::{
    Attributes, Configuration, DirectoryId, Entry, EntryId, HardState, Index, NodeId, Payload,
    Proposal, RequestId, SnapshotMeta, Term,
};
use crate::storage::identity::Identity;

const KIND_START: u8 = 1;
const KIND_HARD_STATE: u8 = 2;
const KIND_ENTRY: u8 = 3;
const KIND_SNAPSHOT: u8 = 4;
const KIND_RELEASE: u8 = 5;

const PAYLOAD_NOOP: u8 = 0;
const PAYLOAD_COMMAND: u8 = 1;
const PAYLOAD_CONFIG: u8 = 2;

/// A tag that is written in place of the voter count. It marks a configuration with more fields
/// than just the voters and learners.
const FULL_CONFIG: u16 = u16::MAX;
/// Like [`FULL_CONFIG`], for a configuration that also lists the directory ids of rejoined members.
const REJOINED_CONFIG: u16 = u16::MAX - 1;

/// The first record of a segment. It repeats the state of the log at that point, so that earlier
/// segments can be removed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Start {
    pub(crate) identity: Identity,
    /// The length of this segment's file.
    pub(crate) segment_bytes: u64,
    /// The end of the previous segment.
    pub(crate) previous_end_bytes: u64,
    /// The first segment still needed.
    pub(crate) keep_from: u64,
    pub(crate) hard_state: HardState,
    pub(crate) base: SnapshotMeta,
    /// The last entry of the log.
    pub(crate) last: EntryId,
}

/// One record of the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum LogRecord {
    Start(Start),
    HardState(HardState),
    Entry(Entry),
    /// The log restarts after a snapshot that another member sent; no earlier segment is needed.
    Snapshot(SnapshotMeta),
    /// A local snapshot covers the log up to `base`; no segment before `keep_from` is needed.
    Release {
        base: SnapshotMeta,
        keep_from: u64,
    },
}

impl LogRecord {
    fn config(&self) -> Option<&Configuration> {
        match self {
            Self::Start(Start { base, .. }) | Self::Snapshot(base) | Self::Release { base, .. } => {
                Some(&base.config)
            }
            Self::Entry(Entry { payload: Payload::Config(config), .. }) => Some(config),
            Self::Entry(_) | Self::HardState(_) => None,
        }
    }
}

pub(super) fn put_start(out: &mut Vec<u8>, start: &Start) {
    out.push(KIND_START);
    put_u64(out, start.identity.cluster_id);
    put_u64(out, start.identity.node_id.get());
    put_u64(out, start.segment_bytes);
    put_u64(out, start.previous_end_bytes);
    put_u64(out, start.keep_from);
    put_u64(out, start.last.index.0);
    put_u64(out, start.last.term.0);
    put_hard_state_fields(out, start.hard_state);
    put_meta(out, &start.base);
}

pub(crate) fn put_hard_state(out: &mut Vec<u8>, hard_state: HardState) {
    out.push(KIND_HARD_STATE);
    put_hard_state_fields(out, hard_state);
}

pub(super) fn put_snapshot(out: &mut Vec<u8>, base: &SnapshotMeta) {
    out.push(KIND_SNAPSHOT);
    put_meta(out, base);
}

pub(super) fn put_release(out: &mut Vec<u8>, base: &SnapshotMeta, keep_from: u64) {
    out.push(KIND_RELEASE);
    put_u64(out, keep_from);
    put_meta(out, base);
}

pub(crate) fn put_entry(out: &mut Vec<u8>, entry: &Entry) {
    out.push(KIND_ENTRY);
    put_u64(out, entry.id.index.0);
    put_u64(out, entry.id.term.0);
    match &entry.payload {
        Payload::Noop => out.push(PAYLOAD_NOOP),
        Payload::Command(proposal) => {
            out.push(PAYLOAD_COMMAND);
            put_u64(out, proposal.id.origin.get());
            put_u64(out, proposal.id.sequence);
            let bytes = u32::try_from(proposal.data.len()).expect("requests are a few MiB at most");
            out.extend_from_slice(&bytes.to_le_bytes());
            out.extend_from_slice(&proposal.data);
        }
        Payload::Config(config) => {
            out.push(PAYLOAD_CONFIG);
            put_config(out, config);
        }
    }
}

fn put_hard_state_fields(out: &mut Vec<u8>, hard_state: HardState) {
    put_u64(out, hard_state.term.0);
    put_u64(out, hard_state.vote.map_or(0, NodeId::get));
    put_u64(out, hard_state.commit.0);
}

/// Encodes snapshot metadata, for log records and for the header of a snapshot file.
pub(crate) fn put_meta(out: &mut Vec<u8>, meta: &SnapshotMeta) {
    put_u64(out, meta.last.index.0);
    put_u64(out, meta.last.term.0);
    put_config(out, &meta.config);
}

fn put_config(out: &mut Vec<u8>, config: &Configuration) {
    let Configuration {
        voters,
        outgoing,
        learners,
        promoting,
        removed,
        removed_upto,
        addresses,
        attributes,
        directories,
        request,
    } = config;
    let plain = promoting.is_empty() && removed.is_empty() && addresses.is_empty();
    let plain = plain && *removed_upto == 0 && attributes.is_empty() && request.is_none();
    let plain = plain && directories.is_empty();
    if !plain {
        let form = if directories.is_empty() { FULL_CONFIG } else { REJOINED_CONFIG };
        out.extend_from_slice(&form.to_le_bytes());
    }
    for set in [voters, outgoing, learners] {
        put_ids(out, set);
    }
    if plain {
        return;
    }
    put_count(out, promoting.len());
    for (id, replaced) in promoting {
        put_u64(out, id.get());
        put_u64(out, replaced.map_or(0, NodeId::get));
    }
    put_ids(out, removed);
    put_u64(out, *removed_upto);
    put_count(out, addresses.len());
    for (id, address) in addresses {
        put_u64(out, id.get());
        put_text(out, address);
    }
    put_count(out, attributes.len());
    for (id, Attributes { name, client_addr }) in attributes {
        put_u64(out, id.get());
        put_text(out, name);
        put_text(out, client_addr);
    }
    put_u64(out, request.map_or(0, |request| request.origin.get()));
    put_u64(out, request.map_or(0, |request| request.sequence));
    if !directories.is_empty() {
        put_count(out, directories.len());
        for (id, directory) in directories {
            put_u64(out, id.get());
            put_u64(out, directory.0);
        }
    }
}

fn put_ids(out: &mut Vec<u8>, ids: &BTreeSet<NodeId>) {
    put_count(out, ids.len());
    for id in ids {
        put_u64(out, id.get());
    }
}

fn put_text(out: &mut Vec<u8>, text: &str) {
    put_count(out, text.len());
    out.extend_from_slice(text.as_bytes());
}

fn put_count(out: &mut Vec<u8>, count: usize) {
    let count = u16::try_from(count).expect("configurations are small");
    assert!(count < REJOINED_CONFIG, "configurations are small");
    out.extend_from_slice(&count.to_le_bytes());
}

fn put_u64(out: &mut Vec<u8>, value: u64) {
    out.extend_from_slice(&value.to_le_bytes());
}

/// Decodes the records of a group. Entry data is sliced from `body` without copying. Returns `None`
/// for an unknown layout.
pub(crate) fn decode(body: &Bytes) -> Option<Vec<LogRecord>> {
    let read = |layout| {
        let mut reader = Reader { body, at: 0, layout };
        let mut records = Vec::new();
        while reader.at < body.len() {
            records.push(reader.record()?);
        }
        Some(records)
    };
    in_either_layout(read, |records| records.iter().filter_map(LogRecord::config).all(is_plausible))
}

/// The inverse of [`put_meta`]. `None` for an unknown layout.
pub(crate) fn decode_meta(body: &Bytes) -> Option<SnapshotMeta> {
    let read = |layout| {
        let mut reader = Reader { body, at: 0, layout };
        reader.meta().filter(|_| reader.at == body.len())
    };
    in_either_layout(read, |meta| is_plausible(&meta.config))
}

/// The two encodings of a cluster configuration. Both have the same format version and tag, so the
/// decoder has to try them in turn.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Layout {
    Current,
    /// The layout of commit 392f18e, without `removed_upto` and `attributes`.
    Short,
}

/// Decodes with the current configuration layout. If the result is invalid or implausible, tries
/// the old, short layout. The input never mixes layouts, because one process wrote all of it.
fn in_either_layout<T>(
    read: impl Fn(Layout) -> Option<T>,
    is_plausible: impl Fn(&T) -> bool,
) -> Option<T> {
    match read(Layout::Current) {
        Some(current) if is_plausible(&current) => Some(current),
        current => read(Layout::Short).or(current),
    }
}

/// Whether `config` appears to have been decoded with the right layout. In a real configuration,
/// `removed_upto` is zero or below all ids in `removed`. If the old, short layout is misread as the
/// current layout, `removed_upto` becomes a member's id times 65536.
fn is_plausible(config: &Configuration) -> bool {
    config.removed_upto == 0
        || config.removed.first().is_some_and(|id| id.get() > config.removed_upto)
}

struct Reader<'a> {
    body: &'a Bytes,
    at: usize,
    layout: Layout,
}

impl Reader<'_> {
    fn record(&mut self) -> Option<LogRecord> {
        let record = match self.u8()? {
            KIND_START => LogRecord::Start(self.start()?),
            KIND_HARD_STATE => LogRecord::HardState(self.hard_state()?),
            KIND_ENTRY => LogRecord::Entry(self.entry()?),
            KIND_SNAPSHOT => LogRecord::Snapshot(self.meta()?),
            KIND_RELEASE => {
                let keep_from = self.u64()?;
                LogRecord::Release { base: self.meta()?, keep_from }
            }
            _ => return None,
        };
        Some(record)
    }

    fn start(&mut self) -> Option<Start> {
        Some(Start {
            identity: Identity { cluster_id: self.u64()?, node_id: self.node_id()? },
            segment_bytes: self.u64()?,
            previous_end_bytes: self.u64()?,
            keep_from: self.u64()?,
            last: self.entry_id()?,
            hard_state: self.hard_state()?,
            base: self.meta()?,
        })
    }

    fn hard_state(&mut self) -> Option<HardState> {
        Some(HardState {
            term: Term(self.u64()?),
            vote: NodeId::new(self.u64()?),
            commit: Index(self.u64()?),
        })
    }

    fn entry(&mut self) -> Option<Entry> {
        let id = self.entry_id()?;
        let payload = match self.u8()? {
            PAYLOAD_NOOP => Payload::Noop,
            PAYLOAD_COMMAND => {
                let id = RequestId { origin: self.node_id()?, sequence: self.u64()? };
                let bytes = u32::from_le_bytes(self.array()?) as usize;
                let end = self.at.checked_add(bytes).filter(|end| *end <= self.body.len())?;
                let data = self.body.slice(self.at..end);
                self.at = end;
                Payload::Command(Proposal { id, data })
            }
            PAYLOAD_CONFIG => Payload::Config(Box::new(self.config()?)),
            _ => return None,
        };
        Some(Entry { id, payload })
    }

    fn meta(&mut self) -> Option<SnapshotMeta> {
        Some(SnapshotMeta { last: self.entry_id()?, config: self.config()? })
    }

    fn config(&mut self) -> Option<Configuration> {
        let form = self.count()?;
        let plain = form != FULL_CONFIG && form != REJOINED_CONFIG;
        self.at -= if plain { 2 } else { 0 };
        let mut config = Configuration {
            voters: self.members()?,
            outgoing: self.members()?,
            learners: self.members()?,
            ..Configuration::default()
        };
        if plain {
            return Some(config);
        }
        for _ in 0..self.count()? {
            let id = self.node_id()?;
            let replaced = NodeId::new(self.u64()?);
            if config.promoting.insert(id, replaced).is_some() {
                return None;
            }
        }
        config.removed = self.members()?;
        let is_current = self.layout == Layout::Current;
        config.removed_upto = if is_current { self.u64()? } else { 0 };
        for _ in 0..self.count()? {
            let id = self.node_id()?;
            let address = self.text()?;
            if config.addresses.insert(id, address).is_some() {
                return None;
            }
        }
        let attributes = if is_current { self.count()? } else { 0 };
        for _ in 0..attributes {
            let id = self.node_id()?;
            let attributes = Attributes { name: self.text()?, client_addr: self.text()? };
            if config.attributes.insert(id, attributes).is_some() {
                return None;
            }
        }
        let origin = NodeId::new(self.u64()?);
        let sequence = self.u64()?;
        config.request = origin.map(|origin| RequestId { origin, sequence });
        if form == REJOINED_CONFIG {
            for _ in 0..self.count()? {
                let id = self.node_id()?;
                let directory = DirectoryId(self.u64()?);
                if config.directories.insert(id, directory).is_some() {
                    return None;
                }
            }
        }
        Some(config)
    }

    fn count(&mut self) -> Option<u16> {
        Some(u16::from_le_bytes(self.array()?))
    }

    fn text(&mut self) -> Option<String> {
        let length = usize::from(self.count()?);
        let end = self.at + length;
        let bytes = self.body.get(self.at..end)?;
        let text = std::str::from_utf8(bytes).ok()?;
        let text = text.to_owned();
        self.at = end;
        Some(text)
    }

    fn members(&mut self) -> Option<BTreeSet<NodeId>> {
        let count = self.count()?;
        let mut members = BTreeSet::new();
        for _ in 0..count {
            if !members.insert(self.node_id()?) {
                return None;
            }
        }
        Some(members)
    }

    fn entry_id(&mut self) -> Option<EntryId> {
        let index = Index(self.u64()?);
        Some(EntryId { index, term: Term(self.u64()?) })
    }

    fn node_id(&mut self) -> Option<NodeId> {
        NodeId::new(self.u64()?)
    }

    fn u64(&mut self) -> Option<u64> {
        Some(u64::from_le_bytes(self.array()?))
    }

    fn u8(&mut self) -> Option<u8> {
        let [byte] = self.array()?;
        Some(byte)
    }

    fn array<const N: usize>(&mut self) -> Option<[u8; N]> {
        let bytes = self.body.get(self.at..self.at + N)?;
        self.at += N;
        Some(bytes.try_into().expect("N bytes were taken"))
    }
}
