//! Decides to what extent a member takes part in Raft, given its peers' survey reports.

use crate::raft::{EntryId, NodeId, is_quorum};
use crate::testpoints::mutate;

use super::bootstrap::Formation;
use super::report::LogView;
use super::types::{Local, Participation, Settings, Stall};
use super::{Rollback, SETTLE_MS, Survey};

/// How long a starting member waits for silent addresses in its first round of surveys. Only a
/// member that would form a new cluster waits longer.
const FIRST_ROUND_MS_MAX: u64 = 500;

impl Survey {
    /// The extent to which the member may take part in Raft.
    pub fn participation(&self, local: &Local) -> Participation {
        match self.participation_with_lineage(local) {
            inactive @ (Participation::Waiting | Participation::Stopped) => inactive,
            _ if self.awaits_lineage(&local.log) => {
                Participation::AwaitingLineage { may_vote: !self.cluster_exists }
            }
            active => active,
        }
    }

    /// The extent to which the member may take part in Raft once its lineage is on disk.
    fn participation_with_lineage(&self, local: &Local) -> Participation {
        let Local { now_ms, log, .. } = local;
        let has_asked = self.pending.is_empty();
        mutate!(FirstRoundSkipped => let has_asked = true);
        if self.verdict.is_some() {
            Participation::Stopped
        } else if !(has_asked || *now_ms >= FIRST_ROUND_MS_MAX) || !self.suspicions.is_empty() {
            // Take no part until the first round of surveys has ended. Also wait while it is
            // unclear whether another cluster has replaced this one.
            Participation::Waiting
        } else if let Some(Rollback { confirmed_ms, .. }) = self.rollback {
            // A member whose disk was rolled back waits for a rebuild, because it has also
            // forgotten its votes and request numbers. It replicates only if there is no quorum
            // without it. Example: member 2 is rolled back while member 3 is down. Member 2
            // replicates so that member 1 can serve.
            let is_settled = confirmed_ms.is_some_and(|since| now_ms - since >= SETTLE_MS);
            let is_needed = is_settled && self.peers.need(self.settings.id, log);
            if is_needed { Participation::Replicating } else { Participation::Waiting }
        } else if self.is_displaced(log) {
            Participation::Replicating
        } else if log.has_history() && log.config.learners.contains(&self.settings.id) {
            // As an exception, a learner campaigns if the voters have just started and lack its
            // entries. Example: members 1 to 3 restart from volume snapshots, and only learner 4
            // has the latest writes.
            let is_awaited = !log.has_leader && self.peers.have_starting_voter(log);
            let is_replica = log.config.is_replica(self.settings.id);
            let end = if is_replica { log.committed } else { log.last };
            let campaigns = is_awaited && self.peers.are_behind(log, end);
            if campaigns { Participation::Campaigning } else { Participation::Full }
        } else if !log.has_history() && self.settings.initial.is_empty() && self.is_sole_voter(log)
        {
            // A joining member forms no cluster, although its directory began as a cluster of one.
            // Example: member 4 first starts without `RAFT_JOIN`, and gets the variable later.
            Participation::Waiting
        } else if log.has_history() || self.settings.initial.is_empty() {
            // A member that has just started campaigns at once if it has the newest log.
            let is_newest = self.led_ms.is_none() && self.peers.are_behind(log, log.last);
            self.full(log, is_newest)
        } else if self.cluster_exists {
            // An empty initial member waits for the data of the existing cluster.
            Participation::Following
        } else if has_asked && self.may_form(*now_ms) {
            // No member has reported data, so the initial members form a new cluster.
            let Settings { id, initial, forms_at_once, .. } = &self.settings;
            self.full(log, *forms_at_once && initial.first() == Some(id))
        } else {
            Participation::Waiting
        }
    }

    /// Why the member does not serve at the moment.
    pub fn stall(&self, Local { log, .. }: &Local) -> Option<Stall> {
        let is_silent = |id: &&NodeId| **id != self.settings.id && self.peers.get(**id).is_none();
        let name = |id| log.peers.get(id).cloned().unwrap_or_else(|| format!("member {id}"));
        let silent: Vec<_> = log.config.voters.iter().filter(is_silent).map(name).collect();
        let has_data = log.has_history();
        let own = self.settings.id;
        let is_stuck = self.is_rolled_back()
            && !is_quorum(&log.config, |voter| self.peers.get(voter).is_some());
        let are_lost = |Rollback { committed, .. }: &Rollback| {
            log.last < *committed && self.peers.are_behind(log, *committed)
        };
        Some(match (&self.left_out_at, self.settings.formation) {
            _ if log.has_leader && is_stuck => Stall::RolledBack {
                own,
                silent: log.config.voters.iter().filter(is_silent).copied().collect(),
            },
            _ if log.has_leader || self.verdict.is_some() => return None,
            (Some(address), _) => Stall::LeftOut(address.clone()),
            _ if self.is_displaced(log) => Stall::Displaced,
            _ if self.rollback.as_ref().is_some_and(are_lost) => Stall::LostEntries,
            _ if has_data || self.cluster_exists => Stall::NoLeader { silent, has_data },
            (_, Formation::Never) => Stall::NoData,
            _ if silent.is_empty() => return None,
            _ => Stall::InitialMembers(silent),
        })
    }

    fn is_sole_voter(&self, log: &LogView) -> bool {
        let id = self.settings.id;
        log.config.is_voter(id) && is_quorum(&log.config, |voter| voter == id)
    }

    fn full(&self, log: &LogView, campaigns: bool) -> Participation {
        if self.is_sole_voter(log) || (campaigns && log.config.is_voter(self.settings.id)) {
            Participation::Campaigning
        } else {
            Participation::Full
        }
    }

    /// Whether this member has no leader, and a different cluster uses the addresses of this one.
    /// That cluster's clients may then reach this member, and must not read its data.
    ///
    /// Example: members 1 and 2 are reinstalled with a new token, and old member 3 keeps running.
    fn is_displaced(&self, log: &LogView) -> bool {
        mutate!(DisplacedServes => return false);
        let is_lasting = |at_ms| self.led_ms.is_none_or(|led_ms| at_ms > led_ms + SETTLE_MS);
        log.has_history() && self.displaced_ms.is_some_and(is_lasting)
    }

    /// The members that the log does not name, and that this member accepts as candidates.
    pub fn newcomers(&self, local: &Local) -> Vec<NodeId> {
        self.peers.newcomers(&local.log)
    }

    /// The vote floor: the member votes for a candidate, itself included, only if the candidate's
    /// log is at least as up to date as this entry.
    ///
    /// Example: members 1 and 2 committed entry 100, and member 2 finds that it was rolled back to
    /// entry 80. It must not elect member 3, whose log ends at entry 90.
    pub fn floor(&self, local: &Local) -> EntryId {
        let Local { now_ms, log, .. } = local;
        let lost = self.rollback.as_ref().map_or_default(|rollback| rollback.committed);
        mutate!(RolledBackVotes => let lost = EntryId::default());
        if self.led_ms.is_some() || !log.has_history() {
            return lost;
        }
        let is_assembling = !self.settings.forms_at_once && self.peers.is_assembling(log, *now_ms);
        lost.max(self.peers.floor(log, *now_ms, is_assembling))
    }
}
