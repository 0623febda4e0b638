//! Tracks the logs of the peers that answer, so that starting members elect the newest log.
//!
//! Raft elects any member whose log is as new as a majority's. That keeps every committed entry
//! only while no disk goes back in time. After all volumes were restored from snapshots, an entry
//! may be left on one member alone. So a member that has just started votes for the newest log that
//! it can reach. Withholding a vote is always safe.
//!
//! Example: members 1 and 2 restart from volume snapshots that end at entry 80, and member 3 from
//! one that ends at entry 100. Raft would let members 1 and 2 elect member 1, and lose 20 entries.
//! With this rule they vote only for member 3.
//!
//! The newest log may belong to a learner, which then campaigns and later transfers leadership. It
//! may also belong to a *newcomer*: a member that joined after the other logs end, and is known
//! only from its survey requests. No member waits for a replica, and only a replica's committed
//! entries count, which voters lack only after a rollback.

use std::collections::{BTreeMap, BTreeSet};

use crate::raft::{EntryId, Index, NodeId, Term, is_quorum};
use crate::testpoints::mutate;

use super::report::{LogView, Report};
use super::{LISTEN_MS, SETTLE_MS};

/// How long freshly started members wait for the remaining members before they hold an election.
const ASSEMBLY_MS: u64 = 3000;
/// For this long after its start, a member votes only for a candidate that has all of its peers'
/// entries, including uncommitted ones. The rule expires because such a candidate might be unable
/// to win.
const UNCOMMITTED_MS: u64 = 10_000;
/// Maximum number of tracked members that the local log does not list. Any host can claim to be
/// such a member.
const NEWCOMERS_MAX: usize = 16;
/// An entry id that no log reaches. A member that requires it of candidates votes for nobody.
const UNREACHED: EntryId = EntryId { term: Term(u64::MAX), index: Index(u64::MAX) };

/// The latest survey response from each peer that has the same cluster history as this member.
#[derive(Debug, Default)]
pub(super) struct Peers {
    reports: BTreeMap<String, Report>,
    /// The members that joined after the end of the local log, each with the time and the report of
    /// its last survey request.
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

    /// Forgets the last answer from `address`.
    pub(super) fn forget(&mut self, address: &str) {
        self.reports.remove(address);
    }

    pub(super) fn forget_reports(&mut self) {
        self.reports.clear();
    }

    pub(super) fn retain(&mut self, log: &LogView, now_ms: u64) {
        self.newcomers.retain(|_, (called_ms, _)| now_ms <= *called_ms + SETTLE_MS);
        self.reports.retain(|address, _| log.peers.values().any(|known| known == address));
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

    fn voters(&self, log: &LogView) -> impl Iterator<Item = &Report> {
        self.reports.values().filter(|peer| log.config.is_voter(peer.id))
    }

    /// The peers that would campaign if their log were the newest.
    fn candidates(&self, log: &LogView) -> impl Iterator<Item = &Report> {
        let is_learner = |peer: &&Report| {
            mutate!(LearnerLogIgnored => return false);
            log.config.learners.contains(&peer.id)
        };
        self.voters(log).chain(self.reports.values().filter(is_learner))
    }

    /// The members that are missing from the local configuration and have a newer log. Empty if a
    /// peer has a leader, because Raft itself then confirms new members.
    ///
    /// Example: members 1 to 3 are rolled back to before member 4 joined. They can still elect it.
    pub(super) fn newcomers(&self, log: &LogView) -> Vec<NodeId> {
        let newer = self.newcomers.iter().filter(|(_, (_, report))| report.last > log.last);
        newer.filter(|_| !self.have_leader()).map(|(id, _)| *id).collect()
    }

    /// Whether to delay the election, because a member with a newer log may still be starting.
    ///
    /// The delay matters only if all volumes were restored. So it is skipped if a peer has had a
    /// leader since its start. A cluster of one skips it too.
    ///
    /// Example: members 1 and 2 start together, and wait up to `ASSEMBLY_MS` for member 3.
    pub(super) fn is_assembling(&self, log: &LogView, now_ms: u64) -> bool {
        mutate!(AssemblySkipped => return false);
        // Do not wait for the members that were lost when this cluster was forced. They have no
        // data of this cluster.
        let directories = &log.config.directories;
        let is_vacant =
            |id: &NodeId| directories.get(id).is_some_and(|directory| directory.is_vacant());
        let is_awaited = |id: &&NodeId| {
            let is_replica = log.config.is_replica(**id);
            mutate!(ReplicaAwaitedAtStart => let is_replica = false);
            log.config.is_member(**id) && !is_vacant(id) && !is_replica
        };
        let mut others = log.peers.keys().filter(is_awaited);
        let is_listening = now_ms < LISTEN_MS;
        mutate!(NewcomerUnheard => let is_listening = false);
        others.any(|id| is_listening || (now_ms < ASSEMBLY_MS && self.get(*id).is_none()))
            && self.are_all_starting()
    }

    /// Whether no answering peer has had a leader since its start.
    pub(super) fn are_all_starting(&self) -> bool {
        self.reports.values().all(|peer| peer.is_starting)
    }

    /// The minimum last log entry that a candidate needs to get this member's vote. It applies
    /// while this member has only just started.
    pub(super) fn floor(&self, log: &LogView, now_ms: u64, is_assembling: bool) -> EntryId {
        if is_assembling {
            return UNREACHED;
        }
        mutate!(NewestLogIgnored => return EntryId::default());
        let insists = now_ms < UNCOMMITTED_MS && !self.have_leader();
        let end = |peer: &Report| {
            if insists && !log.config.is_replica(peer.id) { peer.last } else { peer.committed }
        };
        // A newcomer is a mere caller, so it must not hold up the election for ever.
        let newcomers = self.newcomers.values().filter(|_| insists).map(|(_, report)| report);
        self.candidates(log).chain(newcomers).map(end).max().unwrap_or_default()
    }

    /// Whether no peer has a leader, and the log of every answering voter ends before `end`.
    pub(super) fn are_behind(&self, log: &LogView, end: EntryId) -> bool {
        let newest = self.voters(log).map(|peer| peer.last).max();
        !self.have_leader() && newest.is_some_and(|newest| newest < end)
    }

    /// Whether any voter has just started. Such a voter votes only for the member with the newest
    /// log.
    pub(super) fn have_starting_voter(&self, log: &LogView) -> bool {
        self.voters(log).any(|peer| peer.is_starting)
    }

    fn have_leader(&self) -> bool {
        self.reports.values().any(|peer| peer.leads || peer.has_leader)
    }

    /// Whether the cluster needs this member (`own`) for a quorum, although its disk was rolled
    /// back. Rolled-back peers with lower ids do not count towards the quorum, because they are
    /// rebuilt first.
    pub(super) fn need(&self, own: NodeId, log: &LogView) -> bool {
        let counts = |id| self.get(id).is_some_and(|peer| !peer.is_rolled_back || id > own);
        !is_quorum(&log.config, counts) || self.newest_log_lacks_quorum_without(own, log)
    }

    /// Whether the peer with the newest log has other voters than this member's `log`, and reaches
    /// no majority of them without the member `own`.
    ///
    /// Example: member 2 is rolled back to before member 4 joined, and member 4 is down. Members 1
    /// and 3 are a quorum only by member 2's old log.
    fn newest_log_lacks_quorum_without(&self, own: NodeId, log: &LogView) -> bool {
        mutate!(OldVotersCounted => return false);
        let newest = self.reports.values().max_by_key(|peer| peer.last);
        let is_ahead = |peer: &&Report| peer.last > log.last && peer.voters != log.config.voters;
        newest.filter(is_ahead).is_some_and(|peer| {
            let counts =
                |id: &&NodeId| **id != own && (**id == peer.id || peer.reached.contains(id));
            peer.voters.contains(&own)
                && 2 * peer.voters.iter().filter(counts).count() <= peer.voters.len()
        })
    }

    /// Whether the other members can rebuild the member `own` now. Rolled-back members are rebuilt
    /// one at a time, in order of id.
    ///
    /// Example: members 1 and 2 are rolled back. Member 2 must keep replicating, because member 3
    /// alone has no quorum to rebuild member 1.
    pub(super) fn can_rebuild(&self, own: NodeId, log: &LogView) -> bool {
        mutate!(RebuiltWithoutQuorum => return true);
        let is_next = !self.reports.values().any(|peer| peer.is_rolled_back && peer.id < own);
        mutate!(RebuiltTogether => let is_next = true);
        let follows = |id| self.get(id).is_some_and(|peer| peer.has_leader);
        is_next
            && !self.newest_log_lacks_quorum_without(own, log)
            && is_quorum(&log.config, follows)
    }
}
