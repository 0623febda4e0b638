//! Checks that a member has recovered from the loss of its disk.

use crate::Cluster;

/// Shows that the member votes again, by making the quorum depend on it.
pub async fn is_voter_again(cluster: &mut Cluster, id: u64) {
    let lead = cluster.settled().await;
    cluster.caught_up(id, lead.id).await;
    let other = cluster.others(id)[0];
    cluster.kill(other);
    let rest = cluster.others(other);
    let lead = cluster.settled_among(&rest).await;
    cluster.client(lead.id).surely_put("by two", "v").await;
    cluster.restart(other);
    cluster.settled().await;
}
