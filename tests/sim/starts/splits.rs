//! Invariants which ensure that a force, restore or replacement takes effect only once. They are
//! numbered after those of the [`ledger`](super::ledger).
//!
//! 5. If two clusters with a common past reach each other, at most one keeps serving. In three
//!    cases both may serve, provided that they report the conflict: a restore split them, one was
//!    forced from a clone of a member of the other, or the loser has no address of the winner.
//! 6. A confirmation code forces at most one cluster. No member is forced while it can reach a
//!    forced successor of its cluster. No responsive member is replaced.
//! 7. No member with `RAFT_RESTORE` opens a cluster that has formed empty.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};

use raft_node::node::survey::Finding;
use raft_node::raft::NodeId;
use raft_node::storage;

use super::machine::env::Bump;
use super::machine::process::{LATEST, Process, TICK_MS};
use super::store::SOUND;
use super::world::World;

/// How long two diverged clusters may both keep serving after they reach each other. Members first
/// spend a grace period checking whether the other cluster came from a cloned volume, so this limit
/// is longer than that period.
const MEETING_TICKS: u64 = 8000 / TICK_MS;
/// Two hosts count as out of contact if they have exchanged no survey report for this long. This
/// exceeds the interval at which a voter is polled.
const CONTACT_TICKS: u64 = 1000 / TICK_MS;
/// An upper bound on how long a starting member listens and queries its peers before it acts.
const ASKING_TICKS: u64 = 3000 / TICK_MS;

#[derive(Default)]
pub struct Splits {
    /// The confirmation codes that have already forced a cluster.
    pub spent_codes: BTreeSet<String>,
    /// When the operator began the latest restore or `RAFT_FORCE_NEW_CLUSTER` procedure.
    pub decided_at: u64,
    /// Whether a restore with a numeric revision bump may have put the revision ahead of the clock.
    /// A later recovery that derives its revision from the clock may then start lower.
    pub is_ahead_of_clock: bool,
    clusters: BTreeMap<u64, Cluster>,
    /// The contacts between diverged hosts. The key is the calling host and the called host.
    meetings: BTreeMap<[usize; 2], Meeting>,
}

#[derive(Default)]
struct Cluster {
    forced: Option<Forced>,
    /// The members that have ever run in this cluster.
    members: BTreeSet<NodeId>,
}

#[derive(Clone, Copy)]
struct Forced {
    from: u64,
    by: NodeId,
    /// The time at which the original cluster was first formed. It distinguishes clusters that were
    /// formed separately but have the same id.
    founded_ms: u64,
}

/// The period during which two hosts of diverged clusters were in contact, yet both kept serving.
struct Meeting {
    first: u64,
    latest: u64,
}

impl Splits {
    /// The chain of forced recoveries that led to cluster `cluster_id`, latest first.
    fn forces(&self, cluster_id: u64) -> impl Iterator<Item = Forced> {
        let of = |cluster_id| self.clusters.get(&cluster_id)?.forced;
        std::iter::successors(of(cluster_id), move |force| of(force.from))
    }
}

fn have_diverged(process: &Process, other: &Process) -> bool {
    let is_ahead = |process: &Process, other: &Process| {
        process.commands.last().is_some_and(|last| !other.has(*last))
    };
    process.settings.cluster_id != other.settings.cluster_id
        || (is_ahead(process, other) && is_ahead(other, process))
}

impl World {
    /// The number of members that have ever run in the cluster stored on the volume of host `at`.
    pub(super) fn cluster_size(&self, at: usize) -> usize {
        let cluster_id = storage::cluster(&self.hosts[at].volume.disk()).expect(SOUND);
        cluster_id
            .and_then(|id| self.splits.clusters.get(&id))
            .map_or(0, |cluster| cluster.members.len())
    }

    /// Whether the running host `from` surveys host `to`.
    pub(super) fn calls(&self, from: usize, to: usize) -> bool {
        let process = self.process(from);
        let addresses = process.survey.addresses(&process.engine.view(LATEST));
        addresses.contains(&self.hosts[to].listens) && !self.is_cut(from, to)
    }

    /// Whether either of two running hosts surveys the other.
    pub(super) fn are_in_contact(&self, at: usize, other: usize) -> bool {
        self.calls(at, other) || self.calls(other, at)
    }

    /// The hosts that have run long enough for any starting member to have contacted them.
    fn established(&self) -> impl Iterator<Item = (usize, &Process)> {
        let running = self
            .hosts
            .iter()
            .enumerate()
            .filter_map(|(at, host)| Some((at, host.process.as_ref()?)));
        running.filter(|(_, process)| process.began + ASKING_TICKS < self.now)
    }

    /// Checks the rules for forced and restored clusters (invariants 4, 6 and 7), after host `at`
    /// has opened its data directory.
    pub(super) fn check_opening(&mut self, at: usize) {
        if !self.ledger.is_enabled {
            return;
        }
        let (process, host) = (self.process(at), &self.hosts[at]);
        let cluster_id = process.settings.cluster_id;
        let revision = process.machine.store().revision();
        let by = process.settings.id;
        let founded_ms = process.settings.lineage.founded_ms;
        let is_restored =
            process.settings.backup.is_some() && process.role.plain != Some(cluster_id);
        let left = storage::new_cluster(&host.volume.disk())
            .expect(SOUND)
            .and_then(|mut new| new.left.pop());
        let is_raised = left.is_some()
            || (is_restored && host.env.bump == Bump::Auto && process.role.imported.is_none());
        let has_formed_empty =
            process.engine.view(LATEST).has_history() && process.commands.is_empty();
        if process.settings.backup.is_some() && !is_restored && has_formed_empty {
            self.ledger
                .violate(format!("7: host {at} opens an empty cluster despite RAFT_RESTORE"));
        }
        if let Entry::Vacant(new) = self.splits.clusters.entry(cluster_id) {
            let forced = left.map(|from| Forced { from, by, founded_ms });
            new.insert(Cluster { forced, ..Cluster::default() });
            if let Some(forced) = forced {
                self.check_force(at, forced);
            }
            let mut higher = self.ledger.highest_revisions.range(revision..);
            let is_too_low = higher.any(|(_, tick)| *tick <= self.splits.decided_at);
            if is_raised && is_too_low && !self.splits.is_ahead_of_clock {
                self.ledger.violate(format!("4: host {at} goes back to revision {revision}"));
            }
        }
        self.splits.clusters.entry(cluster_id).or_default().members.insert(by);
    }

    fn check_force(&mut self, at: usize, forced: Forced) {
        self.trace(|| format!("{at} has forced a cluster"));
        let is_successor = |(other, process): &(usize, &Process)| {
            let is_same = |earlier: Forced| {
                (earlier.from, earlier.founded_ms) == (forced.from, forced.founded_ms)
            };
            self.splits.forces(process.settings.cluster_id).any(is_same)
                && process.serves()
                && self.are_in_contact(at, *other)
        };
        let successor = self.established().find(is_successor).map(|(other, _)| other);
        if let Some(other) = successor {
            self.ledger.violate(format!("6: host {at} is forced within reach of host {other}"));
        }
        let code = self.hosts[at].env.force.clone().filter(|code| code.contains('@'));
        if code.is_some_and(|code| !self.splits.spent_codes.insert(code)) {
            self.ledger.violate(format!("6: host {at} was forced with an already used code"));
        }
    }

    /// Checks that member `old` is not serving when host `via` accepts its replacement (invariant
    /// 6).
    pub(super) fn check_replacement(&mut self, via: usize, old: Option<NodeId>) {
        let is_old = |process: &Process| {
            Some(process.settings.id) == old
                && process.serves()
                && !have_diverged(process, self.process(via))
        };
        if self.established().any(|(_, process)| is_old(process)) {
            self.ledger.violate("6: a member that answers is replaced".into());
        }
    }

    /// Checks that two hosts with diverged histories do not both keep serving (invariant 5). Called
    /// after host `at` has polled host `to`. `is_listed` says whether the polled address is in the
    /// polling host's member list.
    pub(super) fn check_meeting(&mut self, at: usize, to: usize, is_listed: bool) {
        let (caller, target, now) = (self.process(at), self.process(to), self.now);
        let have_common_past = caller.commands.first() == target.commands.first();
        if !(self.ledger.is_enabled
            && caller.serves()
            && target.serves()
            && have_common_past
            && have_diverged(caller, target))
        {
            return;
        }
        let meeting =
            self.splits.meetings.entry([at, to]).or_insert(Meeting { first: now, latest: now });
        if std::mem::replace(&mut meeting.latest, now) + CONTACT_TICKS < now {
            meeting.first = now;
        }
        if meeting.first + MEETING_TICKS < now && !self.may_both_serve(at, to, is_listed) {
            self.ledger.violate(format!("5: the hosts {at} and {to} go on serving two clusters"));
        }
    }

    fn may_both_serve(&self, at: usize, to: usize, is_listed: bool) -> bool {
        let [caller, target] = [at, to].map(|host| self.process(host));
        let do_both_report = [caller, target].iter().all(|side| !side.survey.rivals().is_empty());
        let forces = |side: &Process| self.splits.forces(side.settings.cluster_id);
        let is_one_history =
            caller.settings.lineage.founded_ms == target.settings.lineage.founded_ms;
        for [new, old] in
            [[caller, target], [target, caller]].into_iter().filter(|_| is_one_history)
        {
            if let Some(force) = forces(new).find(|force| force.from == old.settings.cluster_id) {
                let report = old.survey.report(&old.local(LATEST, self.now));
                let is_copy = report.id == force.by
                    || report.answers.contains_key(&force.by)
                    || report.removed.contains(&force.by);
                let has_found_successor = is_listed && std::ptr::eq(old, caller);
                return (is_copy || !has_found_successor) && do_both_report;
            }
        }
        if is_one_history
            && forces(caller).any(|force| forces(target).any(|other| other.from == force.from))
        {
            let is_one_id = caller.settings.cluster_id == target.settings.cluster_id;
            let lists_caller = target.table.peers.values().any(|of| *of == self.hosts[at].listens);
            return do_both_report && (is_one_id || !(is_listed && lists_caller));
        }
        // Two clusters that seem unrelated to each other may both keep serving, if both log the
        // contact. Even a restored cluster can seem unrelated to its source, because a backup does
        // not name the source. This happens if it has other initial members, and runs at an address
        // that the caller does not list.
        let look_unrelated =
            !is_listed && caller.settings.lineage.family != target.settings.lineage.family;
        do_both_report
            || (look_unrelated
                && [at, to].iter().all(|host| self.has_found(*host, Finding::Stranger)))
    }
}
