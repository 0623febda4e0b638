//! One read index for the reads of many clients.
//!
//! A read index is valid for every read that arrived before it was requested. So reads that arrive
//! while a request is under way wait for the next one, together. The driver gets one event instead
//! of hundreds, and the callers are woken by a task of their own runtime instead of one by one
//! across threads: at full load that is a large part of the cost of a read.
//!
//! Where members are far from each other, that wait would double the time of a read. So the next
//! request follows one that takes longer than a local network does.

use std::pin::pin;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use tokio::sync::oneshot::error::RecvError;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, sleep};

use crate::node::error::RequestError;
use crate::node::event::Event;

use super::reply::ReplyChannels;

/// The reply to a request for a read index.
type Outcome = Result<(), RequestError>;

/// A caller that waits for a read index.
pub type Waiting = oneshot::Sender<Outcome>;

/// Most reads that share one request.
const SHARED_MAX: usize = 4096;

/// A request waits this long for the reply to the one before. On a local network that comes much
/// sooner, so there is one request at a time, and the most reads share it.
const SPACING: Duration = Duration::from_millis(10);

/// Requests without a reply, at most.
const REQUESTS_MAX: usize = 16;

/// Requests read indexes from the driver until every sender of reads is dropped.
pub async fn run(mut reads: mpsc::Receiver<Waiting>, driver: mpsc::Sender<Event<ReplyChannels>>) {
    // The requests that others have followed.
    let mut slow = FuturesUnordered::new();
    // One timer for all requests: moving its deadline costs next to nothing.
    let mut overdue = pin!(sleep(SPACING));
    let mut waiting = Vec::new();
    loop {
        let arrived = tokio::select! {
            biased;
            Some(()) = slow.next() => continue,
            arrived = reads.recv_many(&mut waiting, SHARED_MAX) => arrived,
        };
        if arrived == 0 {
            break;
        }
        waiting.retain(|one| !one.is_closed());
        if waiting.is_empty() {
            continue;
        }
        let (reply, mut outcome) = oneshot::channel();
        // If the driver is gone, so is the reply channel, and the outcome says so.
        let _ = driver.send(Event::Read { reply }).await;
        overdue.as_mut().reset(Instant::now() + SPACING);
        let replied = loop {
            tokio::select! {
                biased;
                outcome = &mut outcome => break Some(outcome),
                Some(()) = slow.next() => {}
                () = &mut overdue, if slow.len() + 1 < REQUESTS_MAX => break None,
            }
        };
        if let Some(outcome) = replied {
            let is_shared = waiting.len() > 1;
            reply_to(waiting.drain(..), outcome);
            if is_shared {
                // Their responses leave first: reads that arrive meanwhile join the next request.
                tokio::task::yield_now().await;
            }
        } else {
            let waiting = std::mem::take(&mut waiting);
            slow.push(async move { reply_to(waiting, outcome.await) });
        }
    }
    while slow.next().await.is_some() {}
}

/// Passes the outcome of a request on to the reads that share it.
fn reply_to(reads: impl IntoIterator<Item = Waiting>, outcome: Result<Outcome, RecvError>) {
    let outcome = outcome.unwrap_or(Err(RequestError::Stopped));
    for read in reads {
        // The caller may not be waiting any more.
        let _ = read.send(outcome);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    type Answer = oneshot::Receiver<Outcome>;

    /// The clients' end and the driver's.
    struct Ends {
        reads: mpsc::Sender<Waiting>,
        requests: mpsc::Receiver<Event<ReplyChannels>>,
    }

    impl Ends {
        fn new() -> Self {
            let (reads, queued) = mpsc::channel(64);
            let (driver, requests) = mpsc::channel(64);
            tokio::spawn(run(queued, driver));
            Self { reads, requests }
        }

        fn read(&self) -> Answer {
            let (reply, answer) = oneshot::channel();
            self.reads.try_send(reply).expect("there is room");
            answer
        }

        /// The next request. While there is none, the clock of the test moves on.
        async fn requested(&mut self) -> Waiting {
            let Some(Event::Read { reply }) = self.requests.recv().await else {
                panic!("a read index is requested")
            };
            reply
        }
    }

    #[tokio::test(start_paused = true)]
    async fn reads_that_arrive_during_a_request_share_the_next() {
        let mut ends = Ends::new();
        let first = ends.read();
        let request = ends.requested().await;
        let others: Vec<Answer> = (0..5).map(|_| ends.read()).collect();
        tokio::task::yield_now().await;
        assert!(ends.requests.try_recv().is_err(), "the five wait for the first to end");
        request.send(Ok(())).expect("is waited for");
        assert_eq!(first.await, Ok(Ok(())));
        let request = ends.requested().await;
        request.send(Err(RequestError::NoLeader)).expect("is waited for");
        for other in others {
            assert_eq!(other.await, Ok(Err(RequestError::NoLeader)));
        }
        drop(ends.reads);
        assert!(ends.requests.recv().await.is_none(), "one request for the five, and the end");
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_reply_holds_up_the_next_request_for_a_moment_only() {
        let mut ends = Ends::new();
        let early = ends.read();
        let first = ends.requested().await;
        let began = Instant::now();
        let mut late = ends.read();
        let second = ends.requested().await;
        let waited = began.elapsed();
        assert!(waited >= SPACING && waited < 2 * SPACING, "{waited:?}");
        first.send(Ok(())).expect("is waited for");
        assert_eq!(early.await, Ok(Ok(())));
        assert!(late.try_recv().is_err(), "it arrived after the first request had left");
        second.send(Ok(())).expect("is waited for");
        assert_eq!(late.await, Ok(Ok(())));
    }

    #[tokio::test(start_paused = true)]
    async fn requests_without_a_reply_are_bounded_and_may_be_answered_in_any_order() {
        let mut ends = Ends::new();
        let mut under_way = Vec::new();
        for _ in 0..REQUESTS_MAX {
            let answer = ends.read();
            under_way.push((ends.requested().await, answer));
        }
        let last = ends.read();
        let next = tokio::time::timeout(100 * SPACING, ends.requested()).await;
        assert!(next.is_err(), "there are enough");
        let (request, answer) = under_way.remove(REQUESTS_MAX / 2);
        request.send(Ok(())).expect("is waited for");
        assert_eq!(answer.await, Ok(Ok(())));
        ends.requested().await.send(Ok(())).expect("is waited for");
        assert_eq!(last.await, Ok(Ok(())));
        // The process ends, and the driver first.
        drop(ends);
        for (request, answer) in under_way {
            drop(request);
            assert_eq!(answer.await, Ok(Err(RequestError::Stopped)));
        }
    }
}
