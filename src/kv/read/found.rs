//! The keys and values that a read has found, as references to the store. They are not copied.
//!
//! A long list is divided into pieces, so that it can be converted, encoded and freed in pieces.

use bytes::Bytes;

use crate::kv::store::key_index::Version;
use crate::kv::types::{
    DeleteRangeResponse, KeyValue, PutResponse, RangeResponse, Response, ResponseOp, TxnResponse,
};

/// The approximate number of keys in each of the pieces into which a long read result is divided.
pub(super) const PIECE_KEYS: usize = 4096;

/// The keys that a read has found, in order.
#[derive(Debug, Default)]
pub struct Found {
    pieces: Vec<Piece>,
    held_bytes: u64,
}

impl Found {
    /// Builds the list from `pieces`, and drops the empty ones.
    pub(crate) fn new(pieces: Vec<Vec<Version>>, held_bytes: u64) -> Self {
        let pieces = pieces.into_iter().filter(|piece| !piece.is_empty()).map(Piece).collect();
        Self { pieces, held_bytes }
    }

    /// The number of keys.
    pub fn len(&self) -> usize {
        self.pieces.iter().map(Piece::len).sum()
    }

    /// Whether there are no keys.
    pub fn is_empty(&self) -> bool {
        self.pieces.is_empty()
    }

    /// The last key.
    pub(crate) fn last_key(&self) -> Option<&[u8]> {
        self.pieces.last().and_then(|piece| piece.0.last()).map(Version::key)
    }

    /// The memory that this result would keep allocated if the store dropped all of these keys.
    pub(crate) fn held_bytes(&self) -> u64 {
        self.held_bytes
    }

    /// The pieces, in order.
    pub(crate) fn into_pieces(self) -> Vec<Piece> {
        self.pieces
    }

    /// Copies all keys into a `Vec`. Use it only for short results.
    pub(crate) fn to_list(&self) -> Vec<KeyValue> {
        let mut list = Vec::with_capacity(self.len());
        for piece in &self.pieces {
            list.extend(piece.0.iter().map(Version::to_key_value));
        }
        list
    }
}

/// Consecutive keys of a [`Found`].
#[derive(Debug)]
pub(crate) struct Piece(Vec<Version>);

impl Piece {
    /// The number of keys.
    pub(crate) fn len(&self) -> usize {
        self.0.len()
    }

    /// The key at index `place`.
    pub(crate) fn get(&self, place: usize) -> Option<KeyValueRef<'_>> {
        self.0.get(place).map(KeyValueRef::of)
    }

    /// The value at index `place`. It shares the store's bytes instead of copying them.
    pub(crate) fn value(&self, place: usize) -> Option<Bytes> {
        self.0.get(place).map(|version| version.to_key_value().value)
    }

    /// All keys, in order.
    pub(crate) fn iter(&self) -> impl Iterator<Item = KeyValueRef<'_>> {
        (0..self.len()).filter_map(|place| self.get(place))
    }
}

/// A [`KeyValue`] that borrows its bytes from the store.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct KeyValueRef<'a> {
    /// See [`KeyValue::key`].
    pub(crate) key: &'a [u8],
    /// See [`KeyValue::create_revision`].
    pub(crate) create_revision: i64,
    /// See [`KeyValue::mod_revision`].
    pub(crate) mod_revision: i64,
    /// See [`KeyValue::version`].
    pub(crate) version: i64,
    /// See [`KeyValue::value`].
    pub(crate) value: &'a [u8],
    /// See [`KeyValue::lease`].
    pub(crate) lease: i64,
}

impl<'a> KeyValueRef<'a> {
    pub(super) fn of(version: &'a Version) -> Self {
        Self {
            key: version.key(),
            create_revision: version.create,
            mod_revision: version.main,
            version: version.version,
            value: version.value(),
            lease: version.lease,
        }
    }

    /// The memory that a reference to this key keeps in use.
    pub(crate) fn held_bytes(&self) -> u64 {
        (size_of::<Version>() + self.key.len() + self.value.len()) as u64
    }
}

impl KeyValue {
    /// Borrows the bytes of this value.
    pub(crate) fn by_reference(&self) -> KeyValueRef<'_> {
        KeyValueRef {
            key: &self.key,
            create_revision: self.create_revision,
            mod_revision: self.mod_revision,
            version: self.version,
            value: &self.value,
            lease: self.lease,
        }
    }
}

impl RangeResponse<Found> {
    /// Converts to a response that holds copies of the keys.
    pub fn listed(self) -> RangeResponse {
        let Self { revision, kvs, more, count } = self;
        RangeResponse { revision, kvs: kvs.to_list(), more, count }
    }
}

impl PutResponse {
    fn held_bytes(&self) -> u64 {
        self.prev_kv.as_ref().map_or(0, |kv| kv.by_reference().held_bytes())
    }
}

impl DeleteRangeResponse<Found> {
    /// Converts to a response that holds copies of the keys.
    pub fn listed(self) -> DeleteRangeResponse {
        let Self { revision, deleted, prev_kvs } = self;
        DeleteRangeResponse { revision, deleted, prev_kvs: prev_kvs.to_list() }
    }
}

impl ResponseOp<Found> {
    fn held_bytes(&self) -> u64 {
        match self {
            Self::Range(range) => range.kvs.held_bytes(),
            Self::Put(put) => put.held_bytes(),
            Self::DeleteRange(deletion) => deletion.prev_kvs.held_bytes(),
            Self::Txn(txn) => txn.held_bytes(),
        }
    }

    fn listed(self) -> ResponseOp {
        match self {
            Self::Range(range) => ResponseOp::Range(range.listed()),
            Self::Put(put) => ResponseOp::Put(put),
            Self::DeleteRange(deletion) => ResponseOp::DeleteRange(deletion.listed()),
            Self::Txn(txn) => ResponseOp::Txn(txn.listed()),
        }
    }
}

impl TxnResponse<Found> {
    /// Bytes that this result keeps alive.
    pub(crate) fn held_bytes(&self) -> u64 {
        self.responses.iter().map(ResponseOp::held_bytes).sum()
    }

    /// Converts to a response that holds copies of the keys.
    pub fn listed(self) -> TxnResponse {
        let Self { revision, succeeded, responses } = self;
        let responses = responses.into_iter().map(ResponseOp::listed).collect();
        TxnResponse { revision, succeeded, responses }
    }
}

impl Response<Found> {
    /// Bytes that this result keeps alive.
    pub(crate) fn held_bytes(&self) -> u64 {
        match self {
            Self::Put(put) => put.held_bytes(),
            Self::DeleteRange(deletion) => deletion.prev_kvs.held_bytes(),
            Self::Txn(txn) => txn.held_bytes(),
            Self::Compact(_)
            | Self::LeaseGrant(_)
            | Self::LeaseRevoke(_)
            | Self::LeaseCheckpoint(_)
            | Self::Alarm(_)
            | Self::HashCheck(_)
            | Self::HashReport(_) => 0,
            Self::Auth(auth) => auth.answer.held_bytes(),
        }
    }

    /// Converts to a response that holds copies of the keys.
    pub fn listed(self) -> Response {
        match self {
            Self::Put(put) => Response::Put(put),
            Self::DeleteRange(deletion) => Response::DeleteRange(deletion.listed()),
            Self::Txn(txn) => Response::Txn(txn.listed()),
            Self::Compact(compaction) => Response::Compact(compaction),
            Self::LeaseGrant(lease) => Response::LeaseGrant(lease),
            Self::LeaseRevoke(lease) => Response::LeaseRevoke(lease),
            Self::LeaseCheckpoint(leases) => Response::LeaseCheckpoint(leases),
            Self::Alarm(alarm) => Response::Alarm(alarm),
            Self::HashCheck(check) => Response::HashCheck(check),
            Self::HashReport(report) => Response::HashReport(report),
            Self::Auth(response) => Response::Auth(response),
        }
    }
}
