//! The requests of the probe: writes and reads to each member at fixed intervals, whether or not
//! earlier ones were answered (an open loop).
//!
//! So a slow or dead member delays no requests, neither to itself nor to others, and the moment at
//! which it responds again is exact. The number of requests in progress is bounded. Reads have a
//! long deadline, because the late response of a frozen member is the one that might be stale.

use super::ledger::{Expected, Ledger, value};
use crate::shared::grpc::{self, CallError, Link};
use bytes::Bytes;
use prost::Message as _;
use raft_node::proto::etcdserverpb::{PutRequest, PutResponse, RangeRequest, RangeResponse};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};
use tokio::time::MissedTickBehavior;

/// Maximum writes, or reads, in flight to one member. At the default interval and deadline, an
/// unresponsive member has 200 writes in flight.
const IN_FLIGHT_MAX: usize = 256;
const READ_DEADLINE: Duration = Duration::from_secs(10);
/// A member that is silent for this long gets a new connection.
const SILENCE_MAX: Duration = Duration::from_secs(10);

/// The intervals and the timeout of the requests.
#[derive(Clone, Copy)]
pub struct Pace {
    /// The time between two writes to the same member.
    pub write_interval: Duration,
    /// The time between two reads from the same member.
    pub read_interval: Duration,
    /// The timeout of a write.
    pub write_deadline: Duration,
    /// Whether reads are serializable, and so may be stale.
    pub serializable: bool,
}

/// The ledger, shared by all tasks of one probe.
pub struct Shared(Mutex<Ledger>);

impl Shared {
    /// Wraps `ledger`.
    pub fn new(ledger: Ledger) -> Self {
        Self(Mutex::new(ledger))
    }

    /// Locks the ledger. Never hold the guard across an await.
    pub fn ledger(&self) -> MutexGuard<'_, Ledger> {
        self.0.lock().expect("the lock is not poisoned")
    }
}

/// The member that a loop sends to, and the loop's stop flag.
#[derive(Clone)]
pub struct Target {
    /// The member's index.
    pub member: usize,
    /// A connection for this traffic alone.
    pub link: Arc<Link>,
    /// Ends the loop when set.
    pub stop: Arc<AtomicBool>,
}

/// Writes to one member until stopped, then waits for the writes in flight.
pub async fn write_loop(shared: Arc<Shared>, target: Target, pace: Pace) {
    let Target { member, link, stop } = target;
    let mut ticks = tokio::time::interval(pace.write_interval);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
    let in_flight = Arc::new(AtomicUsize::new(0));
    let mut last_answers = 0;
    let mut silent_since = Instant::now();
    while !stop.load(Ordering::Relaxed) {
        ticks.tick().await;
        let answers = shared.ledger().writes[member].ok;
        if answers != last_answers || in_flight.load(Ordering::Relaxed) == 0 {
            last_answers = answers;
            silent_since = Instant::now();
        } else if silent_since.elapsed() > SILENCE_MAX {
            link.give_up();
            silent_since = Instant::now();
        }
        if in_flight.load(Ordering::Relaxed) >= IN_FLIGHT_MAX {
            continue; // A skipped write does not count as a failure.
        }
        in_flight.fetch_add(1, Ordering::Relaxed);
        let (shared, link, in_flight) = (shared.clone(), link.clone(), in_flight.clone());
        tokio::spawn(async move {
            write(&shared, &link, member, pace.write_deadline).await;
            in_flight.fetch_sub(1, Ordering::Relaxed);
        });
    }
    drained(&in_flight).await;
}

/// Reads from one member until stopped, then waits for the reads in flight.
pub async fn read_loop(shared: Arc<Shared>, target: Target, pace: Pace) {
    let Target { member, link, stop } = target;
    let mut ticks = tokio::time::interval(pace.read_interval);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
    let in_flight = Arc::new(AtomicUsize::new(0));
    while !stop.load(Ordering::Relaxed) {
        ticks.tick().await;
        if in_flight.load(Ordering::Relaxed) >= IN_FLIGHT_MAX {
            continue;
        }
        let Some(expected) = shared.ledger().begin_read(member) else {
            continue;
        };
        in_flight.fetch_add(1, Ordering::Relaxed);
        let (shared, link, in_flight) = (shared.clone(), link.clone(), in_flight.clone());
        tokio::spawn(async move {
            read(&shared, &link, member, expected, pace.serializable).await;
            in_flight.fetch_sub(1, Ordering::Relaxed);
        });
    }
    drained(&in_flight).await;
}

async fn drained(in_flight: &AtomicUsize) {
    let give_up_at = Instant::now() + READ_DEADLINE;
    while in_flight.load(Ordering::Relaxed) > 0 && Instant::now() < give_up_at {
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

async fn write(shared: &Shared, link: &Link, member: usize, deadline: Duration) {
    let (write, key) = {
        let mut ledger = shared.ledger();
        let write = ledger.begin_write(member, Instant::now());
        (write, ledger.key(write.id))
    };
    let put = PutRequest { value: value(&key), key, ..Default::default() };
    let outcome = link.call_within(grpc::PUT, grpc::encode_frame(&put), deadline).await;
    let at = Instant::now();
    match outcome.and_then(|answer| put_revision(&answer)) {
        Ok(revision) => shared.ledger().acknowledged(write, revision, at),
        Err(failure) => shared.ledger().write_failed(write.id, failure.to_string()),
    }
}

async fn read(shared: &Shared, link: &Link, member: usize, expected: Expected, serializable: bool) {
    let key = shared.ledger().key(expected.newest.id);
    let range = RangeRequest { key, serializable, ..Default::default() };
    let outcome = link.unary::<RangeResponse>(grpc::RANGE, &range, READ_DEADLINE).await;
    let mut ledger = shared.ledger();
    match outcome {
        Ok(answer) => {
            let revision = answer.header.map_or(0, |header| header.revision);
            ledger.read_answered(member, expected, answer.kvs.first(), revision);
        }
        Err(failure) => ledger.read_failed(member, failure.to_string()),
    }
}

fn put_revision(answer: &Bytes) -> Result<i64, CallError> {
    let decoded = PutResponse::decode(&answer[..]).ok().and_then(|response| response.header);
    match decoded {
        Some(header) => Ok(header.revision),
        None => Err(CallError::Malformed("put response without a header")),
    }
}
