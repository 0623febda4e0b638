//! Copies the lineage of a history between its members, and keeps an empty member from receiving
//! data before it has stored that lineage.
//!
//! Example: member 4 joins a cluster that member 1 has forced, gets the data, and crashes. Without
//! the cluster's founding time on disk, member 4 would look unrelated to an old copy of member 1's
//! volume. That copy could then force a second cluster.

use std::cmp::Ordering;

use crate::storage::{self, Ancestry, Disk};
use crate::testpoints::mutate;

use super::Survey;
use super::report::{LogView, Report};

/// What relates a history to other histories. Members of the history copy the lineage from each
/// other, and store it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Lineage {
    /// See [`Report::founded_ms`].
    pub founded_ms: u64,
    /// See [`Report::family`].
    pub family: Option<u64>,
    /// See [`Report::ancestry`].
    pub ancestry: Ancestry,
}

impl Lineage {
    /// Stores the lineage of the cluster `cluster_id`, durably.
    pub fn write<D: Disk>(&self, disk: &D, cluster_id: u64) -> Result<(), storage::Error> {
        self.ancestry.write(disk, cluster_id)?;
        storage::FOUNDED.write(disk, self.founded_ms)?;
        storage::FAMILY.write(disk, self.family.unwrap_or_default())
    }
}

/// Where a founding time comes from, from the least to the most reliable source.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum LineageSource {
    OwnClock,
    EmptyMember,
    MemberWithData,
}

impl LineageSource {
    fn of(report: &Report) -> Self {
        if report.has_history() { Self::MemberWithData } else { Self::EmptyMember }
    }
}

impl Survey {
    /// The lineage, if it differs from the one on disk. The caller must store it, and then call
    /// [`on_lineage_stored`](Self::on_lineage_stored).
    pub fn unstored_lineage(&self) -> Option<&Lineage> {
        Some(&self.settings.lineage).filter(|lineage| **lineage != self.stored_lineage)
    }

    /// Records that `lineage` is on disk.
    pub fn on_lineage_stored(&mut self, lineage: Lineage) {
        self.stored_lineage = lineage;
    }

    /// Whether this member is empty, and has yet to learn or to store its cluster's lineage.
    pub(super) fn awaits_lineage(&self, log: &LogView) -> bool {
        mutate!(DataBeforeLineage => return false);
        let is_joining = log.config.voters.is_empty();
        let is_sole_voter = log.config.voters.len() == 1;
        let required = if is_joining || self.cluster_exists {
            LineageSource::MemberWithData
        } else if is_sole_voter || self.settings.forms_at_once {
            return false;
        } else {
            LineageSource::EmptyMember
        };
        !log.has_history() && (self.lineage_source < required || self.unstored_lineage().is_some())
    }

    /// Learns the founding time and the cluster family from a sender with the same history.
    pub(super) fn learn_founding_time_and_family(&mut self, own: &Report, sender: &Report) {
        // An empty member need not know the sender's directory. The sender may have been rebuilt
        // since they first met, and only the log would tell the empty member so.
        let have_met = sender.knows(own) && (own.knows(sender) || !own.has_history());
        if !have_met {
            return;
        }
        let held = self.lineage_source.max(LineageSource::of(own));
        let offered = LineageSource::of(sender);
        let lineage = &mut self.settings.lineage;
        // The more reliable source wins, so that a new member's clock cannot change the founding
        // time of an existing cluster. Between equal sources, the earlier time wins.
        lineage.founded_ms = match offered.cmp(&held) {
            Ordering::Greater => sender.founded_ms,
            Ordering::Equal => own.founded_ms.min(sender.founded_ms),
            Ordering::Less => own.founded_ms,
        };
        self.lineage_source = held.max(offered);
        mutate!(FamilyNotLearned if !own.is_initial_member => return);
        lineage.family = own.family.or(sender.family);
    }

    /// Adopts a peer's ancestry (the cluster's record of restores and forced recoveries) if it is
    /// more complete than this member's copy.
    pub(super) fn learn_ancestry(&mut self, reported: &Ancestry) {
        mutate!(ForceNotReplicated => return);
        let own = &mut self.settings.lineage.ancestry;
        own.restore = own.restore.or(reported.restore);
        let detail = |ancestry: &Ancestry| {
            (ancestry.forces.len(), ancestry.forces.last().map(|last| last.at_ms))
        };
        if detail(reported) > detail(own) {
            own.forces.clone_from(&reported.forces);
        }
    }
}
