//! Decides how a member starts, and whether it may go on: a data directory may be empty, old or a
//! copy at any start, and none of these may split the cluster (ADR 28). No I/O, no clock.
//!
//! 1. `route` says from the directory alone whether the member opens it, or asks a cluster first.
//! 2. The running member *surveys* every address that it knows: both sides send a [`Report`] of
//!    their directory. It takes no part in Raft before the first round is over, and goes on
//!    surveying, because histories can meet at any time.
//! 3. `compare` evaluates each pair of reports. [`Survey`] collects the results, and derives the
//!    member's [`Participation`] and possibly a [`Verdict`] that stops it.

mod compare;
mod rejections;
mod report;
mod route;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use crate::raft::peer_claim::PeerRejection;
use crate::raft::{DirectoryId, NodeId, is_quorum};
use crate::storage::{Fence, FenceReason};
use crate::testpoints::mutate;

use compare::Relation;
use rejections::Rejections;

pub(crate) use report::FIRST_INDEX;
pub use report::{Answers, LogView, Probe, Report};
pub use route::{Directory, Route, route};

/// The time between two surveys of an address that answers.
pub const SURVEY_INTERVAL_MS: u64 = 500;
/// The time between two surveys of an address that does not answer.
pub const SURVEY_RETRY_MS: u64 = 250;
/// How long an empty initial member listens before it forms a cluster. The members of an existing
/// cluster survey it within this time, even if it knows none of them.
const LISTEN_MS: u64 = SURVEY_INTERVAL_MS + SURVEY_RETRY_MS;
/// How long a member that forms no cluster waits for addresses that are silent.
const FIRST_ROUND_MS_MAX: u64 = 500;

/// When empty initial members form a new cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Formation {
    /// When a majority of them has found no member with data.
    Majority,
    /// When all of them have answered that they are empty.
    All,
    /// Never.
    Never,
}

/// The extent to which a member takes part in Raft.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Participation {
    /// Not yet: it ignores messages, and does not campaign.
    Waiting,
    /// It is empty, and its cluster is not: it follows, and votes for members with data.
    Following,
    /// Without restriction.
    Full,
    /// Like `Full`, and it campaigns without waiting for an election timeout.
    Campaigning,
    /// No more: it ignores messages, and refuses clients.
    Stopped,
}

/// The reason why a member exits.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// It was removed from the cluster.
    Removed,
    /// Its directory must not be served.
    Fenced(Fence),
}

/// A problem with the sender of a report, to be logged.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Warning {
    /// It serves a copy of this member's directory.
    Clone,
    /// Its directory is not the one that this member's history has for it.
    OtherHistory,
    /// It lacks entries that it acknowledged.
    RolledBack,
    /// It has committed entries that differ from this leader's.
    Contradicts,
}

/// How a report arrived.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Source<'a> {
    /// In response to a survey of this address.
    Asked(&'a str),
    /// In a survey request from its sender.
    Called,
}

/// The settings of this process, fixed at survey.
#[derive(Clone, Debug)]
pub struct Settings {
    /// This member.
    pub id: NodeId,
    /// Where the others reach it.
    pub address: String,
    /// Its cluster.
    pub cluster_id: u64,
    /// See [`Report::family`].
    pub family: Option<u64>,
    /// The clusters that it has left by forcing a new one.
    pub left: Vec<u64>,
    /// Its data directory.
    pub directory: DirectoryId,
    /// A random number for this process.
    pub process: u64,
    /// See [`Report::origin_ms`].
    pub origin_ms: u64,
    /// The initial members, if this member can form a cluster with them; else none.
    pub initial: BTreeSet<NodeId>,
    /// The peer addresses that the operator has configured.
    pub configured: BTreeSet<String>,
    /// When it forms a cluster.
    pub formation: Formation,
    /// No other cluster can know its address, as in a test. So it does not listen before it forms a
    /// cluster, and the first of the initial members campaigns at once.
    pub forms_at_once: bool,
}

/// The state of a member at one moment.
#[derive(Clone, Debug)]
pub struct Local {
    /// Its log and membership.
    pub log: LogView,
    /// The first directory seen for each peer.
    pub met: BTreeMap<NodeId, DirectoryId>,
    /// Whether no client has ever changed its store.
    pub is_store_unused: bool,
}

impl Local {
    /// Whether the directory holds no client data. Unapplied entries may contain some.
    fn is_unused(&self) -> bool {
        !self.log.has_history() || (self.log.is_applied && self.is_store_unused)
    }
}

/// The survey results of this process.
#[derive(Debug)]
pub struct Survey {
    settings: Settings,
    /// The addresses of the first round that have neither answered nor failed.
    pending: BTreeSet<String>,
    /// The initial members that answered without data.
    empty: BTreeSet<NodeId>,
    /// A member of this cluster has data.
    cluster_exists: bool,
    /// The process that answers at the address of each peer.
    answers: BTreeMap<NodeId, Answers>,
    /// For each peer process, the first sign that it reaches another process of this directory.
    rivals: BTreeMap<NodeId, (u64, Answers)>,
    rejections: Rejections,
    /// This directory lacks entries that the member acknowledged. A clone's directory does too, and
    /// a clone must not be rebuilt in place of the original.
    is_behind: bool,
    /// The origin of the history to which this member has yielded.
    superseded_by: Option<u64>,
    verdict: Option<Verdict>,
}

impl Survey {
    /// The state before the first survey.
    pub fn new(settings: Settings, log: &LogView) -> Self {
        let mut survey = Self {
            pending: BTreeSet::new(),
            empty: BTreeSet::from([settings.id]),
            cluster_exists: false,
            answers: BTreeMap::new(),
            rivals: BTreeMap::new(),
            rejections: Rejections::default(),
            is_behind: false,
            superseded_by: None,
            verdict: None,
            settings,
        };
        survey.pending = survey.addresses(log);
        survey
    }

    /// The addresses to survey. This member's own are among them: a clone finds the original there.
    pub fn addresses(&self, log: &LogView) -> BTreeSet<String> {
        let Settings { id, address, configured, .. } = &self.settings;
        let logged = log.committed_config.addresses.get(id);
        let mut addresses: BTreeSet<String> = log.peers.values().chain(logged).cloned().collect();
        addresses.insert(address.clone());
        mutate!(ConfiguredUnasked => return addresses);
        addresses.extend(configured.iter().cloned());
        addresses
    }

    /// When this member's history began. It can only become earlier, and is to be stored then.
    pub fn origin_ms(&self) -> u64 {
        self.settings.origin_ms
    }

    /// Why the member exits, once that is decided.
    pub fn verdict(&self) -> Option<&Verdict> {
        self.verdict.as_ref()
    }

    /// The initial members that have not answered that they are empty.
    pub fn missing(&self) -> impl Iterator<Item = NodeId> {
        self.settings.initial.difference(&self.empty).copied()
    }

    /// How far the member may take part, `now_ms` after its start.
    pub fn participation(&self, log: &LogView, now_ms: u64) -> Participation {
        let allowed = |is_due: bool, then| if is_due { then } else { Participation::Waiting };
        let has_asked = self.pending.is_empty();
        mutate!(FirstRoundSkipped => let has_asked = true);
        let has_waited = has_asked || now_ms >= FIRST_ROUND_MS_MAX;
        let Settings { id, initial, forms_at_once, .. } = &self.settings;
        let is_sole_voter = log.config.is_voter(*id) && is_quorum(&log.config, |one| one == *id);
        let full = |is_first: bool| {
            if is_first || is_sole_voter { Participation::Campaigning } else { Participation::Full }
        };
        if self.verdict.is_some() {
            Participation::Stopped
        } else if self.is_behind {
            Participation::Waiting
        } else if log.has_history() || initial.is_empty() {
            allowed(has_waited, full(false))
        } else if self.cluster_exists {
            allowed(has_waited, Participation::Following)
        } else {
            let may_form = match self.settings.formation {
                Formation::Majority => true,
                Formation::All => self.missing().next().is_none(),
                Formation::Never => false,
            };
            mutate!(FormationIgnored => let may_form = true);
            let has_listened = now_ms >= LISTEN_MS || *forms_at_once;
            mutate!(CallersUnheard => let has_listened = true);
            let is_first = *forms_at_once && initial.first() == Some(id);
            allowed(may_form && has_asked && has_listened, full(is_first))
        }
    }

    /// `address` did not answer.
    pub fn on_silence(&mut self, address: &str) {
        self.pending.remove(address);
    }

    /// Another process has sent its report. `local` was taken after that, with its probe.
    pub fn on_report(&mut self, local: &Local, from: Source, theirs: &Report) -> Option<Warning> {
        if let Source::Asked(address) = from {
            self.pending.remove(address);
        }
        if self.verdict.is_some() {
            return None;
        }
        let own = self.report(local);
        if theirs.id == own.id {
            return self.on_own_id(&own, from, theirs);
        }
        if let Source::Asked(address) = from {
            self.on_answer(&local.log, &own, address, theirs);
        }
        match compare::relation(&own, theirs) {
            Relation::Unrelated => None,
            // A cluster that began with this member alone cannot have data unless it ran before.
            Relation::Same
                if self.settings.initial.len() == 1
                    && !own.has_history()
                    && theirs.has_history() =>
            {
                self.fence(FenceReason::Emptied, theirs);
                None
            }
            Relation::Same => self.on_same_history(&own, theirs),
            Relation::TheyYield => {
                let is_known = own.directories.contains_key(&theirs.id);
                if is_known {
                    self.rejections.overrule(theirs.id);
                }
                (is_known && theirs.has_history()).then_some(Warning::OtherHistory)
            }
            Relation::Removed => {
                self.verdict = Some(Verdict::Removed);
                None
            }
            Relation::Yield { reason, origin_ms } => {
                self.superseded_by = Some(origin_ms);
                let reason = if local.is_unused() { FenceReason::Emptied } else { reason };
                self.fence(reason, theirs);
                None
            }
        }
    }

    /// A peer has refused a connection of this member for good, or with `None` has accepted one.
    /// Returns whether that is a change.
    pub fn on_rejection(&mut self, by: NodeId, why: Option<PeerRejection>, now_ms: u64) -> bool {
        self.rejections.set(by, why, now_ms)
    }

    /// Updates the verdict from the member's own state and its peers' rejections.
    pub fn check(&mut self, local: &Local) {
        if self.verdict.is_some() {
            return;
        }
        let fenced = |reason| Verdict::Fenced(Fence { reason, contacts: Vec::new() });
        if local.log.is_contradicted {
            self.verdict = Some(fenced(FenceReason::Contradicted));
            return;
        }
        let is_unused = local.is_unused();
        let why = self.rejections.reason_to_end(&local.log.config, is_unused);
        self.verdict = why.map(|why| match why {
            PeerRejection::Removed => Verdict::Removed,
            _ if is_unused => fenced(FenceReason::Emptied),
            PeerRejection::ClusterLeft => fenced(FenceReason::ClusterLeft),
            PeerRejection::OtherDirectory | PeerRejection::ClusterHasData => {
                fenced(FenceReason::Superseded)
            }
        });
    }

    /// The report of this member.
    pub fn report(&self, local: &Local) -> Report {
        let (settings, log) = (&self.settings, &local.log);
        // An uncommitted configuration may name a directory that never starts.
        let config = &log.committed_config;
        let known = |id: NodeId| {
            let directory = config.directories.get(&id).or(local.met.get(&id))?;
            Some((id, directory.digest()))
        };
        let ids = config.members().into_iter().chain(config.removed.iter().copied());
        let ids = ids.chain(log.peers.keys().copied()).filter(|id| *id != settings.id);
        Report {
            id: settings.id,
            address: settings.address.clone(),
            cluster_id: settings.cluster_id,
            family: settings.family,
            left: settings.left.clone(),
            directory: settings.directory.digest(),
            process: settings.process,
            origin_ms: settings.origin_ms,
            superseded_by: self.superseded_by,
            is_rolled_back: matches!(
                self.verdict,
                Some(Verdict::Fenced(Fence { reason: FenceReason::RolledBack, .. }))
            ),
            is_unused: local.is_unused(),
            leads: log.leads,
            last: log.last,
            committed: log.committed,
            probe: log.probe,
            addresses: self.addresses(log),
            directories: ids.filter_map(known).collect(),
            started: config.attributes.keys().copied().collect(),
            removed: config.removed.clone(),
            acknowledged: log.acknowledged.clone(),
            answers: self.answers.clone(),
        }
    }

    /// Of two processes with one directory, the one at the member's address is the member.
    fn on_own_id(&mut self, own: &Report, from: Source, theirs: &Report) -> Option<Warning> {
        let is_copy = (theirs.cluster_id, theirs.directory) == (own.cluster_id, own.directory);
        mutate!(CloneUnnoticed => return None);
        if !is_copy || theirs.process == own.process {
            return None;
        }
        if from == Source::Called {
            return Some(Warning::Clone);
        }
        self.fence(FenceReason::Cloned, theirs);
        None
    }

    /// Records which process answers at `address`, and which process that peer reaches at this
    /// member's address.
    fn on_answer(&mut self, log: &LogView, own: &Report, address: &str, theirs: &Report) {
        let is_peer = log.peers.get(&theirs.id).is_some_and(|known| known == address);
        if !is_peer || theirs.cluster_id != own.cluster_id {
            return;
        }
        if theirs.has_history() {
            self.empty.remove(&theirs.id);
        } else {
            self.empty.insert(theirs.id);
        }
        if own.knows(theirs) {
            let earlier = self.answers.get(&theirs.id).filter(|one| one.process == theirs.process);
            let count = earlier.map_or(0, |earlier| earlier.count) + 1;
            self.answers.insert(theirs.id, Answers { process: theirs.process, count });
        }
        let rival = theirs.answers.get(&own.id).filter(|one| one.process != own.process);
        let Some(rival) = rival.filter(|_| theirs.knows(own)) else { return };
        match self.rivals.get(&theirs.id) {
            // Only the second answer since then is certainly to a survey sent while this process
            // ran. The first may come from this member's previous process.
            Some((peer, first)) if (*peer, first.process) == (theirs.process, rival.process) => {
                mutate!(RivalIgnored => return);
                if rival.count.saturating_sub(first.count) >= 2 {
                    self.fence(FenceReason::Cloned, theirs);
                }
            }
            Some(_) | None => drop(self.rivals.insert(theirs.id, (theirs.process, *rival))),
        }
    }

    fn on_same_history(&mut self, own: &Report, theirs: &Report) -> Option<Warning> {
        if theirs.cluster_id != own.cluster_id {
            return None;
        }
        self.cluster_exists |= theirs.has_history();
        if compare::logs_differ(own, theirs) {
            if theirs.leads {
                self.fence(FenceReason::Contradicted, theirs);
            }
            return own.leads.then_some(Warning::Contradicts);
        }
        self.is_behind |= compare::is_rolled_back(own, theirs);
        let is_member = theirs.answers.get(&own.id).is_some_and(|one| one.process == own.process);
        mutate!(CloneRebuilt => let is_member = true);
        if self.is_behind && is_member {
            self.fence(FenceReason::RolledBack, theirs);
        }
        if own.knows(theirs) && theirs.knows(own) {
            self.settings.origin_ms = own.origin_ms.min(theirs.origin_ms);
        }
        (theirs.is_rolled_back && own.knows(theirs)).then_some(Warning::RolledBack)
    }

    /// The first verdict stands.
    fn fence(&mut self, reason: FenceReason, witness: &Report) {
        let others = witness.addresses.iter().filter(|other| **other != self.settings.address);
        let fence = Fence { reason, contacts: others.cloned().collect() };
        self.verdict.get_or_insert(Verdict::Fenced(fence));
    }
}
