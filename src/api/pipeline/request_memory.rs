//! Limits the memory of requests in progress on the client port, and shares it between connections.
//!
//! A request takes memory before its content is known: for its stream, its headers, and the message
//! that is arriving. A client can keep that memory for any time, by sending a byte now and then. So
//! all of it is counted.
//!
//! There are two parts. Any connection may use the common part. When that is used up, each
//! connection may use an equal share of the other part, so there is always room for a new
//! connection. A share does not shrink when more connections come: `n` connections that take their
//! shares one after the other get `1 + ln n` times that part.
//!
//! Streams and single requests are counted separately. So when idle streams use all their memory, a
//! client with many watches can still write.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};

use crate::telemetry::metrics::RequestMetrics;

/// The common part for each kind of request, unless it is set. It is enough for all requests that
/// one connection may have. The other part is half as large.
const COMMON_BYTES: i64 = 256 << 20;

/// The memory of a request without its headers and its message, as measured with idle streams.
const REQUEST_BYTES: i64 = 8 << 10;

/// How many messages a client sends in a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RequestKind {
    /// One.
    Single,
    /// Any number.
    Stream,
}

/// Counts the memory of all requests to the port. Clones share the counts.
#[derive(Clone, Debug)]
pub(crate) struct RequestMemory {
    calls: Arc<Pool>,
    streams: Arc<Pool>,
}

/// The memory of all requests of one kind.
#[derive(Debug)]
struct Pool {
    common_bytes: i64,
    metrics: RequestMetrics,
    /// How many connections have such requests.
    connections: AtomicI64,
}

/// The memory that the requests of one connection take. Clones are the same memory.
#[derive(Clone, Debug, Default)]
pub(crate) struct ConnectionMemory {
    calls: Arc<Share>,
    streams: Arc<Share>,
}

/// The memory of the requests of one kind on one connection.
#[derive(Debug, Default)]
struct Share {
    bytes: AtomicI64,
    was_refused: AtomicBool,
}

impl ConnectionMemory {
    /// Whether a request was refused for lack of memory since the last call.
    pub(crate) fn take_refusal(&self) -> bool {
        let take = |share: &Share| {
            share.was_refused.load(Ordering::Relaxed)
                && share.was_refused.swap(false, Ordering::Relaxed)
        };
        take(&self.calls) | take(&self.streams)
    }
}

/// There is no memory for a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("too many requests are under way, and this connection has its share of them")]
pub struct Exhausted;

impl RequestMemory {
    /// The common part has `common_bytes` for each kind of request. Shows the memory of single
    /// requests and of streams in these metrics.
    pub(crate) fn new(common_bytes: i64, calls: RequestMetrics, streams: RequestMetrics) -> Self {
        let pool =
            |metrics| Arc::new(Pool { common_bytes, metrics, connections: AtomicI64::new(0) });
        Self { calls: pool(calls), streams: pool(streams) }
    }

    fn pool(&self, kind: RequestKind) -> &Arc<Pool> {
        match kind {
            RequestKind::Single => &self.calls,
            RequestKind::Stream => &self.streams,
        }
    }

    /// Counts a request that was refused for the size of its headers.
    pub(super) fn count_refusal(&self, kind: RequestKind) {
        self.pool(kind).metrics.refused.inc();
    }

    /// Reserves memory for a request with so many bytes of headers, until the result is dropped.
    pub(crate) fn begin(
        &self,
        connection: &ConnectionMemory,
        kind: RequestKind,
        header_bytes: usize,
    ) -> Result<Held, Exhausted> {
        let mut held = self.nothing(connection, kind);
        held.hold(REQUEST_BYTES + i64::try_from(header_bytes).unwrap_or(i64::MAX / 2))?;
        Ok(held)
    }

    /// An empty reservation for a request of this kind on this connection.
    pub(crate) fn nothing(&self, connection: &ConnectionMemory, kind: RequestKind) -> Held {
        let (pool, share) = match kind {
            RequestKind::Single => (&self.calls, &connection.calls),
            RequestKind::Stream => (&self.streams, &connection.streams),
        };
        Held { pool: Arc::clone(pool), share: Arc::clone(share), bytes: 0 }
    }
}

impl Default for RequestMemory {
    fn default() -> Self {
        Self::new(COMMON_BYTES, RequestMetrics::default(), RequestMetrics::default())
    }
}

/// The memory of a request, or of a part of it. It is given back when this is dropped.
#[derive(Debug)]
pub(crate) struct Held {
    pool: Arc<Pool>,
    share: Arc<Share>,
    bytes: i64,
}

impl Held {
    /// Changes the size to `bytes`. If there is not enough memory, gives back everything.
    pub(crate) fn hold(&mut self, bytes: i64) -> Result<(), Exhausted> {
        let more = bytes - self.bytes;
        if more == 0 {
            return Ok(());
        }
        let (own, all) = self.add(more);
        let common = self.pool.common_bytes;
        let equal_share = common / 2 / self.pool.connections.load(Ordering::Relaxed).max(1);
        if more > 0 && all > common && own > equal_share {
            self.add(-self.bytes);
            self.pool.metrics.refused.inc();
            self.share.was_refused.store(true, Ordering::Relaxed);
            return Err(Exhausted);
        }
        Ok(())
    }

    /// Moves all of its memory to a new reservation.
    pub(super) fn split_off(&mut self) -> Self {
        let bytes = std::mem::take(&mut self.bytes);
        Self { pool: Arc::clone(&self.pool), share: Arc::clone(&self.share), bytes }
    }

    /// Takes `more` bytes; gives what the connection takes then, and what all connections take.
    fn add(&mut self, more: i64) -> (i64, i64) {
        self.bytes += more;
        let before = self.share.bytes.fetch_add(more, Ordering::Relaxed);
        let own = before + more;
        // Exactly one request of a connection finds the share empty before, and one leaves it
        // empty.
        let came = i64::from(own != 0) - i64::from(before != 0);
        if came != 0 {
            self.pool.connections.fetch_add(came, Ordering::Relaxed);
        }
        (own, self.pool.metrics.memory_bytes.inc_by(more) + more)
    }
}

impl Drop for Held {
    fn drop(&mut self) {
        if self.bytes != 0 {
            self.add(-self.bytes);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// As many requests as this connection gets, of at most `most`.
    fn fill(
        memory: &RequestMemory,
        connection: &ConnectionMemory,
        kind: RequestKind,
        most: usize,
    ) -> Vec<Held> {
        (0..most).map_while(|_| memory.begin(connection, kind, 0).ok()).collect()
    }

    fn taken(memory: &RequestMemory) -> i64 {
        memory.streams.metrics.memory_bytes.get()
    }

    #[test]
    fn a_connection_alone_gets_all_that_http2_lets_it_have() {
        let memory = RequestMemory::default();
        let connection = ConnectionMemory::default();
        let held = fill(&memory, &connection, RequestKind::Stream, usize::MAX);
        assert_eq!(held.len(), 32 << 10);
        drop(held);
        assert_eq!(taken(&memory), 0);
        assert_eq!(memory.streams.connections.load(Ordering::Relaxed), 0);
    }

    #[test]
    fn less_memory_is_for_fewer_requests() {
        let metrics = RequestMetrics::default();
        let memory = RequestMemory::new(64 << 20, metrics.clone(), RequestMetrics::default());
        let connection = ConnectionMemory::default();
        let held = fill(&memory, &connection, RequestKind::Single, usize::MAX);
        assert_eq!((held.len(), metrics.refused.get()), (8 << 10, 1));
    }

    #[test]
    fn many_that_take_all_they_can_leave_room_for_one_more() {
        let memory = RequestMemory::default();
        let greedy: Vec<_> = (0..500).map(|_| ConnectionMemory::default()).collect();
        let held: Vec<Vec<Held>> = greedy
            .iter()
            .map(|connection| fill(&memory, connection, RequestKind::Stream, usize::MAX))
            .collect();
        let most = 5 * COMMON_BYTES;
        assert!(taken(&memory) < most, "{}", taken(&memory));
        assert!(memory.begin(&greedy[0], RequestKind::Stream, 0).is_err(), "it has its share");
        assert!(memory.streams.metrics.refused.get() > 0);
        let other = ConnectionMemory::default();
        assert!(fill(&memory, &other, RequestKind::Stream, 100).len() > 30);
        assert_eq!(
            fill(&memory, &greedy[0], RequestKind::Single, 1000).len(),
            1000,
            "calls are apart"
        );
        drop(held);
        assert_eq!(taken(&memory), 0);
    }

    #[test]
    fn a_message_that_grows_beyond_the_room_gives_all_of_it_back() {
        let memory = RequestMemory::default();
        let (first, second) = (ConnectionMemory::default(), ConnectionMemory::default());
        let _held = fill(&memory, &first, RequestKind::Stream, usize::MAX);
        let mut message = memory.nothing(&second, RequestKind::Stream);
        message.hold(1 << 20).expect("its share");
        let before = taken(&memory);
        assert_eq!(message.hold(COMMON_BYTES), Err(Exhausted));
        assert_eq!(taken(&memory), before - (1 << 20));
    }
}
