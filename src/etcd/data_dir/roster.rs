//! Finds the members of a directory where its release of etcd finds them (ADR 34). No I/O.
//!
//! Up to 3.5, etcd starts from the v2 store of the snapshot and applies the log after it. Its
//! database is no source: it can lack promotions and updates, and keep removed members and those
//! of a restored backup. From 3.6 on, etcd lists the members of the database. Raft takes its roles
//! from the snapshot and the log up to 3.6, and from that list in 3.7.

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
    /// The voters, before and after the changes that may be uncommitted.
    pub(super) voters: Vec<Member>,
    /// Whether the owner of the log votes both before and after those changes.
    pub(super) is_candidate: bool,
}

impl Roster {
    /// Errors name `folder`, which has the database and the snapshot.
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
        // A database that 3.6 took over from 3.5 can still lack a promotion.
        snapshot.ids.voters.iter().for_each(|id| membership.promote(*id));
        // A restore writes the names to the log only.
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
            return Err(damaged("a member of the snapshot has no record"));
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

/// Whom Raft counts as learners, as far as the database has applied the log. The database's own
/// record of that can be left from the cluster of a restored backup, so the log must agree.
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
