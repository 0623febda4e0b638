//! Requests about leases, sent to the leader in batches.
//!
//! The requests of a batch share one read index and, from a follower, one message to the leader.
//! If the leader changes, the batch is sent to the next one: a repeated keep-alive is harmless.
//!
//! The target size of a batch is the number of requests that were in flight when the last reply
//! arrived. A batch is sent when it reaches that size, or after [`GATHER_TIME`]. So clients that
//! send one request at a time are not delayed. With many independent clients the batches grow:
//! 100,000 leases need about 100 batches per second.

use std::mem;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt as _, StreamExt as _};
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, sleep_until, timeout_at};

use crate::node::{Handle, LeaseRequest, LeaseTime, RequestError};
use crate::os::sync::MutexExt;
use crate::raft::{NodeId, Term};

use super::super::Error;

/// The longest time that a request waits for others to share its batch.
const GATHER_TIME: Duration = Duration::from_millis(10);

/// A batch of this many lease requests is sent at once, without waiting for more.
const GATHERED_ENOUGH: usize = 128;

/// The maximum number of requests in one batch.
const BATCH_MAX: usize = 1024;

/// The maximum number of batches that wait for the leader's reply.
const BATCHES_MAX: usize = 64;

/// The maximum number of queued requests. Callers wait while the queue is full.
const QUEUE_MAX: usize = 16 * BATCH_MAX;

/// The delay before a failed batch is retried. A leader change ends the delay early.
const RETRY_DELAY: Duration = Duration::from_millis(50);

/// The replies to a batch.
type Times = Result<Vec<Option<LeaseTime>>, RequestError>;

/// Calls to the leader, when that is another member.
pub trait LeaderCalls: Send + Sync {
    /// Sends the requests to `leader`, which handles them like its own [`Handle::lease_times`].
    /// A `term` other than 0 confirms to `leader` that this member is still in that term.
    fn lease_times(
        &self,
        term: Term,
        leader: NodeId,
        requests: Vec<LeaseRequest>,
    ) -> BoxFuture<'static, Times>;
}

/// A request, and where its reply goes.
struct Waiting {
    request: LeaseRequest,
    reply: oneshot::Sender<Result<Option<LeaseTime>, RequestError>>,
}

/// The pending reply to a [`LeaseRequest`].
#[derive(Debug)]
pub struct LeaseAnswer(oneshot::Receiver<Result<Option<LeaseTime>, RequestError>>);

impl LeaseAnswer {
    /// Waits for the reply. None if the lease does not exist.
    pub async fn received(mut self) -> Result<Option<LeaseTime>, Error> {
        self.receive().await
    }

    /// Like [`received`](Self::received), but borrows `self`, so that a caller can wait for several
    /// replies at once. Must not be called again after it has returned.
    pub async fn receive(&mut self) -> Result<Option<LeaseTime>, Error> {
        let answer = (&mut self.0).await.unwrap_or(Err(RequestError::Stopped));
        Ok(answer?)
    }
}

/// Collects the requests of one member and sends them to the leader. Clones share the state.
#[derive(Clone)]
pub struct LeaseBatcher {
    queue: mpsc::Sender<Waiting>,
    shared: Arc<Shared>,
}

struct Shared {
    handle: Handle,
    calls: Option<Arc<dyn LeaderCalls>>,
    /// The receiving end of the queue, until [`LeaseBatcher::run`] takes it.
    queued: Mutex<Option<mpsc::Receiver<Waiting>>>,
}

impl LeaseBatcher {
    pub(in super::super) fn new(handle: Handle, calls: Option<Arc<dyn LeaderCalls>>) -> Self {
        let (queue, queued) = mpsc::channel(QUEUE_MAX);
        let shared = Shared { handle, calls, queued: Mutex::new(Some(queued)) };
        Self { queue, shared: Arc::new(shared) }
    }

    /// Queues a request. Waits while the queue is full.
    pub(super) async fn request(&self, request: LeaseRequest) -> Result<LeaseAnswer, Error> {
        let (reply, answer) = oneshot::channel();
        let sent = self.queue.send(Waiting { request, reply }).await;
        sent.map_err(|_| RequestError::Stopped)?;
        Ok(LeaseAnswer(answer))
    }

    /// Sends the queued requests, until all other clones are dropped. To be called once.
    pub async fn run(self) {
        let Self { queue, shared } = self;
        drop(queue);
        let queued = shared.queued.locked().take();
        let Some(queued) = queued else { return };
        gather(queued, |batch| send(Arc::clone(&shared), batch)).await;
    }
}

/// Collects the queued lease requests into batches, and calls `send` with each batch. Returns when
/// the queue is closed.
async fn gather<T, F: Future<Output = ()>>(
    mut queued: mpsc::Receiver<T>,
    send: impl Fn(Vec<T>) -> F,
) {
    let mut batch = Vec::new();
    let mut due = Instant::now();
    let mut sending = FuturesUnordered::new();
    let (mut in_progress, mut enough) = (0, 1);
    loop {
        let room = BATCH_MAX - batch.len();
        let may_send = !batch.is_empty() && sending.len() < BATCHES_MAX;
        if may_send && (batch.len() >= enough || Instant::now() >= due) {
            let count = batch.len();
            let reply = send(mem::take(&mut batch));
            sending.push(reply.map(move |()| count));
            continue;
        }
        tokio::select! {
            Some(answered) = sending.next() => {
                enough = GATHERED_ENOUGH.min(in_progress);
                in_progress -= answered;
            }
            () = sleep_until(due), if may_send => {}
            received = queued.recv_many(&mut batch, room), if room > 0 => {
                if received == 0 {
                    return;
                }
                if received == batch.len() {
                    due = Instant::now() + GATHER_TIME;
                }
                in_progress += received;
            }
        }
    }
}

/// Sends a batch to the leader, retrying until it replies or the request times out. Then replies to
/// the callers.
async fn send(shared: Arc<Shared>, batch: Vec<Waiting>) {
    let deadline = Instant::now() + shared.handle.limits().request_timeout;
    // Drop the requests whose callers have cancelled.
    let batch: Vec<Waiting> =
        batch.into_iter().filter(|waiting| !waiting.reply.is_closed()).collect();
    if batch.is_empty() {
        return;
    }
    let requests: Vec<LeaseRequest> = batch.iter().map(|waiting| waiting.request).collect();
    let mut status = shared.handle.watch_status();
    let times = loop {
        status.mark_unchanged();
        let times = timeout_at(deadline, call_leader(&shared, requests.clone())).await;
        match times.unwrap_or(Err(RequestError::Timeout)) {
            Err(
                RequestError::NoLeader
                | RequestError::NotLeader
                | RequestError::LeaderChanged
                | RequestError::ConnectionLost,
            ) if Instant::now() < deadline => {
                let again = deadline.min(Instant::now() + RETRY_DELAY);
                // Wait for a status change or the retry delay. A closed channel means that the
                // member is stopping.
                if let Ok(Err(_)) = timeout_at(again, status.changed()).await {
                    break Err(RequestError::Stopped);
                }
            }
            times => break times,
        }
    };
    match times {
        Ok(times) if times.len() == batch.len() => {
            for (waiting, time) in batch.into_iter().zip(times) {
                let _ = waiting.reply.send(Ok(time));
            }
        }
        times => {
            let why = times.err().unwrap_or(RequestError::ConnectionLost);
            for waiting in batch {
                let _ = waiting.reply.send(Err(why));
            }
        }
    }
}

/// Calls the current leader. Fails as soon as another leader is known.
async fn call_leader(shared: &Shared, requests: Vec<LeaseRequest>) -> Times {
    let handle = &shared.handle;
    let status = handle.status();
    let leader = status.leader.ok_or(RequestError::NoLeader)?;
    let mut statuses = handle.watch_status();
    let call = async {
        if leader == status.node_id {
            return handle.lease_times(requests).await;
        }
        let calls = shared.calls.as_ref().ok_or(RequestError::NotLeader)?;
        // Confirm the leader's term only if this member is ready. A member that is not ready may
        // have lost its disk, and forgotten a later term.
        let term = if status.is_ready() { status.term } else { Term(0) };
        calls.lease_times(term, leader, requests).await
    };
    tokio::select! {
        // Check for a leader change first, so that a deposed leader's late reply is discarded.
        biased;
        _ = statuses.wait_for(|now| (now.leader, now.term) != (status.leader, status.term)) => {
            Err(RequestError::LeaderChanged)
        }
        times = call => times,
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU32, Ordering};

    use futures_util::future::join_all;
    use tokio::time::sleep;

    use super::*;

    const ROUND_TRIP: Duration = Duration::from_millis(2);

    /// Starts a batcher that replies after one round trip. Returns its queue and a batch counter.
    fn start() -> (mpsc::Sender<oneshot::Sender<()>>, Arc<AtomicU32>) {
        let (queue, queued) = mpsc::channel(QUEUE_MAX);
        let batches = Arc::new(AtomicU32::new(0));
        let counted = Arc::clone(&batches);
        tokio::spawn(gather(queued, move |batch: Vec<oneshot::Sender<()>>| {
            counted.fetch_add(1, Ordering::Relaxed);
            async move {
                sleep(ROUND_TRIP).await;
                for reply in batch {
                    let _ = reply.send(());
                }
            }
        }));
        (queue, batches)
    }

    async fn request(queue: &mpsc::Sender<oneshot::Sender<()>>) {
        let (reply, answer) = oneshot::channel();
        queue.send(reply).await.expect("the batcher runs");
        answer.await.expect("a reply");
    }

    /// A remote leader for which every lease has ended.
    struct NextLeader;

    impl LeaderCalls for NextLeader {
        fn lease_times(
            &self,
            _: Term,
            _: NodeId,
            asked: Vec<LeaseRequest>,
        ) -> BoxFuture<'static, Times> {
            Box::pin(async move { Ok(vec![None; asked.len()]) })
        }
    }

    #[tokio::test(start_paused = true)]
    async fn keep_alive_at_a_deposed_leader_goes_to_the_next_one() {
        let (handle, mut ends) = Handle::for_tests(Arc::default(), Vec::new());
        let batcher = LeaseBatcher::new(handle, Some(Arc::new(NextLeader)));
        tokio::spawn(batcher.clone().run());
        let request = LeaseRequest { lease: crate::kv::LeaseId(7), keep_alive: true };
        let answer = batcher.request(request).await.expect("the batcher runs");
        let _unanswered = ends.requests.recv().await.expect("the local call");
        ends.status.send_modify(|status| Arc::make_mut(status).leader = NodeId::new(2));
        assert_eq!(answer.received().await, Ok(None));
    }

    #[tokio::test(start_paused = true)]
    async fn sequential_lease_requests_are_sent_without_a_batching_delay() {
        for clients in [1, 20] {
            let ((queue, _), began) = (start(), Instant::now());
            let client = async |_| {
                for _ in 0..100 {
                    request(&queue).await;
                }
            };
            join_all((0..clients).map(client)).await;
            assert_eq!(began.elapsed(), 100 * ROUND_TRIP, "{clients} clients");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn concurrent_lease_requests_are_batched_with_a_bounded_delay() {
        let (queue, batches) = start();
        let client = async |number: u64| {
            sleep(Duration::from_millis(number / 5)).await;
            let began = Instant::now();
            request(&queue).await;
            assert!(began.elapsed() <= GATHER_TIME + ROUND_TRIP);
        };
        join_all((0..5000).map(client)).await;
        assert!(batches.load(Ordering::Relaxed) < 120, "{batches:?} in a second");
    }
}
