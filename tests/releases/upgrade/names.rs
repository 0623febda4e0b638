//! A member with a name that the previous release does not accept as its own.

use std::fs;
use std::path::PathBuf;

use harness::steps::snapshots::churn;
use harness::{Cluster, Options, eventually, load};
use raft_node::proto::etcdserverpb as pb;

use super::scenarios::of_the_earlier_release;

async fn wait_for_name(cluster: &Cluster, at: u64, name: &str) {
    eventually(&format!("member {at} to list the name"), async || {
        let (client, request) = (cluster.client(at), pb::MemberListRequest::default());
        let listed = client.timely(client.members().member_list(request)).await;
        let members = listed.map_err(|status| status.to_string())?.members;
        members.iter().any(|member| member.name == name).ok_or(format!("{members:?}"))
    })
    .await;
}

/// Member 1 is upgraded and renamed. The others meet its name in its messages, in the log that they
/// replay, and in a snapshot.
pub async fn earlier_members_show_a_name_that_they_would_refuse(earlier: PathBuf) {
    let name = format!("../büro \"1\" <b>\\ {}", "東".repeat(79));
    assert_eq!(name.len(), 255, "the greatest length");
    let options = Options::default().long_timeouts().env("RAFT_LOG_CACHE_BYTES", "1048576");
    let (mut cluster, current) = of_the_earlier_release(&earlier, options).await;
    cluster.stop(1).await;
    cluster.member(1).program = current;
    cluster.member(1).set("RAFT_NODE_NAME", &name);
    cluster.restart(1);
    cluster.settled().await;
    wait_for_name(&cluster, 2, &name).await;

    cluster.kill(2);
    cluster.restart(2);
    cluster.settled().await;
    wait_for_name(&cluster, 2, &name).await;

    cluster.lead_with(1, &[1, 2, 3]).await;
    churn(cluster.client(1), 12 << 20).await;
    cluster.kill(3);
    fs::remove_dir_all(&cluster.member(3).data_dir).expect("remove the data");
    cluster.restart(3);
    cluster.member(3).logged("snapshot received").await;
    cluster.settled().await;
    load::same_data(&cluster, &cluster.ids()).await;

    // Without member 1, the name can only come from what member 3 has stored.
    cluster.stop(1).await;
    cluster.stop(3).await;
    cluster.restart(3);
    cluster.settled_among(&[2, 3]).await;
    wait_for_name(&cluster, 3, &name).await;
    cluster.client(3).surely_put("key", "value").await;
}
