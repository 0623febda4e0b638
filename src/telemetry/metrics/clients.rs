//! Client metrics under etcd's names: traffic, client versions, and `/health` checks.

use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering};

use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::{ConstCounter, Counter};
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

use super::Untyped;

/// The bytes in the bodies of calls, in gRPC and in JSON.
#[derive(Debug, Default)]
pub(crate) struct ClientTraffic {
    pub(crate) received_bytes: Counter,
    pub(crate) sent_bytes: Counter,
}

impl ClientTraffic {
    pub(super) fn register(&self, registry: &mut Registry) {
        let registry = registry.sub_registry_with_prefix("etcd_network_client_grpc");
        registry.register("received_bytes", "Bytes of requests", self.received_bytes.clone());
        registry.register("sent_bytes", "Bytes of responses", self.sent_bytes.clone());
    }
}

/// The results of `/health`. Clones share the counts.
#[derive(Clone, Debug, Default)]
pub(crate) struct HealthChecks {
    passed: Gauge,
    failed: Gauge,
}

impl HealthChecks {
    pub(crate) fn count(&self, has_passed: bool) {
        let count = if has_passed { &self.passed } else { &self.failed };
        count.inc();
    }

    pub(super) fn register(&self, registry: &mut Registry) {
        for (name, help, value) in [
            ("etcd_server_health_success", "Checks of /health that passed", &self.passed),
            ("etcd_server_health_failures", "Checks of /health that failed", &self.failed),
        ] {
            registry.register_collector(Box::new(Untyped { name, help, value: value.clone() }));
        }
    }
}

/// Only client versions 3.0 to 3.15 get their own series. Clients supply the label's value, so its
/// cardinality must be bounded.
const MINOR_VERSIONS: usize = 16;

/// Unary calls and streams by the version of their client. The last row is for all other versions.
#[derive(Debug, Default)]
pub(super) struct ClientVersions([[AtomicU64; 2]; MINOR_VERSIONS + 1]);

impl ClientVersions {
    pub(super) fn count(&self, minor: Option<u8>, is_stream: bool) {
        let row = minor.map_or(MINOR_VERSIONS, usize::from).min(MINOR_VERSIONS);
        self.0[row][usize::from(is_stream)].fetch_add(1, Ordering::Relaxed);
    }

    pub(super) fn encode(&self, encoder: &mut DescriptorEncoder<'_>) -> fmt::Result {
        let (name, help) = ("etcd_server_client_requests", "Calls by the version of their client");
        let mut family = encoder.encode_descriptor(name, help, None, MetricType::Counter)?;
        for (minor, counts) in self.0.iter().enumerate() {
            let is_known = minor < MINOR_VERSIONS;
            let version = if is_known { format!("3.{minor}") } else { "unknown".to_owned() };
            for (kind, count) in ["unary", "stream"].into_iter().zip(counts) {
                let count = count.load(Ordering::Relaxed);
                if count > 0 || !is_known {
                    let labels = [("client_api_version", version.as_str()), ("type", kind)];
                    ConstCounter::new(count).encode(family.encode_family(&labels)?)?;
                }
            }
        }
        Ok(())
    }
}
