//! Divides the work that frames bring among the rounds of a port's runtime.
//!
//! A runtime runs the tasks that are ready one after the other; once through its queue is a round.
//! The answer to a small request passes through several tasks, so it takes a few rounds. It comes
//! soon only if rounds are short, however many connections have sent however many frames.
//!
//! So a connection brings a little work at any time, and more of it only while the round has time
//! for that. The rest waits for later rounds, in the order in which the connections came.
//!
//! A crowd of connections that open or end their streams keeps the thread busy for seconds. The
//! system would let it finish a time slice of some milliseconds while the consensus thread waits.
//! So it offers its processor to other threads meanwhile.

use std::collections::VecDeque;
use std::mem;
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::{Context, Poll, Waker};
use std::time::{Duration, Instant};

use tokio::task::yield_now;

use crate::sync::MutexExt;

/// The work that a connection brings at any time, in nanoseconds: 9 requests. To accept a
/// connection takes as long, so nothing is gained by many connections with little work each.
pub(super) const LITTLE_NS: u64 = 50_000;

/// The work for which a round has time, and the most that a connection brings at once. The requests
/// of a hundred clients that share a connection are read in one round.
pub(super) const ROUND_NS: u64 = 500_000;

/// So many connections that wait are a crowd.
const CROWD: usize = 16;

/// How long the thread works for a crowd between two offers of its processor. On a busy host each
/// offer may cost it a time slice.
const OFFER_INTERVAL: Duration = Duration::from_micros(500);

/// The present round of a port, and the connections that wait for the next ones.
#[derive(Debug, Default)]
pub(super) struct Rounds(Mutex<Queue>);

#[derive(Debug, Default)]
struct Queue {
    /// The work that this round has got.
    work_ns: u64,
    /// The tasks of the connections that wait.
    waiting: VecDeque<Waker>,
    /// How many connections have waited before those.
    called: usize,
    /// Whether a task begins the next round. It does while the round has work or a connection
    /// waits.
    is_running: bool,
    /// When the thread came back from its last offer of the processor.
    offered: Option<Instant>,
}

/// The number of a connection that waits, among all that have ever waited.
#[derive(Clone, Copy, Debug)]
pub(super) struct Place(usize);

impl Rounds {
    fn lock(&self) -> MutexGuard<'_, Queue> {
        self.0.locked()
    }

    /// Ready while the round has time for more work. Otherwise the connection gets a `place` among
    /// those that wait, and is woken in its turn.
    pub(super) fn poll_time(&self, place: &mut Option<Place>, cx: &Context<'_>) -> Poll<()> {
        let mut queue = self.lock();
        let was_called = place.take_if(|place| place.0 < queue.called).is_some();
        if let Some(Place(number)) = *place {
            let at = number - queue.called;
            if let Some(task) = queue.waiting.get_mut(at) {
                task.clone_from(cx.waker());
            }
            return Poll::Pending;
        }
        if queue.work_ns < ROUND_NS && (was_called || queue.waiting.is_empty()) {
            return Poll::Ready(());
        }
        *place = Some(Place(queue.called + queue.waiting.len()));
        queue.waiting.push_back(cx.waker().clone());
        Poll::Pending
    }

    /// Adds work to the round, after [`Self::poll_time`] was ready.
    pub(super) fn add(self: &Arc<Self>, work_ns: u64) {
        let mut queue = self.lock();
        queue.work_ns = queue.work_ns.saturating_add(work_ns);
        if queue.work_ns < ROUND_NS {
            queue.call_next();
        }
        if !mem::replace(&mut queue.is_running, true) {
            drop(queue);
            tokio::spawn(Arc::clone(self).run());
        }
    }

    /// To be called before streams open for which there is no memory yet, or end in numbers. Other
    /// requests never make the thread give way, however many they are.
    pub(super) fn offer_processor(&self) {
        if self.lock().is_offer_due(Instant::now()) {
            std::thread::yield_now();
            self.lock().offered = Some(Instant::now());
        }
    }

    /// Begins one round after the other, until no connection waits.
    async fn run(self: Arc<Self>) {
        // This comes back behind all tasks that are ready now.
        yield_now().await;
        while self.begin_next() {
            yield_now().await;
        }
    }

    /// Begins a round. False if no connection waits for it.
    fn begin_next(&self) -> bool {
        let mut queue = self.lock();
        queue.work_ns = 0;
        queue.is_running = queue.call_next();
        queue.is_running
    }
}

impl Queue {
    fn is_offer_due(&self, now: Instant) -> bool {
        self.waiting.len() >= CROWD && self.offered.is_none_or(|last| now >= last + OFFER_INTERVAL)
    }

    /// Wakes the next connection. If that one is closed meanwhile, its round passes without it.
    fn call_next(&mut self) -> bool {
        let Some(task) = self.waiting.pop_front() else { return false };
        self.called += 1;
        task.wake();
        true
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::{TcpListener, TcpStream};

    use super::*;
    use crate::net::listener::connection::{Connection, Timeouts};
    use crate::net::listener::connections::Connections;
    use crate::net::listener::flood_control::{FloodControl, PREFACE};
    use crate::net::listener::tls_stream::ByteStream;
    use crate::telemetry::metrics::PortMetrics;

    /// The first bytes of a client with so many requests, each without a body.
    fn opening(requests: u32) -> Vec<u8> {
        let request = |number: u32| {
            [&[0_u8, 0, 1, 1, 4][..], &(2 * number + 1).to_be_bytes(), &[0xbc]].concat()
        };
        let requests: Vec<u8> = (0..requests).flat_map(request).collect();
        [PREFACE, &requests].concat()
    }

    /// A connection with so many requests in progress, on which `bytes` have arrived, and its
    /// client.
    async fn connected(
        port: &Arc<Connections>,
        requests: usize,
        bytes: &[u8],
    ) -> (Connection<()>, TcpStream) {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let addr = listener.local_addr().expect("its address");
        let mut client = TcpStream::connect(addr).await.expect("a client");
        let (stream, _) = listener.accept().await.expect("a connection");
        client.write_all(bytes).await.expect("written");
        let mut arrived = vec![0; bytes.len()];
        while stream.peek(&mut arrived).await.expect("open") < bytes.len() {
            yield_now().await;
        }
        let Poll::Ready(Some(slot)) = port.poll_slot(None, &mut Context::from_waker(Waker::noop()))
        else {
            panic!("the port has room")
        };
        for _ in 0..requests {
            // It ends when its guard is dropped.
            mem::forget(slot.client_connection().begin_request());
        }
        let (stream, flood_control) = (ByteStream::Plain(stream), FloodControl::new(0));
        (Connection::new(stream, None, slot, (), flood_control, Timeouts::PEERS), client)
    }

    /// How many bytes are read without a wait.
    fn read_now(connection: &mut Connection<()>) -> Option<usize> {
        let mut buffer = [0; 4096];
        connection.read(&mut buffer).now_or_never().map(|read| read.expect("open"))
    }

    #[tokio::test]
    async fn many_requests_wait_for_a_round_and_a_few_do_not() {
        let port = Arc::new(Connections::new("clients", 3, PortMetrics::default()));
        let many = opening(200);
        let (mut first, _client) = connected(&port, 0, &many).await;
        let (mut second, _client) = connected(&port, 0, &many).await;
        let (mut third, _client) = connected(&port, 0, &opening(1)).await;
        let read = read_now(&mut first).expect("the round has time");
        let as_many = opening(4).len()..opening(16).len();
        assert!(as_many.contains(&read), "{read} bytes at once");
        let read = read_now(&mut second).expect("a few requests never wait");
        assert!((1..opening(4).len()).contains(&read), "{read} bytes beside others");
        assert_eq!(read_now(&mut second), None, "the round has no more time");
        assert_eq!(read_now(&mut third), Some(opening(1).len()), "a single request waits");
        let mut rest = vec![0; many.len() - read];
        second.read_exact(&mut rest).await.expect("later rounds");
        assert!(rest == many[read..], "what was held back is what was sent");
    }

    #[tokio::test]
    async fn connections_with_many_requests_end_in_different_rounds() {
        let port = Arc::new(Connections::new("clients", 2, PortMetrics::default()));
        let (mut first, client) = connected(&port, 200, PREFACE).await;
        let (mut second, other_client) = connected(&port, 200, PREFACE).await;
        for connection in [&mut first, &mut second] {
            assert_eq!(read_now(connection), Some(PREFACE.len()));
        }
        // So the second connection has ended once the first one is seen to end.
        drop(other_client);
        drop(client);
        first.read_u8().await.expect_err("its client is gone");
        assert_eq!(read_now(&mut second), None, "the round has no more time");
        second.read_u8().await.expect_err("its client is gone");
    }

    #[test]
    fn the_processor_is_offered_only_beside_a_crowd_and_not_too_often() {
        let now = Instant::now();
        let waiting = vec![Waker::noop().clone(); CROWD - 1].into();
        let mut queue = Queue { waiting, ..Queue::default() };
        assert!(!queue.is_offer_due(now));
        queue.waiting.push_back(Waker::noop().clone());
        assert!(queue.is_offer_due(now));
        queue.offered = Some(now);
        assert!(!queue.is_offer_due(now + OFFER_INTERVAL / 2));
        assert!(queue.is_offer_due(now + OFFER_INTERVAL));
    }

    #[test]
    fn a_connection_waits_once_however_often_it_asks() {
        let rounds = Rounds::default();
        rounds.lock().work_ns = ROUND_NS;
        let cx = Context::from_waker(Waker::noop());
        let [mut first, mut second] = [None, None];
        for _ in 0..3 {
            assert!(rounds.poll_time(&mut first, &cx).is_pending());
            assert!(rounds.poll_time(&mut second, &cx).is_pending());
        }
        assert!(rounds.begin_next());
        assert!(rounds.poll_time(&mut second, &cx).is_pending(), "the first one comes first");
        assert!(rounds.poll_time(&mut first, &cx).is_ready());
        assert!(rounds.begin_next());
        assert!(rounds.poll_time(&mut second, &cx).is_ready());
        assert!(!rounds.begin_next(), "nobody waits");
    }
}
