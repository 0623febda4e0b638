//! Measures the load from clients regularly, for the plots of the console.

use std::sync::Arc;
use std::time::Duration;

use crate::handlers::Server;
use crate::node::status::load::{CountedSample, SAMPLE_INTERVAL_MS};
use crate::node::{CallSample, LoadSample, clock};
use crate::telemetry::metrics::{Durations, Metrics, RpcName};

/// Records a sample of the client load at the end of each sampling interval, for the console's
/// plots.
pub(crate) async fn sample(operations: Server, metrics: Arc<Metrics>) {
    let handle = operations.handle();
    let mut sampler = Sampler::new(&metrics, clock::unix_ms());
    loop {
        let left_ms = SAMPLE_INTERVAL_MS - clock::unix_ms() % SAMPLE_INTERVAL_MS;
        tokio::time::sleep(Duration::from_millis(left_ms)).await;
        if let Some(calls) = sampler.sample(&metrics, clock::unix_ms()) {
            let load = LoadSample {
                connections: u64::try_from(metrics.clients.open.get()).unwrap_or(0),
                watches: operations.watches().counts().watches as u64,
                leases: handle.figures().summary().leases as u64,
                ..calls.load
            };
            handle.load().add_counted([CountedSample { load, ..calls }]);
        }
    }
}

/// The totals of completed calls and syncs at the time of the last sample.
struct Sampler {
    at_ms: u64,
    reads: Durations,
    writes: Durations,
    syncs: Durations,
    failed_calls: u64,
}

impl Sampler {
    fn new(metrics: &Metrics, now_ms: u64) -> Self {
        Self {
            at_ms: now_ms - now_ms % SAMPLE_INTERVAL_MS,
            reads: metrics.rpcs.successes(is_read),
            writes: metrics.rpcs.successes(is_write),
            syncs: metrics.wal_fsyncs.read(),
            failed_calls: metrics.rpcs.failures(|name| is_read(name) || is_write(name)),
        }
    }

    /// The load since the last sample. `None` if no interval has ended since then, which happens
    /// when the clock is slower than the timer.
    fn sample(&mut self, metrics: &Metrics, now_ms: u64) -> Option<CountedSample> {
        let now = Self::new(metrics, now_ms);
        if now.at_ms == self.at_ms {
            return None;
        }
        let reads = summary(&now.reads.since(&self.reads));
        let writes = summary(&now.writes.since(&self.writes));
        let syncs = summary(&now.syncs.since(&self.syncs));
        let failed_calls = now.failed_calls - self.failed_calls;
        *self = now;
        let load = LoadSample { at_ms: self.at_ms, reads, writes, syncs, ..LoadSample::default() };
        Some(CountedSample { load, failed_calls })
    }
}

/// Whether a call counts as a read. `RangeStream` does not, because its duration depends on the
/// client.
fn is_read(name: &RpcName) -> bool {
    is_kv(name, &["Range"])
}

fn is_write(name: &RpcName) -> bool {
    is_kv(name, &["Put", "Txn", "DeleteRange"])
}

fn is_kv(name: &RpcName, methods: &[&str]) -> bool {
    name.service == "etcdserverpb.KV" && methods.contains(&name.method)
}

fn summary(durations: &Durations) -> CallSample {
    let quantile_us = |share| durations.quantile(share).as_micros() as u64;
    CallSample { calls: durations.count(), p50_us: quantile_us(0.5), p99_us: quantile_us(0.99) }
}

#[cfg(test)]
mod tests {
    use tonic::Code;

    use super::*;
    use crate::api;
    use crate::telemetry::metrics::Constants;

    #[test]
    fn load_sample_counts_only_activity_since_the_previous_sample() {
        let metrics = Metrics::of(Constants::default(), api::rpc_names());
        let end = |method, code| {
            let place = api::rpc_names().position(|name| name.method == method);
            metrics.rpcs.begin(place.expect("a method")).end(code as usize);
        };
        end("Range", Code::Unavailable);
        metrics.observe_wal_fsync(Duration::from_secs(1));
        let mut sampler = Sampler::new(&metrics, 12_345);
        for method in ["Range", "LeaseGrant", "Compact"] {
            end(method, Code::Unavailable);
        }
        end("Put", Code::Ok);
        end("Txn", Code::PermissionDenied);
        end("DeleteRange", Code::DeadlineExceeded);
        metrics.observe_wal_fsync(Duration::from_micros(300));
        assert_eq!(sampler.sample(&metrics, 14_999), None);
        let sample = sampler.sample(&metrics, 15_001).expect("an interval has ended");
        assert_eq!(sample.failed_calls, 2);
        let sample = sample.load;
        assert_eq!((sample.at_ms, sample.reads.calls, sample.writes.calls), (15_000, 0, 1));
        assert!(sample.writes.p50_us > 0 && sample.writes.p50_us <= sample.writes.p99_us);
        assert_eq!(sample.syncs.calls, 1);
        assert!((250..=350).contains(&sample.syncs.p99_us), "{sample:?}");
        let idle = LoadSample { at_ms: 20_000, ..LoadSample::default() };
        assert_eq!(
            sampler.sample(&metrics, 20_000),
            Some(CountedSample { load: idle, failed_calls: 0 })
        );
    }
}
