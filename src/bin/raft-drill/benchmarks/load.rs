//! `load`: a closed loop of puts or gets. Each client sends its next request when it has received a
//! response.
//!
//! With `--clients 1` it measures the latency of a single client. The first seconds are not counted
//! (caches, connections, elections). Requests are prepared frames in which only the digits of the
//! key change, and the clients of a thread share one histogram. The generator takes CPU time from
//! servers on the same machine, so its own CPU time is part of the report.

use super::bulk::{self, Noise};
use super::measured::{Measuring, cpu_seconds};
use crate::shared::grpc::{self, CallError, Endpoint, Link};
use crate::shared::lag::LagMeter;
use crate::shared::output;
use crate::shared::runtime;
use bytes::{Bytes, BytesMut};
use clap::{Args, ValueEnum};
use hdrhistogram::Histogram;
use raft_node::proto::etcdserverpb::{PutRequest, RangeRequest, StatusRequest, StatusResponse};
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

const PREFIX: &str = "load/";
/// The range end for the key prefix.
const PREFIX_END: &[u8] = b"load0";
/// A request that takes longer counts as an error.
const REQUEST_DEADLINE: Duration = Duration::from_secs(10);
/// A client's backoff after an error, so that a dead member does not make the loop spin.
const PAUSE_AFTER_ERROR: Duration = Duration::from_millis(10);
/// The longest latency that the histogram can hold.
const LATENCY_NS_MAX: u64 = 60_000_000_000;

/// The label of the measurement of this tool's own CPU time. `summary` omits this measurement.
pub const GENERATOR_CPU: &str = "µs of the generator's processor per operation";
/// The label of the measurement of this tool's worst scheduling lag, which `summary` omits. A lag
/// far above the latencies means that the machine stalled, and the run is invalid.
pub const GENERATOR_LATE: &str = "ms by which the generator was late at the worst";

/// The members to connect to.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Target {
    /// Every endpoint in turn
    All,
    /// The leader at the start of the run
    Leader,
    /// Every endpoint but the leader
    Followers,
}

/// The kind of request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Kind {
    /// Writes
    Put,
    /// Linearizable reads
    Get,
    /// Both: see --read-percent
    Mixed,
    /// Linearizable reads of --page-keys keys in order
    Page,
    /// Linearizable counts of all keys
    Count,
}

/// `load`'s arguments.
#[derive(Args)]
pub struct LoadArgs {
    /// What to send
    #[arg(value_enum)]
    kind: Kind,
    /// Client endpoints of the members
    #[arg(long, value_delimiter = ',', value_name = "HOST:PORT,…")]
    #[arg(default_value = crate::shared::grpc::default_endpoints())]
    endpoints: Vec<Endpoint>,
    /// Number of concurrent requests
    #[arg(long, default_value_t = 64, value_parser = clap::value_parser!(u32).range(1..))]
    clients: u32,
    /// How many HTTP/2 connections they share, spread over the endpoints
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..))]
    connections: u32,
    /// Which of the endpoints to use
    #[arg(long, value_enum, default_value_t = Target::All)]
    target: Target,
    /// How many threads drive them
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=64))]
    threads: u32,
    /// How long to measure
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u64).range(1..))]
    duration_s: u64,
    /// How long to load before measuring
    #[arg(long, default_value_t = 2)]
    warmup_s: u64,
    /// Bytes per value
    #[arg(long, default_value_t = 256)]
    value_bytes: usize,
    /// Number of keys that the requests choose from at random
    #[arg(long, default_value_t = 10_000, value_parser = clap::value_parser!(u64).range(1..))]
    keys: u64,
    /// With `mixed`: the percentage of reads
    #[arg(long, default_value_t = 90, value_parser = clap::value_parser!(u64).range(0..=100))]
    read_percent: u64,
    /// With `page`: how many keys each read returns
    #[arg(long, default_value_t = 1000, value_parser = clap::value_parser!(u64).range(1..))]
    page_keys: u64,
    /// Read from the member asked, without asking the leader (may be stale)
    #[arg(long)]
    serializable: bool,
    /// Do not write the keys before reading them
    #[arg(long)]
    no_prepare: bool,
    #[command(flatten)]
    measuring: Measuring,
}

impl LoadArgs {
    /// A short description of the workload, for the report.
    fn what(&self) -> String {
        let Self { clients, connections, value_bytes, .. } = self;
        let serializable = if self.serializable { "serializable " } else { "" };
        let kind = match self.kind {
            Kind::Put => "puts".to_owned(),
            Kind::Get => format!("{serializable}gets"),
            Kind::Mixed => format!("{} % {serializable}gets, else puts", self.read_percent),
            Kind::Page => format!("{serializable}gets of {} keys", self.page_keys),
            Kind::Count => format!("{serializable}counts of {} keys", self.keys),
        };
        let target = match self.target {
            Target::All => "all members",
            Target::Leader => "the leader",
            Target::Followers => "the followers",
        };
        format!(
            "{kind}, {value_bytes} B, {clients} clients on {connections} connections to {target}"
        )
    }
}

/// The number of responses so far, for the progress output.
type Answered = Arc<AtomicU64>;

struct Tally {
    late: Duration,
    /// The number of requests that began and ended within the measurement window.
    operations: u64,
    latency_ns: Histogram<u64>,
    errors: BTreeMap<String, u64>,
}

impl Tally {
    fn new() -> Self {
        let latency_ns = Histogram::new_with_max(LATENCY_NS_MAX, 3).expect("valid bounds");
        Self { late: Duration::ZERO, operations: 0, latency_ns, errors: BTreeMap::new() }
    }

    /// Records a successful request. If it ends after the window, it counts for the latency but not
    /// for the rate, so that a stall at the end of a run still shows.
    fn note_answered(&mut self, request: Range<Instant>, (from, to): Window) {
        if request.start >= from {
            self.operations += u64::from(request.end <= to);
            self.latency_ns.saturating_record((request.end - request.start).as_nanos() as u64);
        }
    }
}

/// The resource usage of a run.
#[derive(Clone, Copy)]
struct Usage {
    own_cpu_s: f64,
    members_cpu_s: f64,
    disk_bytes: f64,
}

impl Usage {
    fn so_far(measuring: &Measuring) -> Self {
        Self {
            own_cpu_s: cpu_seconds(std::process::id()),
            members_cpu_s: measuring.cpu_s(),
            disk_bytes: measuring.disk_bytes(),
        }
    }

    fn since(self, before: Self) -> Self {
        Self {
            own_cpu_s: self.own_cpu_s - before.own_cpu_s,
            members_cpu_s: self.members_cpu_s - before.members_cpu_s,
            disk_bytes: self.disk_bytes - before.disk_bytes,
        }
    }
}

/// The start and the end of the measurement.
type Window = (Instant, Instant);

/// `raft-drill load`.
pub fn run(args: &LoadArgs) -> Result<(), String> {
    if args.kind != Kind::Put && !args.no_prepare {
        runtime::runtime().block_on(async {
            let links = runtime::connect(&args.endpoints, args.endpoints.len()).await?;
            bulk::fill(&links, PREFIX, args.keys, args.value_bytes, 8).await
        })?;
    }
    let endpoints = runtime::runtime().block_on(targets(args))?;
    let from = Instant::now() + Duration::from_secs(args.warmup_s);
    let window = (from, from + Duration::from_secs(args.duration_s));
    let answered = Answered::default();
    let (tallies, usage) = std::thread::scope(|scope| {
        let threads: Vec<_> = (0..args.threads)
            .map(|thread| {
                let mut endpoints = endpoints.clone();
                let first = thread as usize % endpoints.len();
                endpoints.rotate_left(first);
                let answered = answered.clone();
                scope.spawn(move || run_thread(args, thread, &endpoints, window, &answered))
            })
            .collect();
        let mut ticker = output::Ticker::start();
        watch_until(window.0, "warming up", &answered, &mut ticker);
        let before = Usage::so_far(&args.measuring);
        watch_until(window.1, "measuring", &answered, &mut ticker);
        let usage = Usage::so_far(&args.measuring).since(before);
        let joined = threads.into_iter().map(|thread| {
            thread.join().unwrap_or_else(|_| Err("a load thread panicked".to_owned()))
        });
        (joined.collect::<Result<Vec<Tally>, String>>(), usage)
    });
    report(args, tallies?, usage)
}

/// Waits until `end`, and prints the progress at intervals.
fn watch_until(end: Instant, what: &str, answered: &Answered, ticker: &mut output::Ticker) {
    loop {
        let next = ticker.next().min(end);
        std::thread::sleep(next.saturating_duration_since(Instant::now()));
        if next == end {
            return;
        }
        let left_s = end.saturating_duration_since(Instant::now()).as_secs();
        let count = answered.load(Ordering::Relaxed);
        ticker.tick(&format!("{what}: {count} requests answered, {left_s} s left"));
    }
}

/// The endpoints that `--target` selects.
async fn targets(args: &LoadArgs) -> Result<Vec<Endpoint>, String> {
    if args.target == Target::All {
        return Ok(args.endpoints.clone());
    }
    let mut left = Vec::new();
    for link in runtime::connect(&args.endpoints, args.endpoints.len()).await? {
        let status: StatusResponse = link
            .unary(grpc::STATUS, &StatusRequest::default(), REQUEST_DEADLINE)
            .await
            .map_err(|failure| format!("{}: {failure}", link.endpoint()))?;
        let leads = status.header.is_some_and(|header| header.member_id == status.leader);
        if leads == (args.target == Target::Leader) {
            left.push(link.endpoint().clone());
        }
    }
    if left.is_empty() {
        return Err("no endpoint matches --target; check --endpoints".to_owned());
    }
    Ok(left)
}

/// This thread's share of `total` items that are distributed round-robin.
fn share(total: u32, threads: u32, thread: u32) -> u32 {
    total / threads + u32::from(thread < total % threads)
}

/// Runs this thread's share of the clients and connections, and returns their results.
fn run_thread(
    args: &LoadArgs,
    thread: u32,
    endpoints: &[Endpoint],
    window: Window,
    answered: &Answered,
) -> Result<Tally, String> {
    let mine = |total: u32| share(total, args.threads, thread);
    let tally = Arc::new(Mutex::new(Tally::new()));
    runtime::runtime().block_on(async {
        let links = runtime::connect(endpoints, mine(args.connections).max(1) as usize).await?;
        let lag = LagMeter::start();
        let tasks: Vec<_> = (0..mine(args.clients))
            .map(|client| {
                let link = links[client as usize % links.len()].clone();
                let requests = Requests::new(args, u64::from(client * args.threads + thread));
                let (tally, answered) = (tally.clone(), answered.clone());
                tokio::spawn(run_client(link, requests, tally, answered, window))
            })
            .collect();
        for task in tasks {
            task.await.map_err(|stopped| stopped.to_string())?;
        }
        // Include scheduling lag after the measurement window. Such lag still delays the responses
        // to requests that were sent within the window.
        tally.lock().expect("no client panicked").late = lag.worst(&(window.0..Instant::now()));
        Ok::<(), String>(())
    })?;
    let tally = Arc::try_unwrap(tally).ok().expect("every client has ended");
    Ok(tally.into_inner().expect("no client panicked"))
}

async fn run_client(
    link: Arc<Link>,
    mut requests: Requests,
    tally: Arc<Mutex<Tally>>,
    answered: Answered,
    (from, to): Window,
) {
    loop {
        let started = Instant::now();
        if started >= to {
            return;
        }
        let (path, frame, answer_bytes_min) = requests.next();
        let outcome = match link.call_within(path, frame, REQUEST_DEADLINE).await {
            Ok(answer) if answer.len() < answer_bytes_min => {
                Err(CallError::Malformed("the key that was read is missing"))
            }
            other => other,
        };
        let ended = Instant::now();
        let failed = outcome.is_err();
        answered.fetch_add(u64::from(!failed), Ordering::Relaxed);
        if ended >= from {
            let mut tally = tally.lock().expect("no client panicked");
            match outcome {
                Ok(_) => tally.note_answered(started..ended, (from, to)),
                Err(failure) => *tally.errors.entry(failure.to_string()).or_default() += 1,
            }
        }
        if failed {
            tokio::time::sleep(PAUSE_AFTER_ERROR).await;
        }
    }
}

/// Generates one client's requests from two pre-encoded frames, a put and a get.
struct Requests {
    put: Template,
    get: Template,
    /// Each request starts at a random key whose index is below this number.
    first_keys: u64,
    read_percent: u64,
    read_bytes_min: usize,
    noise: Noise,
}

impl Requests {
    fn new(args: &LoadArgs, client: u64) -> Self {
        let mut noise = Noise(client);
        let key = bulk::key(PREFIX, 0);
        let value = noise.bytes(args.value_bytes);
        let put = PutRequest { key: key.clone(), value, ..Default::default() };
        let serializable = args.serializable;
        let mut get = RangeRequest { key: key.clone(), serializable, ..Default::default() };
        if matches!(args.kind, Kind::Page | Kind::Count) {
            get.range_end = Bytes::from_static(PREFIX_END);
            get.count_only = args.kind == Kind::Count;
            get.limit = if get.count_only { 0 } else { args.page_keys.cast_signed() };
        }
        // A paged read must start at least `page_keys` keys before the end, to return a full page.
        // A count-only read always starts at the first key.
        let first_keys = match args.kind {
            Kind::Page => args.keys.saturating_sub(args.page_keys) + 1,
            Kind::Count => 1,
            Kind::Put | Kind::Get | Kind::Mixed => args.keys,
        };
        Self {
            put: Template::new(&grpc::encode_frame(&put), &key),
            get: Template::new(&grpc::encode_frame(&get), &key),
            first_keys,
            read_percent: match args.kind {
                Kind::Put => 0,
                Kind::Get | Kind::Page | Kind::Count => 100,
                Kind::Mixed => args.read_percent,
            },
            read_bytes_min: match args.kind {
                Kind::Count => 0,
                Kind::Page => args.value_bytes * args.page_keys.min(args.keys) as usize,
                Kind::Put | Kind::Get | Kind::Mixed => args.value_bytes,
            },
            noise,
        }
    }

    /// Returns the path, the frame, and the minimum length of the response.
    fn next(&mut self) -> (&'static str, Bytes, usize) {
        let rng = self.noise.next();
        let key = (rng >> 8) % self.first_keys;
        if rng % 100 < self.read_percent {
            (grpc::RANGE, self.get.with_key(key), self.read_bytes_min)
        } else {
            (grpc::PUT, self.put.with_key(key), 0)
        }
    }
}

struct Template {
    frame: Vec<u8>,
    digits: Range<usize>,
}

impl Template {
    fn new(frame: &[u8], key: &[u8]) -> Self {
        let at = frame.windows(key.len()).position(|window| window == key);
        let at = at.expect("the frame holds the key");
        Self { frame: frame.to_vec(), digits: at + PREFIX.len()..at + key.len() }
    }

    fn with_key(&self, mut number: u64) -> Bytes {
        let mut frame = BytesMut::from(&self.frame[..]);
        for digit in frame[self.digits.clone()].iter_mut().rev() {
            *digit = b'0' + (number % 10) as u8;
            number /= 10;
        }
        frame.freeze()
    }
}

/// Prints the figures, and each error with its count.
fn report(args: &LoadArgs, tallies: Vec<Tally>, usage: Usage) -> Result<(), String> {
    let Usage { own_cpu_s, members_cpu_s, disk_bytes } = usage;
    let Tally { mut latency_ns, mut errors, .. } = Tally::new();
    let operations: u64 = tallies.iter().map(|tally| tally.operations).sum();
    let late = tallies.iter().map(|tally| tally.late).max().unwrap_or_default();
    for tally in tallies {
        latency_ns.add(&tally.latency_ns).expect("the same bounds");
        for (message, count) in tally.errors {
            *errors.entry(message).or_default() += count;
        }
    }
    if operations > 0 {
        let quantile_us = |q: f64| latency_ns.value_at_quantile(q) as f64 / 1e3;
        let cpu_us = |cpu_s: f64| cpu_s * 1e6 / operations as f64;
        let servers_us = if members_cpu_s > 0.0 { cpu_us(members_cpu_s) } else { f64::NAN };
        let put_bytes = if args.kind == Kind::Put { args.value_bytes as f64 } else { f64::NAN };
        let figures = [
            ("operations/s", operations as f64 / args.duration_s as f64),
            ("µs, p50", quantile_us(0.5)),
            ("µs, p99", quantile_us(0.99)),
            ("µs, p99.9", quantile_us(0.999)),
            ("µs, longest", latency_ns.max() as f64 / 1e3),
            ("µs of the servers' processors per operation", servers_us),
            ("bytes to disk per byte put", disk_bytes / put_bytes / operations as f64),
            (GENERATOR_CPU, cpu_us(own_cpu_s)),
            (GENERATOR_LATE, late.as_secs_f64() * 1e3),
            ("errors", errors.values().sum::<u64>() as f64),
        ];
        args.measuring.report(args.what(), &figures);
    }
    for (message, count) in &errors {
        output::progress(&format!("{count} × {message}"));
    }
    if operations == 0 { Err("not one request was answered".to_owned()) } else { Ok(()) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use prost::Message as _;

    #[test]
    fn request_that_ends_after_the_measurement_counts_for_latency_but_not_throughput() {
        let zero = Instant::now();
        let at = |ms| zero + Duration::from_millis(ms);
        let mut tally = Tally::new();
        for (started, ended) in [(0, 9000), (1000, 1001), (1900, 4900)] {
            tally.note_answered(at(started)..at(ended), (at(1000), at(2000)));
        }
        assert_eq!((tally.operations, tally.latency_ns.len()), (1, 2));
        assert!(tally.latency_ns.equivalent(tally.latency_ns.max(), 3_000_000_000));
    }

    #[test]
    fn benchmark_requests_built_from_one_template_differ_only_in_their_key() {
        let key = bulk::key(PREFIX, 0);
        let put = |key| PutRequest { key, value: Noise(1).bytes(256), ..Default::default() };
        let template = Template::new(&grpc::encode_frame(&put(key.clone())), &key);
        for number in [0, 7, 1_234_567_890] {
            let frame = template.with_key(number);
            let decoded = PutRequest::decode(frame.slice(5..)).unwrap();
            assert_eq!(decoded, put(bulk::key(PREFIX, number)));
        }
    }

    #[test]
    fn load_generator_assigns_each_client_to_exactly_one_thread() {
        for (threads, total) in [(1, 64), (2, 3), (3, 256), (4, 1)] {
            let shares = (0..threads).map(|thread| share(total, threads, thread));
            assert_eq!(shares.sum::<u32>(), total);
        }
    }
}
