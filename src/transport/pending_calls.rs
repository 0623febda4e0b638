//! Tracks the unanswered non-Raft calls, such as lease requests, between this member and one peer.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, OnceLock};

use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};
use tonic::transport::Channel;

use crate::os::sync::MutexExt;
use crate::proto::raft as wire;

/// Maximum number of pending requests from one peer. Further requests are dropped, and the peer
/// retries them.
const WAITING_MAX: usize = 128;

/// The callers that wait for a reply, by the number of their request.
type Waiting = BTreeMap<u64, oneshot::Sender<Vec<wire::LeaseTime>>>;

/// The calls between this member and one peer that are not answered yet.
#[derive(Debug)]
pub(crate) struct PendingCalls {
    /// Requests to the peer.
    waiting: Mutex<Waiting>,
    /// Limits the requests of the peer.
    permits: Arc<Semaphore>,
    /// The connection for gRPC calls to the peer, created on first use.
    channel: OnceLock<Channel>,
}

impl Default for PendingCalls {
    fn default() -> Self {
        Self {
            waiting: Mutex::default(),
            permits: Arc::new(Semaphore::new(WAITING_MAX)),
            channel: OnceLock::new(),
        }
    }
}

impl PendingCalls {
    /// Registers a request. Returns its number and the receiver of the reply.
    pub(crate) fn register(&self) -> (u64, oneshot::Receiver<Vec<wire::LeaseTime>>) {
        let (sender, reply) = oneshot::channel();
        // The id is random, since a reply to a request from before a restart may still arrive.
        let id = rand::random();
        let mut waiting = self.waiting.locked();
        waiting.retain(|_, sender| !sender.is_closed());
        waiting.insert(id, sender);
        (id, reply)
    }

    /// Passes a reply of the peer to its caller. The reply to a repeated request may arrive twice.
    pub(crate) fn replied(&self, reply: wire::LeaseTimesAnswer) {
        let sender = self.waiting.locked().remove(&reply.id);
        if let Some(sender) = sender {
            // The caller may have given up.
            let _ = sender.send(reply.times);
        }
    }

    /// A permit for one more request of the peer. None if too many are pending.
    pub(crate) fn take_place(&self) -> Option<OwnedSemaphorePermit> {
        Arc::clone(&self.permits).try_acquire_owned().ok()
    }

    /// Returns the connection for gRPC calls to the peer. On first use, `connect` creates it.
    pub(crate) fn channel(&self, connect: impl FnOnce() -> Channel) -> Channel {
        self.channel.get_or_init(connect).clone()
    }

    /// Fails all waiting calls, because no more replies will arrive from the peer.
    pub(crate) fn close(&self) {
        self.waiting.locked().clear();
    }
}
