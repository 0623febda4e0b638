//! The cluster requests of an undo: reads and conditional writes.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt, stream};
use tokio::time::{sleep, timeout};
use tonic::{Code, Status};

use crate::cli::archive::text::escaped;
use crate::cli::client::Client;
use crate::proto::etcdserverpb as pb;
use crate::proto::etcdserverpb::kv_client::KvClient;
use crate::proto::etcdserverpb::lease_client::LeaseClient;
use crate::proto::etcdserverpb::request_op::Request as Op;
use crate::proto::etcdserverpb::response_op::Response as Outcome;
use crate::proto::etcdserverpb::watch_client::WatchClient;
use crate::proto::etcdserverpb::watch_request::RequestUnion;
use crate::proto::mvccpb::KeyValue;

use super::plan::{Change, Skip, Verb};

const PAGE_KEYS_MAX: usize = 1024;
const PAGE_BYTES: usize = 2 << 20;
const SAMPLE_KEYS: i64 = 8;
const BATCH_KEYS_MAX: usize = 64;
const BATCH_BYTES_MAX: usize = 512 << 10;
/// How often a watch repeats its progress request. A member ignores the request while the watch is
/// catching up.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(100);

/// A key range in the form of etcd's requests.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Span {
    pub(super) key: Bytes,
    pub(super) range_end: Bytes,
}

impl Span {
    pub(super) fn of(prefix: &[u8]) -> Self {
        let mut end = prefix.to_vec();
        while end.pop_if(|last| *last == u8::MAX).is_some() {}
        match end.last_mut() {
            Some(last) => *last += 1,
            None => end.push(0),
        }
        let key = if prefix.is_empty() { &[0] } else { prefix };
        Self { key: Bytes::copy_from_slice(key), range_end: end.into() }
    }

    /// The span from `first` to `last`, inclusive.
    pub(super) fn from_to(first: &Bytes, last: &[u8]) -> Self {
        Self { key: first.clone(), range_end: [last, &[0]].concat().into() }
    }
}

async fn range(
    client: &mut Client<'_>,
    Span { key, range_end }: Span,
    limit: usize,
) -> Result<pb::RangeResponse, Status> {
    let limit = limit.try_into().unwrap_or(1);
    read(client, pb::RangeRequest { key, range_end, limit, ..<_>::default() }).await
}

async fn read(
    client: &mut Client<'_>,
    request: pb::RangeRequest,
) -> Result<pb::RangeResponse, Status> {
    let call = async |channel, request| {
        KvClient::new(channel).max_decoding_message_size(usize::MAX).range(request).await
    };
    client.read(request, call).await
}

/// The cluster's id and revision. Fails unless the client may read all of `span`.
pub(super) async fn header(
    client: &mut Client<'_>,
    span: &Span,
) -> Result<pb::ResponseHeader, Status> {
    Ok(range(client, span.clone(), 1).await?.header.unwrap_or_default())
}

/// Returns a header with the cluster's id and revision, using a call that needs no permission.
pub(super) async fn any_header(client: &mut Client<'_>) -> Result<pb::ResponseHeader, Status> {
    Ok(lease(client, 0).await?.header.unwrap_or_default())
}

async fn lease(client: &mut Client<'_>, id: i64) -> Result<pb::LeaseTimeToLiveResponse, Status> {
    let call = async |channel, request| LeaseClient::new(channel).lease_time_to_live(request).await;
    client.read(pb::LeaseTimeToLiveRequest { id, keys: false }, call).await
}

/// Samples keys by which to identify the cluster: those with the highest `mod_revision` up to
/// `revision`. Older keys would not distinguish a cluster from a copy of it. Returns no keys if the
/// read is denied or too large.
pub(super) async fn sample(
    client: &mut Client<'_>,
    revision: i64,
) -> Result<Vec<KeyValue>, Status> {
    let Span { key, range_end } = Span::of(b"");
    let request = pb::RangeRequest {
        key,
        range_end,
        limit: SAMPLE_KEYS,
        max_mod_revision: revision,
        sort_target: pb::range_request::SortTarget::Mod.into(),
        sort_order: pb::range_request::SortOrder::Descend.into(),
        ..<_>::default()
    };
    match read(client, request).await {
        Err(status)
            if [Code::PermissionDenied, Code::ResourceExhausted].contains(&status.code()) =>
        {
            Ok(Vec::new())
        }
        response => Ok(response?.kvs),
    }
}

/// Visits the current keys in `span`. Each page is read at the latest revision, so a compaction
/// cannot fail the scan. The pages need not be consistent, because each write checks its key's
/// revision.
pub(super) async fn scan(
    client: &mut Client<'_>,
    mut span: Span,
    visit: &mut impl FnMut(&KeyValue),
) -> Result<(), Status> {
    // Start with a small page limit, because the size of the values is unknown.
    let mut limit = 16;
    loop {
        let page = match range(client, span.clone(), limit).await {
            Err(status) if status.code() == Code::ResourceExhausted && limit > 1 => {
                limit = 1;
                continue;
            }
            page => page?,
        };
        page.kvs.iter().for_each(&mut *visit);
        let Some(last) = page.kvs.last().filter(|_| page.more) else { return Ok(()) };
        span.key = [&last.key[..], &[0]].concat().into();
        let bytes: usize = page.kvs.iter().map(|kv| kv.key.len() + kv.value.len()).sum();
        limit = (limit * PAGE_BYTES).div_ceil(bytes).min(4 * limit).min(PAGE_KEYS_MAX);
    }
}

/// Skips the keys whose earlier lease has ended. That reason replaces [`Skip::Leased`], because
/// `--include-leased` would not help such a key.
pub(super) async fn skip_ended_leases(
    client: &mut Client<'_>,
    changes: &mut [Change],
) -> Result<(), Status> {
    let mut is_alive = BTreeMap::from([(0, true)]);
    let is_candidate = |change: &&mut Change| matches!(change.skip, None | Some(Skip::Leased));
    for change in changes.iter_mut().filter(is_candidate) {
        let id = change.earlier_lease();
        if let Entry::Vacant(entry) = is_alive.entry(id) {
            entry.insert(lease(client, id).await?.ttl != -1);
        }
        if !is_alive[&id] {
            change.skip = Some(Skip::LeaseEnded);
        }
    }
    Ok(())
}

/// Prevents the undo from recreating any key that was written after revision `read_at`. This needs
/// a watch, because a transaction's comparison cannot detect a key that was created and deleted
/// again.
pub(super) async fn skip_rewritten(
    client: &mut Client<'_>,
    spans: &[Span],
    read_at: i64,
    changes: &mut [Change],
) -> Result<(), Status> {
    let is_absent = |change: &Change| change.skip.is_none() && change.verb() == Verb::Recreate;
    if !changes.iter().any(is_absent) {
        return Ok(());
    }
    let now = header(client, &spans[0]).await?.revision;
    let mut skip = |key: &[u8]| {
        let found = changes.binary_search_by(|change| change.key[..].cmp(key));
        if let Some(change) =
            found.ok().map(|at| &mut changes[at]).filter(|change| is_absent(change))
        {
            change.skip = Some(Skip::Changed);
        }
    };
    let is_complete = written_keys(client, spans, (read_at, now), &mut skip).await?;
    let why = "could not check for writes since the preview, because the cluster has compacted \
               those revisions";
    is_complete.then_some(()).ok_or_else(|| Status::aborted(why))
}

/// Calls `visit` for each key written in the revisions `after + 1..=now`, and possibly later ones.
/// Returns false if a compaction has dropped some of these changes.
pub(super) async fn written_keys(
    client: &Client<'_>,
    spans: &[Span],
    (after, now): (i64, i64),
    visit: &mut impl FnMut(&[u8]),
) -> Result<bool, Status> {
    let mut is_complete = true;
    for span in spans.iter().filter(|_| after < now) {
        let mut start = after + 1;
        while let Some(compacted) = watch(client, span.clone(), (start, now), visit).await? {
            start = compacted.max(start + 1);
            is_complete = false;
        }
    }
    Ok(is_complete)
}

/// Calls `visit` for each key written since `start_revision`, until the watch has reached the
/// revision `now`. If a compaction cancels the watch, returns the compacted revision.
async fn watch(
    client: &Client<'_>,
    Span { key, range_end }: Span,
    (start_revision, now): (i64, i64),
    visit: &mut impl FnMut(&[u8]),
) -> Result<Option<i64>, Status> {
    let create = pb::WatchCreateRequest { key, range_end, start_revision, ..<_>::default() };
    let progress = stream::repeat(()).then(|()| async {
        sleep(PROGRESS_INTERVAL).await;
        RequestUnion::ProgressRequest(pb::WatchProgressRequest {})
    });
    let requests = stream::iter([RequestUnion::CreateRequest(create)]).chain(progress);
    let (channel, request) =
        client.request(requests.map(|union| pb::WatchRequest { request_union: Some(union) }));
    let mut watch = WatchClient::new(channel).max_decoding_message_size(usize::MAX);
    let mut responses = watch.watch(request).await?.into_inner();
    loop {
        let response = timeout(client.access.command_timeout, responses.message()).await;
        let response = match response.unwrap_or(Ok(None))? {
            Some(response) if response.compact_revision > 0 => {
                return Ok(Some(response.compact_revision));
            }
            Some(response) if !response.canceled => response,
            _ => return Err(Status::aborted("the watch for recent changes ended or timed out")),
        };
        response.events.iter().filter_map(|event| event.kv.as_ref()).for_each(|kv| visit(&kv.key));
        let reached = match response.events.last() {
            Some(event) => event.kv.as_ref().map(|kv| kv.mod_revision),
            None => response.header.filter(|_| !response.created).map(|header| header.revision),
        };
        if reached >= Some(now) {
            return Ok(None);
        }
    }
}

/// Writes the changes that are not skipped, in batches. Counts successful writes in `written`, and
/// marks refused ones as skipped.
pub(super) async fn write(
    client: &mut Client<'_>,
    changes: &mut [Change],
    written: &mut usize,
) -> Result<(), Status> {
    let mut due: Vec<&mut Change> =
        changes.iter_mut().filter(|change| change.skip.is_none()).collect();
    let (mut rest, mut keys_max) = (&mut due[..], BATCH_KEYS_MAX);
    while !rest.is_empty() {
        let mut bytes = 0;
        let fitting = rest.iter().take(keys_max).take_while(|change| {
            bytes += change.size_bytes();
            bytes <= BATCH_BYTES_MAX
        });
        let count = fitting.count().max(1);
        match write_batch(client, &mut rest[..count]).await {
            Ok(done) => {
                *written += done;
                keys_max = (keys_max * 2).min(BATCH_KEYS_MAX);
            }
            Err(status) if !is_refusal(&status) => return Err(status),
            Err(_) if count > 1 => {
                keys_max = count / 2;
                continue;
            }
            Err(status) if status.code() == Code::NotFound => rest[0].skip = Some(Skip::LeaseEnded),
            Err(status) => rest[0].skip = Some(Skip::Refused(escaped(status.message().as_bytes()))),
        }
        rest = &mut rest[count..];
    }
    Ok(())
}

/// Whether the member rejected the transaction because of its size or one of its keys. Nothing was
/// written in that case.
fn is_refusal(status: &Status) -> bool {
    match status.code() {
        Code::NotFound | Code::PermissionDenied | Code::InvalidArgument => true,
        // Check the message too, because a full store has the same code as an oversized request.
        Code::ResourceExhausted | Code::OutOfRange => status.message().contains("large"),
        _ => false,
    }
}

/// Writes a batch as one transaction with a nested transaction per key, so that a conflict affects
/// only that key. The archive recognises an undo by this structure.
async fn write_batch(client: &mut Client<'_>, batch: &mut [&mut Change]) -> Result<usize, Status> {
    let success = batch.iter().map(|change| guarded(change)).collect();
    let call = async |channel, request| KvClient::new(channel).txn(request).await;
    let response = client.call(pb::TxnRequest { success, ..<_>::default() }, call).await?;
    let mut outcomes = response.responses.into_iter().map(|op| op.response);
    for change in batch.iter_mut() {
        let is_written =
            matches!(outcomes.next(), Some(Some(Outcome::ResponseTxn(txn))) if txn.succeeded);
        change.skip = (!is_written).then_some(Skip::Changed);
    }
    Ok(batch.iter().filter(|change| change.skip.is_none()).count())
}

fn guarded(change: &Change) -> pb::RequestOp {
    let key = change.key.clone();
    let op = |request| pb::RequestOp { request: Some(request) };
    let compare = pb::Compare {
        key: key.clone(),
        target: pb::compare::CompareTarget::Mod.into(),
        result: pb::compare::CompareResult::Equal.into(),
        target_union: Some(pb::compare::TargetUnion::ModRevision(change.mod_revision)),
        ..<_>::default()
    };
    let write = match change.earlier.clone() {
        Some((value, lease)) => {
            Op::RequestPut(pb::PutRequest { key, value, lease, ..<_>::default() })
        }
        None => Op::RequestDeleteRange(pb::DeleteRangeRequest { key, ..<_>::default() }),
    };
    let (compare, success) = (vec![compare], vec![op(write)]);
    op(Op::RequestTxn(pb::TxnRequest { compare, success, failure: Vec::new() }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn key_range_of_a_prefix_covers_exactly_the_keys_with_that_prefix() {
        for (prefix, key, range_end) in [
            (&b"/app/"[..], &b"/app/"[..], &b"/app0"[..]),
            (b"a\xff", b"a\xff", b"b"),
            (b"\xff", b"\xff", b"\0"),
            (b"", b"\0", b"\0"),
        ] {
            assert_eq!(Span::of(prefix), Span { key: key.into(), range_end: range_end.into() });
        }
    }
}
