//! Rules for leases that expired while their client still needed them. The client is expected to
//! get a new lease and to put its keys again.

use super::Case;
use super::leased_keys::{Lease, LeasedKey, LeasedKeys, NOTICED_WITHIN};
use crate::lab::check::{Finding, Judgement, Rule, seconds};
use crate::lab::faults::Kind;
use crate::lab::history::{Call, Ending, Method, Ms, directory, fault_at};
use std::collections::{BTreeMap, BTreeSet};

/// The minimum time that a client is given to abandon a faulty member and renew its lease at
/// another member.
const FAILOVER: Ms = 3000;

/// What a client has done with leases.
#[derive(Default)]
struct LeaseUsage {
    last_grant: Ms,
    last_call: Ms,
    /// Whether the client sends keep-alives on a long-lived stream, where a single keep-alive
    /// cannot have a deadline.
    streams: bool,
}

impl Case<'_> {
    pub fn judge_leases(&self, leased_keys: &LeasedKeys, judgement: &mut Judgement) {
        let Judgement { findings, tally, .. } = judgement;
        let usage: BTreeMap<&str, LeaseUsage> =
            self.calls.iter().map(|(client, calls)| (*client, usage(calls))).collect();
        let mut losses: BTreeMap<i64, Vec<(&LeasedKey, bool)>> = BTreeMap::new();
        for (leased_key, has_returned) in self.losses(leased_keys) {
            losses.entry(leased_key.put.lease).or_default().push((leased_key, has_returned));
            tally.keys_lost += 1;
        }
        for (id, lease) in &leased_keys.leases {
            let is_tested = lease.calls.last().is_some_and(|call| call.ended >= self.first_fault());
            tally.leases_kept += usize::from(is_tested && lease.is_kept());
            let Some(expiry) = lease.expiry else { continue };
            tally.leases_ended += usize::from(lease.is_kept());
            let usage = &usage[&*lease.renewed.client];
            let keys = losses.get(id).map_or(&[][..], Vec::as_slice);
            let found = [
                self.stopped(lease, expiry, usage),
                self.unregistered(lease, keys, usage),
                self.lost(lease, expiry, usage),
            ];
            // Drop the `keep-alive-stopped` warning if all keys were put again: this client may
            // then need no new lease.
            let is_healed = !keys.is_empty() && keys.iter().all(|(_, has_returned)| *has_returned);
            let is_moot = |finding: &Finding| {
                is_healed && finding.rule == Rule::KeepAliveStopped && finding.doubt.is_some()
            };
            let found = found.into_iter().flatten().filter(|finding| !is_moot(finding));
            // Report one finding per lease. Prefer a failure, then the warning about a lost key.
            let rank =
                |finding: &Finding| finding.doubt.map(|_| finding.rule != Rule::RegistrationLost);
            if let Some(mut finding) = found.min_by_key(rank) {
                if let Some((leased_key, _)) = keys.first().filter(|_| finding.key.is_empty()) {
                    finding.key.clone_from(&leased_key.put.key);
                }
                findings.push(finding);
            }
        }
        findings.extend(self.unleased(leased_keys));
    }

    pub fn exit_of(&self, lease: &Lease) -> Ms {
        self.exit_after(&lease.renewed.client, lease.renewed.sent)
    }

    /// `registration-unleased`: a key that was kept alive is put again without a lease.
    fn unleased(&self, leased_keys: &LeasedKeys) -> Vec<Finding> {
        let latest: BTreeMap<&[u8], &LeasedKey> = leased_keys
            .all
            .iter()
            .map(|leased_key| (&leased_key.put.key[..], leased_key))
            .collect();
        let changes =
            self.etcd.changes.iter().filter(|change| latest.contains_key(&change.key[..]));
        let exists: BTreeMap<_, _> =
            changes.map(|change| (&change.key[..], !change.is_delete)).collect();
        let unleased = |leased_key: &LeasedKey| {
            let (key, end) =
                (&leased_key.put.key, leased_key.end.filter(|_| exists[&leased_key.put.key[..]])?);
            let lease =
                leased_keys.leases.get(&leased_key.put.lease).filter(|lease| lease.is_kept())?;
            let shape = |call: &Call| call.applied_write().map(|write| write.shape);
            let put = self.calls_of(&lease.renewed.client).iter().find(|call| {
                call.key == *key
                    && call.revision >= end.revision
                    && call.applied_write().is_some_and(|write| !write.is_delete)
            })?;
            let time = self.served.during(put.ended..self.history.end);
            if put.sent < self.first_fault() || time <= self.limit {
                return None;
            }
            let what = format!(
                "The key had lease {:x}, and was put again without a lease. It will outlive its \
                 process.",
                leased_key.put.lease
            );
            let is_same = lease.calls.iter().any(|call| shape(call) == shape(put));
            let doubt =
                (!is_same).then_some("the value changed, so the key may be meant to be permanent");
            Some(Finding::at_call(Rule::RegistrationUnleased, put, what, doubt))
        };
        latest.into_values().filter_map(unleased).collect()
    }

    /// The keys that were deleted because a fault made their lease expire, each with whether it was
    /// put again.
    ///
    /// A key that is named after its lease is put again under a new name. Each new name replaces
    /// only one lost key, so that an instance that re-registers does not hide an instance that
    /// fails to.
    fn losses<'h, 'r>(&self, leased_keys: &'h LeasedKeys<'r>) -> Vec<(&'h LeasedKey<'r>, bool)> {
        let mut last_puts: BTreeMap<&[u8], i64> = BTreeMap::new();
        for put in self.etcd.changes.iter().filter(|change| !change.is_delete) {
            last_puts.insert(&put.key, put.revision);
        }
        // Index the first put of each key by its directory, and by the client that renews its
        // lease.
        let (mut names, mut by_directory, mut by_client) =
            (BTreeSet::new(), BTreeSet::new(), BTreeSet::new());
        let owner = |leased_key: &LeasedKey| {
            let lease =
                leased_keys.leases.get(&leased_key.put.lease).filter(|lease| lease.is_kept());
            lease.map(|lease| lease.renewed.client.as_bytes())
        };
        for (index, leased_key) in leased_keys.all.iter().enumerate() {
            if names.insert(&leased_key.put.key) {
                by_directory.insert((directory(&leased_key.put.key), leased_key.put.at, index));
                by_client
                    .extend(owner(leased_key).map(|client| (client, leased_key.put.at, index)));
            }
        }
        let (mut kept, mut losses) = (BTreeSet::new(), Vec::new());
        for leased_key in &leased_keys.all {
            let key = &leased_key.put.key[..];
            let Some(lease) = leased_keys.leases.get(&leased_key.put.lease) else { continue };
            // Decide whether the client still needs the key, and so must put it again. If the lease
            // was being renewed, the key is needed if a fault interrupted the keep-alives. If the
            // lease was never renewed, the key is needed if an earlier lease of that key was
            // renewed.
            let is_wanted = if lease.is_kept() { self.is_hit(lease) } else { kept.contains(key) };
            kept.extend(lease.is_kept().then_some(key));
            let Some(end) = leased_key.end.filter(|_| leased_key.is_lost && is_wanted) else {
                continue;
            };
            let since = lease.renewed.sent.max(leased_key.put.at + 1);
            let pools =
                [(&by_directory, directory(key)), (&by_client, lease.renewed.client.as_bytes())];
            let replacement = pools.into_iter().find_map(|(pool, name)| {
                pool.range((name, since, 0)..(name, Ms::MAX, 0)).next().map(|(.., index)| *index)
            });
            let is_back = last_puts[key] > end.revision;
            if let Some(index) = replacement.filter(|_| !is_back) {
                let replacement = &leased_keys.all[index];
                by_directory.remove(&(directory(&replacement.put.key), replacement.put.at, index));
                by_client.remove(&(
                    owner(replacement).unwrap_or_default(),
                    replacement.put.at,
                    index,
                ));
            }
            losses.push((leased_key, is_back || replacement.is_some()));
        }
        losses
    }

    /// Whether a fault got in the way of the keep-alive that was due next.
    fn is_hit(&self, lease: &Lease) -> bool {
        let (member, last) = (lease.renewed.member, lease.renewed.ended);
        !lease.attempts.is_empty() || self.may_have_refused(member, last, last + lease.ttl() / 2)
    }

    /// `registration-lost`: a fault makes a lease expire, and its key is never put again.
    ///
    /// Prefers to report a key outside a lock's queue, because a contender may leave a queue on
    /// purpose.
    fn unregistered(
        &self,
        lease: &Lease,
        keys: &[(&LeasedKey, bool)],
        usage: &LeaseUsage,
    ) -> Option<Finding> {
        let gone = keys.iter().filter(|(_, has_returned)| !has_returned);
        let (leased_key, _) = gone.min_by_key(|(leased_key, _)| leased_key.is_queued)?;
        let at = leased_key.end?.at;
        let time = self.fair.during(at..self.exit_of(lease));
        let has_recovered = keys.iter().any(|(_, has_returned)| *has_returned);
        if time <= self.limit || has_recovered && leased_key.is_queued {
            return None;
        }
        let what = format!(
            "The key was deleted when lease {:x} expired. It was not put again, although the \
             cluster was then available for {}.",
            leased_key.put.lease,
            seconds(time)
        );
        // If other keys of the expired lease were put again, assume that this client put them only
        // if it requested a new lease. Otherwise another client put them, as happens with a lock.
        let is_own_return = has_recovered && usage.last_grant > lease.renewed.ended;
        let doubt = is_own_return.then_some("other keys of that lease were put again");
        let doubt =
            doubt.or(leased_key.is_queued.then_some("the client may no longer need this lock"));
        let finding = of_lease(Rule::RegistrationLost, lease, at, what, doubt);
        Some(Finding { key: leased_key.put.key.clone(), ..finding })
    }

    /// `keep-alive-stopped`: keep-alives end at a fault, and the client gets no new lease.
    ///
    /// The finding is only a warning unless a keep-alive was seen to fail, because the client may
    /// have let the lease expire on purpose.
    fn stopped(&self, lease: &Lease, expiry: Ms, usage: &LeaseUsage) -> Option<Finding> {
        let Lease { renewed, attempts, .. } = lease;
        // Assume that the client knows of the lease's expiry if a member answered one of its
        // unsuccessful keep-alives, or if the client kept retrying until the expiry.
        let is_final = |call: &&&Call| {
            call.ending == Ending::Answered || call.sent + 2 * NOTICED_WITHIN >= expiry
        };
        let told = attempts.iter().find(is_final);
        let last = told.or(attempts.last()).map_or(renewed.ended, |call| call.sent);
        let time = self.fair.during(last..self.exit_of(lease));
        let goes_on =
            if told.is_some() { usage.last_grant > renewed.ended } else { usage.last_call > last };
        if !lease.is_kept() || !self.is_hit(lease) || time <= self.limit || goes_on {
            return None;
        }
        let what = format!(
            "Lease {:x} expired. The client neither renewed it nor asked for a new one, although \
             the cluster was available for {}.",
            renewed.lease,
            seconds(time)
        );
        let failure = attempts.iter().find(|call| self.is_disturbed(call.ended));
        let doubt = match failure {
            _ if told.is_some() => Some("the client saw the lease end, and may not need a new one"),
            None => Some("no keep-alive was seen to fail, so the lease's expiry may be intended"),
            Some(_) => None,
        };
        let at = failure.map_or(last, |call| call.ended.min(expiry));
        Some(of_lease(Rule::KeepAliveStopped, lease, at, what, doubt))
    }

    /// Whether the lease expired because the lab withheld keep-alives. No client can prevent that.
    fn is_withheld(&self, expiry: Ms) -> bool {
        [expiry, expiry.saturating_sub(NOTICED_WITHIN)].into_iter().any(|at| {
            let fault = fault_at(self.history, at);
            fault.is_some_and(|fault| fault.kind == Kind::WithholdKeepAlives && at <= fault.to)
        })
    }

    /// `lease-lost`: a lease expires while its keep-alives wait at one faulty member, although the
    /// cluster serves for most of the lease's life.
    fn lost(&self, lease: &Lease, expiry: Ms, usage: &LeaseUsage) -> Option<Finding> {
        let Lease { renewed, attempts, .. } = lease;
        let is_wanted = attempts.iter().any(|call| call.ended + NOTICED_WITHIN >= expiry);
        let life = self.served.during(expiry.saturating_sub(lease.ttl())..expiry);
        let mut timely = attempts.clone();
        timely.retain(|call| call.sent + NOTICED_WITHIN < expiry);
        let first = timely.first()?.sent;
        let time =
            self.served.during(first..timely.iter().map(|call| call.ended).max()?.min(expiry));
        let is_fair = !self.is_withheld(expiry) && life >= lease.ttl() / 5 * 4 && time >= FAILOVER;
        let chance = self.fair.during(expiry..self.exit_of(lease));
        let may_recover = usage.last_grant > renewed.ended || chance <= self.limit;
        if !is_wanted || !is_fair || !self.clings(&timely) || may_recover && usage.streams {
            return None;
        }
        let what = format!(
            "Lease {:x} ({} s) expired while its keep-alives waited for {} at a faulty member.",
            renewed.lease,
            renewed.ttl_s,
            seconds(time)
        );
        let doubt = may_recover.then_some("the client may go on with a new lease");
        Some(of_lease(Rule::LeaseLost, lease, first, what, doubt))
    }
}

fn usage(calls: &[&Call]) -> LeaseUsage {
    let mut usage = LeaseUsage::default();
    for call in calls.iter().filter(|call| matches!(call.method, Method::Grant | Method::KeepAlive))
    {
        usage.last_call = call.sent;
        usage.streams |= call.is_streamed;
        if call.method == Method::Grant {
            usage.last_grant = call.sent;
        }
    }
    usage
}

pub fn of_lease(
    rule: Rule,
    lease: &Lease,
    at: Ms,
    what: String,
    doubt: Option<&'static str>,
) -> Finding {
    let client = lease.renewed.client.clone();
    Finding {
        rule,
        client,
        at,
        method: Some(Method::KeepAlive),
        key: Vec::new(),
        what,
        doubt,
        advice: None,
    }
}
