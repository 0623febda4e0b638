//! Locks whose leases expire.

use harness::steps::leases::{grant, time_left};
use harness::{Client, Cluster, Options};
use raft_node::proto::v3lockpb::LockRequest;
use raft_node::proto::v3lockpb::lock_client::LockClient;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lock_passes_to_a_live_waiter_after_the_holder_and_another_waiter_expire() {
    let mut cluster = Cluster::start(Options::default()).await;
    cluster.settled().await;
    let [holds, waits, dies] = [1, 2, 3].map(|id| cluster.client(id).clone());
    let take = |client: &Client, lease: i64| {
        let mut locks = LockClient::new(client.channel());
        async move { locks.lock(LockRequest { name: "name".into(), lease }).await }
    };
    let held = grant(&holds, 8).await;
    let first = take(&holds, held).await.expect("it is free").into_inner().key;
    // This waiter's lease expires before the holder's lease.
    let status = take(&dies, grant(&dies, 2).await).await.expect_err("its lease ends");
    assert_eq!(status.message(), "mutex: session is expired");
    assert!(time_left(&holds, held).await.ttl >= 0, "the holder's lease must still be alive");
    let second = take(&waits, grant(&waits, 100).await).await.expect("the holder is gone");
    assert_ne!(second.into_inner().key, first);
    assert_eq!(time_left(&holds, held).await.ttl, -1);
}
