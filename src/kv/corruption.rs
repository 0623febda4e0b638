//! Comparison of the members' data (etcd: `corrupt.go`). A check is an entry in the log: every
//! member hashes its store as of that entry, and writes the hash to the log.
//!
//! With this design no member contacts another, and all hash the same state, even if a compaction
//! happens meanwhile. All members reach the same verdict: a member whose hash differs from the
//! majority's gets the `CORRUPT` alarm. If all have reported and there is no majority, the alarm
//! names no member.
//!
//! The hash itself is computed by a [`HashScan`](super::HashScan), which the
//! [`Machine`](super::Machine) begins.

use std::collections::BTreeMap;

use super::alarm::Alarms;
use super::types::{Alarm, AlarmKind, HashCheckRequest, HashReportRequest};

/// The maximum number of members in one hash check.
pub(super) const CHECKED_MEMBERS_MAX: usize = 128;

/// A hash check in progress, and the hashes reported so far.
#[derive(Debug)]
pub(super) struct HashCheck {
    /// The log index of the command that started the hash check.
    pub(super) id: u64,
    /// The members that have to report.
    pub(super) members: Vec<u64>,
    /// The hash that each member has reported.
    pub(super) reports: BTreeMap<u64, u32>,
}

impl HashCheck {
    /// Starts a hash check for `request`, which is at log index `index`.
    pub(super) fn new(request: &HashCheckRequest, index: u64) -> Self {
        let mut members = request.members.clone();
        members.sort_unstable();
        members.dedup();
        members.truncate(CHECKED_MEMBERS_MAX);
        Self { id: index, members, reports: BTreeMap::new() }
    }

    /// Adds the report of a member, and raises the alarms that follow from it. Ignores reports for
    /// another check, reports of members that do not take part, and second reports.
    pub(super) fn report(&mut self, request: HashReportRequest, alarms: &mut Alarms) {
        if self.id != request.check || !self.members.contains(&request.member) {
            return;
        }
        self.reports.entry(request.member).or_insert(request.hash);
        for member in self.diverged() {
            // The insertion fails if `ALARMS_MAX` alarms are active. `handlers::corruption` covers
            // that case.
            alarms.insert(Alarm { member, kind: AlarmKind::Corrupt }, true);
        }
    }

    /// The hash that a majority has reported.
    pub(super) fn agreed(&self) -> Option<u32> {
        let mut votes: BTreeMap<u32, usize> = BTreeMap::new();
        for hash in self.reports.values() {
            *votes.entry(*hash).or_insert(0) += 1;
        }
        let quorum = self.members.len() / 2 + 1;
        votes.into_iter().find(|(_, count)| *count >= quorum).map(|(hash, _)| hash)
    }

    /// Whether all members have reported, and no hash has a majority.
    pub(super) fn has_no_majority(&self) -> bool {
        self.reports.len() == self.members.len() && self.agreed().is_none()
    }

    /// The members whose hash differs from the majority's. Returns `[0]` (unknown member) if all
    /// have reported and there is no majority.
    fn diverged(&self) -> Vec<u64> {
        match self.agreed() {
            Some(agreed) => {
                let diverged = self.reports.iter().filter(|(_, hash)| **hash != agreed);
                diverged.map(|(member, _)| *member).collect()
            }
            None if self.has_no_majority() => vec![0],
            None => Vec::new(),
        }
    }
}
