//! Warns of a leader that gives up its place too late, or too readily.

use super::Inquiry;
use crate::lab::check::{Finding, Rule, quoted, seconds};
use crate::lab::etcd::rules::leased_keys::{LeasedKey, NOTICED_WITHIN};
use crate::lab::faults::Action;
use crate::lab::history::{Fault, InstanceId, Ms};
use std::ops::Range;

impl<'r> Inquiry<'_, 'r> {
    pub fn handover_warnings(&self) -> Vec<Finding> {
        let windows = self.case.windows().filter(|_| self.case.history.needs_failover());
        let warning = |(fault, window): (&Fault, Range<Ms>)| {
            let old = self.sole_leader(fault.from)?;
            if fault.kind.action() == Some(Action::Stop) && fault.hits(old) {
                self.unreleased(old, fault.from..self.successor(old, &window)?.0)
            } else {
                self.needless(old, fault, &window)
            }
        };
        windows.filter_map(warning).collect()
    }

    /// The keys that had a lease of the instance at `at`.
    fn keys_of(&self, id: InstanceId, at: Ms) -> impl Iterator<Item = &LeasedKey<'r>> {
        let history = self.case.history;
        self.leased_keys.all.iter().filter(move |key| {
            let owner = self.leased_keys.owner(key).and_then(|client| history.instance_of(client));
            owner == Some(id) && key.time(history.end).contains(&at)
        })
    }

    /// Whether `key` went when its lease expired, and was not deleted earlier.
    fn has_expired(&self, key: &LeasedKey) -> bool {
        let expiry = self.leased_keys.leases.get(&key.put.lease).and_then(|lease| lease.expiry);
        expiry.zip(key.end).is_some_and(|(expiry, end)| expiry <= end.at + 2 * NOTICED_WITHIN)
    }

    /// `lease-not-released`: a leader that gets SIGTERM leaves its lock to expire. A lock is a key
    /// in a queue, or a key that another instance then puts. `time` ends with the takeover.
    fn unreleased(&self, old: InstanceId, time: Range<Ms>) -> Option<Finding> {
        let is_lock = |key: &LeasedKey| {
            let others = self.case.history.numbered().filter(|(id, _)| *id != old);
            let mut taken = others.flat_map(|(id, _)| self.keys_of(id, time.end + NOTICED_WITHIN));
            key.is_queued || taken.any(|other| other.put.key == key.put.key)
        };
        let is_awaited = |key: &&LeasedKey| {
            self.has_expired(key) && key.end.is_some_and(|end| end.at <= time.end + NOTICED_WITHIN)
        };
        let key = self.keys_of(old, time.start).filter(is_awaited).find(|key| is_lock(key))?;
        let has_stayed = self
            .gone_at(old, &(time.start..self.case.history.end))
            .is_none_or(|at| at >= time.start + self.case.limit);
        let how = if has_stayed { "did not exit within the recovery timeout, and " } else { "" };
        let what = format!(
            "After SIGTERM, the leader {how}left its key {} to expire, so the takeover took {}.",
            quoted(&key.put.key),
            seconds(time.end - time.start)
        );
        let finding = Finding::without_call(
            Rule::LeaseNotReleased,
            &self.case.history.name_of(old),
            time.start,
            what,
        );
        Some(Finding { doubt: Some("the wait costs time, but no work"), ..finding })
    }

    /// `needless-failover`: at a fault of one member, the leader gives up while each of its leases
    /// has more than a third of its time left. Kubernetes' election gives up with a third left.
    fn needless(&self, old: InstanceId, fault: &Fault, window: &Range<Ms>) -> Option<Finding> {
        let history = self.case.history;
        // Leadership that moves even without faults proves nothing, as with a lock for each job.
        let terms = self.new_leaderships(&(0..self.case.first_fault())).count();
        fault.member.filter(|_| terms <= 1)?;
        let keys: Vec<&LeasedKey> = self.keys_of(old, fault.from).collect();
        let releases =
            keys.iter().filter(|key| !self.has_expired(key)).filter_map(|key| Some(key.end?.at));
        let at = releases.chain(self.abdication(old, fault.from)).min()?;
        let time_left = |key: &&LeasedKey| {
            let calls = self.leased_keys.leases[&key.put.lease].calls.iter();
            let renewal = calls.rev().find(|call| call.ttl_s > 0 && call.ended <= at)?;
            let ttl = renewal.ttl_s.unsigned_abs().saturating_mul(1000);
            renewal.sent.saturating_add(ttl).checked_sub(at).filter(|left| *left > ttl / 3)
        };
        let left = keys.iter().map(time_left).min()??;
        let is_hit = keys
            .iter()
            .filter_map(|key| self.leased_keys.owner(key))
            .any(|client| self.case.has_failed(client, &(fault.from..at)) || fault.kind.refuses());
        let what = format!(
            "The leader gave up at a fault of one member, although its lease had {} left.",
            seconds(left)
        );
        let finding =
            Finding::without_call(Rule::NeedlessFailover, &history.name_of(old), at, what);
        let takeover = self.successor(old, window).map(|(at, _)| at);
        let loss = keys.iter().filter_map(|key| Some(key.end?.at)).filter(|at| window.contains(at));
        let has_said_no = self.abdication(old, fault.from).is_some_and(|at| window.contains(&at));
        let deposed = takeover.or(loss.min().filter(|_| has_said_no))?;
        let is_caused = is_hit && at <= deposed + NOTICED_WITHIN && self.case.is_disturbed(at);
        is_caused
            .then_some(Finding { doubt: Some("the failover costs time, but no work"), ..finding })
    }
}
