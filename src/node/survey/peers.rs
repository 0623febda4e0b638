//! Whole data means service: the logs of the peers that answer now, and who may lead with them.
//!
//! Raft elects any member whose log is as new as a majority's. That keeps every committed entry
//! only while no disk goes back in time. After all volumes were restored from snapshots, an entry
//! may be left on one member alone. So a member that has just started votes for the newest log that
//! it can reach. Withholding a vote is always safe.
//!
//! The newest log may be that of a learner, which then campaigns and hands over; or that of a
//! *newcomer*, which joined after the other logs end and is known only by its calls. Nobody
//! waits for a replica, and only its committed entries count: voters lack those only after a
//! rollback.

use std::collections::{BTreeMap, BTreeSet};

use crate::raft::{EntryId, Index, NodeId, Term, is_quorum};
use crate::testpoints::mutate;

use super::report::{LogView, Report};
use super::{LISTEN_MS, SETTLE_MS};

/// How long members that have all just started wait for the other members before they elect.
const ASSEMBLY_MS: u64 = 3000;
/// How long they insist on entries that no member knows to be committed. The member that has those
/// may be unable to win.
const UNCOMMITTED_MS: u64 = 10_000;
/// Maximum number of newcomers. Any host can claim to be one.
const NEWCOMERS_MAX: usize = 16;
/// No log reaches this entry.
const UNREACHED: EntryId = EntryId { term: Term(u64::MAX), index: Index(u64::MAX) };

/// The latest answer at each peer's address, if it came from this member's history.
#[derive(Debug, Default)]
pub(super) struct Peers {
    reports: BTreeMap<String, Report>,
    /// The addresses of members of release 0.1.0, which answer no survey.
    unsurveyed: BTreeSet<String>,
    /// When each newcomer called last, and its report.
    newcomers: BTreeMap<NodeId, (u64, Report)>,
}

impl Peers {
    pub(super) fn on_answer(&mut self, address: &str, report: &Report) {
        self.reports.insert(address.to_owned(), report.clone());
    }

    pub(super) fn on_newcomer(&mut self, report: &Report, now_ms: u64) {
        mutate!(NewcomerIgnored => return);
        if self.newcomers.len() < NEWCOMERS_MAX || self.newcomers.contains_key(&report.id) {
            self.newcomers.insert(report.id, (now_ms, report.clone()));
        }
    }

    pub(super) fn on_unsupported(&mut self, address: &str) {
        self.unsurveyed.insert(address.to_owned());
    }

    /// What answered at `address` is no longer known to be there.
    pub(super) fn forget(&mut self, address: &str) {
        self.reports.remove(address);
        self.unsurveyed.remove(address);
    }

    pub(super) fn forget_reports(&mut self) {
        self.reports.clear();
    }

    pub(super) fn retain(&mut self, log: &LogView, now_ms: u64) {
        self.newcomers.retain(|_, (called_ms, _)| now_ms <= *called_ms + SETTLE_MS);
        let is_dialled = |address: &String| log.peers.values().any(|known| known == address);
        self.reports.retain(|address, _| is_dialled(address));
        self.unsurveyed.retain(is_dialled);
    }

    pub(super) fn get(&self, id: NodeId) -> Option<&Report> {
        self.reports.values().find(|report| report.id == id)
    }

    pub(super) fn of_process(&self, process: u64) -> Option<&Report> {
        self.reports.values().find(|report| report.process == process)
    }

    pub(super) fn ids(&self) -> BTreeSet<NodeId> {
        self.reports.values().map(|report| report.id).collect()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.reports.is_empty() && self.unsurveyed.is_empty()
    }

    pub(super) fn is_unsurveyed(&self, log: &LogView, id: NodeId) -> bool {
        log.peers.get(&id).is_some_and(|address| self.unsurveyed.contains(address))
    }

    fn voters(&self, log: &LogView) -> impl Iterator<Item = &Report> {
        self.reports.values().filter(|peer| log.config.is_voter(peer.id))
    }

    /// The members that campaign if their log is the newest. Learners of earlier releases, which do
    /// not say whether they have a leader, never do.
    fn candidates(&self, log: &LogView) -> impl Iterator<Item = &Report> {
        let is_learner = |peer: &&Report| {
            mutate!(LearnerLogIgnored => return false);
            log.config.learners.contains(&peer.id) && peer.has_leader.is_some()
        };
        let newcomers = self.newcomers.values().map(|(_, report)| report);
        self.voters(log).chain(self.reports.values().filter(is_learner)).chain(newcomers)
    }

    /// The newcomers that have a newer log. A peer with a leader confirms members by Raft itself.
    pub(super) fn newcomers(&self, log: &LogView) -> Vec<NodeId> {
        let newer = self.newcomers.iter().filter(|(_, (_, report))| report.last > log.last);
        newer.filter(|_| !self.have_leader()).map(|(id, _)| *id).collect()
    }

    /// Whether members may be starting too that have not been heard yet. A peer that has had a
    /// leader since its own start shows that not all volumes were restored. A cluster of one waits
    /// for nobody.
    pub(super) fn is_assembling(&self, log: &LogView, now_ms: u64) -> bool {
        mutate!(AssemblySkipped => return false);
        // The members that a forced cluster has left behind have no data of it.
        let directories = &log.config.directories;
        let is_vacant = |id: &NodeId| directories.get(id).is_some_and(|one| one.is_vacant());
        let is_awaited = |id: &&NodeId| {
            let is_replica = log.config.is_replica(**id);
            mutate!(ReplicaAwaitedAtStart => let is_replica = false);
            log.config.is_member(**id) && !is_vacant(id) && !is_replica
        };
        let mut others = log.peers.keys().filter(is_awaited);
        let is_listening = now_ms < LISTEN_MS;
        mutate!(NewcomerUnheard => let is_listening = false);
        others.any(|id| is_listening || (now_ms < ASSEMBLY_MS && self.get(*id).is_none()))
            && self.unsurveyed.is_empty()
            && self.reports.values().all(|peer| peer.is_starting)
    }

    /// The oldest log for which a member that has just started votes.
    pub(super) fn floor(&self, log: &LogView, now_ms: u64, is_assembling: bool) -> EntryId {
        if is_assembling {
            return UNREACHED;
        }
        mutate!(NewestLogIgnored => return EntryId::default());
        let insists = now_ms < UNCOMMITTED_MS && !self.have_leader();
        let end = |peer: &Report| {
            if insists && !log.config.is_replica(peer.id) { peer.last } else { peer.committed }
        };
        self.candidates(log).map(end).max().unwrap_or_default()
    }

    /// Whether the entry `end` of this member is beyond the log of every voter that answers.
    pub(super) fn are_behind(&self, log: &LogView, end: EntryId) -> bool {
        let newest = self.voters(log).map(|peer| peer.last).max();
        !self.have_leader() && newest.is_some_and(|newest| newest < end)
    }

    /// Whether a voter has just started, and so waits for the newest log.
    pub(super) fn have_starting_voter(&self, log: &LogView) -> bool {
        self.voters(log).any(|peer| peer.is_starting)
    }

    fn have_leader(&self) -> bool {
        self.reports.values().any(|peer| peer.leads || peer.has_leader == Some(true))
    }

    /// Whether the quorum depends on the rolled-back member `own`. Those with lower ids are rebuilt
    /// first, and do not count.
    pub(super) fn need(&self, own: NodeId, log: &LogView) -> bool {
        let counts = |id| self.get(id).is_some_and(|peer| !peer.is_rolled_back || id > own);
        !is_quorum(&log.config, |id| counts(id) || self.is_unsurveyed(log, id))
    }

    /// Whether the others can rebuild the member `own` now. Rolled-back members take turns, since
    /// each may be needed for the quorum that rebuilds the other.
    pub(super) fn can_rebuild(&self, own: NodeId, log: &LogView) -> bool {
        mutate!(RebuiltWithoutQuorum => return true);
        let is_next = !self.reports.values().any(|peer| peer.is_rolled_back && peer.id < own);
        mutate!(RebuiltTogether => let is_next = true);
        let follows = |id| self.get(id).is_some_and(|peer| peer.has_leader != Some(false));
        is_next && is_quorum(&log.config, |id| follows(id) || self.is_unsurveyed(log, id))
    }
}
