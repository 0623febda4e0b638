//! Detects lock contenders that wait behind their own key, or never renew their lease.

use super::Case;
use super::leased_keys::{LeasedKey, LeasedKeys};
use super::leases::of_lease;
use super::locks::{Tenure, locks};
use crate::lab::check::{Finding, Judgement, Rule, quoted, seconds};
use crate::lab::history::{Call, Ending, Method, Ms, directory};
use std::collections::BTreeMap;

/// The time that a client gets to stop renewing a lease after an error. A keep-alive seen within
/// this time is ignored, because it may already have been in flight.
const ABANDONED_WITHIN: Ms = 1000;

impl Case<'_> {
    pub fn judge_contenders(&self, leased_keys: &LeasedKeys, judgement: &mut Judgement) {
        // Find the puts that never got a response. Each (lease, key) pair maps to the first
        // attempt, or to `None` if any attempt was answered.
        let mut unanswered = BTreeMap::<(i64, &[u8]), Option<&Call>>::new();
        for call in leased_keys.leases.values().flat_map(|lease| &lease.calls) {
            let first = unanswered.entry((call.lease, &call.key)).or_insert(Some(call));
            *first = first.filter(|_| call.ending != Ending::Answered);
        }
        for (index, leased_key) in leased_keys.all.iter().enumerate() {
            if let Some(Some(put)) =
                unanswered.get(&(leased_key.put.lease, &leased_key.put.key[..]))
            {
                judgement.findings.extend(self.deadlock(leased_keys, index, put));
            }
        }
        for (_, tenures) in locks(self.history, leased_keys).filter(|(is_known, _)| *is_known) {
            let unrenewed = (0..tenures.len()).filter_map(|at| self.unrenewed(&tenures[at..]));
            judgement.findings.extend(unrenewed);
        }
    }

    /// `self-deadlock`: a client queues behind its own key, and keeps that key alive.
    ///
    /// `put` created the leased key at `index`, but the client never received the response.
    fn deadlock(&self, leased_keys: &LeasedKeys, index: usize, put: &Call) -> Option<Finding> {
        let (old, queue) = (&leased_keys.all[index], directory(&put.key));
        let end = old.end.map_or(self.history.end, |end| end.at);
        if self.calm.during(put.ended..end) <= self.limit || queue.is_empty() {
            return None;
        }
        let is_own = |other: &&LeasedKey| {
            let lease = leased_keys.leases.get(&other.put.lease);
            directory(&other.put.key) == queue
                && other.put.at < end
                && lease.is_some_and(|lease| lease.renewed.client == put.client)
        };
        let mut later = leased_keys.all[index + 1..].iter().filter(is_own);
        let soon = put.ended.saturating_sub(ABANDONED_WITHIN)..put.ended + self.limit;
        let new = later.find(|other| soon.contains(&other.put.at))?;
        let mut reads = self.calls_of(&put.client).iter().flat_map(|call| &call.reads);
        let may_be_queue = later.next().is_none() && reads.any(|keys| keys.key == queue);
        // Do not blame a client that stopped renewing the old lease: letting it expire is correct.
        let renewed = leased_keys.leases[&put.lease].renewed;
        if renewed.sent <= new.put.at + ABANDONED_WITHIN || !old.is_queued && !may_be_queue {
            return None;
        }
        let what = format!(
            "The client got no reply for this key, and queued behind it as {}. It kept the first \
             key alive for {}.",
            quoted(&new.put.key),
            seconds(end - new.put.at)
        );
        let doubt = (!old.is_queued).then_some("these keys might not belong to a lock");
        let finding = Finding::at_call(Rule::SelfDeadlock, put, what, doubt);
        Some(Finding { at: put.ended, ..finding })
    }

    /// `lease-not-renewed`: the lock holder `tenures[0]` sends no keep-alive, so its lease expires.
    /// The holder shows no sign of noticing the expiry.
    fn unrenewed(&self, tenures: &[Tenure]) -> Option<Finding> {
        let Tenure { leased_key, lease, .. } = tenures[0];
        let (client, end) = (&lease.renewed.client, leased_key.end.filter(|_| leased_key.is_lost)?);
        let is_contested = || tenures.iter().any(|tenure| tenure.lease.renewed.client != *client);
        if lease.is_kept() || self.has_exited(client) || !leased_key.is_queued && !is_contested() {
            return None;
        }
        let is_aware = self.calls_of(client).iter().any(|call| {
            let is_for_lock =
                call.lease != 0 || call.method == Method::Grant || call.key == end.key;
            call.method == Method::KeepAlive || is_for_lock && call.sent > end.at
        });
        if is_aware || self.fair.during(end.at..self.exit_of(lease)) <= self.limit {
            return None;
        }
        let what = format!(
            "The client held the lock until lease {:x} ({} s) expired. It sent no keep-alive, and \
             neither released the lock nor asked for it again.",
            leased_key.put.lease, lease.renewed.ttl_s
        );
        let doubt = Some("the client may have finished its work before the lease expired");
        let finding = of_lease(Rule::LeaseNotRenewed, lease, end.at, what, doubt);
        Some(Finding { key: end.key.clone(), ..finding })
    }
}
