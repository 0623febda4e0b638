//! The state of leadership transfers that a member's handles share.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, Weak};

use crate::raft::NodeId;
use crate::sync::MutexExt;

/// Whether this member is a preferred leader, and the state that decides when it requests
/// leadership.
#[derive(Debug, Default)]
pub(crate) struct Leadership {
    is_preferred: bool,
    is_awaited: AtomicBool,
    transfers: AtomicU64,
    forwarded: Mutex<Weak<NodeId>>,
}

impl Leadership {
    /// The state of a member that has just started.
    pub(crate) fn new(is_preferred: bool) -> Self {
        Self { is_preferred, is_awaited: is_preferred.into(), ..Self::default() }
    }

    /// Records that an operator has asked for a transfer to `target`, until the result is dropped.
    pub(crate) fn forward(&self, target: NodeId) -> Arc<NodeId> {
        let pending = Arc::new(target);
        *self.forwarded.locked() = Arc::downgrade(&pending);
        pending
    }

    /// The target of the transfer that this member is forwarding to the leader.
    pub(crate) fn forwarded(&self) -> Option<NodeId> {
        self.forwarded.locked().upgrade().map(|target| *target)
    }

    /// Whether a transfer to this member is to be expected soon. None unless it is preferred.
    pub(crate) fn is_awaited(&self) -> Option<bool> {
        self.is_preferred.then(|| self.is_awaited.load(Ordering::Relaxed))
    }

    pub(crate) fn set_awaited(&self, is_awaited: bool) {
        self.is_awaited.store(is_awaited, Ordering::Relaxed);
    }

    /// How many transfers away from this member were requested and have not failed.
    pub(crate) fn transfers(&self) -> u64 {
        self.transfers.load(Ordering::SeqCst)
    }

    /// Counts `transfer` before it begins, so that its effect is never seen without it.
    pub(crate) async fn count<E>(
        &self,
        transfer: impl Future<Output = Result<(), E>>,
    ) -> Result<(), E> {
        self.transfers.fetch_add(1, Ordering::SeqCst);
        transfer.await.inspect_err(|_| {
            self.transfers.fetch_sub(1, Ordering::SeqCst);
        })
    }
}
