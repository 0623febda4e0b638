//! The memory limit for responses in progress.
//!
//! A response refers to keys in the store. Its whole size is counted, since the store may delete
//! those keys in the meantime. The counted size decreases as the response is written to the
//! client's socket, so the limit covers responses that clients request and do not read.
//!
//! There are three sizes. *Small* responses are not counted. An eighth of the memory is kept for
//! *medium* responses, so that they do not wait for *large* ones, which share the rest. Medium
//! responses may also use that rest while it is free. Each connection has a limit for each size.
//!
//! A response reserves all of its memory at once. A read that takes more than one step is first
//! measured by a scan that keeps nothing ([`Estimate`]). So no memory is reserved needlessly, and
//! no response holds some memory while it waits for more, which could deadlock.
//!
//! The response to a write may outgrow its reservation if other writes are applied first. It then
//! releases the reservation and waits for a new one of the full size.
//!
//! While a scan waits for memory, the keys that it has already found are not counted. The scan pins
//! their history, so the store keeps them anyway.
//!
//! [`Estimate`]: crate::kv::Estimate

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::SyncSender;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::os::sync::MutexExt;
use crate::os::timer::sleep_aligned;

use super::per_connection::PerConnection;
use super::{ConnectionId, Error};

/// The largest message that gRPC in Go, and so an etcd client, can receive.
pub(crate) const MESSAGE_BYTES_MAX: u64 = i32::MAX as u64;

/// Responses up to this size are small, and need no reservation.
pub(crate) const SMALL_BYTES: u64 = 16 << 10;

/// How long a request waits for the memory that its response takes.
const RESERVE_TIMEOUT: Duration = Duration::from_secs(30);

/// A response is cancelled if its client reads nothing on its connection for this long. This is
/// shorter than [`RESERVE_TIMEOUT`], so the memory is freed before waiting responses time out.
pub(crate) const STALL_TIMEOUT: Duration = Duration::from_secs(20);

/// The timeout for a stalled response whose client is still reading from the connection. Until it
/// expires, the response keeps its memory and blocks compaction. The timeout is long, because the
/// client might be reading buffered parts of this response. It is finite, because the client might
/// be reading only other responses.
pub(crate) const STALL_MAX: Duration = Duration::from_mins(10);

/// The interval between checks for stalled responses.
const STALL_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Work that would delay other requests, such as sorting or freeing a long list.
pub(crate) type Work = Box<dyn FnOnce() + Send>;

/// A response on its way to a client.
pub(crate) trait Outgoing: Send + Sync {
    /// Cancels the response and frees its memory if the client has read nothing for
    /// [`STALL_TIMEOUT`]. Returns whether the response is cancelled.
    fn cancel_if_stalled(&self) -> bool;
}

/// The memory that the responses of one member share. Clones share the budgets.
#[derive(Clone)]
pub struct ResponseMemory {
    shared: Arc<Shared>,
}

struct Shared {
    memory_bytes: u64,
    /// The number of responses that timed out waiting for memory.
    refused: AtomicU64,
    bytes_max: u64,
    medium_bytes_max: u64,
    /// The budget of all connections together.
    total: Budget,
    /// The budget of each connection that has a response in progress.
    connections: PerConnection<Budget>,
    in_progress: Mutex<Vec<Weak<dyn Outgoing>>>,
    work: SyncSender<Work>,
}

/// The free bytes for each size class of responses.
#[derive(Debug)]
struct Budget {
    large: Arc<Semaphore>,
    medium: Arc<Semaphore>,
}

impl Budget {
    fn new(large_bytes: u64, medium_bytes: u64) -> Self {
        let semaphore = |bytes: u64| {
            let permits = usize::try_from(bytes).unwrap_or(usize::MAX).min(Semaphore::MAX_PERMITS);
            Arc::new(Semaphore::new(permits))
        };
        Self { large: semaphore(large_bytes), medium: semaphore(medium_bytes) }
    }

    fn of(&self, size: Size) -> Arc<Semaphore> {
        match size {
            Size::Medium => Arc::clone(&self.medium),
            Size::Large => Arc::clone(&self.large),
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Size {
    Medium,
    Large,
}

/// Memory reserved for one response. Released when dropped.
#[derive(Debug)]
pub struct Reservation {
    of_total: OwnedSemaphorePermit,
    of_connection: OwnedSemaphorePermit,
    /// Keeps the connection's memory budget alive, so that its next response uses the same budget.
    connection: Arc<Budget>,
}

impl Reservation {
    /// The number of reserved bytes.
    pub fn bytes(&self) -> u64 {
        self.of_total.num_permits() as u64
    }

    /// Moves up to `bytes` from this reservation into a new reservation.
    #[must_use]
    pub fn split(&mut self, bytes: u64) -> Self {
        let count = (permits(bytes) as usize).min(self.of_total.num_permits());
        let take = |permit: &mut OwnedSemaphorePermit| {
            permit.split(count).expect("both permits cover the same number of bytes")
        };
        Self {
            of_total: take(&mut self.of_total),
            of_connection: take(&mut self.of_connection),
            connection: Arc::clone(&self.connection),
        }
    }

    /// Releases all but `bytes`.
    pub fn shrink(&mut self, bytes: u64) {
        let rest = self.split(bytes);
        *self = rest;
    }
}

/// Converts bytes to semaphore permits, one permit per byte.
fn permits(bytes: u64) -> u32 {
    u32::try_from(bytes).unwrap_or(u32::MAX)
}

impl ResponseMemory {
    /// Limits all responses together to `memory_bytes`, and a single response to half of that.
    /// `work` is the job queue of a background thread.
    pub fn new(memory_bytes: u64, work: SyncSender<Work>) -> Self {
        let bytes_max = (memory_bytes / 2).min(MESSAGE_BYTES_MAX);
        let medium = memory_bytes / 8;
        let shared = Shared {
            memory_bytes,
            refused: AtomicU64::new(0),
            bytes_max,
            medium_bytes_max: medium / 4,
            total: Budget::new(memory_bytes - medium, medium),
            connections: PerConnection::new(),
            in_progress: Mutex::default(),
            work,
        };
        Self { shared: Arc::new(shared) }
    }

    /// The largest size of one response.
    pub(crate) fn bytes_max(&self) -> u64 {
        self.shared.bytes_max
    }

    /// Reserves `bytes` for a response on the connection `client`, and waits until they are free.
    /// Fails with [`Error::TooManyResponses`] if that takes too long.
    pub async fn reserve(
        &self,
        client: Option<ConnectionId>,
        bytes: u64,
    ) -> Result<Reservation, Error> {
        let connection = self.connection(client);
        let size = if bytes <= self.shared.medium_bytes_max { Size::Medium } else { Size::Large };
        if size == Size::Medium {
            let reserve = |size| self.try_reserve(&connection, size, bytes);
            if let Some(reservation) = reserve(Size::Medium).or_else(|| reserve(Size::Large)) {
                return Ok(reservation);
            }
        }
        let take = |budget: &Budget| budget.of(size).acquire_many_owned(permits(bytes));
        let (of_connection, of_total) = (take(&connection), take(&self.shared.total));
        let both = async {
            // Acquire the connection's budget first. A response that waits for earlier responses on
            // its connection then holds none of the total budget.
            let of_connection = of_connection.await;
            (of_connection, of_total.await)
        };
        match tokio::time::timeout(RESERVE_TIMEOUT, both).await {
            Ok((Ok(of_connection), Ok(of_total))) => {
                Ok(Reservation { of_total, of_connection, connection })
            }
            Ok(_) => unreachable!("the semaphores are never closed"),
            Err(_) => {
                self.shared.refused.fetch_add(1, Ordering::Relaxed);
                Err(Error::TooManyResponses)
            }
        }
    }

    /// Reserves `bytes` of the budgets for `size` if they are free now.
    fn try_reserve(&self, connection: &Arc<Budget>, size: Size, bytes: u64) -> Option<Reservation> {
        let take = |budget: &Budget| budget.of(size).try_acquire_many_owned(permits(bytes)).ok();
        let (of_connection, of_total) = (take(connection)?, take(&self.shared.total)?);
        Some(Reservation { of_total, of_connection, connection: Arc::clone(connection) })
    }

    fn connection(&self, client: Option<ConnectionId>) -> Arc<Budget> {
        let Shared { bytes_max, medium_bytes_max, .. } = *self.shared;
        self.shared.connections.get_or(client, || Budget::new(bytes_max, medium_bytes_max))
    }

    /// Registers a response that is about to be sent, so that it is cancelled if it stalls.
    pub(crate) fn track(&self, outgoing: Weak<dyn Outgoing>) {
        self.shared.in_progress.locked().push(outgoing);
    }

    /// The bytes that responses have reserved.
    pub(crate) fn reserved_bytes(&self) -> u64 {
        let Budget { large, medium } = &self.shared.total;
        let free = large.available_permits() + medium.available_permits();
        self.shared.memory_bytes.saturating_sub(free as u64)
    }

    /// The number of responses that timed out waiting for memory since the start.
    pub fn refused(&self) -> u64 {
        self.shared.refused.load(Ordering::Relaxed)
    }

    /// The bytes that are free for large responses.
    #[cfg(test)]
    pub(crate) fn available_bytes(&self) -> u64 {
        self.shared.total.large.available_permits() as u64
    }

    /// Runs `work` on the background thread, or on this one if that thread's queue is full.
    pub(crate) fn run_in_background(&self, work: Work) {
        use std::sync::mpsc::TrySendError;
        match self.shared.work.try_send(work) {
            Ok(()) => {}
            Err(TrySendError::Full(work) | TrySendError::Disconnected(work)) => work(),
        }
    }

    /// Cancels responses that their clients do not read. Never returns.
    pub(crate) async fn cancel_stalled(self) {
        loop {
            sleep_aligned(STALL_CHECK_INTERVAL).await;
            let in_progress = std::mem::take(&mut *self.shared.in_progress.locked());
            for outgoing in in_progress {
                let Some(response) = outgoing.upgrade() else { continue };
                if !response.cancel_if_stalled() {
                    self.shared.in_progress.locked().push(outgoing);
                }
                // Yield regularly: a check may make system calls, and thousands of responses may
                // have stalled.
                tokio::task::coop::consume_budget().await;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;
    use std::pin::pin;
    use std::sync::mpsc::sync_channel;
    use std::task::Poll;

    use super::*;

    const MEMORY_BYTES: u64 = 8 << 20;

    fn memory() -> ResponseMemory {
        let (work, _) = sync_channel(1);
        ResponseMemory::new(MEMORY_BYTES, work)
    }

    fn client(port: usize) -> ConnectionId {
        ConnectionId(port)
    }

    /// Whether the future `reservation` blocks waiting for free memory.
    async fn waits(reservation: impl Future<Output = Result<Reservation, Error>>) -> bool {
        let mut reservation = pin!(reservation);
        poll_fn(|cx| Poll::Ready(reservation.as_mut().poll(cx).is_pending())).await
    }

    #[tokio::test]
    async fn medium_response_gets_memory_when_large_responses_have_used_up_their_budget() {
        let memory = memory();
        let most = memory.bytes_max();
        let first = memory.reserve(Some(client(1)), most).await.expect("enough memory");
        assert_eq!(memory.reserved_bytes(), most);
        let second = memory.reserve(Some(client(2)), most);
        assert!(waits(second).await, "half is taken, and an eighth is kept for medium responses");
        let rest = memory.reserve(Some(client(2)), memory.available_bytes()).await;
        assert!(rest.is_ok(), "the remaining bytes can be reserved");
        let medium = memory.reserve(Some(client(3)), SMALL_BYTES + 1).await;
        assert!(medium.is_ok());
        drop((first, rest));
        memory.reserve(Some(client(2)), most).await.expect("enough memory");
    }

    #[tokio::test(start_paused = true)]
    async fn timeout_while_waiting_for_response_memory_is_counted_as_a_refusal() {
        let memory = memory();
        let _first = memory.reserve(Some(client(1)), memory.bytes_max()).await;
        let second = memory.reserve(Some(client(2)), memory.bytes_max()).await;
        assert_eq!(second.map(drop), Err(Error::TooManyResponses));
        assert_eq!(memory.refused(), 1);
    }

    #[tokio::test]
    async fn medium_responses_may_use_the_memory_budget_of_large_responses() {
        let memory = memory();
        let (all, most) = (memory.available_bytes(), memory.shared.medium_bytes_max);
        let medium = |port| memory.reserve(Some(client(port)), most);
        let mut held = Vec::new();
        for port in 0..MEMORY_BYTES / most {
            held.push(medium(port as usize).await.expect("enough memory"));
        }
        assert_eq!(memory.available_bytes(), 0);
        assert!(waits(medium(1000)).await, "all is taken");
        drop(held);
        assert_eq!(memory.available_bytes(), all);
    }

    #[tokio::test]
    async fn shrinking_a_memory_reservation_frees_memory_for_other_responses() {
        let memory = memory();
        let most = memory.bytes_max();
        let mut first = memory.reserve(Some(client(1)), most).await.expect("enough memory");
        first.shrink(1 << 20);
        assert_eq!(first.bytes(), 1 << 20);
        memory.reserve(Some(client(2)), most).await.expect("enough memory");
    }

    #[tokio::test]
    async fn connection_is_limited_to_its_share_of_response_memory() {
        let memory = memory();
        let most = memory.bytes_max();
        let first = memory.reserve(Some(client(1)), 1 << 20).await.expect("enough memory");
        assert!(waits(memory.reserve(Some(client(1)), most)).await);
        memory.reserve(Some(client(2)), most).await.expect("another connection");
        drop(first);
        memory.reserve(Some(client(1)), most).await.expect("enough memory");
    }

    #[tokio::test]
    async fn each_part_of_a_split_memory_reservation_is_released_when_dropped() {
        let memory = memory();
        let (all, whole) = (memory.available_bytes(), memory.bytes_max());
        let mut reservation = memory.reserve(Some(client(1)), whole).await.expect("enough memory");
        let part = reservation.split(1 << 20);
        assert_eq!(memory.available_bytes(), all - whole);
        drop(part);
        assert_eq!(memory.available_bytes(), all - whole + (1 << 20));
        let rest = reservation.split(u64::MAX);
        drop(rest);
        assert_eq!(memory.available_bytes(), all);
    }
}
