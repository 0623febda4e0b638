//! Tests of members that join and leave a cluster.

use harness::{Cluster, Options};

/// The member missed its removal, and learns of it from the others when it returns.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn member_exits_at_restart_if_it_was_removed_while_down() {
    let mut cluster = Cluster::start(Options::default().long_timeouts()).await;
    let lead = cluster.settled().await;
    let away = cluster.others(lead.id)[0];
    cluster.kill(away);
    cluster.remove(away, lead.id).await;
    let new = cluster.settled().await;
    cluster.restart(away);
    cluster.ended_as_removed(away).await;
    assert_eq!(cluster.settled().await, new, "the removed member must cause no election");
}

/// This removal is a special case for two reasons. The member is not an initial member, so only the
/// log has its address. And its vote is needed until the cluster has left the joint configuration.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn joined_member_can_be_removed_from_a_cluster_of_two() {
    let mut cluster = Cluster::start(Options::growing()).await;
    cluster.join(2, &[1], &[]);
    cluster.voters(&[1, 2], 1).await;
    cluster.settled().await;
    cluster.remove(2, 1).await;
    cluster.ended_as_removed(2).await;
    cluster.voters(&[1], 1).await;
    cluster.client(1).surely_put("alone", "again").await;
    cluster.stop(1).await;
    cluster.restart(1);
    cluster.settled().await;
    assert_eq!(cluster.client(1).sure_value("alone").await, Some(b"again".to_vec()));
}
