//! Relates a cluster to the backup with which it began, and tells whether `RAFT_RESTORE` names that
//! backup.

use crate::storage::Ancestry;
use crate::testpoints::mutate;

use super::Survey;
use super::report::{LogView, Report};

/// The multiplier for hash mixing. It is odd, so different inputs give different products.
const MIXER: u64 = 0x9e37_79b9_7f4a_7c15;

/// A hash that identifies the state after a restore of the file with this `hash`, at a revision
/// that is `bump` higher than the file's.
pub(crate) fn backup_fingerprint(hash: u64, bump: u64) -> u64 {
    hash ^ bump.wrapping_mul(MIXER)
}

/// The id of a cluster of this `family` that is restored from the backup with this `fingerprint`.
pub(crate) fn restored_cluster_id(family: u64, fingerprint: u64) -> u64 {
    // Mix the inputs so that the result depends on all bits of both.
    let mixed = family ^ fingerprint.rotate_left(32);
    let mixed = (mixed ^ (mixed >> 32)).wrapping_mul(MIXER);
    (mixed ^ (mixed >> 29)).max(1)
}

/// The backup that `RAFT_RESTORE` names.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NamedBackup {
    /// The hash of the file. `None` if the file cannot be read, or if the variable names an archive
    /// that this start has not replayed.
    pub hash: Option<u64>,
    /// The number in `RAFT_RESTORE_BUMP_REVISION`, or zero.
    pub bump: u64,
}

/// Whether the cluster began with the backup that `RAFT_RESTORE` names.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RestoreOutcome {
    Restored,
    Ignored,
    Unknown,
}

impl NamedBackup {
    /// Whether the cluster with this id, family and ancestry began with this backup.
    fn outcome(self, cluster_id: u64, family: Option<u64>, ancestry: &Ancestry) -> RestoreOutcome {
        let first_id = ancestry.forces.first().map_or(cluster_id, |force| force.left);
        if family == Some(first_id) {
            return RestoreOutcome::Ignored;
        }
        mutate!(SecondRestoreUnreported => return RestoreOutcome::Restored);
        let is_restored = match (self.hash, ancestry.restore, family) {
            (Some(hash), Some(point), _) => point.hash == hash,
            (Some(hash), None, Some(family)) => [0, self.bump].into_iter().any(|bump| {
                restored_cluster_id(family, backup_fingerprint(hash, bump)) == first_id
            }),
            (None, ..) | (_, None, None) => return RestoreOutcome::Unknown,
        };
        if is_restored { RestoreOutcome::Restored } else { RestoreOutcome::Ignored }
    }

    /// Whether the cluster that has sent `report` began with this backup.
    pub(crate) fn outcome_in(self, report: &Report) -> RestoreOutcome {
        self.outcome(report.cluster_id, report.family, &report.ancestry)
    }
}

impl Survey {
    /// `None` without `RAFT_RESTORE`, and until the member has its cluster's data and lineage.
    pub fn restore_outcome(&self, log: &LogView) -> Option<RestoreOutcome> {
        let backup = self.settings.backup.filter(|_| log.has_history())?;
        let lineage = &self.settings.lineage;
        Some(backup.outcome(self.settings.cluster_id, lineage.family, &lineage.ancestry))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Restored directories store the cluster id, so the expected values must never change.
    #[test]
    fn id_of_a_restored_cluster_does_not_change_between_releases() {
        assert_eq!(restored_cluster_id(7, 5), 0xb8e3_5fde_398e_06f5);
        assert_eq!(restored_cluster_id(0, 0), 1, "zero stands for no cluster");
    }
}
