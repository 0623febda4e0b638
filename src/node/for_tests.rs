//! A [`Handle`] without a node behind it, for tests of its users.

use std::sync::{Arc, RwLock};
use std::time::Duration;

use tokio::sync::{mpsc, watch};

use crate::kv;
use crate::raft::NodeId;

use super::clock::Watchdog;
use super::{Event, Handle, Limits, Member, ReplyChannels, Status};

/// The node's ends of the channels of a [`Handle::for_tests`].
#[derive(Debug)]
pub struct TestEnds {
    /// Receives the handle's requests. Requests fail once it is dropped.
    pub requests: mpsc::Receiver<Event<ReplyChannels>>,
    /// Publishes the member's status. The handle keeps the last status if this sender is dropped.
    pub status: watch::Sender<Arc<Status>>,
    /// The member counts as hung unless `beat` is called regularly on this watchdog.
    pub watchdog: Watchdog,
}

impl Limits {
    /// The limits of [`Handle::for_tests`].
    pub const fn for_tests() -> Self {
        Self {
            request_bytes_max: 64 << 10,
            quota_bytes: 1 << 30,
            request_timeout: Duration::from_secs(7),
        }
    }
}

impl Handle {
    /// Returns the handle of a ready leader, and the channel ends that a real node would hold.
    pub fn for_tests(machine: Arc<RwLock<kv::Machine>>, members: Vec<Member>) -> (Self, TestEnds) {
        let id = NodeId::new(1).expect("positive");
        let (sender, requests) = mpsc::channel(64);
        let (status, statuses) = watch::channel(Arc::new(Status::leading(id)));
        let watchdog = Watchdog::new();
        #[cfg(test)]
        watchdog.suspend();
        let limits = Limits::for_tests();
        let handle = Self::new(sender, statuses, watchdog.clone(), machine, members, limits);
        (handle, TestEnds { requests, status, watchdog })
    }
}
