//! Slows down clients that send floods of frames which cost the server more than the client, and
//! closes connections whose headers would take memory without a limit.
//!
//! Some frames of HTTP/2 cost a client nothing and a server time: pings, settings, window updates,
//! headers without end, requests that are cancelled at once. The HTTP library handles them as fast
//! as they come, so a few connections could take all the time of a port's thread. Therefore such
//! frames have a price here, and the bytes that are written to the client pay it:
//!
//! - Each connection has a credit. While it lasts, the connection is read as usual.
//! - After that the port pays, as long as its reserve lasts (`reserve`).
//! - After that the connection is not read for a while. The more connections are paused, the longer
//!   each pause is, so all of them together get a bounded part of the thread's time.
//!
//! No request is refused: a client that sends too much is slow. Only a flood that does not end
//! closes its connection. Its client may be gone: the end of a connection comes after all the bytes
//! that were not read.
//!
//! The work of each frame is estimated here too. By that, connections take turns (`rounds`).
//!
//! A decoded header takes up to 72 times the bytes in which it arrives. The headers of a request
//! are checked and counted as soon as they are whole. Two kinds are not, and no client of etcd
//! sends them:
//!
//! - Trailers wait in the library until the request is read up to them. A connection with trailers
//!   that are not short is closed.
//! - Headers that do not end wait there too. They may do so on few connections, and not for long.
//!
//! HTTP/1 has no such frames.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use tokio::time::Sleep;

use super::connections::{Paused, UnfinishedHeaders};
use super::reserve::earned_in;

/// The first bytes of a connection with HTTP/2.
pub(super) const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
pub(super) const FRAME_HEAD_BYTES: usize = 9;

pub(super) const DATA: u8 = 0;
pub(super) const HEADERS: u8 = 1;
const RESET: u8 = 3;
const SETTINGS: u8 = 4;
const PING: u8 = 6;
pub(super) const CONTINUATION: u8 = 9;

/// The flag of the last frame with headers of a request.
pub(super) const END_HEADERS: u8 = 4;

/// A stream's number has 31 bits.
const STREAM: u32 = u32::MAX >> 1;

/// The longest trailers of a request, as they arrive. Decoded, they take no more than an idle
/// stream does.
const TRAILER_BYTES_MAX: usize = 64;

/// How long the headers of a request may take from their first frame on.
pub(super) const HEADERS_TIMEOUT: Duration = Duration::from_secs(10);

/// The credit of a new connection, and of one after a pause. It pays for the settings that begin a
/// connection, and for 1000 pings or 60 cancelled requests.
const CREDIT: i64 = 16 << 10;

/// After so long in the pauses of one flood, a connection is not paused again but closed.
const FLOOD_TIMEOUT: Duration = Duration::from_secs(5);

/// The further work of a request with which a connection has more in progress than ever before, in
/// nanoseconds. It takes new memory, which the system has to provide. So a connection begins with
/// few requests in a round, and one whose requests never end stays at that.
const GROWTH_NS: u64 = 120_000;

/// The price of a frame that makes little work and brings no data.
const FRAME_PRICE: i64 = 16;

/// What a frame costs on a connection with so many `requests` in progress: its price, in bytes of
/// responses, and about how many nanoseconds it takes the server. At the client port an ordinary
/// call pays for itself: its response has at least 60 bytes.
fn cost(kind: u8, flags: u8, request_price: i64, requests: u32) -> (i64, u64) {
    match kind {
        DATA => (0, 100),
        HEADERS => (request_price, 6000),
        // Only headers of more than 32 KiB need three frames. After some dozens the library closes
        // the connection, and the next one costs far more than these frames.
        CONTINUATION if flags & END_HEADERS == 0 => (CREDIT / 2, 6000),
        CONTINUATION => (16, 6000),
        // A request was begun for nothing, and its task ends. The price is higher at the peer port,
        // whose thread also runs consensus.
        RESET => ((4 * request_price).max(256), 4000),
        // The library adjusts each stream of the connection, and wakes the tasks of those that wait
        // for room at the client.
        SETTINGS => (1024 + 16 * i64::from(requests), 200 + 1000 * u64::from(requests)),
        // Its reply pays 17 of them.
        PING => (33, 2000),
        _ => (FRAME_PRICE, 500),
    }
}

/// The first of the bytes that a connection has read.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Charged {
    pub(crate) bytes: usize,
    price: i64,
    /// About how long they take the server.
    pub(super) work_ns: u64,
    /// With them, the connection has more requests in progress than ever before.
    pub(super) grows: bool,
}

/// Finds the heads of the frames in the bytes of a connection.
#[derive(Debug)]
struct Frames {
    request_price: i64,
    head: [u8; FRAME_HEAD_BYTES],
    head_bytes: usize,
    /// Bytes before the next head.
    skip_bytes: usize,
    /// The number of the newest stream.
    newest: u32,
    /// The stream whose headers have begun and not ended.
    unfinished: Option<u32>,
    /// The most requests that were in progress at once.
    requests_peak: u32,
}

impl Frames {
    /// For a connection from its first byte on.
    fn new(request_price: i64) -> Self {
        let head = [0; FRAME_HEAD_BYTES];
        let skip_bytes = PREFACE.len();
        Self {
            request_price,
            head,
            head_bytes: 0,
            skip_bytes,
            newest: 0,
            unfinished: None,
            requests_peak: 1,
        }
    }

    /// Takes the first of `bytes`, up to the end of the frame with which their work reaches
    /// `work_max_ns`, or their price exceeds `credit`. An error if the connection has to close.
    fn take(
        &mut self,
        bytes: &[u8],
        mut requests: u32,
        work_max_ns: u64,
        credit: i64,
    ) -> io::Result<Charged> {
        let mut charged = Charged::default();
        let mut rest = bytes;
        loop {
            let skipped = self.skip_bytes.min(rest.len());
            self.skip_bytes -= skipped;
            rest = &rest[skipped..];
            if rest.is_empty() || charged.work_ns >= work_max_ns || charged.price > credit {
                charged.bytes = bytes.len() - rest.len();
                return Ok(charged);
            }
            let taken = rest.len().min(FRAME_HEAD_BYTES - self.head_bytes);
            self.head[self.head_bytes..][..taken].copy_from_slice(&rest[..taken]);
            self.head_bytes += taken;
            rest = &rest[taken..];
            if self.head_bytes < FRAME_HEAD_BYTES {
                continue;
            }
            let [high, middle, low, kind, flags, stream @ ..] = self.head;
            self.skip_bytes = u32::from_be_bytes([0, high, middle, low]) as usize;
            self.head_bytes = 0;
            let (price, work_ns) = cost(kind, flags, self.request_price, requests);
            let carries_nothing = (kind, flags, self.skip_bytes) == (DATA, 0, 0);
            charged.price += if carries_nothing { FRAME_PRICE } else { price };
            let grows = self.follow_requests(kind, &mut requests);
            charged.work_ns += work_ns + if grows { GROWTH_NS } else { 0 };
            charged.grows |= grows;
            if matches!(kind, HEADERS | CONTINUATION) {
                let stream = u32::from_be_bytes(stream) & STREAM;
                self.follow_headers(kind, flags & END_HEADERS != 0, stream)?;
            }
        }
    }

    /// Counts the request that a frame begins or cancels. True if there never were so many.
    fn follow_requests(&mut self, kind: u8, requests: &mut u32) -> bool {
        match kind {
            HEADERS => *requests = requests.saturating_add(1),
            RESET => *requests = requests.saturating_sub(1),
            _ => return false,
        }
        let grows = *requests > self.requests_peak;
        self.requests_peak = self.requests_peak.max(*requests);
        grows
    }

    /// Takes note of a frame with headers, after its head.
    fn follow_headers(&mut self, kind: u8, is_last: bool, stream: u32) -> io::Result<()> {
        if kind == HEADERS {
            let is_short = is_last && self.skip_bytes <= TRAILER_BYTES_MAX;
            if stream <= self.newest && !is_short {
                let why = "a request has long trailers";
                return Err(io::Error::new(io::ErrorKind::InvalidData, why));
            }
            self.newest = self.newest.max(stream);
        }
        self.unfinished = (!is_last).then_some(stream);
        Ok(())
    }
}

/// Headers that have begun and not ended, while the connection waits for the rest.
struct Unfinished {
    stream: u32,
    limit: Pin<Box<Sleep>>,
    _count: UnfinishedHeaders,
}

/// Lasts from a pause until the client has got a response and all is read that it has sent.
///
/// An empty socket alone does not end it. The system of a client that is gone may have megabytes
/// left, which it sends whenever there is room. It resets the connection only at a response.
#[derive(Debug, Default)]
struct Flood {
    paused_for: Duration,
    is_answered: bool,
}

/// The account of one connection.
pub(super) struct FloodControl {
    /// None for HTTP/1.
    frames: Option<Frames>,
    /// Negative if the connection owes something.
    credit: i64,
    pause: Option<(Pin<Box<Sleep>>, Paused)>,
    flood: Option<Flood>,
    unfinished: Option<Unfinished>,
}

impl FloodControl {
    /// For a connection on which each request has this price.
    pub(crate) fn new(request_price: i64) -> Self {
        Self {
            frames: Some(Frames::new(request_price)),
            credit: CREDIT,
            pause: None,
            flood: None,
            unfinished: None,
        }
    }

    /// Ends the control: the connection speaks HTTP/1.
    pub(crate) fn stop(&mut self) {
        self.frames = None;
    }

    /// Charges the connection, which has so many `requests` in progress, for the first of `bytes`,
    /// which were read from it. Their work is as much as `work_max_ns`, or little more, unless the
    /// credit ends before. An error if the connection has to close.
    pub(crate) fn read(
        &mut self,
        bytes: &[u8],
        requests: u32,
        work_max_ns: u64,
    ) -> io::Result<Charged> {
        let Some(frames) = &mut self.frames else {
            return Ok(Charged { bytes: bytes.len(), ..Charged::default() });
        };
        let charged = frames.take(bytes, requests, work_max_ns, self.credit)?;
        self.credit -= charged.price;
        Ok(charged)
    }

    /// Takes note that a request was refused for lack of memory. It has ended, but that is no
    /// reason to take more at once: the connection begins again with few requests in a round.
    pub(super) fn refused(&mut self) {
        if let Some(frames) = &mut self.frames {
            frames.requests_peak = 1;
        }
    }

    /// Takes note that all is read that the client has sent.
    pub(super) fn caught_up(&mut self) {
        self.flood.take_if(|flood| flood.is_answered);
    }

    /// Credits the connection with so many bytes, which were written to it.
    pub(super) fn wrote(&mut self, bytes: usize) {
        let earned = i64::try_from(bytes).unwrap_or(i64::MAX);
        self.credit = self.credit.saturating_add(earned).min(CREDIT);
        if let Some(flood) = &mut self.flood {
            flood.is_answered = true;
        }
    }

    /// Ready once the connection may be read; an error if its flood does not end. If it owes
    /// something, `pay_or_pause` lets the port pay that; if the port does not, it counts the
    /// connection as paused.
    pub(super) fn poll_ready(
        &mut self,
        cx: &mut Context<'_>,
        pay_or_pause: impl FnOnce(i64) -> Option<Paused>,
    ) -> Poll<io::Result<()>> {
        if self.credit >= 0 {
            self.pause = None;
            return Poll::Ready(Ok(()));
        }
        if self.pause.is_none() {
            let debt = CREDIT - self.credit;
            let Some(paused) = pay_or_pause(debt) else {
                self.credit = CREDIT;
                return Poll::Ready(Ok(()));
            };
            let flood = self.flood.get_or_insert_default();
            let left = FLOOD_TIMEOUT.saturating_sub(flood.paused_for);
            if left.is_zero() {
                let why = "its flood of frames does not end";
                return Poll::Ready(Err(io::Error::new(io::ErrorKind::TimedOut, why)));
            }
            let pause = pause(earned_in(debt), paused.count()).min(left);
            flood.paused_for += pause;
            self.pause = Some((Box::pin(tokio::time::sleep(pause)), paused));
        }
        if let Some((sleep, _)) = &mut self.pause {
            ready!(sleep.as_mut().poll(cx));
        }
        self.pause = None;
        self.credit = CREDIT;
        Poll::Ready(Ok(()))
    }

    /// For a connection that waits: an error if it has waited too long for the rest of headers. It
    /// is counted meanwhile by `count`, which gives nothing if too many connections do that.
    pub(super) fn check_headers(
        &mut self,
        cx: &mut Context<'_>,
        count: impl FnOnce() -> Option<UnfinishedHeaders>,
    ) -> io::Result<()> {
        let Some(stream) = self.frames.as_ref().and_then(|frames| frames.unfinished) else {
            self.unfinished = None;
            return Ok(());
        };
        if self.unfinished.as_ref().is_none_or(|unfinished| unfinished.stream != stream) {
            let too_many = || io::Error::other("too many connections wait for the rest of headers");
            let count = count().ok_or_else(too_many)?;
            let limit = Box::pin(tokio::time::sleep(HEADERS_TIMEOUT));
            self.unfinished = Some(Unfinished { stream, limit, _count: count });
        }
        if let Some(Unfinished { limit, .. }) = &mut self.unfinished
            && limit.as_mut().poll(cx).is_ready()
        {
            return Err(io::Error::new(io::ErrorKind::TimedOut, "the headers do not end"));
        }
        Ok(())
    }
}

/// How long a connection is paused that would be paused for `alone` if it were the only one of
/// `paused` connections.
fn pause(alone: Duration, paused: usize) -> Duration {
    alone * u32::try_from(paused).unwrap_or(u32::MAX)
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;
    use std::slice;
    use std::sync::Arc;
    use std::task::Waker;

    use tokio::time::Instant;

    use super::*;
    use crate::net::listener::connections::Connections;
    use crate::telemetry::metrics::PortMetrics;

    fn frame(kind: u8, payload_bytes: usize) -> Vec<u8> {
        let [_, length @ ..] = u32::try_from(payload_bytes).expect("short").to_be_bytes();
        [&length[..], &[kind, END_HEADERS, 0, 0, 0, 1], &vec![PING; payload_bytes]].concat()
    }

    /// A connection that has read these frames.
    fn after(frames: &[Vec<u8>]) -> io::Result<FloodControl> {
        let mut control = FloodControl::new(0);
        read(&mut control, &[0; PREFACE.len()])?;
        read(&mut control, &frames.concat())?;
        Ok(control)
    }

    fn read(control: &mut FloodControl, bytes: &[u8]) -> io::Result<()> {
        control.read(bytes, 0, u64::MAX).map(drop)
    }

    #[test]
    fn frames_are_found_wherever_the_bytes_are_cut() {
        let frames =
            [frame(SETTINGS, 0), frame(HEADERS, 70), frame(DATA, 300), frame(PING, 8)].concat();
        let bytes = [&[PING; PREFACE.len()][..], &frames].concat();
        for piece in 1..=bytes.len() {
            let mut frames = Frames::new(5);
            let taken = bytes.chunks(piece).map(|piece| frames.take(piece, 0, u64::MAX, CREDIT));
            let sum: i64 = taken.map(|charged| charged.expect("frames").price).sum();
            let [(settings, _), (ping, _)] = [SETTINGS, PING].map(|kind| cost(kind, 0, 5, 0));
            assert_eq!(sum, settings + 5 + ping, "in pieces of {piece}");
        }
    }

    #[test]
    fn fewer_settings_are_taken_at_once_if_there_are_many_requests() {
        const SETTINGS_BYTES: usize = FRAME_HEAD_BYTES + 6;
        let taken = |requests| {
            let mut frames = Frames::new(0);
            frames.skip_bytes = 0;
            let bytes = frame(SETTINGS, 6).repeat(1000);
            let charged = frames.take(&bytes, requests, 500_000, i64::MAX).expect("settings");
            assert_eq!(charged.bytes % SETTINGS_BYTES, 0, "whole frames");
            charged.bytes / SETTINGS_BYTES
        };
        assert_eq!([taken(0), taken(100), taken(10_000)], [1000, 5, 1]);
    }

    #[test]
    fn more_requests_are_taken_at_once_only_if_earlier_ones_have_ended() {
        let request = frame(HEADERS, 1);
        let taken_in_the_end = |requests_end: bool| {
            let mut frames = Frames { skip_bytes: 0, ..Frames::new(0) };
            let (mut in_progress, mut taken) = (0, 0);
            for _ in 0..100 {
                let charged = frames.take(&request.repeat(200), in_progress, 500_000, CREDIT);
                taken = charged.expect("requests").bytes / request.len();
                in_progress += if requests_end { 0 } else { taken as u32 };
            }
            taken
        };
        assert_eq!([taken_in_the_end(true), taken_in_the_end(false)], [84, 4]);
    }

    #[test]
    fn after_a_refusal_few_requests_are_taken_at_once() {
        let request = frame(HEADERS, 1);
        let mut control = after(&[request.repeat(200)]).expect("requests");
        let taken = |control: &mut FloodControl| {
            let charged = control.read(&request.repeat(200), 0, 500_000);
            charged.expect("requests").bytes / request.len()
        };
        assert_eq!(taken(&mut control), 84);
        control.refused();
        assert_eq!(taken(&mut control), 5);
    }

    #[test]
    fn calls_pay_for_themselves_and_pings_do_not() {
        let mut control = FloodControl::new(16);
        read(&mut control, &[0; PREFACE.len()]).expect("a preface");
        // As gRPC in Go does it: a ping measures the round trip of each answer.
        let call = [frame(HEADERS, 20), frame(DATA, 30), frame(PING, 8)].concat();
        for _ in 0..100_000 {
            read(&mut control, &call).expect("a call");
            control.wrote(60 + 17);
        }
        assert_eq!(control.credit, CREDIT);
        for _ in 0..2000 {
            read(&mut control, &frame(PING, 8)).expect("a ping");
            control.wrote(17);
        }
        assert!(control.credit < 0);
    }

    #[test]
    fn a_cancelled_request_costs_more_where_requests_cost_more() {
        assert_eq!([16, 256].map(|request_price| cost(RESET, 0, request_price, 1).0), [256, 1024]);
    }

    #[test]
    fn headers_without_end_use_up_the_credit_before_the_library_closes_the_connection() {
        let mut continuation = frame(CONTINUATION, 3);
        continuation[4] = 0;
        let mut control = after(&[]).expect("a preface");
        let charged = control.read(&continuation.repeat(1000), 0, u64::MAX).expect("frames");
        assert_eq!(charged.bytes, 3 * continuation.len());
        assert!(control.credit < 0);
    }

    #[test]
    fn a_request_has_no_long_trailers() {
        let headers = |stream, payload_bytes| {
            let mut headers = frame(HEADERS, payload_bytes);
            headers[8] = stream;
            headers
        };
        let requests = [headers(1, 16_000), headers(3, 300)];
        let with = |trailers| after(&[requests.concat(), trailers]).map(drop);
        with(headers(1, TRAILER_BYTES_MAX)).expect("short ones");
        with(headers(1, TRAILER_BYTES_MAX + 1)).expect_err("long ones");
        let mut unfinished = headers(3, 1);
        unfinished[4] = 0;
        with(unfinished).expect_err("they may become long");
    }

    #[tokio::test(start_paused = true)]
    async fn few_connections_wait_for_the_rest_of_headers_and_not_for_long() {
        let port = Arc::new(Connections::new("clients", 1, PortMetrics::default()));
        let slot = poll_fn(|cx| port.poll_slot(None, cx)).await.expect("a free slot");
        let cx = &mut Context::from_waker(Waker::noop());
        let mut begun = frame(HEADERS, 1);
        begun[4] = 0;
        let mut waiting = Vec::new();
        loop {
            let mut control = after(slice::from_ref(&begun)).expect("headers");
            if control.check_headers(cx, || slot.wait_for_headers()).is_err() {
                break;
            }
            waiting.push(control);
            assert!(waiting.len() < 1000, "any number of connections may wait");
        }
        assert!((10..1000).contains(&waiting.len()), "{}", waiting.len());
        let [ended, late, ..] = &mut waiting[..] else { panic!("there are two") };
        read(ended, &frame(CONTINUATION, 1)).expect("the rest");
        tokio::time::advance(2 * HEADERS_TIMEOUT).await;
        ended.check_headers(cx, || panic!("it waits for nothing")).expect("in time");
        late.check_headers(cx, || panic!("it is counted")).expect_err("too late");
        let mut next = after(slice::from_ref(&begun)).expect("headers");
        next.check_headers(cx, || slot.wait_for_headers()).expect("there is room again");
    }

    #[test]
    fn a_pause_is_as_long_as_others_need_one_too() {
        assert_eq!(pause(Duration::from_millis(500), 1), Duration::from_millis(500));
        assert_eq!(pause(Duration::from_millis(500), 100), Duration::from_secs(50));
    }

    #[tokio::test]
    async fn a_connection_in_debt_is_read_while_the_port_pays_and_after_a_pause() {
        let port = Arc::new(Connections::new("clients", 1, PortMetrics::default()));
        let slot = poll_fn(|cx| port.poll_slot(None, cx)).await.expect("a free slot");
        let mut control = FloodControl::new(0);
        read(&mut control, &[0; PREFACE.len()]).expect("a preface");
        let mut cancelled = 0;
        loop {
            read(&mut control, &frame(RESET, 4)).expect("a reset");
            cancelled += 1;
            let cx = &mut Context::from_waker(Waker::noop());
            if control.poll_ready(cx, |debt| slot.pay_or_pause(None, debt)).is_pending() {
                break;
            }
            assert!(cancelled < 1_000_000, "the port pays without end");
        }
        assert!(cancelled > 10_000, "{cancelled} are a burst");
        let read_again = poll_fn(|cx| control.poll_ready(cx, |_| panic!("it is paused already")));
        read_again.await.expect("it is not closed");
    }

    #[tokio::test(start_paused = true)]
    async fn a_flood_that_does_not_end_closes_its_connection() {
        let port = Arc::new(Connections::new("clients", 1, PortMetrics::default()));
        let slot = poll_fn(|cx| port.poll_slot(None, cx)).await.expect("a free slot");
        for (is_answered, is_read) in [(false, false), (true, false), (false, true), (true, true)] {
            let mut control = after(&[]).expect("a preface");
            let start = Instant::now();
            let mut ready = Ok(());
            while ready.is_ok() && start.elapsed() < 2 * FLOOD_TIMEOUT {
                read(&mut control, &frame(RESET, 4).repeat(1000)).expect("resets");
                let pay = |debt| slot.pay_or_pause(None, debt);
                ready = poll_fn(|cx| control.poll_ready(cx, pay)).await;
                if is_answered {
                    control.wrote(60);
                }
                if is_read {
                    control.caught_up();
                }
            }
            let ends = is_answered && is_read;
            assert_eq!(ready.is_ok(), ends, "{ready:?} after {:?}", start.elapsed());
        }
    }
}
