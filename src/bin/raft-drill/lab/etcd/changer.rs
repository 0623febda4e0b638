//! `--change-watched`: the lab changes the keys that clients watch, so that a broken watch misses
//! events. The changes begin only with the first fault, because some clients resume at a wrong
//! revision only if a watch breaks before its first event.
//!
//! The lab rewrites an existing key with its current value, because the application may be unable
//! to decode any other. It creates counter keys only if no watch covers a key that can be
//! rewritten.

use super::client::Client;
use super::cluster::Cluster;
use crate::lab::history::{History, Keys, directory};
use raft_node::proto::etcdserverpb::compare::{CompareTarget, TargetUnion};
use raft_node::proto::etcdserverpb::request_op::Request;
use raft_node::proto::etcdserverpb::{Compare, PutRequest, RequestOp, TxnRequest};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound::{Excluded, Unbounded};
use std::time::Duration;

const INTERVAL: Duration = Duration::from_millis(200);
/// The maximum number of watched ranges to change per interval. More ranges are changed
/// round-robin.
const CHANGES_AT_ONCE: usize = 16;
/// The key that the lab creates under a watched prefix.
const NAME: &[u8] = b"raft-drill-lab";

#[derive(Debug, PartialEq, Eq)]
enum Change {
    Rewrite(Vec<u8>),
    Count(Vec<u8>),
}

/// What the lab knows of the store's keys.
#[derive(Default)]
struct Store {
    existing: BTreeSet<Vec<u8>>,
    ever_leased: BTreeSet<Vec<u8>>,
    /// The number of conditional writes applied to each key.
    guarded_writes: BTreeMap<Vec<u8>, usize>,
    counters: BTreeSet<Vec<u8>>,
    changes_seen: usize,
    calls_seen: usize,
}

pub async fn run(cluster: &Cluster) -> ! {
    let (mut store, mut last, mut count) = (Store::default(), None::<Keys>, 0_u64);
    while cluster.stage.history().faults.is_empty() {
        tokio::time::sleep(INTERVAL).await;
    }
    loop {
        tokio::time::sleep(INTERVAL).await;
        count += 1;
        let changes: Vec<Change> = {
            let history = &mut *cluster.stage.history();
            store.follow(history);
            let rest =
                history.etcd.watched.range((last.take().map_or(Unbounded, Excluded), Unbounded));
            let turn: Vec<&Keys> = rest.take(CHANGES_AT_ONCE).collect();
            last = turn.get(CHANGES_AT_ONCE - 1).map(|keys| (*keys).clone());
            let changes = store.changes(&turn, history);
            if history.course.invented_key.is_none() {
                history.course.invented_key = store.counters.first().cloned();
            }
            changes
        };
        for change in changes {
            // Skip the rest of this round if a fault keeps the cluster from serving.
            let send = |to: Client, txn| async move { to.kv().txn(txn).await };
            if cluster.ask(request(&change, count), send).await.is_err() {
                break;
            }
        }
    }
}

impl Store {
    fn follow(&mut self, history: &History) {
        for change in history.etcd.changes.iter_from(self.changes_seen) {
            if change.is_delete {
                self.existing.remove(&change.key);
            } else {
                self.existing.insert(change.key.clone());
            }
            self.ever_leased.extend((change.lease != 0).then(|| change.key.clone()));
        }
        for call in history.etcd.calls.iter_from(self.calls_seen) {
            if call.applied_write().is_some_and(|write| write.is_guarded) {
                *self.guarded_writes.entry(call.key.clone()).or_default() += 1;
            }
        }
        self.changes_seen = history.etcd.changes.len();
        self.calls_seen = history.etcd.calls.len();
    }

    /// Finds a key in `keys` that is safe to rewrite. Lock keys and conditionally written keys are
    /// unsafe, because the application compares their revisions. The exception is an unleased key
    /// with a single conditional write, which only created the key.
    fn rewritable(&self, keys: &Keys, history: &History) -> Option<&Vec<u8>> {
        let mut existing =
            self.existing.range(keys.key.clone()..).take_while(|key| keys.contains(key));
        existing.find(|key| {
            let allowed = usize::from(!self.ever_leased.contains(*key));
            self.guarded_writes.get(*key).is_none_or(|count| *count <= allowed)
                && !history.etcd.queues.contains(directory(key))
                && !self.counters.contains(*key)
        })
    }

    fn changes(&mut self, turn: &[&Keys], history: &History) -> Vec<Change> {
        let may_create =
            history.etcd.watched.iter().all(|keys| self.rewritable(keys, history).is_none());
        let mut change = |keys: &&Keys| {
            let is_single = keys.end.is_empty();
            let counter = if is_single { keys.key.clone() } else { [&keys.key, NAME].concat() };
            if self.counters.contains(&counter) {
                return Some(if is_single {
                    Change::Rewrite(counter)
                } else {
                    Change::Count(counter)
                });
            }
            if let Some(key) = self.rewritable(keys, history) {
                return Some(Change::Rewrite(key.clone()));
            }
            // Never create a lock's key: without a lease, it would hold the lock for ever.
            let is_lock = self.ever_leased.contains(&counter)
                || history.etcd.queues.contains(directory(&counter));
            let is_free = keys.contains(&counter) && !is_lock && !self.existing.contains(&counter);
            (may_create && is_free).then(|| {
                self.counters.insert(counter.clone());
                Change::Count(counter)
            })
        };
        turn.iter().filter_map(&mut change).collect()
    }
}

/// Builds the transaction for `change`. It never overwrites a value that the application has
/// written meanwhile.
fn request(change: &Change, count: u64) -> TxnRequest {
    let (Change::Rewrite(key) | Change::Count(key)) = change;
    let put = |put| vec![RequestOp { request: Some(Request::RequestPut(put)) }];
    let same = PutRequest { key: key.clone().into(), ..PutRequest::default() };
    let counted = put(PutRequest { value: count.to_string().into(), ..same.clone() });
    let unchanged = put(PutRequest { ignore_value: true, ignore_lease: true, ..same });
    let is_missing = Compare {
        key: key.clone().into(),
        target: CompareTarget::Version.into(),
        target_union: Some(TargetUnion::Version(0)),
        ..Compare::default()
    };
    let (success, failure) = match change {
        Change::Rewrite(_) => (Vec::new(), unchanged),
        Change::Count(_) if key.ends_with(NAME) => (counted.clone(), counted),
        Change::Count(_) => (counted, unchanged),
    };
    TxnRequest { compare: vec![is_missing], success, failure }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Describes the changes that the lab makes for the `watched` keys. A trailing slash marks a
    /// prefix.
    fn changes(watched: &[&str]) -> String {
        let keys = |key: &&str| match key.strip_suffix('/') {
            Some(stem) => Keys::new(key.as_bytes(), format!("{stem}0").as_bytes()),
            None => Keys::new(key.as_bytes(), b""),
        };
        let set = |keys: &str| keys.split(' ').map(Vec::from).collect::<BTreeSet<_>>();
        let watched = watched.iter().map(keys);
        let history = History::default().with_queues(set("lock/")).with_watched(watched);
        let mut store = Store {
            existing: set("routes/a services/a lock/7 leader jobs/a jobs/b"),
            ever_leased: set("services/a lock/7 leader old-leader"),
            guarded_writes: [("routes/a", 1), ("leader", 1), ("jobs/a", 2)]
                .map(|(key, count)| (key.into(), count))
                .into(),
            ..Store::default()
        };
        let word = |change| match change {
            Change::Rewrite(key) => format!("rewrite {}", key.escape_ascii()),
            Change::Count(key) => format!("count {}", key.escape_ascii()),
        };
        let changes = store.changes(&history.etcd.watched.iter().collect::<Vec<_>>(), &history);
        changes.into_iter().map(word).collect::<Vec<_>>().join(", ")
    }

    #[test]
    fn change_watched_flag_creates_keys_only_when_it_cannot_rewrite_an_existing_key() {
        for (watched, expected) in [
            (&["routes/"][..], "rewrite routes/a"),
            (&["routes/", "empty/", "missing"], "rewrite routes/a"),
            (&["services/"], "rewrite services/a"),
            (&["jobs/"], "rewrite jobs/b"),
            (&["empty/", "missing"], "count empty/raft-drill-lab, count missing"),
            (&["lock/", "lock/7", "leader", "old-leader", "jobs/a"], ""),
        ] {
            assert_eq!(changes(watched), expected, "{watched:?}");
        }
    }
}
