//! The `etcdserverpb.KV` service.

use harness::Cluster;
use harness::steps::kv::{lone, put, range, refused, revision};
use raft_node::proto::etcdserverpb as pb;
use raft_node::proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use tonic::Code;

fn keys(response: &pb::RangeResponse) -> Vec<String> {
    response.kvs.iter().map(|kv| String::from_utf8_lossy(&kv.key).into_owned()).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_write_increments_the_revision() {
    let cluster = lone().await;
    let client = cluster.client(1);
    let empty = client.get("k").await.expect("a read");
    assert_eq!((revision(empty.header.as_ref()), empty.kvs.len(), empty.count), (1, 0, 0));
    assert_eq!(client.put("k", "1").await.expect("a write"), 2);
    assert_eq!(client.put("k", "2").await.expect("a write"), 3);
    assert_eq!(client.put("l", "3").await.expect("a write"), 4);
    let found = client.get("k").await.expect("a read");
    let header = found.header.expect("a header");
    assert_eq!((header.revision, header.member_id), (4, 1));
    assert!(header.cluster_id != 0 && header.raft_term > 0, "{header:?}");
    let kv = &found.kvs[0];
    assert_eq!((&kv.value[..], kv.create_revision), (&b"2"[..], 2));
    assert_eq!((kv.mod_revision, kv.version, kv.lease), (3, 2, 0));
    let deleted = pb::DeleteRangeRequest { prev_kv: true, ..delete("k", "") };
    let deleted = client.timely(client.kv().delete_range(deleted)).await.expect("a write");
    assert_eq!((revision(deleted.header.as_ref()), deleted.deleted), (5, 1));
    assert_eq!(&deleted.prev_kvs[0].value[..], b"2");
    let nothing = client.timely(client.kv().delete_range(delete("k", ""))).await.expect("a write");
    assert_eq!((revision(nothing.header.as_ref()), nothing.deleted), (5, 0));
    assert_eq!(client.put("k", "new").await.expect("a write"), 6);
    let again = client.get("k").await.expect("a read");
    assert_eq!((again.kvs[0].create_revision, again.kvs[0].version), (6, 1));
    let past = pb::RangeRequest { revision: 3, ..range("k", "") };
    let past = client.range(past).await.expect("a read");
    assert_eq!((&past.kvs[0].value[..], revision(past.header.as_ref())), (&b"2"[..], 6));
}

fn delete(key: &str, end: &str) -> pb::DeleteRangeRequest {
    pb::DeleteRangeRequest {
        key: key.to_owned().into(),
        range_end: end.to_owned().into(),
        prev_kv: false,
    }
}

/// Starts a member and writes `a`, `b/1`, `b/2` and `c` in this order, with values from 3 to 0.
async fn four_keys() -> Cluster {
    let cluster = lone().await;
    for (key, value) in [("a", "3"), ("b/1", "2"), ("b/2", "1"), ("c", "0")] {
        cluster.client(1).put(key, value).await.expect("a write");
    }
    cluster
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn range_requests_honour_the_limit_count_only_and_keys_only_options() {
    let cluster = four_keys().await;
    let client = cluster.client(1);
    let all = client.range(range("\0", "\0")).await.expect("a read");
    assert_eq!(keys(&all), ["a", "b/1", "b/2", "c"]);
    assert_eq!((all.count, all.more), (4, false));
    let from = client.range(range("b/2", "\0")).await.expect("a read");
    assert_eq!(keys(&from), ["b/2", "c"]);
    let prefix = client.range(range("b/", "b0")).await.expect("a read");
    assert_eq!(keys(&prefix), ["b/1", "b/2"]);
    let limited = pb::RangeRequest { limit: 3, ..range("\0", "\0") };
    let limited = client.range(limited).await.expect("a read");
    assert_eq!((limited.kvs.len(), limited.count, limited.more), (3, 4, true));
    let counted = pb::RangeRequest { count_only: true, ..range("\0", "\0") };
    let counted = client.range(counted).await.expect("a read");
    assert_eq!((counted.kvs.len(), counted.count), (0, 4));
    let bare = pb::RangeRequest { keys_only: true, ..range("a", "") };
    assert!(client.range(bare).await.expect("a read").kvs[0].value.is_empty());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn range_requests_honour_the_sort_and_filter_options() {
    let cluster = four_keys().await;
    let client = cluster.client(1);
    let by_value = pb::RangeRequest {
        sort_order: SortOrder::Ascend.into(),
        sort_target: SortTarget::Value.into(),
        ..range("\0", "\0")
    };
    assert_eq!(keys(&client.range(by_value).await.expect("a read")), ["c", "b/2", "b/1", "a"]);
    let newest = pb::RangeRequest {
        sort_order: SortOrder::Descend.into(),
        sort_target: SortTarget::Mod.into(),
        limit: 1,
        ..range("\0", "\0")
    };
    assert_eq!(keys(&client.range(newest).await.expect("a read")), ["c"]);
    let young = pb::RangeRequest { min_mod_revision: 4, ..range("\0", "\0") };
    let young = client.range(young).await.expect("a read");
    assert_eq!((keys(&young), young.count), (vec!["b/2".to_owned(), "c".to_owned()], 4));
    let backwards = client.range(range("c", "a")).await.expect("no error");
    assert_eq!(backwards.count, 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn puts_with_conflicting_options_are_refused() {
    let cluster = lone().await;
    let client = cluster.client(1);
    let both = pb::PutRequest { ignore_value: true, ..put("k", "x") };
    let text = "etcdserver: value is provided";
    refused(client.timely(client.kv().put(both)).await, Code::InvalidArgument, text);
    let missing = pb::PutRequest { ignore_value: true, ..put("missing", "") };
    let text = "etcdserver: key not found";
    refused(client.timely(client.kv().put(missing)).await, Code::InvalidArgument, text);
    let leased = pb::PutRequest { lease: 7, ..put("k", "1") };
    let text = "etcdserver: requested lease not found";
    refused(client.timely(client.kv().put(leased)).await, Code::NotFound, text);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn keys_may_be_arbitrary_bytes() {
    let cluster = lone().await;
    let client = cluster.client(1);
    let any = vec![0, 255, 128];
    let binary = pb::PutRequest { key: any.clone().into(), ..put("", "v") };
    client.timely(client.kv().put(binary)).await.expect("a write");
    let found = client.range(pb::RangeRequest { key: any.into(), ..range("", "") }).await;
    assert_eq!(found.expect("a read").count, 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn kv_service_returns_the_same_errors_as_etcd() {
    let cluster = lone().await;
    let client = cluster.client(1);
    let text = "etcdserver: key is not provided";
    refused(client.put("", "v").await, Code::InvalidArgument, text);
    refused(client.range(range("", "")).await, Code::InvalidArgument, text);
    let answer = client.timely(client.kv().delete_range(delete("", ""))).await;
    refused(answer, Code::InvalidArgument, text);
    let future = pb::RangeRequest { revision: 99, ..range("k", "") };
    let text = "etcdserver: mvcc: required revision is a future revision";
    refused(client.range(future).await, Code::OutOfRange, text);
    let odd = pb::RangeRequest { sort_order: 7, ..range("k", "") };
    let text = "etcdserver: invalid sort option";
    refused(client.range(odd).await, Code::InvalidArgument, text);
    let large = client.put("k", vec![0; (3 << 19) + 1]).await;
    refused(large, Code::InvalidArgument, "etcdserver: request is too large");
    let huge = client.put("k", vec![0; 3 << 20]).await.expect_err("must be refused");
    assert_eq!(huge.code(), Code::ResourceExhausted, "{huge:?}");
    assert_eq!(client.put("k", vec![0; 3 << 18]).await.expect("a write"), 2, "none of these wrote");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn compaction_drops_history_permanently() {
    let mut cluster = lone().await;
    let client = cluster.client(1).clone();
    for value in ["1", "2", "3"] {
        client.put("k", value).await.expect("a write");
    }
    let compact = |revision| pb::CompactionRequest { revision, physical: true };
    client.timely(client.kv().compact(compact(3))).await.expect("a compaction");
    let past = |revision| pb::RangeRequest { revision, ..range("k", "") };
    let gone = "etcdserver: mvcc: required revision has been compacted";
    let ahead = "etcdserver: mvcc: required revision is a future revision";
    for life in 1..=2 {
        let at_floor = client.range(past(3)).await.expect("the compacted revision is readable");
        assert_eq!(&at_floor.kvs[0].value[..], b"2", "life {life}");
        refused(client.range(past(2)).await, Code::OutOfRange, gone);
        let again = client.timely(client.kv().compact(compact(3))).await;
        refused(again, Code::OutOfRange, gone);
        let future = client.timely(client.kv().compact(compact(99))).await;
        refused(future, Code::OutOfRange, ahead);
        if life == 1 {
            cluster.kill(1);
            cluster.restart(1);
            cluster.settled().await;
        }
    }
}

/// A large response must be neither truncated nor refused.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn response_larger_than_the_request_size_limit_is_delivered_in_full() {
    let cluster = lone().await;
    let client = cluster.client(1);
    for count in 0..12 {
        client.put(&format!("big/{count:02}"), vec![count; 1 << 20]).await.expect("a write");
    }
    let found = client.range(range("big/", "big0")).await.expect("a read");
    let sizes: Vec<usize> = found.kvs.iter().map(|kv| kv.value.len()).collect();
    assert_eq!(sizes, [1 << 20; 12]);
}

#[tokio::test]
async fn kv_hash_at_a_revision_is_unchanged_by_compacting_to_that_revision() {
    let cluster = lone().await;
    let client = cluster.client(1);
    for value in 2..=9 {
        client.surely_put("key", value.to_string()).await;
    }
    let hash = async |revision| {
        let answer = client.maintenance().hash_kv(pb::HashKvRequest { revision }).await;
        answer.map(tonic::Response::into_inner).map(|hash| (hash.hash, hash.compact_revision))
    };
    for revision in [4, 7] {
        let before = hash(revision).await.expect("a hash");
        let compaction = pb::CompactionRequest { revision, physical: true };
        client.kv().compact(compaction).await.expect("compacted");
        assert_eq!(hash(revision).await.expect("a hash"), before);
        assert_eq!(
            hash(9).await.expect("a hash").1,
            revision,
            "later hashes start at the compaction"
        );
    }
    let compacted = "etcdserver: mvcc: required revision has been compacted";
    refused(hash(4).await, Code::OutOfRange, compacted);
}
