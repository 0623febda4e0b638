//! How far a member takes part in Raft, given what its surveys have shown.

use crate::raft::{EntryId, NodeId, is_quorum};
use crate::testpoints::mutate;

use super::bootstrap::Formation;
use super::report::LogView;
use super::types::{Local, Participation, Settings, Stall};
use super::{Rollback, SETTLE_MS, Survey};

/// How long a member that forms no cluster waits for addresses that are silent.
const FIRST_ROUND_MS_MAX: u64 = 500;

impl Survey {
    /// How far the member may take part.
    pub fn participation(&self, local: &Local) -> Participation {
        let Local { now_ms, log, .. } = local;
        let has_asked = self.pending.is_empty();
        mutate!(FirstRoundSkipped => let has_asked = true);
        if self.verdict.is_some() {
            Participation::Stopped
        } else if !(has_asked || *now_ms >= FIRST_ROUND_MS_MAX) || self.forced.is_some() {
            Participation::Waiting
        } else if let Some(Rollback { confirmed_ms, .. }) = self.rollback {
            // It has lost its votes and request numbers too, so a rebuild is the better repair.
            let is_settled = confirmed_ms.is_some_and(|since| now_ms - since >= SETTLE_MS);
            let is_needed = is_settled && self.peers.need(self.settings.id, log);
            if is_needed { Participation::Replicating } else { Participation::Waiting }
        } else if self.is_displaced(log) {
            Participation::Replicating
        } else if log.has_history() && log.config.learners.contains(&self.settings.id) {
            let is_awaited = !log.has_leader && self.peers.have_starting_voter(log);
            let is_replica = log.config.is_replica(self.settings.id);
            let end = if is_replica { log.committed } else { log.last };
            let campaigns = is_awaited && self.peers.are_behind(log, end);
            if campaigns { Participation::Campaigning } else { Participation::Full }
        } else if log.has_history() || self.settings.initial.is_empty() {
            let is_newest = self.led_ms.is_none() && self.peers.are_behind(log, log.last);
            self.full(log, is_newest)
        } else if self.cluster_exists {
            Participation::Following
        } else if has_asked && self.may_form(*now_ms) {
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

    fn full(&self, log: &LogView, campaigns: bool) -> Participation {
        let id = self.settings.id;
        let is_sole_voter = is_quorum(&log.config, |voter| voter == id);
        if log.config.is_voter(id) && (campaigns || is_sole_voter) {
            Participation::Campaigning
        } else {
            Participation::Full
        }
    }

    /// Whether its cluster is without a leader, while another one has taken its place. Clients of
    /// the other cluster may reach this member, and must not read its data.
    fn is_displaced(&self, log: &LogView) -> bool {
        mutate!(DisplacedServes => return false);
        let is_lasting = |at_ms| self.led_ms.is_none_or(|led_ms| at_ms > led_ms + SETTLE_MS);
        log.has_history() && self.displaced_ms.is_some_and(is_lasting)
    }

    /// The members that the log does not name, and that this member accepts as candidates.
    pub fn newcomers(&self, local: &Local) -> Vec<NodeId> {
        self.peers.newcomers(&local.log)
    }

    /// The oldest log for which the member votes, its own included.
    pub fn floor(&self, local: &Local) -> EntryId {
        let Local { now_ms, log, .. } = local;
        let lost = self.rollback.as_ref().map(|rollback| rollback.committed).unwrap_or_default();
        mutate!(RolledBackVotes => let lost = EntryId::default());
        if self.led_ms.is_some() || !log.has_history() {
            return lost;
        }
        let is_assembling = !self.settings.forms_at_once && self.peers.is_assembling(log, *now_ms);
        lost.max(self.peers.floor(log, *now_ms, is_assembling))
    }
}
