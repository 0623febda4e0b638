//! Decides whether a member may take part with the data directory that it has. At any start, a
//! directory may be empty, old or a copy. None of these may split the cluster, and a member of an
//! unrelated cluster must not be able to stop it (ADR 28). This module does no I/O and reads no
//! clock.
//!
//! A member *surveys* every address that it knows: both sides send a [`Report`] of their directory.
//! The member takes no part in Raft until the first round is over or times out. It keeps surveying
//! afterwards, because a member with a conflicting history can appear at any time. [`Survey`]
//! applies the rules below to the reports, and derives the member's [`Participation`] and possibly
//! a [`Verdict`] that stops it:
//!
//! | file | rule |
//! |---|---|
//! | `meeting` | whose report counts: a member with data heeds only the answers to its own calls |
//! | `relation` | what the sender of a report is to this member |
//! | `response` | who stops, for each relation. Read these three files first |
//! | `evidence` | carries a response out |
//! | `compare` | of two histories with one cluster id, the older wins |
//! | `succession` | a force or restore that is repeated by accident loses to the first |
//! | `same_history` | what a member learns from a peer |
//! | `clones` | of two processes with one directory, the one at the member's address wins |
//! | `rivals` | a second serving cluster that may get the same clients is reported |
//! | `applicants` | only the process at a member's address takes that member's place |
//! | `backup` | a `RAFT_RESTORE` with which the cluster did not begin is reported |
//! | `bootstrap` | when empty members form a cluster |
//! | `lineage` | a member stores its cluster's lineage before it receives data |
//! | `participation` | when the member takes part, and votes |
//! | `peers` | members that start together elect the member with the newest log |
//! | `schedule` | when each address is surveyed |
//! | `old_directories` | what the directories of earlier releases do not record |

mod applicants;
mod backup;
mod bootstrap;
mod clones;
mod compare;
mod evidence;
mod lineage;
mod meeting;
mod old_directories;
mod participation;
mod peers;
mod relation;
mod report;
mod response;
mod rivals;
mod same_history;
mod schedule;
mod succession;
#[cfg(test)]
mod tests;
mod types;

use std::collections::{BTreeMap, BTreeSet};

use crate::raft::{EntryId, NodeId};
use crate::storage::Fence;
use crate::testpoints::mutate;

use clones::Clones;
use evidence::Suspicion;
use lineage::LineageSource;
use peers::Peers;
use rivals::Rivals;
use schedule::Schedule;

pub(crate) use crate::storage::{Ancestry, Force, RestorePoint};
pub use applicants::{Applicants, Application, Occupant};
pub(crate) use backup::NamedBackup;
pub use backup::RestoreOutcome;
pub(crate) use backup::{backup_fingerprint, restored_cluster_id};
pub use bootstrap::Formation;
pub(crate) use lineage::Lineage;
pub(crate) use report::FIRST_INDEX;
pub(crate) use report::{Answers, Probe};
pub use report::{LogView, Report};
pub use schedule::Due;
pub use types::{Finding, Local, Participation, ReportSource, Settings, Stall, Verdict};

/// The time between two surveys of an address that answers.
pub const SURVEY_INTERVAL_MS: u64 = 500;
/// The time between two surveys of an address that does not answer.
pub(crate) const SURVEY_RETRY_MS: u64 = 250;
/// The time between two surveys of a peer while nothing changes.
const SLOW_INTERVAL_MS: u64 = 5000;
/// How long a member waits for incoming surveys before it forms a cluster, or holds an election
/// after all members were stopped. Every peer that knows its address surveys it within this time.
const LISTEN_MS: u64 = SURVEY_INTERVAL_MS + SURVEY_RETRY_MS;
/// The time within which every running and reachable member sends at least one survey report.
pub(crate) const SETTLE_MS: u64 = 4 * SURVEY_INTERVAL_MS;

/// The survey results of this process.
#[derive(Debug)]
pub struct Survey {
    settings: Settings,
    /// The addresses that have yet to send a readable report, or to fail.
    pending: BTreeSet<String>,
    /// The initial members that answered without data.
    empty: BTreeSet<NodeId>,
    /// Whether any member of this cluster has reported data.
    cluster_exists: bool,
    /// The most reliable source of the founding time that this process has used.
    lineage_source: LineageSource,
    stored_lineage: Lineage,
    peers: Peers,
    clones: Clones,
    rivals: Rivals,
    claimants: Rivals,
    schedule: Schedule,
    /// When this member last had a leader.
    led_ms: Option<u64>,
    /// When another cluster was last seen to list this member's address, or to answer at a peer's
    /// address.
    displaced_ms: Option<u64>,
    /// The address of a serving cluster that does not expect this member ([`Stall::LeftOut`]).
    left_out_at: Option<String>,
    rollback: Option<Rollback>,
    /// By the id of the suspected cluster, because each cluster must be watched for the whole wait.
    suspicions: BTreeMap<u64, Suspicion>,
    /// The founding time of the history that has superseded this member's history.
    superseded_by: Option<u64>,
    verdict: Option<Verdict>,
}

/// Evidence that this directory was rolled back: it lacks entries that the member acknowledged.
#[derive(Debug)]
struct Rollback {
    fence: Fence,
    /// The last committed entry of the peer that revealed the rollback. All entries that this
    /// member lost are at or before this entry.
    committed: EntryId,
    /// When a peer confirmed that this process answers at the member's address. The rebuild waits
    /// for this confirmation: a clone also looks rolled back, and must not replace the original.
    confirmed_ms: Option<u64>,
}

impl Survey {
    /// The state before the first survey.
    pub fn new(settings: Settings, log: &LogView) -> Self {
        let mut survey = Self {
            pending: BTreeSet::new(),
            empty: BTreeSet::from([settings.id]),
            cluster_exists: false,
            lineage_source: LineageSource::OwnClock,
            stored_lineage: settings.lineage.clone(),
            peers: Peers::default(),
            clones: Clones::default(),
            rivals: Rivals::default(),
            claimants: Rivals::default(),
            schedule: Schedule::default(),
            led_ms: None,
            displaced_ms: None,
            left_out_at: None,
            rollback: None,
            suspicions: BTreeMap::new(),
            superseded_by: None,
            verdict: None,
            settings,
        };
        survey.pending = survey.addresses(log);
        survey
    }

    /// The addresses to survey. They include this member's own, so that a clone finds the original.
    pub fn addresses(&self, log: &LogView) -> BTreeSet<String> {
        let known = log.peers.values().chain(self.own_addresses(log));
        let mut addresses: BTreeSet<String> = known.cloned().collect();
        mutate!(ConfiguredUnasked => return addresses);
        addresses.extend(self.settings.configured.iter().cloned());
        addresses
    }

    /// This member's addresses: the one in the log, if any, and the advertised one.
    fn own_addresses<'a>(&'a self, log: &'a LogView) -> impl Iterator<Item = &'a String> {
        let logged = log.committed_config.addresses.get(&self.settings.id);
        logged.into_iter().chain([&self.settings.address])
    }

    /// The addresses of other serving clusters that this cluster's clients may reach by mistake.
    pub fn rivals(&self) -> Vec<String> {
        self.rivals.addresses()
    }

    /// Where the processes run that have another history, and are no witnesses: they would stop
    /// this member, or they advertise an address at which they do not answer.
    pub fn claimants(&self) -> Vec<String> {
        self.claimants.addresses()
    }

    /// Whether the member is known to lack entries that it acknowledged.
    pub(crate) fn is_rolled_back(&self) -> bool {
        self.rollback.as_ref().is_some_and(|rollback| rollback.confirmed_ms.is_some())
    }

    /// Why the member exits, once that is decided.
    pub fn verdict(&self) -> Option<&Verdict> {
        self.verdict.as_ref()
    }

    /// Records that `address` did not answer a survey.
    pub fn on_silence(&mut self, address: &str) {
        self.schedule.on_outcome(address, None);
        self.rivals.forget(address);
        self.forget_answer(address);
    }

    fn forget_answer(&mut self, address: &str) {
        self.pending.remove(address);
        self.left_out_at.take_if(|at| at == address);
        self.peers.forget(address);
    }

    /// Records that a process answers at `address`, but with no readable report. That process may
    /// have data, so an empty member forms no cluster meanwhile.
    pub(crate) fn on_unreadable(&mut self, address: &str) {
        self.on_silence(address);
        self.pending.insert(address.to_owned());
    }

    /// Records that the connection which this member dials to `peer` has opened or closed.
    pub fn on_connection(&mut self, peer: NodeId, is_open: bool) {
        self.schedule.on_connection(peer, is_open);
    }

    /// Updates the verdict and the survey schedule from the member's own state and the time.
    pub fn check(&mut self, local: &Local) {
        let Local { now_ms, log, .. } = local;
        self.peers.retain(log, *now_ms);
        self.rivals.expire(*now_ms);
        self.claimants.expire(*now_ms);
        if log.has_leader {
            self.led_ms = Some(*now_ms);
        }
        self.conclude(local);
        self.update_schedule(local);
    }

    /// The report with which this member surveys `address`.
    pub fn request(&self, local: &Local, address: &str) -> Report {
        let own = self.own_addresses(&local.log).map(|own| (&self.settings.id, own));
        let listed = local.log.peers.iter().chain(own).filter(|(_, known)| *known == address);
        Report { targets: listed.map(|(id, _)| *id).collect(), ..self.report(local) }
    }

    /// The report with which this member answers a survey.
    pub fn report(&self, local: &Local) -> Report {
        let (settings, log) = (&self.settings, &local.log);
        // Report the committed configuration: an uncommitted one may name a directory that never
        // starts.
        let config = &log.committed_config;
        let known = |id: NodeId| {
            let directory = config.directories.get(&id).or(local.met.get(&id))?;
            Some((id, directory.digest()))
        };
        let ids = config.members().into_iter().chain(config.removed.iter().copied());
        let ids = ids.chain(log.peers.keys().copied()).filter(|id| *id != settings.id);
        let has_run = |id: &NodeId| config.published(*id).is_some();
        let mut members = log.members.clone();
        members.extend(self.own_addresses(log).next().map(|own| (settings.id, own.clone())));
        Report {
            id: settings.id,
            address: settings.address.clone(),
            cluster_id: settings.cluster_id,
            targets: BTreeSet::new(),
            family: settings.lineage.family,
            is_initial_member: settings.is_initial_member,
            ancestry: settings.lineage.ancestry.clone(),
            names_backup: settings.backup.is_some(),
            revision: local.revision,
            voters: log.config.voters.clone(),
            reached: self.peers.ids(),
            directory: settings.directory.digest(),
            process: settings.process,
            founded_ms: settings.lineage.founded_ms,
            superseded_by: self.superseded_by,
            is_rolled_back: self.is_rolled_back(),
            is_unused: local.is_unused(),
            leads: log.leads,
            has_leader: log.has_leader && log.is_counted,
            is_starting: self.led_ms.is_none(),
            last: log.last,
            committed: log.committed,
            probe: log.probe,
            members,
            directories: ids.filter_map(known).collect(),
            started: config.attributes.keys().copied().filter(has_run).collect(),
            removed: config.removed.clone(),
            acknowledged: log.acknowledged.clone(),
            answers: self.clones.answers().clone(),
        }
    }
}
