//! Connectivity and traffic metrics for each peer, under etcd's names where etcd has the metric.
//! The transport keeps the counts, and each scrape copies them.

use std::fmt;
use std::sync::Mutex;
use std::time::Duration;

use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;

use crate::os::sync::MutexExt;

/// The connectivity and traffic totals of one peer.
#[derive(Clone, Debug)]
pub(crate) struct PeerTraffic {
    /// The peer's id, as etcd's tools print it.
    pub(crate) id: String,
    /// Whether the peer is reachable from this member.
    pub(crate) reached: bool,
    /// The time since the peer's last message. None if no message has arrived yet.
    pub(crate) last_contact: Option<Duration>,
    /// Lost connections to the peer.
    pub(crate) losses: u64,
    /// Bytes sent to the peer.
    pub(crate) sent_bytes: u64,
    /// Bytes received from the peer.
    pub(crate) received_bytes: u64,
    /// Messages to the peer that were dropped.
    pub(crate) send_failures: u64,
}

/// The traffic metrics of all peers, read at each scrape.
#[derive(Debug, Default)]
pub(crate) struct Peers {
    local_id: String,
    traffic: Mutex<Vec<PeerTraffic>>,
}

impl Peers {
    pub(super) fn new(local_id: String) -> Self {
        Self { local_id, traffic: Mutex::default() }
    }

    /// Replaces the traffic totals of all peers.
    pub(crate) fn set(&self, traffic: Vec<PeerTraffic>) {
        *self.traffic.locked() = traffic;
    }
}

impl Collector for Peers {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let traffic = self.traffic.locked();
        if traffic.is_empty() {
            return Ok(());
        }
        let local_id = self.local_id.as_str();
        let (name, help) = ("etcd_network_active_peers", "Whether this member reaches the peer");
        let mut family = encoder.encode_descriptor(name, help, None, MetricType::Gauge)?;
        for peer in &*traffic {
            let labels = [("Local", local_id), ("Remote", peer.id.as_str())];
            let reached = ConstGauge::new(u64::from(peer.reached));
            reached.encode(family.encode_family(&labels)?)?;
        }
        let (name, help) = ("raft_node_peer_last_contact_seconds", "Time since the last contact");
        let mut family = encoder.encode_descriptor(name, help, None, MetricType::Gauge)?;
        for peer in &*traffic {
            let Some(last_contact) = peer.last_contact else { continue };
            let labels = [("Local", local_id), ("Remote", peer.id.as_str())];
            let seconds = ConstGauge::new(last_contact.as_secs_f64());
            seconds.encode(family.encode_family(&labels)?)?;
        }
        let (name, help) = ("etcd_network_disconnected_peers", "Lost peer connections");
        let mut family = encoder.encode_descriptor(name, help, None, MetricType::Counter)?;
        for peer in &*traffic {
            let labels = [("Local", local_id), ("Remote", peer.id.as_str())];
            ConstCounter::new(peer.losses).encode(family.encode_family(&labels)?)?;
        }
        let (name, help) = ("etcd_network_peer_sent_bytes", "Bytes sent to the peer");
        let mut family = encoder.encode_descriptor(name, help, None, MetricType::Counter)?;
        for peer in &*traffic {
            let labels = [("To", peer.id.as_str())];
            ConstCounter::new(peer.sent_bytes).encode(family.encode_family(&labels)?)?;
        }
        let (name, help) = ("etcd_network_peer_received_bytes", "Bytes received from the peer");
        let mut family = encoder.encode_descriptor(name, help, None, MetricType::Counter)?;
        for peer in &*traffic {
            let labels = [("From", peer.id.as_str())];
            ConstCounter::new(peer.received_bytes).encode(family.encode_family(&labels)?)?;
        }
        let (name, help) = ("etcd_network_peer_sent_failures", "Messages that were dropped");
        let mut family = encoder.encode_descriptor(name, help, None, MetricType::Counter)?;
        for peer in &*traffic {
            let labels = [("To", peer.id.as_str())];
            ConstCounter::new(peer.send_failures).encode(family.encode_family(&labels)?)?;
        }
        Ok(())
    }
}
