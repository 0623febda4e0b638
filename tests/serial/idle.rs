//! Tests that the periodic traffic between idle members stays within its budget (ADR 59).

use std::time::{Duration, Instant};

use harness::{Cluster, Options, eventually};

/// Heartbeat messages per second among three members, replies included.
const HEARTBEATS: f64 = 80.0;
/// The permitted number of messages per second other than heartbeats. Any new periodic message must
/// fit into this budget.
const ALL_OTHERS_MAX: f64 = 30.0;

/// The measuring window. It covers the longest period of any periodic message.
const WINDOW: Duration = Duration::from_secs(6);

/// Counts the messages between idle members. A slow machine cannot exceed the budget, because it
/// sends fewer messages, not more.
pub async fn idle_cluster_stays_within_its_limit_of_peer_messages_per_second() {
    let mut cluster = Cluster::start(Options::default().linked()).await;
    cluster.settled().await;
    eventually("the traffic to fall to its budget", async || {
        let (began, before) = (Instant::now(), cluster.net().reads());
        tokio::time::sleep(WINDOW).await;
        let rate = (cluster.net().reads() - before) as f64 / began.elapsed().as_secs_f64();
        let is_kept = (HEARTBEATS / 2.0..=HEARTBEATS + ALL_OTHERS_MAX).contains(&rate);
        if is_kept { Ok(()) } else { Err(format!("{rate:.0} messages a second")) }
    })
    .await;
}
