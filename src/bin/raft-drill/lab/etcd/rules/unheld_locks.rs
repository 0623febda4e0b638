//! Rules for locks that clients wait for, but that no client actively holds. These rules are
//! skipped if `--leads` is given, because that probe detects a missing leader directly.

use super::Case;
use super::leased_keys::{LeasedKey, LeasedKeys};
use super::locks::{Tenure, locks};
use crate::lab::check::{Finding, Judgement, Rule, quoted, seconds};
use crate::lab::history::{Call, Ending, Method, Times, directory};
use std::collections::BTreeMap;

impl Case<'_> {
    pub fn judge_unheld_locks(&self, leased_keys: &LeasedKeys, judgement: &mut Judgement) {
        let mut refused: BTreeMap<&[u8], Vec<&Call>> = BTreeMap::new();
        for call in self.calls.values().flatten().filter(|call| call.ending == Ending::Refused) {
            if call.lease != 0 && call.write.is_some_and(|write| write.is_guarded) {
                let is_queued = self.is_queued(&call.key, call.lease, true);
                let lock = if is_queued { directory(&call.key) } else { &call.key };
                refused.entry(lock).or_default().push(call);
            }
        }
        for (lock, mut campaigns) in refused {
            campaigns.sort_by_key(|call| call.sent);
            judgement.findings.extend(self.futile_campaigns(leased_keys, lock, &campaigns));
        }
        for tenure in locks(self.history, leased_keys).flat_map(|(_, tenures)| tenures) {
            let is_known = |finding: &Finding| {
                finding.rule == Rule::SelfDeadlock && finding.key == tenure.leased_key.put.key
            };
            if tenure.leased_key.is_queued
                && tenure.leased_key.end.is_none_or(|end| end.at > tenure.start.at + self.limit)
                && !judgement.findings.iter().any(is_known)
            {
                let found = self
                    .unaware_holder(leased_keys, &tenure)
                    .or_else(|| self.forgotten_key(leased_keys, &tenure));
                judgement.findings.extend(found);
            }
        }
    }

    /// `no-leader`: a lock has no holder for longer than the recovery timeout, while the cluster
    /// refuses each of its `campaigns`.
    fn futile_campaigns(
        &self,
        leased_keys: &LeasedKeys,
        lock: &[u8],
        campaigns: &[&Call],
    ) -> Option<Finding> {
        // Skip a single key that only one client tries to create: it is a registration, not a lock.
        let is_contested = campaigns.iter().any(|call| call.client != campaigns[0].client);
        if campaigns[0].key == lock && !is_contested {
            return None;
        }
        let is_own = |key: &&LeasedKey| key.put.key == lock || directory(&key.put.key) == lock;
        let held =
            leased_keys.all.iter().filter(is_own).map(|key| key.time(self.history.end)).collect();
        let unheld = Times::from(self.first_fault()..self.history.end).without(&held);
        unheld.spans().find_map(|span| {
            let mut refused = campaigns.iter().filter(|call| span.contains(&call.sent));
            let first = refused.next()?;
            let time = self.fair.during(first.sent..refused.next_back()?.sent);
            let what = format!(
                "While the cluster was available for {}, the lock {} had no holder, and the \
                 cluster refused each campaign. The campaigns may use a lease that has expired.",
                seconds(time),
                quoted(lock)
            );
            (time > self.limit).then(|| Finding::at_call(Rule::NoLeader, first, what, None))
        })
    }

    /// The keys that wait in the lock's queue behind the holder, `tenure`.
    fn waiters<'h, 'r>(
        leased_keys: &'h LeasedKeys<'r>,
        tenure: &Tenure,
    ) -> impl Iterator<Item = &'h LeasedKey<'r>> {
        let (head, queue) = (tenure.leased_key.put, directory(&tenure.leased_key.put.key));
        let is_behind = move |waiter: &&LeasedKey| {
            waiter.put.revision > head.revision && directory(&waiter.put.key) == queue
        };
        leased_keys.all.iter().filter(is_behind)
    }

    /// `no-leader`: a `Lock` or `Campaign` call fails but leaves its key first in the queue. The
    /// client keeps renewing the lease, and others wait for longer than the recovery timeout.
    fn unaware_holder(&self, leased_keys: &LeasedKeys, tenure: &Tenure) -> Option<Finding> {
        let key = &tenure.leased_key.put.key;
        let attempts: Vec<_> = tenure.lease.calls.iter().filter(|call| call.key == *key).collect();
        let last = attempts.last()?;
        let is_unaware =
            attempts.iter().all(|call| call.method.queues() && call.ending != Ending::Answered);
        let since = tenure.start.at.max(last.ended);
        let until = tenure.leased_key.time(self.history.end).end.min(tenure.lease.renewed.sent);
        let wanted: Times =
            Self::waiters(leased_keys, tenure).map(|waiter| waiter.time(until)).collect();
        let time: u64 =
            wanted.within(&(since..until)).spans().map(|span| self.calm.during(span)).sum();
        let what = format!(
            "The call failed, but left its key first in the queue. The client kept that key alive, \
             and others waited behind it for {}.",
            seconds(time)
        );
        let has_looked = self
            .calls_of(&last.client)
            .iter()
            .any(|call| call.sent > since && call.reads.iter().any(|keys| keys.contains(key)));
        let doubt = has_looked.then_some("the client may have seen that it holds the lock");
        let finding = Finding { at: since, ..Finding::at_call(Rule::NoLeader, last, what, doubt) };
        (is_unaware && time > self.limit).then_some(finding)
    }

    /// `no-leader`: a client waits for longer than the recovery timeout behind its own earlier key,
    /// whose lease it neither renews nor tries to revoke.
    fn forgotten_key(&self, leased_keys: &LeasedKeys, tenure: &Tenure) -> Option<Finding> {
        let Tenure { leased_key, lease, start } = tenure;
        let (renewed, end) = (lease.renewed, leased_key.time(self.history.end).end);
        let is_own = |waiter: &&LeasedKey| {
            let owner =
                leased_keys.leases.get(&waiter.put.lease).map(|lease| &lease.renewed.client);
            owner == Some(&renewed.client) && waiter.put.at > renewed.sent
        };
        let next = Self::waiters(leased_keys, tenure).find(is_own)?;
        let is_tended =
            lease.calls.iter().any(|call| call.method == Method::Revoke || call.sent > next.put.at);
        let is_overdue = renewed.sent + lease.ttl() / 2 < end;
        let time = self.calm.during(start.at.max(next.put.at)..end);
        let what = format!(
            "The client left this key first in the queue, and queued again as {}. The lock had no \
             acting holder for {}.",
            quoted(&next.put.key),
            seconds(time)
        );
        let doubt = Some("the forgotten key expires with its lease");
        let finding = Finding::at_call(Rule::NoLeader, renewed, what, doubt);
        let (at, key) = (start.at.max(next.put.at), leased_key.put.key.clone());
        (!is_tended && is_overdue && time > self.limit).then_some(Finding { at, key, ..finding })
    }
}
