//! The contact with each of the other members and the traffic to it, under etcd's names where etcd
//! has the metric. The transport counts it, and the values are copied at each scrape.

use std::fmt;
use std::sync::Mutex;
use std::time::Duration;

use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;

use crate::os::sync::MutexExt;

/// One other member.
#[derive(Clone, Debug)]
pub struct PeerTraffic {
    /// Its id, as etcd's tools print it.
    pub id: String,
    /// Whether this member reaches it.
    pub reached: bool,
    /// The time since it was last heard. None if it was not heard yet.
    pub last_contact: Option<Duration>,
    /// Connections to it that broke.
    pub losses: u64,
    /// Bytes sent to it.
    pub sent_bytes: u64,
    /// Bytes received from it.
    pub received_bytes: u64,
    /// Messages to it that were dropped.
    pub send_failures: u64,
}

/// The traffic of all peers, as of the scrape.
#[derive(Debug, Default)]
pub struct Peers {
    own: String,
    traffic: Mutex<Vec<PeerTraffic>>,
}

impl Peers {
    pub(super) fn new(own: String) -> Self {
        Self { own, traffic: Mutex::default() }
    }

    /// Replaces the traffic totals of all peers.
    pub fn set(&self, traffic: Vec<PeerTraffic>) {
        *self.traffic.locked() = traffic;
    }
}

impl Collector for Peers {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let traffic = self.traffic.locked();
        if traffic.is_empty() {
            return Ok(());
        }
        let own = self.own.as_str();
        let (name, help) = ("etcd_network_active_peers", "Whether this member reaches the peer");
        let mut family = encoder.encode_descriptor(name, help, None, MetricType::Gauge)?;
        for peer in &*traffic {
            let labels = [("Local", own), ("Remote", peer.id.as_str())];
            let reached = ConstGauge::new(u64::from(peer.reached));
            reached.encode(family.encode_family(&labels)?)?;
        }
        let (name, help) = ("raft_node_peer_last_contact_seconds", "Time since the last contact");
        let mut family = encoder.encode_descriptor(name, help, None, MetricType::Gauge)?;
        for peer in &*traffic {
            let Some(last_contact) = peer.last_contact else { continue };
            let labels = [("Local", own), ("Remote", peer.id.as_str())];
            let seconds = ConstGauge::new(last_contact.as_secs_f64());
            seconds.encode(family.encode_family(&labels)?)?;
        }
        let (name, help) = ("etcd_network_disconnected_peers", "Lost peer connections");
        let mut family = encoder.encode_descriptor(name, help, None, MetricType::Counter)?;
        for peer in &*traffic {
            let labels = [("Local", own), ("Remote", peer.id.as_str())];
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
