//! Determines the members of a data directory, by the rules of the etcd release that wrote it (ADR
//! 34). No I/O.
//!
//! - Up to 3.5, etcd starts from the v2 store of the snapshot and applies the log after it. The
//!   member list in the database is unreliable: it can lack promotions and updates, and can still
//!   contain removed members or the members of a restored backup.
//! - 3.6 uses the member list in the database, but takes Raft's voters and learners from the
//!   snapshot and the log.
//! - 3.7 takes the voters and learners from the database's member list too.

use std::collections::BTreeSet;
use std::path::Path;

use super::Error;
use super::database::Summary;
use super::log::Log;
use super::members::{Evidence, LearnerLimit, Member, Membership};
use super::messages::{ConfChange, Payload};
use super::snapshot::Snapshot;

/// The members at the end of a log.
#[derive(Debug)]
pub(super) struct Roster {
    pub(super) members: Vec<Member>,
    /// All members that are voters either at the commit index or at the end of the log.
    pub(super) voters: Vec<Member>,
    /// Whether the log's owner is a voter both at the commit index and at the end of the log.
    pub(super) is_candidate: bool,
}

impl Roster {
    /// Determines the members at the end of `log`. `folder` is the directory of the database and
    /// the snapshot, and is used only in error messages.
    pub(super) fn of(
        database: &Summary,
        snapshot: &Snapshot,
        log: &Log,
        folder: &Path,
    ) -> Result<Self, Error> {
        let damaged = |what| Error::Damaged { path: folder.to_owned(), what };
        let (mut membership, entries, limit) = if let Some(membership) = &database.membership {
            let mut membership = membership.clone();
            if !database.list_decides_roles {
                for id in learners_in_raft(database, snapshot, log) {
                    membership.keep_learner(id);
                }
            }
            (membership, log.unapplied(), LearnerLimit::Configured)
        } else {
            let membership = snapshot.membership();
            let mut membership =
                membership.ok_or_else(|| damaged("the snapshot lists no members"))?;
            snapshot.ids.learners.iter().for_each(|id| membership.keep_learner(*id));
            (membership, log.after_snapshot(), LearnerLimit::One)
        };
        // Promote the snapshot's voters: a database upgraded from 3.5 to 3.6 can lack a promotion.
        snapshot.ids.voters.iter().for_each(|id| membership.promote(*id));
        // Take missing member names from the log. etcd's restore from a backup writes the names
        // nowhere else.
        log.earlier_changes.iter().for_each(|entry| membership.take_first_name(entry));

        let mut committed = None;
        for entry in entries {
            if entry.index > log.committed() {
                committed.get_or_insert_with(|| membership.voters());
            }
            let uncertain = |why| Error::Uncertain { index: entry.index, why };
            let evidence = match &database.roles {
                None => Evidence::OldRelease,
                Some(roles) if entry.index <= database.applied => Evidence::Applied(roles),
                Some(_) => Evidence::Unapplied,
            };
            membership.apply(entry, limit, evidence).map_err(uncertain)?;
        }
        if !snapshot.ids.voters.iter().chain(&snapshot.ids.learners).all(|id| membership.knows(*id))
        {
            return Err(damaged("a member in the snapshot is missing from the member list"));
        }
        let committed = committed.unwrap_or_else(|| membership.voters());
        Ok(Self::new(log.owner.member_id, committed, membership))
    }

    fn new(owner: u64, mut voters: Vec<Member>, membership: Membership) -> Self {
        let latest = membership.voters();
        let has = |voters: &[Member], id| voters.iter().any(|voter| voter.id == id);
        let is_candidate = has(&voters, owner) && has(&latest, owner);
        voters.retain(|voter| !has(&latest, voter.id));
        voters.extend(latest);
        Self { members: membership.members.into_values().collect(), voters, is_candidate }
    }
}

/// The ids of Raft's learners as of the applied index. The database's list of learners can be left
/// over from a restored backup. So a listed learner counts only if the snapshot or the log confirms
/// it.
fn learners_in_raft(database: &Summary, snapshot: &Snapshot, log: &Log) -> BTreeSet<u64> {
    let mut added: BTreeSet<u64> = snapshot.ids.learners.iter().copied().collect();
    for entry in log.after_snapshot().iter().filter(|entry| entry.is_change()) {
        if let Some(Payload::Change(change)) = entry.payload()
            && change.kind == ConfChange::ADD_LEARNER
        {
            added.insert(change.member_id);
        }
    }
    let recorded = database.roles.as_ref().map_or(&[][..], |roles| &roles.learners);
    added.retain(|id| recorded.contains(id));
    added
}
