//! A reference model of the keys. It stores every version of every key, and can execute a request
//! at any revision.
//!
//! A history checker executes requests at many revisions and backtracks, so adding a revision
//! copies no state and can be undone. The model never discards history: the compacted revision and
//! the existing leases are arguments of each execution.
//!
//! Deliberately absent: permissions, which only the history checkers need, and the state of leases
//! and alarms, which only the store's randomised tests need.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::validation::within;
use crate::kv::{
    CompactionRequest, CompactionResponse, Compare, CompareResult, CompareTarget,
    DeleteRangeRequest, DeleteRangeResponse, Error, KeyValue, LeaseId, LeaseState, PutRequest,
    PutResponse, RangeRequest, RangeResponse, RequestOp, ResponseOp, SortOrder, SortTarget,
    TxnRequest, TxnResponse,
};

/// The effect of an operation on a key: its new state, or none if it was deleted.
pub type Change = (Bytes, Option<KeyValue>);

/// The leases that exist.
pub type Leases = BTreeMap<LeaseId, LeaseState>;

/// Every key at every revision.
#[derive(Clone, Debug)]
pub struct Model {
    /// The initial revision, at which the store is empty.
    base: i64,
    /// The history of each key as `(revision, state)`, oldest first. `None` is a deletion.
    keys: BTreeMap<Bytes, Vec<(i64, Option<KeyValue>)>>,
    /// The changes of each revision after `base`, in order.
    changes: Vec<Vec<Change>>,
}

impl Model {
    /// A store without keys at revision `base`.
    pub fn new(base: i64) -> Self {
        Self { base, keys: BTreeMap::new(), changes: Vec::new() }
    }

    /// The current revision.
    pub fn revision(&self) -> i64 {
        self.base + number(self.changes.len())
    }

    /// Adds a revision with these changes.
    pub fn push(&mut self, changes: Vec<Change>) {
        assert!(!changes.is_empty(), "a revision needs at least one change");
        let revision = self.revision() + 1;
        for (key, now) in &changes {
            let states = self.keys.entry(key.clone()).or_default();
            // If a key changes several times in one revision, keep only its last state.
            states.pop_if(|(since, _)| *since == revision);
            states.push((revision, now.clone()));
        }
        self.changes.push(changes);
    }

    /// Undoes the last revision.
    pub fn pop(&mut self) {
        let revision = self.revision();
        for (key, _) in self.changes.pop().expect("a revision was added") {
            let Some(states) = self.keys.get_mut(&key) else { continue };
            states.pop_if(|(since, _)| *since == revision);
            if states.is_empty() {
                self.keys.remove(&key);
            }
        }
    }

    /// The changes of a revision, in order. Empty if there is no such revision.
    pub fn changes(&self, revision: i64) -> &[Change] {
        let place = usize::try_from(revision - self.base - 1).ok();
        place.and_then(|place| self.changes.get(place)).map_or_default(Vec::as_slice)
    }

    /// The state of `key` at a revision. None if it did not exist.
    pub fn at(&self, key: &Bytes, revision: i64) -> Option<&KeyValue> {
        let states = self.keys.get(key)?;
        let upto = states.partition_point(|(since, _)| *since <= revision);
        states[..upto].last()?.1.as_ref()
    }

    fn range_at(&self, begin: &Bytes, end: &Bytes, revision: i64) -> BTreeMap<&Bytes, &KeyValue> {
        if end.is_empty() {
            let only = self.at(begin, revision);
            return only.map(|kv| (&kv.key, kv)).into_iter().collect();
        }
        let keys = self.keys.range(begin.clone()..).map(|(key, _)| key);
        keys.take_while(|key| within(key, begin, end))
            .filter_map(|key| Some((key, self.at(key, revision)?)))
            .collect()
    }

    /// Begins to execute a request on the state at `revision`, with the history compacted up to
    /// `compacted` (-1 for never).
    pub fn execute<'a>(
        &'a self,
        revision: i64,
        compacted: i64,
        leases: &'a Leases,
    ) -> Execution<'a> {
        Execution { model: self, before: revision, compacted, leases, changes: Vec::new() }
    }
}

/// The execution of one request against the model. The caller must validate the request first.
///
/// If a method returns an error, it has changed nothing.
#[derive(Debug)]
pub struct Execution<'a> {
    model: &'a Model,
    /// The revision of the state before the request.
    before: i64,
    compacted: i64,
    leases: &'a Leases,
    /// The request's changes so far. They override the state before the request.
    changes: Vec<Change>,
}

impl Execution<'_> {
    /// The revision after the changes so far.
    pub fn revision(&self) -> i64 {
        self.before + i64::from(!self.changes.is_empty())
    }

    /// The request's changes, in order. If there are any, they form the next revision.
    pub fn into_changes(self) -> Vec<Change> {
        self.changes
    }

    /// Executes a put outside of a transaction.
    pub fn put(&mut self, put: &PutRequest) -> Result<PutResponse, Error> {
        self.check_lease(put)?;
        self.check_previous(put)?;
        Ok(self.do_put(put))
    }

    /// Executes a deletion.
    pub fn delete_range(&mut self, delete: &DeleteRangeRequest) -> DeleteRangeResponse {
        let deleted = self.range_now(&delete.key, &delete.range_end);
        self.changes.extend(deleted.iter().map(|kv| (kv.key.clone(), None)));
        DeleteRangeResponse {
            revision: self.revision(),
            deleted: number(deleted.len()),
            prev_kvs: if delete.prev_kv { deleted } else { Vec::new() },
        }
    }

    /// Executes a read outside of a transaction. A revision of 0 or less means the current one.
    pub fn range(&self, range: &RangeRequest) -> Result<RangeResponse, Error> {
        let range = RangeRequest { revision: range.revision.max(0), ..range.clone() };
        self.check_revision(&range)?;
        Ok(self.do_range(&range))
    }

    /// Executes a transaction.
    pub fn txn(&mut self, txn: &TxnRequest) -> Result<TxnResponse, Error> {
        self.check_puts(txn)?;
        self.check_ranges(txn)?;
        let mut response = self.do_txn(txn);
        response.revision = self.revision();
        Ok(response)
    }

    /// Validates a compaction and returns its response. The caller records the compacted revision.
    pub fn compact(&self, request: CompactionRequest) -> Result<CompactionResponse, Error> {
        if request.revision <= self.compacted {
            return Err(Error::Compacted);
        }
        if request.revision > self.before {
            return Err(Error::FutureRevision);
        }
        Ok(CompactionResponse { revision: self.before })
    }

    /// The keys that are attached to a lease, in order.
    #[cfg(test)]
    pub(crate) fn attached(&self, lease: LeaseId) -> Vec<Bytes> {
        let first = Bytes::from_static(b"\0");
        let all = self.range_now(&first, &first);
        all.into_iter().filter(|kv| kv.lease == lease.0).map(|kv| kv.key).collect()
    }

    fn now(&self, key: &Bytes) -> Option<&KeyValue> {
        match self.changes.iter().rfind(|(changed, _)| changed == key) {
            Some((_, now)) => now.as_ref(),
            None => self.model.at(key, self.before),
        }
    }

    /// The keys of a range after the changes so far, in order.
    fn range_now(&self, begin: &Bytes, end: &Bytes) -> Vec<KeyValue> {
        let mut found = self.model.range_at(begin, end, self.before);
        for (key, now) in &self.changes {
            match now {
                Some(kv) if within(key, begin, end) => found.insert(key, kv),
                Some(_) | None => found.remove(key),
            };
        }
        found.into_values().cloned().collect()
    }

    fn check_lease(&self, put: &PutRequest) -> Result<(), Error> {
        let exists = put.lease == 0 || self.leases.contains_key(&LeaseId(put.lease));
        if exists { Ok(()) } else { Err(Error::LeaseNotFound) }
    }

    /// Checks that the key exists if the put sets `ignore_value` or `ignore_lease`.
    fn check_previous(&self, put: &PutRequest) -> Result<(), Error> {
        let keeps = put.ignore_value || put.ignore_lease;
        let missing = keeps && self.now(&put.key).is_none();
        if missing { Err(Error::KeyNotFound) } else { Ok(()) }
    }

    fn check_revision(&self, range: &RangeRequest) -> Result<(), Error> {
        if range.revision > self.before {
            return Err(Error::FutureRevision);
        }
        if range.revision != 0 && range.revision < self.compacted {
            return Err(Error::Compacted);
        }
        Ok(())
    }

    /// Checks every put that will be executed against the state before the transaction.
    fn check_puts(&self, txn: &TxnRequest) -> Result<(), Error> {
        for op in self.branch(txn).1 {
            match op {
                RequestOp::Put(put) => {
                    self.check_previous(put)?;
                    self.check_lease(put)?;
                }
                RequestOp::Range(_) | RequestOp::DeleteRange(_) => {}
                RequestOp::Txn(inner) => self.check_puts(inner)?,
            }
        }
        Ok(())
    }

    /// Checks every range that will be executed.
    fn check_ranges(&self, txn: &TxnRequest) -> Result<(), Error> {
        for op in self.branch(txn).1 {
            match op {
                RequestOp::Range(range) => self.check_revision(range)?,
                RequestOp::Put(_) | RequestOp::DeleteRange(_) => {}
                RequestOp::Txn(inner) => self.check_ranges(inner)?,
            }
        }
        Ok(())
    }

    fn do_put(&mut self, put: &PutRequest) -> PutResponse {
        let revision = self.before + 1;
        let previous = self.now(&put.key).cloned();
        let mut kv = KeyValue {
            key: put.key.clone(),
            create_revision: revision,
            mod_revision: revision,
            version: 1,
            value: put.value.clone(),
            lease: put.lease,
        };
        if let Some(previous) = &previous {
            kv.create_revision = previous.create_revision;
            kv.version = previous.version + 1;
            if put.ignore_value {
                kv.value = previous.value.clone();
            }
            if put.ignore_lease {
                kv.lease = previous.lease;
            }
        }
        self.changes.push((put.key.clone(), Some(kv)));
        PutResponse { revision, prev_kv: previous.filter(|_| put.prev_kv) }
    }

    fn do_range(&self, range: &RangeRequest) -> RangeResponse {
        let mut kvs = match range.revision {
            ..=0 => self.range_now(&range.key, &range.range_end),
            past => {
                let found = self.model.range_at(&range.key, &range.range_end, past);
                found.into_values().cloned().collect()
            }
        };
        let response = RangeResponse {
            revision: self.revision(),
            count: number(kvs.len()),
            ..RangeResponse::default()
        };
        if range.count_only {
            return response;
        }
        let limit = usize::try_from(range.limit).ok().filter(|limit| *limit > 0);
        let limit = limit.unwrap_or(usize::MAX);
        let filtered = filter(range, &mut kvs);
        if range.sort_order == SortOrder::None && !filtered {
            // Like etcd, fetch only `limit + 1` keys and sort only those.
            kvs.truncate(limit.saturating_add(1));
        }
        sort(range, &mut kvs);
        let more = kvs.len() > limit;
        kvs.truncate(limit);
        if range.keys_only {
            for kv in &mut kvs {
                kv.value = Bytes::new();
            }
        }
        RangeResponse { kvs, more, ..response }
    }

    fn do_txn(&mut self, txn: &TxnRequest) -> TxnResponse {
        let (succeeded, ops) = self.branch(txn);
        let mut responses = Vec::new();
        for op in ops {
            responses.push(match op {
                RequestOp::Range(range) => ResponseOp::Range(self.do_range(range)),
                RequestOp::Put(put) => ResponseOp::Put(self.do_put(put)),
                RequestOp::DeleteRange(delete) => {
                    ResponseOp::DeleteRange(self.delete_range(delete))
                }
                RequestOp::Txn(inner) => ResponseOp::Txn(self.do_txn(inner)),
            });
        }
        TxnResponse { revision: 0, succeeded, responses }
    }

    /// Returns whether the comparisons hold, and the operations to execute. All comparisons,
    /// including nested ones, see the state before the whole request.
    fn branch<'t>(&self, txn: &'t TxnRequest) -> (bool, &'t [RequestOp]) {
        let succeeded = txn.compare.iter().all(|compare| self.holds(compare));
        (succeeded, if succeeded { &txn.success } else { &txn.failure })
    }

    fn holds(&self, compare: &Compare) -> bool {
        let found = self.model.range_at(&compare.key, &compare.range_end, self.before);
        if found.is_empty() {
            let is_value = matches!(compare.target, CompareTarget::Value(_));
            return !is_value && holds_for(compare, &KeyValue::default());
        }
        found.into_values().all(|kv| holds_for(compare, kv))
    }
}

fn holds_for(compare: &Compare, kv: &KeyValue) -> bool {
    let order = match &compare.target {
        CompareTarget::Version(given) => kv.version.cmp(given),
        CompareTarget::Create(given) => kv.create_revision.cmp(given),
        CompareTarget::Mod(given) => kv.mod_revision.cmp(given),
        CompareTarget::Value(given) => kv.value.cmp(given),
        CompareTarget::Lease(given) => kv.lease.cmp(given),
    };
    match compare.result {
        CompareResult::Equal => order.is_eq(),
        CompareResult::NotEqual => order.is_ne(),
        CompareResult::Greater => order.is_gt(),
        CompareResult::Less => order.is_lt(),
    }
}

/// Applies the request's revision filters to `kvs`. Returns whether the request has any filter.
fn filter(range: &RangeRequest, kvs: &mut Vec<KeyValue>) -> bool {
    let above = |value: i64, min: i64| min == 0 || value >= min;
    let below = |value: i64, max: i64| max == 0 || value <= max;
    kvs.retain(|kv| {
        above(kv.mod_revision, range.min_mod_revision)
            && below(kv.mod_revision, range.max_mod_revision)
            && above(kv.create_revision, range.min_create_revision)
            && below(kv.create_revision, range.max_create_revision)
    });
    let mod_bounds = [range.min_mod_revision, range.max_mod_revision];
    let create_bounds = [range.min_create_revision, range.max_create_revision];
    mod_bounds.into_iter().chain(create_bounds).any(|bound| bound != 0)
}

/// Sorts `kvs` as `range` requests. Ties stay in key order.
fn sort(range: &RangeRequest, kvs: &mut [KeyValue]) {
    let by = |a: &KeyValue, b: &KeyValue| match range.sort_target {
        SortTarget::Key => a.key.cmp(&b.key),
        SortTarget::Version => a.version.cmp(&b.version),
        SortTarget::Create => a.create_revision.cmp(&b.create_revision),
        SortTarget::Mod => a.mod_revision.cmp(&b.mod_revision),
        SortTarget::Value => a.value.cmp(&b.value),
    };
    match range.sort_order {
        SortOrder::None | SortOrder::Ascend => kvs.sort_by(by),
        SortOrder::Descend => kvs.sort_by(|a, b| by(b, a)),
    }
}

fn number(count: usize) -> i64 {
    i64::try_from(count).expect("a test's history fits in memory")
}
