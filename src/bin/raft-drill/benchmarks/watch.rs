//! `watch`: how many events per second reach the watches, how long after the put, and at what cost.
//!
//! The next put waits until nearly all watches have received the earlier ones (`--window`). So the
//! result does not depend on how a system handles a backlog. Each value contains the time of its
//! put.

use super::bulk;
use super::measured::Measuring;
use crate::shared::grpc::{self, Endpoint, Link};
use crate::shared::runtime::{self, CONNECT_DEADLINE};
use bytes::{Buf as _, Bytes, BytesMut};
use clap::Args;
use hdrhistogram::Histogram;
use prost::Message as _;
use raft_node::proto::etcdserverpb::watch_request::RequestUnion;
use raft_node::proto::etcdserverpb::{
    PutRequest, PutResponse, WatchCreateRequest, WatchRequest, WatchResponse,
};
use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::Notify;

const PREFIX: &str = "watch/";
const PUT_DEADLINE: Duration = Duration::from_secs(30);
/// Timeout for the creation of watches and the arrival of events.
const TIMEOUT: Duration = Duration::from_mins(2);

/// `watch`'s arguments.
#[derive(Args)]
pub struct WatchArgs {
    /// Client endpoints of the members; the first is watched and written to
    #[arg(long, value_delimiter = ',', value_name = "HOST:PORT,…")]
    #[arg(default_value = crate::shared::grpc::default_endpoints())]
    endpoints: Vec<Endpoint>,
    /// Number of watches
    #[arg(long, default_value_t = 100)]
    watchers: u64,
    /// Number of watched keys
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u64).range(1..))]
    keys: u64,
    /// Number of streams that carry the watches
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u64).range(1..))]
    streams: u64,
    /// Puts whose events may be outstanding
    #[arg(long, default_value_t = 4, value_parser = clap::value_parser!(u64).range(1..))]
    window: u64,
    /// Put keys that nobody watches
    #[arg(long)]
    idle: bool,
    /// Bytes per value
    #[arg(long, default_value_t = 256)]
    value_bytes: usize,
    /// How long to measure
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u64).range(1..))]
    duration_s: u64,
    #[command(flatten)]
    measuring: Measuring,
}

/// Statistics of the responses that the watches have received.
struct Received {
    began: Instant,
    created: u64,
    events: u64,
    latency_us: Histogram<u64>,
    failed: Option<String>,
}

type Shared = (Rc<RefCell<Received>>, Arc<Notify>);

/// `raft-drill watch`.
pub fn run(args: &WatchArgs) -> Result<(), String> {
    let local = tokio::task::LocalSet::new();
    local.block_on(&runtime::runtime(), measure(args))
}

async fn measure(args: &WatchArgs) -> Result<(), String> {
    let endpoint = &args.endpoints[..1];
    let writer = runtime::connect(endpoint, 1).await?.remove(0);
    let latency_us = Histogram::new_with_max(60_000_000, 3).expect("valid bounds");
    let (began, failed) = (Instant::now(), None);
    let received = Received { began, created: 0, events: 0, latency_us, failed };
    let shared: Shared = (Rc::new(RefCell::new(received)), Arc::new(Notify::new()));
    let before_bytes = args.measuring.memory_bytes();
    let links = runtime::connect(endpoint, args.streams.min(10) as usize).await?;
    if args.watchers > 0 {
        for stream in 0..args.streams {
            let link = links[stream as usize % links.len()].clone();
            let mine = (stream..args.watchers).step_by(args.streams as usize);
            let creates: Vec<u64> = mine.map(|watcher| watcher % args.keys).collect();
            tokio::task::spawn_local(follow(link, creates, shared.clone()));
        }
    }
    until(&shared, |received| received.created == args.watchers).await?;
    let after_bytes = args.measuring.memory_bytes();
    write(args, &writer, &shared, Duration::from_secs(1)).await?;
    shared.0.borrow_mut().latency_us.reset();
    let events = shared.0.borrow().events;
    let cpu_s = args.measuring.cpu_s();
    let began = Instant::now();
    let puts = write(args, &writer, &shared, Duration::from_secs(args.duration_s)).await?;
    let seconds = began.elapsed().as_secs_f64();
    let cpu_s = args.measuring.cpu_s() - cpu_s;
    let received = shared.0.borrow();
    let events = (received.events - events) as f64;
    let memory = (after_bytes - before_bytes) / args.watchers as f64;
    let what = format!(
        "{} watches of {} keys on {} streams{}",
        args.watchers,
        args.keys,
        args.streams,
        if args.idle { ", others put" } else { "" }
    );
    let us = |quantile: f64| match received.latency_us.len() {
        0 => f64::NAN,
        _ => received.latency_us.value_at_quantile(quantile) as f64,
    };
    let seen = if events > 0.0 { events } else { f64::NAN };
    args.measuring.report(
        what,
        &[
            ("events/s", seen / seconds),
            ("events per second of the servers' processors", seen / cpu_s),
            ("puts/s", puts as f64 / seconds),
            ("µs of the servers' processors per put", cpu_s * 1e6 / puts as f64),
            ("µs from put to event, p50", us(0.5)),
            ("µs from put to event, p99", us(0.99)),
            ("bytes of memory per watch", memory),
        ],
    );
    Ok(())
}

/// Puts keys round-robin for a while, and returns the number of puts.
async fn write(
    args: &WatchArgs,
    link: &Arc<Link>,
    shared: &Shared,
    duration: Duration,
) -> Result<u64, String> {
    let began = Instant::now();
    let before = shared.0.borrow().events;
    let per_put = if args.idle { 0 } else { args.watchers / args.keys };
    let next = Rc::new(RefCell::new(0));
    let mut writers = Vec::new();
    for _ in 0..args.window {
        let (link, next, shared, window) =
            (link.clone(), next.clone(), shared.clone(), args.window);
        let (keys, value_bytes, idle) = (args.keys, args.value_bytes, args.idle);
        writers.push(tokio::task::spawn_local(async move {
            while began.elapsed() < duration {
                let number = next.replace_with(|next| *next + 1);
                let due = before + (number + 1_u64).saturating_sub(window) * per_put;
                until(&shared, |received| received.events >= due).await?;
                let mut value = vec![b'.'; value_bytes.max(8)];
                let now_us = shared.0.borrow().began.elapsed().as_micros() as u64;
                value[..8].copy_from_slice(&now_us.to_be_bytes());
                let prefix = if idle { "unwatched/" } else { PREFIX };
                let key = bulk::key(prefix, number % keys);
                let put = PutRequest { key, value: value.into(), ..Default::default() };
                let put = link.unary::<PutResponse>(grpc::PUT, &put, PUT_DEADLINE).await;
                put.map_err(|failure| failure.to_string())?;
            }
            Ok::<(), String>(())
        }));
    }
    for writer in writers {
        writer.await.map_err(|stopped| stopped.to_string())??;
    }
    let puts = *next.borrow();
    until(shared, |received| received.events >= before + puts * per_put).await?;
    Ok(puts)
}

/// Waits until the received responses satisfy `reached`.
async fn until(shared: &Shared, reached: impl Fn(&Received) -> bool) -> Result<(), String> {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        let notified = shared.1.notified();
        {
            let received = shared.0.borrow();
            if let Some(failure) = &received.failed {
                return Err(failure.clone());
            }
            if reached(&received) {
                return Ok(());
            }
        }
        let late = tokio::time::timeout_at(deadline.into(), notified).await;
        late.map_err(|_| {
            let received = shared.0.borrow();
            format!("timed out after {} watches and {} events", received.created, received.events)
        })?;
    }
}

/// Watches all `keys` on one stream. Records a failure when the stream ends.
async fn follow(link: Arc<Link>, keys: Vec<u64>, shared: Shared) {
    let outcome = receive(&link, &keys, &shared).await;
    let why = outcome.err().unwrap_or_else(|| "a stream ended".to_owned());
    shared.0.borrow_mut().failed = Some(why);
    shared.1.notify_waiters();
}

async fn receive(link: &Link, keys: &[u64], shared: &Shared) -> Result<(), String> {
    let mut requests = BytesMut::new();
    for key in keys {
        let create = WatchCreateRequest { key: bulk::key(PREFIX, *key), ..Default::default() };
        let request_union = Some(RequestUnion::CreateRequest(create));
        requests.extend_from_slice(&grpc::encode_frame(&WatchRequest { request_union }));
    }
    let opened = link.open_stream(grpc::WATCH, requests.freeze());
    let opened = tokio::time::timeout(CONNECT_DEADLINE, opened).await;
    let opened = opened.map_err(|_| "timed out opening a watch stream")?;
    let mut stream = opened.map_err(|failure| failure.to_string())?;
    while let Some(message) = stream.next().await.map_err(|failure| failure.to_string())? {
        record_response(message, &mut shared.0.borrow_mut())?;
        shared.1.notify_waiters();
    }
    Ok(())
}

fn record_response(message: Bytes, received: &mut Received) -> Result<(), String> {
    let response = WatchResponse::decode(message).map_err(|error| error.to_string())?;
    if response.canceled {
        return Err(format!("a watch was cancelled: {}", response.cancel_reason));
    }
    received.created += u64::from(response.created);
    let now_us = received.began.elapsed().as_micros() as u64;
    for event in response.events {
        let value = event.kv.map_or_default(|kv| kv.value);
        if value.len() >= 8 {
            received.latency_us.saturating_record(now_us.saturating_sub((&value[..]).get_u64()));
        }
        received.events += 1;
    }
    Ok(())
}
