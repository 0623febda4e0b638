//! Transactions: evaluate the comparisons, then execute one of two branches, all at one revision.
//!
//! The order is etcd's. First all comparisons are evaluated on the state before the transaction,
//! including those of nested transactions; they determine the path. Then every operation on the
//! path is checked against the same state, and one invalid operation rejects the whole transaction.
//! Only then are the operations executed, in order, each on the result of those before it. None of
//! them can fail at that point.

use crate::testpoints::{Mark, mark, mutate};

use super::error::Error;
use super::read::outline::{Notes, Outline};
use super::read::range::RangeScan;
use super::store::key_index::{self, Version};
use super::store::{Store, Write};
use super::types::{
    Compare, CompareResult, CompareTarget, DeleteRangeRequest, LeaseId, PutRequest, PutResponse,
    RangeRequest, RequestOp, TxnRequest,
};

/// Executes a put outside of a transaction.
pub(super) fn put(
    store: &mut Store,
    request: &PutRequest,
    notes: Option<&mut Notes>,
) -> Result<Option<Outline>, Error> {
    request.validate()?;
    check_lease(store, request)?;
    check_previous(store, request)?;
    Ok(do_put(&mut Write::new(store), request, notes))
}

/// Executes a deletion outside of a transaction.
pub(super) fn delete_range(
    store: &mut Store,
    request: &DeleteRangeRequest,
    notes: Option<&mut Notes>,
) -> Result<Option<Outline>, Error> {
    request.validate()?;
    Ok(do_delete(&mut Write::new(store), request, notes))
}

/// Executes a transaction.
pub(super) fn apply(
    store: &mut Store,
    request: &TxnRequest,
    notes: Option<&mut Notes>,
) -> Result<Option<Outline>, Error> {
    let plan = plan(store, request)?;
    store.counts.txn(plan.steps.len());
    let mut write = Write::new(store);
    let mut outline = execute(&plan, &mut write, notes);
    if let Some(Outline::Txn { revision, .. }) = &mut outline {
        *revision = store.revision;
    }
    Ok(outline)
}

/// The operations of the branch to execute, including those of nested transactions.
pub(super) struct Plan<'a> {
    pub(super) succeeded: bool,
    pub(super) steps: Vec<Step<'a>>,
}

/// One step of a [`Plan`].
pub(super) enum Step<'a> {
    Op(&'a RequestOp),
    Inner(Plan<'a>),
}

/// Evaluates the comparisons and checks the operations. The returned plan cannot fail.
pub(super) fn plan<'a>(store: &Store, request: &'a TxnRequest) -> Result<Plan<'a>, Error> {
    request.validate_within(super::TXN_OPS_CEILING)?;
    let plan = choose(store, request);
    let checked = check(store, &plan);
    mutate!(TxnUnchecked => let checked = Ok(()));
    if checked.is_err() {
        mark(Mark::TxnRefused);
    }
    checked.map(|()| plan)
}

/// Evaluates the comparisons, and returns the operations of the branches that they select.
pub(super) fn choose<'a>(store: &Store, request: &'a TxnRequest) -> Plan<'a> {
    let succeeded = request.compare.iter().all(|compare| holds(store, compare));
    let ops = if succeeded { &request.success } else { &request.failure };
    let step = |op: &'a RequestOp| match op {
        RequestOp::Txn(inner) => Step::Inner(choose(store, inner)),
        RequestOp::Range(_) | RequestOp::Put(_) | RequestOp::DeleteRange(_) => Step::Op(op),
    };
    Plan { succeeded, steps: ops.iter().map(step).collect() }
}

/// Checks that every operation of `plan` can succeed. As in etcd, errors of puts are reported
/// before errors of ranges, whatever the order of the operations.
fn check(store: &Store, plan: &Plan<'_>) -> Result<(), Error> {
    check_each(plan, &|op| match op {
        RequestOp::Put(request) => {
            check_previous(store, request)?;
            check_lease(store, request)
        }
        RequestOp::Range(_) | RequestOp::DeleteRange(_) | RequestOp::Txn(_) => Ok(()),
    })?;
    check_each(plan, &|op| match op {
        RequestOp::Range(request) => check_range(store, request),
        RequestOp::Put(_) | RequestOp::DeleteRange(_) | RequestOp::Txn(_) => Ok(()),
    })
}

fn check_each(
    plan: &Plan<'_>,
    check: &impl Fn(&RequestOp) -> Result<(), Error>,
) -> Result<(), Error> {
    for step in &plan.steps {
        match step {
            Step::Inner(inner) => check_each(inner, check)?,
            Step::Op(op) => check(op)?,
        }
    }
    Ok(())
}

/// Checks that the requested revision is readable. Inside a transaction only 0 means the current
/// revision; outside, negative numbers do too.
fn check_range(store: &Store, request: &RangeRequest) -> Result<(), Error> {
    if request.revision == 0 {
        return Ok(());
    }
    if request.revision > store.revision {
        return Err(Error::FutureRevision);
    }
    if request.revision < store.compacted {
        return Err(Error::Compacted);
    }
    Ok(())
}

/// Checks that the key exists if the put sets `ignore_value` or `ignore_lease`.
fn check_previous(store: &Store, request: &PutRequest) -> Result<(), Error> {
    let keeps = request.ignore_value || request.ignore_lease;
    if keeps && store.current(&request.key).is_none() {
        return Err(Error::KeyNotFound);
    }
    Ok(())
}

/// Checks that the put's lease exists, if the put has a lease.
fn check_lease(store: &Store, request: &PutRequest) -> Result<(), Error> {
    let id = LeaseId(request.lease);
    if id == LeaseId::NONE || store.leases.exists(id) { Ok(()) } else { Err(Error::LeaseNotFound) }
}

/// Executes the operations of `plan`. If `notes` is given, records in it which keys the response
/// needs, and returns the response without those keys. The store changes in the same way with or
/// without `notes`.
fn execute(
    plan: &Plan<'_>,
    write: &mut Write<'_>,
    mut notes: Option<&mut Notes>,
) -> Option<Outline> {
    let mut ops = Vec::new();
    for step in &plan.steps {
        let notes = notes.as_deref_mut();
        ops.extend(match step {
            Step::Inner(inner) => execute(inner, write, notes),
            Step::Op(RequestOp::Range(request)) => {
                notes.map(|notes| do_range(write, request, notes))
            }
            Step::Op(RequestOp::Put(request)) => do_put(write, request, notes),
            Step::Op(RequestOp::DeleteRange(request)) => do_delete(write, request, notes),
            Step::Op(RequestOp::Txn(_)) => unreachable!("a nested transaction is a `Step::Inner`"),
        });
    }
    notes.map(|_| Outline::Txn { revision: 0, succeeded: plan.succeeded, ops })
}

fn do_range(write: &Write<'_>, request: &RangeRequest, notes: &mut Notes) -> Outline {
    let scan = RangeScan::within_write(request.clone(), write.store, write.so_far());
    notes.scans.push(scan.expect("the revision was checked before"));
    Outline::Range
}

fn do_put(
    write: &mut Write<'_>,
    request: &PutRequest,
    notes: Option<&mut Notes>,
) -> Option<Outline> {
    write.store.counts.put();
    let keeps = request.ignore_value || request.ignore_lease;
    let shows = request.prev_kv && notes.is_some();
    let current = if keeps || shows { write.store.current(&request.key) } else { None };
    let before = current.map(Version::to_key_value);
    let kept = before.as_ref().filter(|_| keeps);
    assert!(kept.is_some() == keeps, "`check_previous` has verified that the key exists");
    let value = kept.filter(|_| request.ignore_value).map_or(&request.value, |kv| &kv.value);
    let lease = kept.filter(|_| request.ignore_lease).map_or(request.lease, |kv| kv.lease);
    write.put(&request.key, value, lease);
    let revision = write.revision();
    notes.map(|_| Outline::Put(PutResponse { revision, prev_kv: before.filter(|_| shows) }))
}

fn do_delete(
    write: &mut Write<'_>,
    request: &DeleteRangeRequest,
    mut notes: Option<&mut Notes>,
) -> Option<Outline> {
    write.store.counts.delete();
    let listed = request.prev_kv;
    if let Some(notes) = notes.as_deref_mut().filter(|_| listed) {
        notes.deletion(request, write.store, write.so_far());
    }
    let bounds = key_index::bounds(&request.key, &request.range_end);
    let deleted = bounds.map_or(0, |bounds| write.delete(bounds)).into();
    notes.map(|_| Outline::Delete { revision: write.revision(), deleted, listed })
}

/// Whether a condition holds for every key of its range. If there are no keys, it is evaluated for
/// a missing key.
fn holds(store: &Store, compare: &Compare) -> bool {
    if compare.range_end.is_empty() {
        return holds_for(compare, store.current(&compare.key));
    }
    let Some(bounds) = key_index::bounds(&compare.key, &compare.range_end) else {
        return holds_for(compare, None);
    };
    let mut versions = store.current_range(bounds).peekable();
    if versions.peek().is_none() {
        return holds_for(compare, None);
    }
    versions.all(|version| holds_for(compare, Some(version)))
}

fn holds_for(compare: &Compare, found: Option<&Version>) -> bool {
    let number = |of: fn(&Version) -> i64, given: i64| found.map_or(0, of).cmp(&given);
    let ordering = match &compare.target {
        CompareTarget::Version(given) => number(|version| version.version, *given),
        CompareTarget::Create(given) => number(|version| version.create, *given),
        CompareTarget::Mod(given) => number(|version| version.main, *given),
        CompareTarget::Lease(given) => number(|version| version.lease, *given),
        CompareTarget::Value(given) => match found {
            // Every value comparison fails for a missing key, even `NotEqual`, because a request
            // cannot distinguish a missing value from an empty one.
            None => return false,
            Some(version) => version.value().cmp(given),
        },
    };
    match compare.result {
        CompareResult::Equal => ordering.is_eq(),
        CompareResult::Greater => ordering.is_gt(),
        CompareResult::Less => ordering.is_lt(),
        CompareResult::NotEqual => ordering.is_ne(),
    }
}
