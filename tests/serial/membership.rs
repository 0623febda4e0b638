//! Tests that planned membership changes interrupt writes no longer than an election does.

use std::time::Duration;

use harness::{Cluster, Load, Options, despite_stalls};

/// The longest allowed time without a write. A planned change needs at most a leadership transfer
/// of about 50 ms; the rest is margin for a busy machine.
const PLANNED_GAP_MAX: Duration = Duration::from_secs(3);

fn check_gap(gap: Duration) -> Result<(), String> {
    if gap < PLANNED_GAP_MAX { Ok(()) } else { Err(format!("no write for {gap:?}")) }
}

pub async fn a_cluster_grows_to_five_and_shrinks_to_three_under_load() {
    despite_stalls(grow_and_shrink).await;
}

async fn grow_and_shrink() -> Result<(), String> {
    let mut cluster = Cluster::start(Options::default().long_timeouts()).await;
    let traffic = Load::start(cluster.clients());
    traffic.acknowledged(100).await;
    cluster.join(4, &[1, 2, 3], &[]);
    cluster.voters(&[1, 2, 3, 4], 1).await;
    cluster.join(5, &[4], &[]);
    cluster.voters(&[1, 2, 3, 4, 5], 2).await;
    cluster.settled().await;
    traffic.acknowledged(100).await;
    cluster.client(5).surely_put("from", "the fifth").await;
    for gone in [5, 4] {
        cluster.remove(gone, 1).await;
        cluster.ended_as_removed(gone).await;
        traffic.acknowledged(100).await;
    }
    cluster.voters(&[1, 2, 3], 3).await;
    let outcome = traffic.stop().await;
    let gap = outcome.history.longest_gap();
    outcome.judge(&mut cluster).await;
    cluster.with_logs(check_gap(gap))
}

pub async fn removed_leader_transfers_leadership_and_exits() {
    despite_stalls(remove_the_leader).await;
}

async fn remove_the_leader() -> Result<(), String> {
    let mut cluster = Cluster::start(Options::default().long_timeouts()).await;
    cluster.join(4, &[1], &[]);
    cluster.voters(&[1, 2, 3, 4], 1).await;
    let old = cluster.settled().await;
    let traffic = Load::start(cluster.clients());
    traffic.acknowledged(100).await;
    let other = cluster.others(old.id)[0];
    cluster.remove(old.id, other).await;
    cluster.ended_as_removed(old.id).await;
    let new = cluster.settled().await;
    assert!(new.id != old.id, "{old:?} was followed by {new:?}");
    traffic.acknowledged(100).await;
    let outcome = traffic.stop().await;
    let gap = outcome.history.longest_gap();
    outcome.judge(&mut cluster).await;
    cluster.with_logs(check_gap(gap))?;

    // The removed member exits after every restart, and causes no election.
    for _ in 0..2 {
        cluster.restart(old.id);
        cluster.ended_as_removed(old.id).await;
    }
    let still = cluster.settled().await;
    let disturbed = || format!("{still:?} followed {new:?}");
    cluster.with_logs((still == new).then_some(()).ok_or_else(disturbed))
}
