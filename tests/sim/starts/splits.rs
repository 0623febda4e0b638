//! The invariants of "a decision fires once". They continue those of the [`ledger`](super::ledger).
//!
//! 5. Two clusters with a common past that reach each other do not both go on serving. Both may
//!    report the conflict instead, if a restore has parted them, or if the original of the forced
//!    member takes part in the old cluster.
//! 6. No code forces twice, no member is forced within reach of a successor, and no member that
//!    answers is replaced.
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

/// Longer than a member waits for the original of a forced member.
const MEETING_TICKS: u64 = 8000 / TICK_MS;
/// Longer than the pause between two surveys of a voter.
const CONTACT_TICKS: u64 = 1000 / TICK_MS;
/// Longer than a start listens and asks before it acts.
const ASKING_TICKS: u64 = 3000 / TICK_MS;

#[derive(Default)]
pub struct Splits {
    /// The codes that have forced a cluster.
    pub spent_codes: BTreeSet<String>,
    /// When the operator began the latest force or restore.
    pub decided_at: u64,
    /// A numeric bump may have taken the revision ahead of the clock.
    pub is_ahead_of_clock: bool,
    clusters: BTreeMap<u64, Cluster>,
    /// By the calling and the called host.
    meetings: BTreeMap<[usize; 2], Meeting>,
}

#[derive(Default)]
struct Cluster {
    forced: Option<Forced>,
    /// The members that have run in it.
    members: BTreeSet<NodeId>,
}

#[derive(Clone, Copy)]
struct Forced {
    from: u64,
    by: NodeId,
    /// Tells the histories of one cluster id apart.
    origin_ms: u64,
}

/// Two hosts of different clusters have served, and surveyed each other, during these ticks.
struct Meeting {
    first: u64,
    latest: u64,
}

impl Splits {
    /// The forces that led to a cluster, the latest first.
    fn forces(&self, cluster_id: u64) -> impl Iterator<Item = Forced> {
        let of = |cluster_id| self.clusters.get(&cluster_id)?.forced;
        std::iter::successors(of(cluster_id), move |force| of(force.from))
    }
}

fn have_diverged(one: &Process, other: &Process) -> bool {
    let is_ahead =
        |one: &Process, other: &Process| one.commands.last().is_some_and(|last| !other.has(*last));
    one.settings.cluster_id != other.settings.cluster_id
        || (is_ahead(one, other) && is_ahead(other, one))
}

impl World {
    /// How many members have run in the cluster whose data the host has.
    pub(super) fn cluster_size(&self, at: usize) -> usize {
        let cluster_id = storage::cluster(&self.hosts[at].volume.disk()).expect(SOUND);
        cluster_id.and_then(|id| self.splits.clusters.get(&id)).map_or(0, |one| one.members.len())
    }

    /// Whether either of two running hosts surveys the other.
    pub(super) fn are_in_contact(&self, one: usize, other: usize) -> bool {
        [[one, other], [other, one]].into_iter().any(|[from, to]| {
            let process = self.process(from);
            let addresses = process.survey.addresses(&process.engine.view(LATEST));
            addresses.contains(&self.hosts[to].listens) && !self.is_cut(from, to)
        })
    }

    /// The hosts that have run for so long that any start has met them.
    fn established(&self) -> impl Iterator<Item = (usize, &Process)> {
        let running = self
            .hosts
            .iter()
            .enumerate()
            .filter_map(|(at, host)| Some((at, host.process.as_ref()?)));
        running.filter(|(_, process)| process.began + ASKING_TICKS < self.now)
    }

    /// A host has opened its directory.
    pub(super) fn check_opening(&mut self, at: usize) {
        if !self.ledger.is_kept {
            return;
        }
        let (process, host) = (self.process(at), &self.hosts[at]);
        let (cluster_id, revision) =
            (process.settings.cluster_id, process.machine.store().revision());
        let (by, origin_ms) = (process.settings.id, process.settings.lineage.origin_ms);
        let is_restored = process.settings.names_backup && process.role.plain != Some(cluster_id);
        let left = storage::new_cluster(&host.volume.disk())
            .expect(SOUND)
            .and_then(|mut new| new.left.pop());
        let is_raised = left.is_some()
            || (is_restored && host.env.bump == Bump::Auto && process.role.imported.is_none());
        let has_formed_empty =
            process.engine.view(LATEST).has_history() && process.commands.is_empty();
        if process.settings.names_backup && !is_restored && has_formed_empty {
            self.ledger
                .violate(format!("7: host {at} opens an empty cluster despite RAFT_RESTORE"));
        }
        if let Entry::Vacant(new) = self.splits.clusters.entry(cluster_id) {
            let forced = left.map(|from| Forced { from, by, origin_ms });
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
        self.tell(|| format!("{at} has forced a cluster"));
        let is_successor = |(other, process): &(usize, &Process)| {
            let is_same =
                |one: Forced| (one.from, one.origin_ms) == (forced.from, forced.origin_ms);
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
            self.ledger.violate(format!("6: the code of host {at} forces twice"));
        }
    }

    /// The host `via` is asked to replace the member `old`.
    pub(super) fn check_replacement(&mut self, via: usize, old: Option<NodeId>) {
        let is_old = |one: &Process| {
            Some(one.settings.id) == old && one.serves() && !have_diverged(one, self.process(via))
        };
        if self.established().any(|(_, process)| is_old(process)) {
            self.ledger.violate("6: a member that answers is replaced".into());
        }
    }

    /// The host `at` has surveyed `to`, perhaps at an address that `is_listed` for a member.
    pub(super) fn check_meeting(&mut self, at: usize, to: usize, is_listed: bool) {
        let (one, other, now) = (self.process(at), self.process(to), self.now);
        let have_common_past = one.commands.first() == other.commands.first();
        if !(self.ledger.is_kept
            && one.serves()
            && other.serves()
            && have_common_past
            && have_diverged(one, other))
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
        let [one, other] = [at, to].map(|host| self.process(host));
        let do_both_report = [one, other].iter().all(|side| !side.survey.rivals().is_empty());
        let forces = |side: &Process| self.splits.forces(side.settings.cluster_id);
        let is_one_history = one.settings.lineage.origin_ms == other.settings.lineage.origin_ms;
        for [new, old] in [[one, other], [other, one]].into_iter().filter(|_| is_one_history) {
            if let Some(force) = forces(new).find(|force| force.from == old.settings.cluster_id) {
                let report = old.survey.report(&old.local(LATEST, self.now));
                let is_copy = report.id == force.by
                    || report.answers.contains_key(&force.by)
                    || report.removed.contains(&force.by);
                return is_copy && do_both_report;
            }
        }
        if is_one_history && forces(one).any(|own| forces(other).any(|one| one.from == own.from)) {
            return do_both_report && one.settings.cluster_id == other.settings.cluster_id;
        }
        // A backup does not name its cluster. With other initial members, and at addresses that the
        // old cluster does not list, a restored cluster is a stranger, and is only logged.
        let are_strangers =
            !is_listed && one.settings.lineage.family != other.settings.lineage.family;
        do_both_report
            || (are_strangers
                && [at, to].iter().all(|host| self.has_found(*host, Finding::Stranger)))
    }
}
