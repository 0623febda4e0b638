//! The state of leadership transfers that a member's handles share.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, Weak};

use crate::node::priority::{Priority, Rank};
use crate::os::sync::MutexExt;
use crate::raft::NodeId;

/// The priority of this member, and the state that decides when it requests leadership.
#[derive(Debug, Default)]
pub(crate) struct Leadership {
    rank: Mutex<Rank>,
    is_awaited: AtomicBool,
    was_outranked: AtomicBool,
    transfers: AtomicU64,
    forwarded: Mutex<Weak<NodeId>>,
}

impl Leadership {
    /// The state of a member that has just started.
    pub(crate) fn new(priority: Priority) -> Self {
        let rank = Rank { priority, ..Rank::default() }.into();
        Self { rank, is_awaited: priority.asks().into(), ..Self::default() }
    }

    pub(crate) fn rank(&self) -> Rank {
        *self.rank.locked()
    }

    pub(crate) fn set_rank(&self, rank: Rank) {
        *self.rank.locked() = rank;
    }

    /// Whether the last transfer was requested by a voter with a higher priority.
    pub(crate) fn was_outranked(&self) -> bool {
        self.was_outranked.load(Ordering::SeqCst)
    }

    /// Records that an operator has asked for a transfer to `target`. The record lasts until the
    /// returned `Arc` is dropped.
    pub(crate) fn forward(&self, target: NodeId) -> Arc<NodeId> {
        let pending = Arc::new(target);
        *self.forwarded.locked() = Arc::downgrade(&pending);
        pending
    }

    /// The target of the leadership transfer request that this member is forwarding to the leader.
    pub(crate) fn forwarded(&self) -> Option<NodeId> {
        self.forwarded.locked().upgrade().map(|target| *target)
    }

    /// Whether a leadership transfer to this member is expected soon. `None` if this member's
    /// priority is too low for it to request leadership.
    pub(crate) fn is_awaited(&self) -> Option<bool> {
        self.rank().priority.asks().then(|| self.is_awaited.load(Ordering::Relaxed))
    }

    pub(crate) fn set_awaited(&self, is_awaited: bool) {
        self.is_awaited.store(is_awaited, Ordering::Relaxed);
    }

    /// How often this member was asked to transfer its leadership. Failed transfers do not count.
    pub(crate) fn transfers(&self) -> u64 {
        self.transfers.load(Ordering::SeqCst)
    }

    /// Runs the leadership `transfer`, and increments the count of transfers unless it fails. The
    /// increment happens before the transfer, so that an observer of the leader change also sees
    /// the new count.
    pub(crate) async fn count<E>(
        &self,
        is_outranked: bool,
        transfer: impl Future<Output = Result<(), E>>,
    ) -> Result<(), E> {
        self.was_outranked.store(is_outranked, Ordering::SeqCst);
        self.transfers.fetch_add(1, Ordering::SeqCst);
        transfer.await.inspect_err(|_| {
            self.transfers.fetch_sub(1, Ordering::SeqCst);
        })
    }
}
