//! Tests that a stall of the whole host causes no election.

use std::time::Duration;

use harness::{Cluster, Options, despite_stalls};

/// A busy host suspends all members for longer than an election timeout, and the followers resume
/// first. They must not count the time of their own suspension as missed heartbeats.
pub async fn a_host_that_stalls_causes_no_election() {
    const STALL: Duration = Duration::from_secs(5);
    let mut cluster = Cluster::start(Options::default().long_timeouts()).await;
    despite_stalls(async || {
        let lead = cluster.settled().await;
        let followers = cluster.others(lead.id);
        for id in followers.iter().chain([&lead.id]) {
            cluster.member(*id).freeze();
        }
        tokio::time::sleep(STALL).await;
        for id in &followers {
            cluster.member(*id).thaw();
        }
        tokio::time::sleep(STALL / 30).await;
        cluster.member(lead.id).thaw();
        let after = cluster.settled().await;
        if after == lead { Ok(()) } else { Err(format!("{after:?} followed {lead:?}")) }
    })
    .await;
}
