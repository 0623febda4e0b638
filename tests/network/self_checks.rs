//! Tests of the simulated network itself, on which the other tests depend.

use std::time::Duration;

use harness::latency::{Asks, LatencyProbe};
use harness::{Load, eventually};

use crate::namespaces::Namespaces;
use crate::wire::{Cut, Way};

/// With a delay, every write must take at least a round trip. When all packets to the leader are
/// dropped, it must step down.
pub async fn delay_and_cut() {
    let namespaces = Namespaces::new(3);
    let options = namespaces.options(harness::Options::default().long_timeouts());
    let mut cluster = harness::Cluster::start(options).await;
    let lead = cluster.settled().await;
    let client = cluster.client(lead.id);
    let fast = LatencyProbe::watch(client, Asks::Put, Duration::from_secs(1)).await;
    let delay = Duration::from_millis(30);
    namespaces.wire.delay(delay);
    let slow = LatencyProbe::watch(client, Asks::Put, Duration::from_secs(1)).await;
    let [fast_p99, slow_p99] = [&fast, &slow].map(|seen| seen.percentile(99));
    println!("p99 {fast_p99:?}, and {slow_p99:?} where a packet takes {delay:?}");
    assert!(slow.answers.iter().all(|answer| answer.took >= 2 * delay), "{slow:?}");
    assert!(slow.failures.is_empty(), "{:?}", slow.failures);
    namespaces.wire.heal();
    namespaces.wire.change_to(lead.id, |way| way.cut = Cut::All);
    eventually("the partitioned leader to step down", async || {
        let lead_now = cluster.lead_by(lead.id).await;
        if lead_now.is_err() { Ok(()) } else { Err(format!("{lead_now:?}")) }
    })
    .await;
    namespaces.wire.heal();
    cluster.settled().await;
}

/// With 2 % packet loss, writes still succeed, and no acknowledged write is lost.
pub async fn loss() {
    let namespaces = Namespaces::new(3);
    let mut cluster = namespaces.cluster().await;
    let traffic = Load::start(cluster.clients());
    namespaces.wire.set_all(Way { lost_of_1000: 20, ..Way::default() });
    traffic.acknowledged(200).await;
    namespaces.wire.heal();
    cluster.settled().await;
    traffic.stop().await.judge(&mut cluster).await;
}
