//! The invariants of the operator simulation, and the bookkeeping that they need.
//!
//! 1. A serving majority is never fenced by a member that has no newer data, nor by a restored
//!    minority.
//! 2. A cluster that formed empty does not serve once any of its members has seen existing data.
//! 3. Every acknowledged write ends up in the final cluster or in a preserved directory, unless all
//!    disks that held it were lost.
//! 4. No two writes get the same revision. A forced cluster, or a restore with the revision bump
//!    `auto`, starts above every earlier revision.
//!
//! [`splits`](super::splits) has the invariants 5 to 7.
//!
//! Related histories begin with the same write, so the ledger tells clusters apart by their first
//! write.

use std::collections::BTreeMap;

use raft_node::start::cause::Cause;
use raft_node::storage::FenceReason;

use super::machine::process::{Reporter, TICK_MS};
use super::store::{self, Write, Writes};
use super::world::World;

/// A cluster that formed empty must stop serving once a member learns of existing data (invariant
/// 2). Writes in flight may still be acknowledged for this long.
const GRACE_TICKS: u64 = 100 / TICK_MS;

#[derive(Default)]
pub struct Ledger {
    /// Whether the invariants are checked. Only the operator simulation sets this, because the
    /// other scenarios break them on purpose.
    pub is_enabled: bool,
    pub violation: Option<String>,
    /// The writes in directories that were moved away.
    pub kept: Writes,
    /// The writes that were on lost disks only.
    pub lost: Writes,
    /// Whether a second history is legitimate: a cluster was forced or restored, or an empty
    /// cluster formed before it could learn of existing data.
    pub may_diverge: bool,
    /// Whether revisions may legitimately repeat: a volume was rolled back, or a backup was
    /// restored without the revision bump `auto`.
    pub may_repeat_revisions: bool,
    /// Maps each revision that set a new maximum to the tick at which it was acknowledged.
    pub(super) highest_revisions: BTreeMap<i64, u64>,
    first_writes: Writes,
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
        let mut writes = replayed.map_or_default(|log| store::writes_in(&log.machine));
        writes.extend(host.volume.etcd().iter().flat_map(|data| &data.writes));
        writes
    }

    /// The acknowledged writes that only host `at` has: they are on no other volume, and in no
    /// preserved directory.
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

    /// Records the host's writes as preserved, because the operator or the pod moves its data
    /// aside.
    pub(super) fn keep_data(&mut self, at: usize) {
        if self.ledger.is_enabled {
            self.ledger.kept.append(&mut self.held(at));
        }
    }

    /// Records that an accident destroys the host's data. Writes without another copy count as
    /// lost, and the host forgets which cluster histories it has seen.
    pub(super) fn forget_data(&mut self, at: usize) {
        self.ledger.lost.append(&mut self.held_only_by(at));
        self.hosts[at].heard.clear();
    }

    /// Checks that a member never deletes the only copy of an acknowledged write (invariant 3).
    /// Called just before the member deletes its data.
    pub(super) fn check_erasure(&mut self, at: usize) {
        if self.ledger.is_enabled
            && let Some(write) = self.held_only_by(at).first()
        {
            self.ledger.violate(format!("3: host {at} deletes the only copy of write {write}"));
        }
    }

    fn first_write(&self, at: usize) -> Option<Write> {
        let host = &self.hosts[at];
        let of_etcd = || host.volume.etcd()?.writes.first().copied();
        host.process.as_ref().map_or_else(of_etcd, |process| process.commands.first().copied())
    }

    /// Records that host `at` has seen the data on host `other`, identified by its first write.
    pub(super) fn hear(&mut self, at: usize, other: usize) {
        if let Some(first_write) =
            self.first_write(other).filter(|_| self.hosts[at].color == self.hosts[other].color)
        {
            self.hosts[at].heard.entry(first_write).or_insert(self.now);
        }
    }

    /// Records a write that host `at` acknowledges, and checks invariants 2 and 4. `members` are
    /// the running hosts of its cluster.
    pub(super) fn acknowledge(
        &mut self,
        at: usize,
        members: &[usize],
        first_write: Option<Write>,
        (write, revision): (Write, i64),
    ) {
        self.acknowledged[self.hosts[at].color as usize].push(write);
        let Some(first_write) = first_write.filter(|_| self.ledger.is_enabled) else { return };
        if self.ledger.first_writes.insert(first_write) && self.ledger.first_writes.len() > 1 {
            self.trace(|| format!("{at} acknowledges the first write of an empty cluster"));
            self.ledger.may_diverge = true;
            let has_heard = |member: &&usize| {
                let mut heard = self.hosts[**member].heard.iter();
                heard.any(|(other, since)| *other != first_write && since + GRACE_TICKS < self.now)
            };
            if let Some(member) = members.iter().find(has_heard) {
                self.ledger.violate(format!(
                    "2: an empty cluster serves although its host {member} has seen existing data"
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
            && let Some(other) = self.ledger.revisions.insert((first_write, revision), write)
        {
            self.ledger
                .violate(format!("4: writes {other} and {write} both have revision {revision}"));
        }
    }

    /// Checks invariant 1 when host `at` is stopped for a conflict with a peer's history: the
    /// peer's report must justify the stop.
    pub(super) fn check_stop(&mut self, at: usize, reason: FenceReason) {
        let process = self.process(at);
        let Some(Reporter { host: reporter, stops_serving_voter: true }) =
            process.reporter.filter(|_| self.ledger.is_enabled)
        else {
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

    /// Checks that no message calls a host's data outdated while the host has the only copy of an
    /// acknowledged write. An operator who trusts such a message might discard those data at once.
    pub(super) fn check_notice(&mut self, at: usize, cause: &Cause) {
        if !matches!(cause, Cause::Reverted { is_outdated: true, .. }) || self.ledger.may_diverge {
            return;
        }
        let others = (0..self.hosts.len()).filter(|other| *other != at);
        let lacking = others.fold(self.held(at), |writes, other| &writes - &self.held(other));
        if let Some(write) = lacking.iter().find(|write| self.writes(at).contains(write)) {
            self.ledger.violate(format!(
                "3: host {at} is reported outdated, but only it has write {write}"
            ));
        }
    }

    /// Checks at the end of a run that the first `acknowledged` writes have survived (invariant 3).
    /// Host `at` is a member of the final cluster.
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
