//! Tests that `RangeStream` returns the same keys and totals as `Range`, also for the calls of
//! Kubernetes 1.37 (`k8s.io/apiserver/pkg/storage/etcd3`).

use tonic::transport::Channel;
use tonic::{Code, Status};

use crate::kv;
use crate::proto::etcdserverpb as pb;
use crate::proto::etcdserverpb::kv_client::KvClient;
use crate::proto::etcdserverpb::range_request::{SortOrder, SortTarget};

use crate::handlers::{self, Caller, Consistency};

use super::{
    REQUEST_BYTES_MAX, RESPONSE_MEMORY_BYTES, all, assert_refused, get, kilobytes, member, put,
};

/// Calls `RangeStream`, and collects all of its messages.
async fn messages(
    kv: &mut KvClient<Channel>,
    request: pb::RangeRequest,
) -> Result<Vec<pb::RangeResponse>, Status> {
    let mut stream = kv.range_stream(request).await?.into_inner();
    let mut messages = Vec::new();
    while let Some(message) = stream.message().await? {
        messages.push(message.range_response.expect("present"));
    }
    Ok(messages)
}

/// Merges the messages into one response. Asserts that all but the last contain only keys.
fn joined(mut messages: Vec<pb::RangeResponse>) -> pb::RangeResponse {
    let last = messages.pop().expect("at least one");
    let mut kvs = Vec::new();
    for message in messages {
        assert_eq!((message.header, message.more, message.count), (None, false, 0));
        assert!(!message.kvs.is_empty(), "only the last message may have no keys");
        kvs.extend(message.kvs);
    }
    kvs.extend(last.kvs);
    pb::RangeResponse { kvs, ..last }
}

#[tokio::test]
async fn range_stream_chunks_together_equal_the_unary_range_response() {
    let node = member(true).await;
    let mut kv = KvClient::new(node.client);
    kilobytes(&mut kv, 300).await;
    kv.put(put("key0007", "later")).await.expect("done");
    let ascending = pb::RangeRequest {
        sort_order: SortOrder::Ascend.into(),
        sort_target: SortTarget::Key.into(),
        ..all()
    };
    for request in [
        all(),
        ascending,
        get("key0003", true),
        get("absent", false),
        pb::RangeRequest { limit: 1, ..all() },
        pb::RangeRequest { limit: 10, ..all() },
        pb::RangeRequest { limit: 123, ..all() },
        pb::RangeRequest { limit: 300, ..all() },
        pb::RangeRequest { limit: 301, ..all() },
        pb::RangeRequest { revision: 100, ..all() },
        pb::RangeRequest { keys_only: true, ..all() },
        pb::RangeRequest { count_only: true, ..all() },
        pb::RangeRequest { count_only: true, limit: 3, ..all() },
    ] {
        let streamed = messages(&mut kv, request.clone()).await.expect("done");
        let whole = kv.range(request.clone()).await.expect("done").into_inner();
        assert_eq!(joined(streamed), whole, "{request:?}");
    }
}

#[tokio::test]
async fn range_stream_serves_a_range_that_exceeds_the_response_limit() {
    let node = member(true).await;
    let mut kv = KvClient::new(node.client);
    let keys = 2 * RESPONSE_MEMORY_BYTES / 1024;
    kilobytes(&mut kv, keys as usize).await;
    let too_large = "etcdserver: response is too large";
    assert_refused(kv.range(all()).await, Code::ResourceExhausted, too_large);
    let streamed = joined(messages(&mut kv, all()).await.expect("done"));
    assert_eq!((streamed.kvs.len() as u64, streamed.more), (keys, false));
    assert_eq!(streamed.count.cast_unsigned(), keys);
    assert!(streamed.kvs.windows(2).all(|pair| pair[0].key < pair[1].key));
}

#[tokio::test]
async fn range_stream_reads_at_one_revision_until_that_revision_is_compacted() {
    let node = member(true).await;
    let mut kv = KvClient::new(node.client.clone());
    kilobytes(&mut kv, 100).await;
    let request = kv::RangeRequest { key: "key".into(), range_end: "z".into(), ..blank() };
    let (caller, consistency) = (&Caller::default(), Consistency::Serializable);
    let begun = node.server.range_stream(caller, request, consistency).await;
    let mut stream = begun.expect("served");
    let mut keys = stream.next().await.expect("the first").expect("present").response.kvs.len();
    let header = kv.put(put("key0099", "later")).await.expect("done").into_inner().header;
    let revision = header.expect("present").revision;
    let chunk = stream.next().await.expect("the second").expect("present");
    keys += chunk.response.kvs.len();
    assert_eq!((chunk.response.revision, chunk.last), (revision - 1, false));
    assert!(keys < 100, "some keys must remain unread before the compaction");
    kv.compact(pb::CompactionRequest { revision, physical: true }).await.expect("done");
    let end = stream.next().await.map(|_| ()).expect_err("the revision is gone");
    assert_eq!(end, handlers::Error::Kv(kv::Error::Compacted));
}

fn blank() -> kv::RangeRequest {
    kv::RangeRequest::default()
}

#[tokio::test]
async fn range_stream_refuses_custom_sort_orders_and_revision_filters() {
    let node = member(true).await;
    let mut kv = KvClient::new(node.client);
    let descending = pb::RangeRequest { sort_order: SortOrder::Descend.into(), ..all() };
    let text = "RangeStream does not support custom sort orders";
    assert_refused(messages(&mut kv, descending).await, Code::Unimplemented, text);
    let filtered = pb::RangeRequest { min_mod_revision: 1, ..all() };
    let text = "RangeStream does not support revision filters";
    assert_refused(messages(&mut kv, filtered).await, Code::Unimplemented, text);
    let text = "etcdserver: key is not provided";
    assert_refused(messages(&mut kv, get("", false)).await, Code::InvalidArgument, text);
    let future = pb::RangeRequest { revision: 99, ..all() };
    let text = "etcdserver: mvcc: required revision is a future revision";
    assert_refused(messages(&mut kv, future).await, Code::OutOfRange, text);
}

/// A page as Kubernetes asks for it: the first key, the end of the prefix, the revision of the
/// first page, and a limit.
fn page(key: &[u8], revision: i64, limit: i64) -> pb::RangeRequest {
    let (key, range_end) = (key.to_vec().into(), "kez".into());
    pb::RangeRequest { key, range_end, revision, limit, ..pb::RangeRequest::default() }
}

/// Kubernetes stops reading at the message that fills its page, and takes the revision, `count` and
/// `more` from that message. It treats an empty message before the last as an error.
#[tokio::test]
async fn streamed_pages_of_kubernetes_equal_unary_pages_while_keys_change() {
    let node = member(true).await;
    let mut kv = KvClient::new(node.client);
    kilobytes(&mut kv, 150).await;
    // The limits end a page at the end of a chunk, within a chunk, and at the end of the range.
    for limit in [10, 25, 75, 500] {
        let mut request = page(b"key", 0, limit);
        loop {
            let streamed = messages(&mut kv, request.clone()).await.expect("done");
            assert!(streamed.iter().all(|message| !message.kvs.is_empty()), "{request:?}");
            let whole = kv.range(request.clone()).await.expect("done").into_inner();
            assert_eq!(joined(streamed), whole, "{request:?}");
            if !whole.more {
                break;
            }
            let last = &whole.kvs.last().expect("a full page").key;
            let first_revision = whole.header.expect("present").revision;
            let revision = if request.revision == 0 { first_revision } else { request.revision };
            request = page(&[&last[..], b"\0"].concat(), revision, limit);
            kv.put(put("key0149", "later")).await.expect("done");
        }
    }
}

#[tokio::test]
async fn stream_of_an_empty_prefix_has_one_message_with_the_revision() {
    let node = member(true).await;
    let streamed = messages(&mut KvClient::new(node.client), page(b"key", 0, 0)).await;
    let [only] = &streamed.expect("done")[..] else { panic!("expected one message") };
    assert_eq!((only.header.expect("present").revision, only.count, only.more), (1, 0, false));
}

#[tokio::test]
async fn streamed_page_counts_the_rest_of_the_range_in_the_read_of_its_last_chunk() {
    let node = member(true).await;
    let mut kv = KvClient::new(node.client.clone());
    kilobytes(&mut kv, 100).await;
    let reads = || node.server.handle().with_store(|store| store.operations().ranges);
    let before = reads();
    let streamed = messages(&mut kv, page(b"key", 0, 50)).await.expect("done");
    assert_eq!(reads() - before, streamed.len() as u64);
    assert_eq!(joined(streamed).count, 100);
}

#[tokio::test]
async fn chunks_after_the_first_are_about_as_large_as_a_request() {
    let node = member(true).await;
    let mut kv = KvClient::new(node.client);
    kilobytes(&mut kv, 200).await;
    let streamed = messages(&mut kv, all()).await.expect("done");
    let sizes: Vec<_> = streamed.iter().map(|message| message.kvs.len() << 10).collect();
    let fits = |bytes: &usize| (REQUEST_BYTES_MAX / 2..=REQUEST_BYTES_MAX).contains(bytes);
    assert!(sizes.len() > 2 && sizes[1..sizes.len() - 1].iter().all(fits), "{sizes:?}");
}
