//! Tests that a cluster elects a leader, and holds no needless elections afterwards.

use harness::{Cluster, Load, Options};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn three_members_elect_one_stable_leader() {
    let mut cluster = Cluster::start(Options::default().long_timeouts()).await;
    let lead = cluster.settled().await;
    for id in cluster.ids() {
        let leads = cluster.client(id).serves("leader").await;
        assert_eq!(leads, id == lead.id, "health of {id} under {lead:?}");
    }
    let traffic = Load::start(cluster.clients());
    traffic.acknowledged(300).await;
    traffic.stop().await.judge(&mut cluster).await;
    assert_eq!(cluster.settled().await, lead, "there must be no election");
}

/// Pre-vote keeps the returning member, whose log is behind, from deposing the leader.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restarted_member_causes_no_election() {
    let mut cluster = Cluster::start(Options::default().long_timeouts()).await;
    let lead = cluster.settled().await;
    let follower = cluster.others(lead.id)[0];
    let traffic = Load::start(cluster.clients());
    cluster.kill(follower);
    traffic.acknowledged(100).await;
    cluster.restart(follower);
    traffic.acknowledged(100).await;
    cluster.member(follower).freeze();
    traffic.acknowledged(100).await;
    cluster.member(follower).thaw();
    traffic.acknowledged(100).await;
    assert_eq!(cluster.settled().await, lead, "there must be no election");
    traffic.stop().await.judge(&mut cluster).await;
}
