//! Extracts the reads and writes of a KV request into a recorded `Call`.

use crate::lab::history::{Call, Keys, Write};
use prost::Message;
use raft_node::proto::etcdserverpb as pb;
use raft_node::proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use raft_node::proto::etcdserverpb::request_op::Request;
use raft_node::proto::etcdserverpb::response_op::Response;
use std::hash::{DefaultHasher, Hasher as _};

pub fn hash(bytes: &[u8]) -> u64 {
    let mut hasher = DefaultHasher::new();
    hasher.write(bytes);
    hasher.finish()
}

/// Stores the key and the write of `request` in `call`. Returns the prefixes that the request sorts
/// by creation revision, which marks them as lock queues.
pub fn describe(request: &Request, call: &mut Call) -> Vec<Vec<u8>> {
    let mut queues = Vec::new();
    visit(request, false, call, &mut queues);
    if let Some(write) = &mut call.write {
        write.digest = hash(&pb::RequestOp { request: Some(request.clone()) }.encode_to_vec());
    }
    queues
}

fn visit(request: &Request, is_guarded: bool, call: &mut Call, queues: &mut Vec<Vec<u8>>) {
    let (key, value, lease) = match request {
        Request::RequestRange(range) => {
            if range.sort_target() == SortTarget::Create && !range.range_end.is_empty() {
                queues.push(range.key.to_vec());
            }
            if call.key.is_empty() {
                call.key = range.key.to_vec();
            }
            call.is_serializable |= range.serializable && range.revision == 0;
            return;
        }
        Request::RequestTxn(txn) => {
            let requests = txn.success.iter().chain(&txn.failure);
            for request in requests.filter_map(|op| op.request.as_ref()) {
                visit(request, is_guarded || !txn.compare.is_empty(), call, queues);
            }
            return;
        }
        Request::RequestPut(put) => (&put.key, Some(&put.value[..]), put.lease),
        Request::RequestDeleteRange(delete) => (&delete.key, None, 0),
    };
    // Record one write per request: the first put, or else the first delete.
    if call.write.is_none_or(|write| write.is_delete && value.is_some()) {
        let text = key.iter().chain(value.unwrap_or_default().iter().take(256));
        let shape = hash(&text.copied().filter(|byte| !byte.is_ascii_digit()).collect::<Vec<_>>());
        call.write = Some(Write { digest: 0, shape, is_guarded, is_delete: value.is_none() });
        call.key = key.to_vec();
        call.lease = lease;
    }
}

/// Stores the key ranges that `response` returned in `call`. Returns whether the request performed
/// a write.
pub fn conclude(request: &Request, response: &Response, call: &mut Call) -> bool {
    match (request, response) {
        (Request::RequestRange(range), Response::ResponseRange(found)) => {
            let mut keys = Keys::new(&range.key, &range.range_end);
            let is_page =
                range.sort_target() == SortTarget::Key && range.sort_order() != SortOrder::Descend;
            // A paginated response covers the range only up to its last key.
            if let Some(last) = found.kvs.last().filter(|_| found.more && is_page) {
                keys.end = [&last.key[..], &[0]].concat();
            }
            call.is_count = range.count_only && (call.is_count || call.reads.is_empty());
            call.reads.push(keys);
            if range.revision > 0 {
                call.revision = call.revision.min(range.revision);
            }
            false
        }
        (Request::RequestTxn(txn), Response::ResponseTxn(done)) => {
            let requests = if done.succeeded { &txn.success } else { &txn.failure };
            let mut has_written = false;
            for (request, response) in requests.iter().zip(&done.responses) {
                if let Some((request, response)) =
                    request.request.as_ref().zip(response.response.as_ref())
                {
                    has_written |= conclude(request, response, call);
                }
            }
            has_written
        }
        _ => true,
    }
}
