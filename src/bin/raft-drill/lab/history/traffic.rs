//! The calls and watches of clients, and the changes of keys, as the lab records them.

use super::{Log, Ms};
use std::sync::Arc;

#[derive(Clone, Debug, Default)]
pub struct Change {
    /// When the lab's own watch received the change.
    pub at: Ms,
    pub revision: i64,
    pub key: Vec<u8>,
    pub is_delete: bool,
    /// The lease of a put, or 0.
    pub lease: i64,
}

/// The serial number of an HTTP/2 connection. HTTP/1 connections get none, because they do not
/// identify a caller.
pub type Connection = u64;

/// A key, or a range as etcd's requests give it.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Keys {
    pub key: Vec<u8>,
    pub end: Vec<u8>,
}

impl Keys {
    pub fn new(key: &[u8], end: &[u8]) -> Self {
        Self { key: key.to_vec(), end: end.to_vec() }
    }

    pub fn contains(&self, key: &[u8]) -> bool {
        match &self.end[..] {
            [] => key == self.key,
            [0] => key >= &self.key[..],
            end => key >= &self.key[..] && key < end,
        }
    }

    pub fn bytes(&self) -> usize {
        size_of::<Self>() + self.key.len() + self.end.len()
    }
}

/// The part of `key` up to its last slash.
pub fn directory(key: &[u8]) -> &[u8] {
    &key[..key.iter().rposition(|byte| *byte == b'/').map_or(0, |at| at + 1)]
}

/// The methods that the lab records.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Method {
    #[default]
    Range,
    RangeStream,
    Put,
    Delete,
    Txn,
    Grant,
    Revoke,
    KeepAlive,
    Watch,
    Lock,
    Campaign,
    Authenticate,
}

impl Method {
    /// The method's name in etcd's API.
    pub fn name(self) -> &'static str {
        match self {
            Self::Range => "Range",
            Self::RangeStream => "RangeStream",
            Self::Put => "Put",
            Self::Delete => "DeleteRange",
            Self::Txn => "Txn",
            Self::Grant => "LeaseGrant",
            Self::Revoke => "LeaseRevoke",
            Self::KeepAlive => "LeaseKeepAlive",
            Self::Watch => "Watch",
            Self::Lock => "Lock",
            Self::Campaign => "Campaign",
            Self::Authenticate => "Authenticate",
        }
    }

    /// Whether the call waits in the queue of a lock, so that a long duration is normal.
    pub fn queues(self) -> bool {
        matches!(self, Self::Lock | Self::Campaign)
    }
}

/// How a call or a watch ended.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Ending {
    Answered,
    /// Rejected with an error that a healthy cluster also returns.
    Refused,
    /// The token was missing, or no longer valid.
    Denied,
    /// Failed because of an unhealthy member or a broken connection.
    #[default]
    Failed,
    /// Cancelled by the client, or its deadline expired.
    Cancelled,
    /// The write was applied, and the lab dropped the reply.
    ReplyLost,
    /// The revision that the watch needs has been compacted.
    Compacted,
}

/// A request and its response. On a stream, each keep-alive and each watch creation is a separate
/// call.
#[derive(Clone, Debug, Default)]
pub struct Call {
    /// The client's name: its user agent, instance and process.
    pub client: Arc<str>,
    pub connection: Option<Connection>,
    pub member: usize,
    pub method: Method,
    /// The key that the request writes, or else the first that it reads.
    pub key: Vec<u8>,
    pub sent: Ms,
    pub ended: Ms,
    pub ending: Ending,
    /// The revision in the response header, or the older revision that a read asked for.
    pub revision: i64,
    /// The key ranges whose state the response returned.
    pub reads: Vec<Keys>,
    /// Whether the read is serializable, so that the member may answer from its local state.
    pub is_serializable: bool,
    /// Whether all reads in the call are count-only.
    pub is_count: bool,
    pub write: Option<Write>,
    pub lease: i64,
    pub ttl_s: i64,
    /// Whether this keep-alive reuses the stream of an earlier keep-alive.
    pub is_streamed: bool,
}

#[derive(Clone, Copy, Debug, Default)]
pub struct Write {
    /// A hash of the request.
    pub digest: u64,
    /// A hash of the key and the start of the value, ignoring digits. It distinguishes writers even
    /// if their values contain counters.
    pub shape: u64,
    /// Whether the write is in a transaction with a comparison.
    pub is_guarded: bool,
    pub is_delete: bool,
}

impl Call {
    pub fn is_served(&self) -> bool {
        matches!(self.ending, Ending::Answered | Ending::Refused)
    }

    /// Whether this call should get a single response without delay, unlike streams and lock
    /// requests.
    pub fn is_unary(&self) -> bool {
        !matches!(self.method, Method::KeepAlive | Method::Watch) && !self.method.queues()
    }

    /// The write, if it was applied.
    pub fn applied_write(&self) -> Option<Write> {
        self.write.filter(|_| matches!(self.ending, Ending::Answered | Ending::ReplyLost))
    }

    /// Returns the call's write if it was applied, was unconditional, and attached no lease.
    pub fn plain_write(&self) -> Option<Write> {
        self.applied_write().filter(|write| !write.is_guarded && self.lease == 0)
    }
}

#[derive(Clone, Debug, Default)]
pub struct Watch {
    pub client: Arc<str>,
    pub connection: Option<Connection>,
    pub member: usize,
    pub keys: Keys,
    pub omits_puts: bool,
    pub omits_deletes: bool,
    pub names_revision: bool,
    /// The first revision that the watch covers, once that is known.
    pub first: i64,
    pub requested: Ms,
    pub created: Option<Ms>,
    pub ended: Ms,
    pub ending: Ending,
    /// The revision and delivery time of each event passed to the client, in order.
    pub delivered: Log<(i64, Ms)>,
}

impl Watch {
    pub fn wants(&self, change: &Change) -> bool {
        !if change.is_delete { self.omits_deletes } else { self.omits_puts }
    }

    /// The revision from which the watch has to be resumed.
    pub fn position(&self) -> i64 {
        self.delivered.last().map_or(self.first, |(revision, _)| revision + 1)
    }
}
