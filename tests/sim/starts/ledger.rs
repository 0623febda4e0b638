//! The invariants of the simulated operator, and the accounts that they need.
//!
//! 1. A serving majority is never stopped by a member that has nothing newer than it, nor by a
//!    restore of a minority.
//! 2. No empty cluster serves once any of its members has heard of data.
//! 3. Every acknowledged write is in the cluster that serves in the end, or in a directory that was
//!    kept, or was on lost disks only.
//! 4. No revision has two meanings, and a force or the bump `auto` exceeds every earlier revision.
//!
//! [`splits`](super::splits) has the invariants 5 to 7.
//!
//! A *lineage* is all histories that begin with the same write.

use std::collections::BTreeMap;

use raft_node::start::cause::Cause;
use raft_node::storage::FenceReason;

use super::machine::process::TICK_MS;
use super::store::{self, Write, Writes};
use super::world::World;

/// A write that is under way when a member hears of data may still be acknowledged.
const GRACE_TICKS: u64 = 100 / TICK_MS;

#[derive(Default)]
pub struct Ledger {
    /// The stories of other modules break these invariants on purpose.
    pub is_kept: bool,
    pub violation: Option<String>,
    /// The writes in directories that were moved away.
    pub kept: Writes,
    /// The writes that were on lost disks only.
    pub lost: Writes,
    /// A cluster was forced or restored, or an empty one has formed before it could hear of data.
    pub may_diverge: bool,
    /// A volume was rolled back, or a backup was restored without the bump `auto`.
    pub may_repeat_revisions: bool,
    /// When a revision above all earlier ones was acknowledged, by that revision.
    pub(super) highest_revisions: BTreeMap<i64, u64>,
    lineages: Writes,
    revisions: BTreeMap<(Write, i64), Write>,
}

impl Ledger {
    pub fn violate(&mut self, what: String) {
        self.violation.get_or_insert(what);
    }
}

impl World {
    /// The writes on the volume of a host, committed or not.
    pub(super) fn held(&self, at: usize) -> Writes {
        let host = &self.hosts[at];
        let replayed = store::inspect(&host.volume.disk(), self.options());
        let mut writes = replayed.map(|one| store::writes_in(&one.machine)).unwrap_or_default();
        writes.extend(host.volume.etcd().iter().flat_map(|data| &data.writes));
        writes
    }

    /// The acknowledged writes that no other volume and no kept directory has.
    fn held_only_by(&self, at: usize) -> Writes {
        let acknowledged: Writes = self.writes(at).iter().copied().collect();
        let mut writes = &(&self.held(at) & &acknowledged) - &self.ledger.kept;
        for other in (0..self.hosts.len()).filter(|other| *other != at) {
            if !writes.is_empty() {
                writes = &writes - &self.held(other);
            }
        }
        writes
    }

    /// The operator or a pod moves the host's data away.
    pub(super) fn keep_data(&mut self, at: usize) {
        if self.ledger.is_kept {
            self.ledger.kept.append(&mut self.held(at));
        }
    }

    /// An accident destroys the host's data, and with them all that the host could know.
    pub(super) fn forget_data(&mut self, at: usize) {
        self.ledger.lost.append(&mut self.held_only_by(at));
        self.hosts[at].heard.clear();
    }

    /// The member itself is about to delete its data.
    pub(super) fn check_erasure(&mut self, at: usize) {
        if self.ledger.is_kept
            && let Some(write) = self.held_only_by(at).first()
        {
            self.ledger.violate(format!("3: host {at} deletes the only copy of write {write}"));
        }
    }

    fn lineage(&self, at: usize) -> Option<Write> {
        let host = &self.hosts[at];
        let of_etcd = || host.volume.etcd()?.writes.first().copied();
        host.process.as_ref().map_or_else(of_etcd, |process| process.commands.first().copied())
    }

    /// The host `at` learns what `other` has.
    pub(super) fn hear(&mut self, at: usize, other: usize) {
        if let Some(lineage) =
            self.lineage(other).filter(|_| self.hosts[at].color == self.hosts[other].color)
        {
            self.hosts[at].heard.entry(lineage).or_insert(self.now);
        }
    }

    /// The host `at` acknowledges a write, in a cluster whose running members are `members`.
    pub(super) fn acknowledge(
        &mut self,
        at: usize,
        members: &[usize],
        lineage: Option<Write>,
        (write, revision): (Write, i64),
    ) {
        self.acknowledged[self.hosts[at].color as usize].push(write);
        let Some(lineage) = lineage.filter(|_| self.ledger.is_kept) else { return };
        if self.ledger.lineages.insert(lineage) && self.ledger.lineages.len() > 1 {
            self.tell(|| format!("{at} acknowledges the first write of an empty cluster"));
            self.ledger.may_diverge = true;
            let has_heard = |member: &&usize| {
                let mut heard = self.hosts[**member].heard.iter();
                heard.any(|(other, since)| *other != lineage && since + GRACE_TICKS < self.now)
            };
            if let Some(member) = members.iter().find(has_heard) {
                self.ledger.violate(format!(
                    "2: an empty cluster serves with host {member}, which has heard of data"
                ));
            }
        }
        if members.iter().any(|member| self.hosts[*member].color != self.hosts[at].color) {
            self.ledger.violate(format!("the write of host {at} lands in another deployment"));
        }
        if self.ledger.highest_revisions.range(revision..).next().is_none() {
            self.ledger.highest_revisions.insert(revision, self.now);
        }
        if !self.hosts[at].is_copy
            && !self.ledger.may_repeat_revisions
            && let Some(other) = self.ledger.revisions.insert((lineage, revision), write)
        {
            self.ledger
                .violate(format!("4: revision {revision} means the writes {other} and {write}"));
        }
    }

    /// The survey of a running host has decided to stop it.
    pub(super) fn check_stop(&mut self, at: usize, reason: FenceReason) {
        let process = self.process(at);
        let Some((reporter, true)) = process.reporter.filter(|_| self.ledger.is_kept) else {
            return;
        };
        let is_wrong = match reason {
            FenceReason::Superseded | FenceReason::Contradicted => {
                self.held(reporter).is_subset(&self.held(at))
            }
            FenceReason::Replaced => {
                2 * self.cluster_size(reporter) <= process.engine.raft().membership().voters.len()
            }
            _ => false,
        };
        if is_wrong {
            self.ledger
                .violate(format!("1: host {reporter} stops the serving host {at} ({reason:?})"));
        }
    }

    /// An operator may obey a message as soon as it appears.
    pub(super) fn check_notice(&mut self, at: usize, cause: &Cause) {
        if !matches!(cause, Cause::Reverted { is_outdated: true, .. }) || self.ledger.may_diverge {
            return;
        }
        let others = (0..self.hosts.len()).filter(|other| *other != at);
        let lacking = others.fold(self.held(at), |writes, other| &writes - &self.held(other));
        if let Some(write) = lacking.iter().find(|one| self.writes(at).contains(one)) {
            self.ledger
                .violate(format!("3: host {at} is called outdated, and alone has write {write}"));
        }
    }

    /// The host `at` is in the one cluster that serves in the end.
    pub(super) fn check_end(&mut self, at: usize, acknowledged: usize) {
        let mut missing: Writes = self.writes(at)[..acknowledged].iter().copied().collect();
        missing = &(&missing - &self.process(at).commands) - &self.ledger.lost;
        if self.ledger.may_diverge {
            missing = &missing - &self.ledger.kept;
            for other in 0..self.hosts.len() {
                missing = &missing - &self.held(other);
                for database in self.hosts[other].volume.etcd_databases() {
                    missing = &missing - &database.writes;
                }
            }
        }
        if let Some(write) = missing.first() {
            self.ledger
                .violate(format!("3: {} writes are missing, from {write} on", missing.len()));
        }
    }
}
