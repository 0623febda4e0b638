//! `--change-watched`: the lab changes the keys that clients watch, so that a broken watch misses
//! something. The changes begin with the first fault, because some clients lose their place only if
//! a watch breaks before its first event.

use crate::lab::record::Record;
use crate::lab::testbed::Testbed;
use crate::lab::traffic::{Keys, directory};
use crate::shared::grpc;
use raft_node::proto::etcdserverpb::compare::{CompareTarget, TargetUnion};
use raft_node::proto::etcdserverpb::request_op::Request;
use raft_node::proto::etcdserverpb::{Compare, PutRequest, RequestOp, TxnRequest};
use std::collections::BTreeSet;
use std::convert::Infallible;
use std::ops::Bound::{Excluded, Unbounded};
use std::time::Duration;

const INTERVAL: Duration = Duration::from_millis(200);
/// If more is watched, the watches take turns.
const CHANGES_AT_ONCE: usize = 16;
/// The key under a watched prefix.
const NAME: &[u8] = b"raft-drill-lab";

pub async fn run(testbed: &Testbed) -> Infallible {
    let (mut last, mut leased, mut seen, mut count) = (None::<Keys>, BTreeSet::new(), 0, 0_u64);
    while testbed.stage.record().faults.is_empty() {
        tokio::time::sleep(INTERVAL).await;
    }
    loop {
        tokio::time::sleep(INTERVAL).await;
        count += 1;
        let changes: Vec<TxnRequest> = {
            let record = testbed.stage.record();
            let fresh = record.changes[seen..].iter().filter(|change| change.lease != 0);
            leased.extend(fresh.map(|change| change.key.clone()));
            seen = record.changes.len();
            let rest = record.watched.range((last.take().map_or(Unbounded, Excluded), Unbounded));
            let turn: Vec<&Keys> = rest.take(CHANGES_AT_ONCE).collect();
            last = turn.get(CHANGES_AT_ONCE - 1).map(|keys| (*keys).clone());
            turn.into_iter().filter_map(|keys| change(keys, &record, &leased, count)).collect()
        };
        for change in changes {
            // Fails while a fault keeps the cluster from serving.
            if testbed.ask(grpc::TXN, &change).await.is_err() {
                break;
            }
        }
    }
}

/// A key without a lease would hold a lock for ever, so locks and `leased` keys are left alone.
fn change(
    keys: &Keys,
    record: &Record,
    leased: &BTreeSet<Vec<u8>>,
    count: u64,
) -> Option<TxnRequest> {
    let key = if keys.end.is_empty() { keys.key.clone() } else { [&keys.key, NAME].concat() };
    if !keys.contains(&key) || leased.contains(&key) || record.queues.contains(directory(&key)) {
        return None;
    }
    let put = |put| vec![RequestOp { request: Some(Request::RequestPut(put)) }];
    let same = PutRequest { key: key.clone().into(), ..PutRequest::default() };
    let counted = put(PutRequest { value: count.to_string().into(), ..same.clone() });
    if !keys.end.is_empty() {
        return Some(TxnRequest { success: counted, ..TxnRequest::default() });
    }
    let is_missing = Compare {
        key: key.into(),
        target: CompareTarget::Version.into(),
        target_union: Some(TargetUnion::Version(0)),
        ..Compare::default()
    };
    let unchanged = put(PutRequest { ignore_value: true, ignore_lease: true, ..same });
    Some(TxnRequest { compare: vec![is_missing], success: counted, failure: unchanged })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn locks_are_left_alone() {
        let record = Record { queues: [b"lock/".to_vec()].into(), ..Record::default() };
        let leased = [b"leader".to_vec()].into();
        for (key, end, is_changed) in [
            ("jobs/", "jobs0", true),
            ("settings", "", true),
            ("lock/", "lock0", false),
            ("lock/7", "", false),
            ("leader", "", false),
            ("a", "ab", false),
        ] {
            let keys = Keys::new(key.as_bytes(), end.as_bytes());
            assert_eq!(change(&keys, &record, &leased, 1).is_some(), is_changed, "{key}");
        }
    }
}
