//! Counters and latencies of calls, under the names of gRPC servers in Go (`grpc_server_*`), which
//! etcd has too.
//!
//! The methods are known when the process starts, so a call is counted by its index in a table: a
//! few atomic additions and two clock readings, without looking up labels or allocating.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric, NoLabelSet};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::ConstCounter;

use super::clients::ClientVersions;
use super::durations::{DurationCounts, Durations};

/// Which sides of a call are streams.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum RpcKind {
    /// Neither side streams.
    Unary,
    /// The server streams.
    ServerStream,
    /// Both sides stream.
    BidiStream,
}

impl RpcKind {
    const fn as_str(self) -> &'static str {
        match self {
            Self::Unary => "unary",
            Self::ServerStream => "server_stream",
            Self::BidiStream => "bidi_stream",
        }
    }
}

/// The labels of one method.
#[derive(Clone, Copy, Debug)]
pub struct RpcName {
    /// The service, by its full name.
    pub service: &'static str,
    /// The method.
    pub method: &'static str,
    /// Whether the method is unary or streaming.
    pub kind: RpcKind,
}

/// The status codes of gRPC in order, as Go spells them.
const CODES: [&str; 17] = [
    "OK",
    "Canceled",
    "Unknown",
    "InvalidArgument",
    "DeadlineExceeded",
    "NotFound",
    "AlreadyExists",
    "PermissionDenied",
    "ResourceExhausted",
    "FailedPrecondition",
    "Aborted",
    "OutOfRange",
    "Unimplemented",
    "Internal",
    "Unavailable",
    "DataLoss",
    "Unauthenticated",
];

const OK: usize = 0;
const CANCELED: usize = 1;
const UNKNOWN: usize = 2;

/// The status codes that count as failures of the member. `Canceled` is included because a client
/// cancels its call when it times out.
const FAILURES: [&str; 7] = [
    "Canceled",
    "Unknown",
    "DeadlineExceeded",
    "ResourceExhausted",
    "Internal",
    "Unavailable",
    "DataLoss",
];

/// The counts of one method.
struct Counts {
    name: RpcName,
    started: AtomicU64,
    received: AtomicU64,
    sent: AtomicU64,
    handled: [AtomicU64; CODES.len()],
    succeeded: DurationCounts,
    failed: DurationCounts,
    took_ns: AtomicU64,
}

/// The counts of all methods.
pub struct Rpcs(Box<[Counts]>, ClientVersions);

impl fmt::Debug for Rpcs {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Rpcs of {} methods", self.0.len())
    }
}

impl Rpcs {
    /// Zeroed counters. Methods are identified by their index in `names`.
    pub fn new(names: impl IntoIterator<Item = RpcName>) -> Self {
        let counts = |name| Counts {
            name,
            started: AtomicU64::default(),
            received: AtomicU64::default(),
            sent: AtomicU64::default(),
            handled: [const { AtomicU64::new(0) }; CODES.len()],
            succeeded: DurationCounts::default(),
            failed: DurationCounts::default(),
            took_ns: AtomicU64::default(),
        };
        Self(names.into_iter().map(counts).collect(), ClientVersions::default())
    }

    /// Counts a call by its kind and by the version `3.minor` of its client, if that is known.
    pub(crate) fn count_client(&self, minor: Option<u8>, kind: RpcKind) {
        self.1.count(minor, kind != RpcKind::Unary);
    }

    /// Begins a call of the method at index `at`.
    pub fn begin(self: &Arc<Self>, at: usize) -> RpcCall {
        self.0[at].started.fetch_add(1, Ordering::Relaxed);
        RpcCall { rpcs: Arc::clone(self), at, began: Instant::now(), ended: false }
    }

    /// The durations of the successful calls, of all methods that `is_wanted` accepts. Fast
    /// refusals would skew the result.
    pub(crate) fn successes(&self, is_wanted: impl Fn(&RpcName) -> bool) -> Durations {
        let mut durations = Durations::default();
        for counts in self.0.iter().filter(|counts| is_wanted(&counts.name)) {
            durations.add(&counts.succeeded.read());
        }
        durations
    }

    /// How many calls have ended with one of [`FAILURES`], of all methods that `is_wanted` accepts.
    pub(crate) fn failures(&self, is_wanted: impl Fn(&RpcName) -> bool) -> u64 {
        let wanted = self.0.iter().filter(|counts| is_wanted(&counts.name));
        wanted
            .flat_map(|counts| CODES.iter().zip(&counts.handled))
            .filter(|(code, _)| FAILURES.contains(code))
            .map(|(_, count)| count.load(Ordering::Relaxed))
            .sum()
    }

    /// Counts received messages for the method at this index.
    pub fn received(&self, at: usize, messages: u64) {
        self.0[at].received.fetch_add(messages, Ordering::Relaxed);
    }
}

/// An in-flight call. If it is dropped before [`Self::end`], it counts as cancelled by the client.
#[derive(Debug)]
pub struct RpcCall {
    rpcs: Arc<Rpcs>,
    at: usize,
    began: Instant,
    ended: bool,
}

impl RpcCall {
    fn counts(&self) -> &Counts {
        &self.rpcs.0[self.at]
    }

    /// Whether the call is unary or streaming.
    pub fn kind(&self) -> RpcKind {
        self.counts().name.kind
    }

    /// Counts messages from the client.
    pub fn received(&self, messages: u64) {
        self.rpcs.received(self.at, messages);
    }

    /// Counts messages to the client.
    pub fn sent(&self, messages: u64) {
        self.counts().sent.fetch_add(messages, Ordering::Relaxed);
    }

    /// When the call began.
    pub(crate) fn began(&self) -> Instant {
        self.began
    }

    /// Ends the call with this status code, and returns its duration. Ending a call again does not
    /// change the metrics.
    pub fn end(&mut self, code: usize) -> Duration {
        let took = self.began.elapsed();
        if std::mem::replace(&mut self.ended, true) {
            return took;
        }
        let counts = self.counts();
        let handled = counts.handled.get(code).unwrap_or(&counts.handled[UNKNOWN]);
        handled.fetch_add(1, Ordering::Relaxed);
        let took_ns = took.as_nanos() as u64;
        let durations = if code == OK { &counts.succeeded } else { &counts.failed };
        durations.observe(took_ns);
        counts.took_ns.fetch_add(took_ns, Ordering::Relaxed);
        took
    }
}

impl Drop for RpcCall {
    fn drop(&mut self) {
        if !self.ended {
            self.end(CANCELED);
        }
    }
}

type Encoded = Result<(), fmt::Error>;

impl Counts {
    fn took(&self) -> Durations {
        let mut all = self.succeeded.read();
        all.add(&self.failed.read());
        all
    }

    fn labels(&self) -> [(&'static str, &'static str); 3] {
        let RpcName { service, method, kind } = self.name;
        [("grpc_method", method), ("grpc_service", service), ("grpc_type", kind.as_str())]
    }
}

impl Rpcs {
    fn encode_counter(
        &self,
        encoder: &mut DescriptorEncoder<'_>,
        (name, help): (&str, &str),
        count: impl Fn(&Counts) -> &AtomicU64,
    ) -> Encoded {
        let mut family = encoder.encode_descriptor(name, help, None, MetricType::Counter)?;
        for counts in &self.0 {
            let value = ConstCounter::new(count(counts).load(Ordering::Relaxed));
            value.encode(family.encode_family(&counts.labels())?)?;
        }
        Ok(())
    }

    /// Exports a series for every code of every method, even at zero, as Go does. Otherwise a new
    /// series would start at 1, and `rate()` would miss the first failure.
    fn encode_handled(&self, encoder: &mut DescriptorEncoder<'_>) -> Encoded {
        let (name, help) = ("grpc_server_handled", "Calls completed, successful or not");
        let mut family = encoder.encode_descriptor(name, help, None, MetricType::Counter)?;
        for counts in &self.0 {
            let [method, service, kind] = counts.labels();
            for (code, count) in CODES.iter().zip(&counts.handled) {
                let labels = [("grpc_code", *code), method, service, kind];
                let value = ConstCounter::new(count.load(Ordering::Relaxed));
                value.encode(family.encode_family(&labels)?)?;
            }
        }
        Ok(())
    }

    fn encode_durations(&self, encoder: &mut DescriptorEncoder<'_>) -> Encoded {
        let (name, help) = ("grpc_server_handling_seconds", "Duration of calls");
        let mut family = encoder.encode_descriptor(name, help, None, MetricType::Histogram)?;
        for counts in &self.0 {
            let durations = counts.took();
            let count = durations.count();
            let buckets = durations.in_go_buckets();
            let sum = Duration::from_nanos(counts.took_ns.load(Ordering::Relaxed)).as_secs_f64();
            family
                .encode_family(&counts.labels())?
                .encode_histogram::<NoLabelSet>(sum, count, &buckets, None)?;
        }
        Ok(())
    }
}

impl Collector for Rpcs {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> Encoded {
        self.1.encode(&mut encoder)?;
        let started = ("grpc_server_started", "Calls started");
        self.encode_counter(&mut encoder, started, |counts| &counts.started)?;
        self.encode_handled(&mut encoder)?;
        let received = ("grpc_server_msg_received", "Messages received from clients");
        self.encode_counter(&mut encoder, received, |counts| &counts.received)?;
        let sent = ("grpc_server_msg_sent", "Messages sent to clients");
        self.encode_counter(&mut encoder, sent, |counts| &counts.sent)?;
        self.encode_durations(&mut encoder)
    }
}

#[cfg(test)]
mod tests {
    use prometheus_client::encoding::text::encode;
    use prometheus_client::registry::Registry;

    use super::*;

    #[test]
    fn grpc_metrics_count_each_call_once_under_its_status_code() {
        let name = RpcName { service: "s.S", method: "M", kind: RpcKind::Unary };
        let rpcs = Arc::new(Rpcs::new([name]));
        let mut registry = Registry::default();
        registry.register_collector(Box::new(Arc::clone(&rpcs)));
        let printed = || {
            let mut text = String::new();
            encode(&mut text, &registry).expect("writing to a string cannot fail");
            text
        };
        let mut call = rpcs.begin(0);
        call.received(1);
        call.sent(1);
        call.end(0);
        call.end(14);
        drop(call);
        drop(rpcs.begin(0));
        rpcs.begin(0).end(99);
        let labels = r#"grpc_method="M",grpc_service="s.S",grpc_type="unary""#;
        let text = printed();
        for line in [
            format!("grpc_server_started_total{{{labels}}} 3"),
            format!("grpc_server_msg_received_total{{{labels}}} 1"),
            format!("grpc_server_msg_sent_total{{{labels}}} 1"),
            format!("grpc_server_handled_total{{grpc_code=\"OK\",{labels}}} 1"),
            format!("grpc_server_handled_total{{grpc_code=\"Canceled\",{labels}}} 1"),
            format!("grpc_server_handled_total{{grpc_code=\"Unknown\",{labels}}} 1"),
            format!("grpc_server_handled_total{{grpc_code=\"Unavailable\",{labels}}} 0"),
            format!("grpc_server_handling_seconds_count{{{labels}}} 3"),
            format!("grpc_server_handling_seconds_bucket{{le=\"+Inf\",{labels}}} 3"),
        ] {
            assert!(text.lines().any(|printed| printed == line), "{line} is not in\n{text}");
        }
    }
}
