//! Tests what becomes of long-lived forwarded calls when their member recovers, or their voter
//! fails.

use harness::steps::leases::{grant, leases};
use raft_node::proto::v3lockpb::lock_client::LockClient;
use raft_node::proto::v3lockpb::{LockRequest, UnlockRequest};
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};
use tokio_stream::wrappers::UnboundedReceiverStream;

use super::*;

async fn recover(cluster: &mut Cluster) {
    cluster.net().heal();
    cluster.settled().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn keep_alive_stream_moves_to_its_recovered_member_and_answers_each_request_once() {
    let mut cluster = forwarding(linked()).await;
    let client = cluster.new_client(3);
    let ids = [grant(&client, 600).await, grant(&client, 600).await];
    let (requests, receiver) = mpsc::unbounded_channel();
    let answers = leases(&client).lease_keep_alive(UnboundedReceiverStream::new(receiver)).await;
    let mut answers = answers.expect("a stream").into_inner();
    let mut renew = async || {
        for id in ids {
            requests.send(pb::LeaseKeepAliveRequest { id }).expect("the stream is open");
        }
        let mut member = 0;
        for id in ids {
            let answer = timeout(TIMEOUT, answers.message()).await.expect("an answer in time");
            let answer = answer.expect("no error").expect("no end");
            assert_eq!((answer.id, answer.ttl), (id, 600));
            member = answer.header.expect("a header").member_id;
        }
        member
    };
    assert_eq!(renew().await, 2);
    let moved = timeout(TIMEOUT, async { while renew().await != 3 {} });
    tokio::join!(moved, recover(&mut cluster)).0.expect("the stream moves");
    cluster.member(2).freeze();
    assert_eq!(renew().await, 3);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn forwarded_watch_lasts_until_its_member_recovers_and_resumes_without_a_gap() {
    let mut cluster = forwarding(linked()).await;
    let (client, writer) = (cluster.new_client(3), cluster.new_client(1));
    let mut watch = watches::open(&client, watches::everything(1)).await.expect("a watch");
    // The wait is longer than the grace period of a recalled watch.
    sleep(Duration::from_secs(2)).await;
    let mut revisions = Vec::new();
    let mut write_and_watch = async |watch: &mut tonic::Streaming<pb::WatchResponse>| {
        let written = writer.put("key", "").await.expect("written");
        while revisions.last() != Some(&written) {
            let response = watch.message().await.map_err(|end| (end, revisions.last().copied()))?;
            let events = response.expect("no end").events;
            revisions.extend(events.into_iter().map(|event| event.kv.unwrap().mod_revision));
        }
        Ok::<(), (tonic::Status, Option<i64>)>(())
    };
    write_and_watch(&mut watch).await.expect("the watch is still forwarded");
    let until_recalled = timeout(TIMEOUT, async {
        loop {
            if let Err(end) = write_and_watch(&mut watch).await {
                break end;
            }
        }
    });
    let (end, last) = tokio::join!(until_recalled, recover(&mut cluster)).0.expect("an end");
    assert!(
        end.code() == Code::Unavailable && end.message().contains("stopped forwarding"),
        "{end}"
    );
    let resumed = watches::open(&client, watches::everything(last.unwrap() + 1)).await;
    write_and_watch(&mut resumed.expect("a watch")).await.expect("member 3 serves the watch");
    assert_eq!(revisions, (2..=*revisions.last().unwrap()).collect::<Vec<_>>());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn wait_for_a_lock_moves_to_its_recovered_member_and_keeps_its_place() {
    let mut cluster = forwarding(linked()).await;
    let leader = cluster.new_client(1);
    let queue = async || leader.range(range("lock/", "lock0")).await.expect("read").kvs;
    let mut calls = Vec::new();
    for (member, has_lease) in [(1, true), (3, true), (3, false), (1, true)] {
        let lease = if has_lease { grant(&leader, 600).await } else { 0 };
        let request = LockRequest { name: "lock".into(), lease };
        let mut locks = LockClient::new(cluster.new_client(member).channel());
        calls.push(tokio::spawn(async move { locks.lock(request).await }));
        eventually("the call to join the queue", async || {
            (queue().await.len() == calls.len()).then_some(()).ok_or_else(String::new)
        })
        .await;
    }
    recover(&mut cluster).await;
    eventually("member 3 to take the keys over", async || {
        let moved = queue().await.iter().filter(|key| key.version == 2).count();
        (moved == 2).then_some(()).ok_or_else(String::new)
    })
    .await;
    // A clean stop deletes the keys of the calls that still wait at that member.
    cluster.stop(2).await;
    for (call, member) in calls.into_iter().zip([1, 3, 3, 1]) {
        let held = timeout(TIMEOUT, call).await.expect("the call's turn").expect("no panic");
        let held = held.expect("the lock").into_inner();
        assert_eq!(held.header.unwrap().member_id, member);
        let unlock = UnlockRequest { key: held.key };
        LockClient::new(leader.channel()).unlock(unlock).await.expect("released");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn forwarded_stream_ends_when_its_member_stops() {
    let mut cluster = forwarding(linked()).await;
    let watch = watches::open(&cluster.new_client(3), watches::everything(1)).await;
    cluster.stop(3).await;
    assert_eq!(watches::end(watch.expect("a watch")).await.message(), "etcdserver: server stopped");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn forwarded_stream_ends_when_the_voter_that_serves_it_is_partitioned() {
    let mut cluster = forwarding(linked()).await;
    let watch = watches::open(&cluster.new_client(3), watches::everything(1)).await;
    // Drop the messages from member 3 to member 2, so that these two cannot elect a leader.
    cluster.net().set_way(3, 2, Way::Silent);
    cluster.kill(1);
    assert_eq!(watches::end(watch.expect("a watch")).await.code(), Code::Unavailable);
}
