//! Automatic compaction.

use std::time::Duration;

use harness::{Client, Cluster, Options, within};
use raft_node::proto::etcdserverpb as pb;
use tonic::Code;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn auto_compaction_of_old_history_continues_after_a_leader_change() {
    let options = Options::default().long_timeouts().env("RAFT_AUTO_COMPACTION_RETENTION", "1s");
    let mut cluster = Cluster::start(options).await;
    let lead = cluster.settled().await;
    old_value_is_compacted(cluster.client(lead.id), "first").await;
    cluster.kill(lead.id);
    let rest = cluster.others(lead.id);
    let next = cluster.settled_among(&rest).await;
    old_value_is_compacted(cluster.client(next.id), "second").await;
}

async fn old_value_is_compacted(client: &Client, key: &str) {
    let old = client.put(key, "old").await.expect("written");
    client.put(key, "new").await.expect("written");
    let past = pb::RangeRequest { key: key.to_owned().into(), revision: old, ..Default::default() };
    within(Duration::from_mins(1), "the old value is compacted", async || {
        match client.range(past.clone()).await {
            Err(status) if status.code() == Code::OutOfRange => Ok(()),
            other => Err(format!("{other:?}")),
        }
    })
    .await;
}
