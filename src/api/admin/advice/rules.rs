//! Decides which advice applies, without I/O. If a Prometheus alert covers the same condition, the
//! rule here uses the same threshold.

use std::collections::BTreeSet;
use std::time::Duration;

use bytesize::ByteSize;

use crate::handlers::{ClusterView, MemberView};
use crate::kv::{Alarm, AlarmKind};
use crate::node::{ConfiguredPassword, MemberReport};
use crate::raft::NodeId;
use crate::telemetry::metrics::{ArchiveReport, Task};

use super::cards::{self, Card};
use super::{Advice, Finding, Severity};

const QUOTA_PERCENT: u64 = 80;
/// A quota counts as equal to the largest if it reaches this percentage of it. Quotas derived from
/// the same memory limit differ slightly, because members report at different times.
const EQUAL_QUOTA_PERCENT: u64 = 95;
const CERTIFICATE_DAYS: i64 = 14;
const DAY_S: i64 = 86_400;
/// The free disk space that the log needs, in addition to the space for a snapshot.
const SPARE_BYTES: u64 = 256 << 20;
const SLOW_SYNC_US: u64 = 100_000;
/// The window of recent samples that decides whether a disk is slow.
const SYNC_WINDOW_MS: u64 = 60_000;
const REPLICA_LAG_MS: u64 = 5000;
/// Maximum findings per piece of advice. Each alarm is a finding, and clients can raise many
/// alarms.
const FINDINGS_MAX: usize = 16;

/// The input of the rules: the local member's knowledge of the cluster.
pub(super) struct Observations<'a> {
    pub(super) view: &'a ClusterView,
    /// The peers that the local member is in contact with. Their reports may still be late.
    pub(super) reached: Vec<NodeId>,
    /// The members that `RAFT_FORCE_NEW_CLUSTER` left behind, and that have not rejoined.
    pub(super) left_behind: Vec<NodeId>,
    pub(super) has_leader: bool,
    /// The active alarms. The flag is true if a member raised the alarm, and false if a client did.
    pub(super) alarms: Vec<(Alarm, bool)>,
    pub(super) revision: i64,
    /// Whether the store is already compacted at `revision`, so that another compaction would fail.
    pub(super) is_compacted: bool,
    pub(super) now_ms: u64,
}

impl Observations<'_> {
    pub(super) fn is_away(&self, view: &MemberView) -> bool {
        view.silent.is_some() && !self.reached.contains(&view.member.id)
    }

    /// Whether the local member cannot dial the member of `view`, and so gets no report from it.
    fn is_undialled(&self, view: &MemberView) -> bool {
        let local = self.view.members.iter().find(|local| local.member.id == self.view.by);
        let report = local.and_then(|local| local.report.as_deref());
        report.is_some_and(|local| local.conditions.undialled_peers.contains(&view.member.id.get()))
    }

    /// The reports of the reachable members. Any other member's last report is stale.
    pub(super) fn reports(&self) -> impl Iterator<Item = (&MemberView, &MemberReport)> {
        let present = self.view.members.iter();
        let present = present.filter(|view| !self.is_away(view) && !self.is_undialled(view));
        present.filter_map(|view| Some((view, view.report.as_deref()?)))
    }

    pub(super) fn name(&self, id: u64) -> String {
        let mut members = self.view.members.iter().map(|view| &view.member);
        let named = members.find(|member| member.id.get() == id && !member.name.is_empty());
        named.map_or_else(|| format!("member {id:x}"), |member| member.name.clone())
    }
}

pub(super) fn advise(facts: &Observations<'_>) -> Vec<Advice> {
    let mut advisor = Advisor { facts, advice: Vec::new() };
    if let Some(awaited) =
        facts.reports().find_map(|(_, report)| report.conditions.start_awaits.as_ref())
    {
        advisor.find(&cards::STARTING, facts.view.by.get(), awaited);
        return advisor.advice;
    }
    advisor.quorum();
    if let Some(awaited) =
        facts.reports().find_map(|(_, report)| report.conditions.survey_awaits.as_ref())
    {
        advisor.find(&cards::WAITING, facts.view.by.get(), awaited);
    }
    advisor.alarms();
    advisor.applicants();
    // While this member has no leader, skip the other replicas. They may only appear to be
    // unreachable or stale because this member is partitioned.
    let is_judged = |view: &&MemberView| facts.has_leader || view.member.id == facts.view.by;
    for view in facts.view.members.iter().filter(|view| view.member.replica).filter(is_judged) {
        advisor.replica(view);
    }
    for (view, report) in facts.reports() {
        advisor.history(view.member.id.get(), report);
        advisor.dials(view.member.id.get(), report);
        advisor.progress(view, report);
        advisor.disk(view, report);
        advisor.expiries(view.member.id.get(), report);
        advisor.upkeep(view.member.id.get(), report);
        advisor.archive(view, report);
        advisor.tasks(view.member.id.get(), report);
    }
    advisor.readiness();
    advisor.advice.sort_by_key(|advice| advice.severity);
    advisor.advice
}

pub(super) struct Advisor<'a> {
    pub(super) facts: &'a Observations<'a>,
    advice: Vec<Advice>,
}

impl Advisor<'_> {
    /// Adds a finding to the advice for `card`. The finding's text is the name of `member` followed
    /// by `predicate`, such as "has no data yet".
    pub(super) fn find(&mut self, card: &Card, member: u64, predicate: &str) {
        let text = format!("{} {predicate}.", self.facts.name(member));
        self.add(card, member, Finding { text, percent: None });
    }

    fn add(&mut self, card: &Card, member: u64, finding: Finding) {
        if let Some(known) = self.advice.iter_mut().find(|advice| advice.kind == card.kind) {
            known.severity = known.severity.min(card.severity);
            known.findings.push(finding);
            return known.findings.truncate(FINDINGS_MAX);
        }
        let command =
            card.command.unwrap_or_default().replace("$REVISION", &self.facts.revision.to_string());
        self.advice.push(Advice {
            kind: card.kind.to_owned(),
            severity: card.severity,
            title: card.title.to_owned(),
            findings: vec![finding],
            effect: card.effect.to_owned(),
            remedy: card.remedy.to_owned(),
            command: command.replace("$MEMBER", &format!("{member:x}")),
            manual: card.manual.to_owned(),
        });
    }

    fn replica(&mut self, view: &MemberView) {
        let (id, is_away) = (view.member.id.get(), self.facts.is_away(view));
        if is_away {
            let card = if view.has_stopped { &cards::REPLICA_STOPPED } else { &cards::REPLICA };
            self.find(card, id, &absence(view));
        }
        // Skip a replica that has no data yet, because `progress` reports it as being rebuilt.
        let report = view.report.as_ref().filter(|report| !report.conditions.is_empty());
        let Some((report, lag)) = report.zip(view.replica_lag) else { return };
        let age = match lag.ms {
            Some(..=REPLICA_LAG_MS) => None,
            Some(ms) => Some(format!("up to {} old", whole_seconds(Duration::from_millis(ms)))),
            None => Some("of unknown age".to_owned()),
        };
        if let Some(age) = age {
            let predicate = match lag.revisions {
                0 => format!("has data {age}"),
                revisions => format!("has data {age}, and lacks {revisions} or more revisions"),
            };
            self.find(&cards::REPLICA, id, &predicate);
        }
        if !is_away && percent(report.data_bytes, report.quota_bytes) >= QUOTA_PERCENT {
            let (data, quota) = (ByteSize(report.data_bytes), ByteSize(report.quota_bytes));
            self.find(&cards::REPLICA, id, &format!("holds {data}, and its quota is {quota}"));
        }
    }

    fn alarms(&mut self) {
        let facts = self.facts;
        let mut raisers = Vec::new();
        for &(Alarm { member, kind }, is_automatic) in &facts.alarms {
            match (kind, is_automatic) {
                (AlarmKind::NoSpace, true) => raisers.push(member),
                (AlarmKind::NoSpace, false) => {
                    self.find(&cards::NOSPACE_RAISED, member, "is named in the alarm");
                }
                (AlarmKind::Corrupt, false) => {
                    self.find(&cards::CORRUPT, member, "is named in an alarm that a client raised");
                }
                (AlarmKind::Corrupt, true) if member == 0 => {
                    let text = "No store hash is shared by a majority of the members.".to_owned();
                    self.add(&cards::CORRUPT, member, Finding { text, percent: None });
                }
                (AlarmKind::Corrupt, true) => {
                    self.find(
                        &cards::DIVERGED,
                        member,
                        "has a different store hash from the majority",
                    );
                }
            }
        }
        self.quota(&raisers);
    }

    /// Adds advice about the member that is closest to its quota. Unreachable members are skipped,
    /// unless they are in `raisers`, the members that raised `NOSPACE`.
    fn quota(&mut self, raisers: &[u64]) {
        let facts = self.facts;
        let members = facts.view.members.iter().filter(|view| !view.member.replica);
        let members =
            members.filter(|view| !facts.is_away(view) || raisers.contains(&view.member.id.get()));
        let reports = members.filter_map(|view| Some((view.member.id, view.report.as_deref()?)));
        let used = |report: &MemberReport| percent(report.data_bytes, report.quota_bytes);
        let fullest =
            reports.clone().max_by_key(|(id, report)| (used(report), *id == facts.view.by));
        let Some((id, report)) = fullest else { return };
        let card = match (raisers.is_empty(), facts.is_compacted) {
            (false, false) => &cards::NOSPACE,
            (false, true) => &cards::NOSPACE_COMPACTED,
            (true, _) if used(report) < QUOTA_PERCENT => return,
            (true, false) => &cards::NEAR_QUOTA,
            (true, true) => &cards::NEAR_QUOTA_COMPACTED,
        };
        let (data, quota) = (ByteSize(report.data_bytes), ByteSize(report.quota_bytes));
        self.find(
            card,
            id.get(),
            &format!("holds {data} of keys and old versions, and its quota is {quota}"),
        );
        if let Some((roomiest, other)) = reports.max_by_key(|(_, report)| report.quota_bytes)
            && report.quota_bytes < other.quota_bytes / 100 * EQUAL_QUOTA_PERCENT
        {
            let (name, larger) = (facts.name(roomiest.get()), ByteSize(other.quota_bytes));
            let predicate = format!(
                "limits the cluster to its own quota, although {name} has a quota of {larger}: \
                 give all members the same memory limit and RAFT_QUOTA_BYTES, or remove the small \
                 member"
            );
            self.find(card, id.get(), &predicate);
        }
    }

    /// Reports each refused applicant once, although several members refuse it.
    fn applicants(&mut self) {
        let reports = self.facts.reports();
        let refused =
            reports.flat_map(|(_, report)| report.conditions.refused_applicants.persistent());
        let distinct: BTreeSet<_> = refused.map(|refused| (refused.id, &refused.caller)).collect();
        for (id, caller) in distinct {
            let predicate = format!(
                "has an applicant that calls from {caller}, and that does not answer at the \
                 member's peer address"
            );
            self.find(&cards::APPLICANT_REFUSED, id, &predicate);
        }
    }

    fn history(&mut self, id: u64, MemberReport { conditions, .. }: &MemberReport) {
        for address in &conditions.rivals {
            self.find(&cards::SECOND_CLUSTER, id, &format!("found a second cluster at {address}"));
        }
        for address in conditions.claimants.iter().filter(|_| conditions.rivals.is_empty()) {
            self.find(
                &cards::OTHER_HISTORY,
                id,
                &format!("hears from such a process at {address}"),
            );
        }
        if conditions.is_rolled_back {
            self.find(&cards::ROLLED_BACK, id, "restarted without writes that it had acknowledged");
        }
        if conditions.is_restore_ignored {
            self.find(
                &cards::RESTORE_IGNORED,
                id,
                "has RAFT_RESTORE set, but its cluster was created without the backup",
            );
        }
        if conditions.could_form_alone && self.facts.view.members.len() > 1 {
            let voters = self.facts.view.members.iter().filter(|view| !view.member.learner);
            let card = if conditions.refuses_growth && voters.count() > 1 {
                &cards::FORMS_ALONE
            } else {
                &cards::FORMS_ALONE_MINOR
            };
            self.find(card, id, "is the only initial member in its own settings");
        }
        if conditions.root_password == Some(ConfiguredPassword::NotInForce) {
            self.find(
                &cards::ROOT_PASSWORD,
                id,
                "is configured with a password that is not root's",
            );
        }
        if conditions.is_restore_unverified {
            let predicate = "has RAFT_RESTORE set to an archive, or to a file that it cannot read";
            self.find(&cards::RESTORE_UNVERIFIED, id, predicate);
        }
    }

    fn dials(&mut self, id: u64, MemberReport { conditions, .. }: &MemberReport) {
        let members = self.facts.view.members.iter().map(|view| &view.member);
        for peer in members.filter(|peer| conditions.undialled_peers.contains(&peer.id.get())) {
            let name = self.facts.name(peer.id.get());
            self.find(&cards::UNDIALLED, id, &format!("cannot dial {name} at {}", peer.peer_addr));
        }
    }

    /// Names each member that should be ready and is not, unless graver advice gives the cause.
    fn readiness(&mut self) {
        if self.advice.iter().any(|advice| advice.severity == Severity::Critical) {
            return;
        }
        for (view, MemberReport { conditions, .. }) in self.facts.reports() {
            let serves_clients = view.member.replica || !view.member.learner;
            if let Some(obstacle) = &conditions.obstacle
                && serves_clients
                && !conditions.is_empty()
            {
                self.find(&cards::NOT_READY, view.member.id.get(), obstacle);
            }
        }
    }

    fn progress(&mut self, view: &MemberView, report: &MemberReport) {
        let id = view.member.id.get();
        if let Some(index) = report.conditions.halted_before {
            return self.find(&cards::HALTED, id, &format!("does not understand entry {index}"));
        }
        if report.conditions.commit_stalled {
            self.find(&cards::NO_COMMIT, id, "has seen no commit for the request timeout");
        }
        let card = match (report.conditions.is_empty(), report.conditions.snapshot_bytes > 0) {
            (true, _) => &cards::REBUILDING,
            (false, true) if view.member.replica => &cards::REPLICA,
            (false, receives) if receives || (view.lags && !view.member.replica) => &cards::LAGGING,
            (false, _) => return,
        };
        let committed = self.facts.reports().map(|(_, report)| report.commit_index.0).max();
        let (applied, committed) = (report.applied_index.0, committed.unwrap_or_default());
        if let received @ 1.. = report.conditions.snapshot_bytes {
            let sizes = self.facts.reports().map(|(_, report)| report.data_bytes);
            let whole = sizes.fold(received, u64::max);
            let name = self.facts.name(id);
            let (part, all) = (ByteSize(received), ByteSize(whole));
            let text = format!("{name} has received {part} of a snapshot of at most {all}.");
            self.add(card, id, Finding { text, percent: Some(percent(received, whole)) });
        } else if applied < committed {
            let text =
                format!("{} has applied {applied} of {committed} entries.", self.facts.name(id));
            self.add(card, id, Finding { text, percent: Some(percent(applied, committed)) });
        } else if report.conditions.is_empty() && self.facts.has_leader {
            self.find(card, id, "waits for the cluster's data");
        }
    }

    fn disk(&mut self, view: &MemberView, report: &MemberReport) {
        let (id, conditions) = (view.member.id.get(), &report.conditions);
        if conditions.disk_damaged {
            self.find(&cards::DISK_DAMAGED, id, "has found damage in files it needs to restart");
        }
        if conditions.disk_full {
            let data = ByteSize(report.data_bytes);
            let sizes = conditions
                .disk_free_bytes
                .map(|free| format!(": {} are free, and its data takes {data}", ByteSize(free)));
            let predicate = format!("has no room for its log{}", sizes.unwrap_or_default());
            return self.find(&cards::DISK_FULL, id, &predicate);
        }
        if conditions.disk_hung {
            return self.find(&cards::DISK_HUNG, id, "cannot write to its data directory");
        }
        let needed = ByteSize(report.data_bytes.saturating_add(SPARE_BYTES));
        if let Some(free) = conditions.disk_free_bytes.map(ByteSize).filter(|free| *free < needed) {
            self.find(&cards::DISK_FILLS, id, &format!("has {free} free, and needs {needed}"));
        }
        let samples = view.load.after(view.load.latest_ms().saturating_sub(SYNC_WINDOW_MS));
        let syncs = samples.iter().map(|sample| sample.syncs).filter(|syncs| syncs.calls > 0);
        let mut p99s: Vec<u64> = syncs.map(|syncs| syncs.p99_us).collect();
        p99s.sort_unstable();
        // Use the lower median of at least two samples, so that one slow sync causes no advice.
        let usual_us = if p99s.len() < 2 { 0 } else { p99s[(p99s.len() - 1) / 2] };
        if usual_us > SLOW_SYNC_US {
            let predicate = format!("takes {} ms to sync its log (p99)", usual_us / 1000);
            self.find(&cards::DISK_SLOW, id, &predicate);
        } else if conditions.disk_stalled {
            self.find(&cards::DISK_SLOW, id, "waits for a write that has stalled");
        }
    }

    fn expiries(&mut self, id: u64, MemberReport { conditions, .. }: &MemberReport) {
        let now_s = (self.facts.now_ms / 1000).cast_signed();
        for (port, expires_s) in &conditions.certificates {
            let (card, state) = match expires_s.saturating_sub(now_s).div_euclid(DAY_S) {
                ..0 => (&cards::CERTIFICATE_EXPIRED, "has expired".to_owned()),
                0 => (&cards::CERTIFICATE, "expires within a day".to_owned()),
                days @ 1..CERTIFICATE_DAYS => {
                    (&cards::CERTIFICATE, format!("expires within {} days", days + 1))
                }
                _ => continue,
            };
            let predicate = match conditions.expiring_cas.get(port) {
                Some(ca) => format!("relies at its {port} port on the CA {ca:?}, which {state}"),
                None => format!("has a certificate for its {port} port that {state}"),
            };
            self.find(card, id, &predicate);
        }
        // Warn of a revocation list only once it has expired. Lists are often renewed just hours
        // before their end, and an expired list still applies.
        for (port, _) in conditions.revocation_lists.iter().filter(|(_, end_s)| **end_s < now_s) {
            let predicate = format!("has a revocation list for its {port} port that has expired");
            self.find(&cards::REVOCATION_LIST, id, &predicate);
        }
    }

    fn upkeep(&mut self, id: u64, report: &MemberReport) {
        if let Some(error) = &report.conditions.backup_error {
            self.find(&cards::BACKUP, id, &format!("reports: {error}"));
        }
        if self.facts.reports().any(|(_, other)| other.version != report.version) {
            self.find(&cards::VERSIONS, id, &format!("runs {}", report.version));
        }
    }

    fn tasks(&mut self, id: u64, report: &MemberReport) {
        for task in Task::ALL {
            let Some(age_s) = report.conditions.overdue_tasks.get(task.name()) else { continue };
            let (card, lack) = match task {
                Task::Backup => (&cards::BACKUP, "completed no backup"),
                Task::ArchiveVerification => (&cards::ARCHIVE, "not verified the archive"),
                Task::Compaction => (&cards::COMPACTION, "seen no compaction"),
                Task::Snapshot => (&cards::SNAPSHOT, "not completed a due snapshot"),
                Task::TlsReload => (&cards::TLS_RELOAD, "been unable to load its TLS files"),
            };
            let age = whole_seconds(Duration::from_secs(*age_s));
            self.find(card, id, &format!("has {lack} for {age}"));
        }
    }

    fn archive(&mut self, view: &MemberView, report: &MemberReport) {
        let Some(archive) = &report.conditions.archive else { return };
        let (id, lag_s) = (view.member.id.get(), archive.lag_ms / 1000);
        // Report a follower's archive lag only if the leader reports no archive problem. Only the
        // leader uploads, so the follower's lag would merely repeat the leader's finding.
        let is_leader_unaware = self.facts.reports().any(|(_, leader)| {
            let is_sound =
                |archive: &ArchiveReport| archive.error.is_none() && !is_overdue(archive);
            leader.leader_confirmed && leader.conditions.archive.as_ref().is_none_or(is_sound)
        });
        let predicate = match &archive.error {
            Some(error) => format!("reports: {error}"),
            None if !is_overdue(archive) => return,
            None if report.leader_confirmed => format!("has archived no write for {lag_s} s"),
            None if is_leader_unaware && report.ready && !view.lags => format!(
                "has seen no upload to the archive for {lag_s} s: the leader's RAFT_ARCHIVE_URL is \
                 unset, or names a different location"
            ),
            None => return,
        };
        self.find(&cards::ARCHIVE, id, &predicate);
    }
}

fn is_overdue(archive: &ArchiveReport) -> bool {
    archive.lag_ms > archive.lag_limit_ms()
}

/// How a member went away and when, as a sentence without its subject.
pub(super) fn absence(view: &MemberView) -> String {
    let time = whole_seconds(view.silent.as_ref().map_or_default(|(time, _)| *time));
    if view.has_stopped {
        format!("stopped cleanly {time} ago, and has not rejoined")
    } else {
        format!("has not answered for {time}")
    }
}

fn whole_seconds(time: Duration) -> humantime::FormattedDuration {
    humantime::format_duration(Duration::from_secs(time.as_secs()))
}

/// `part` as a percentage of `whole`, or 0 if `whole` is 0.
fn percent(part: u64, whole: u64) -> u64 {
    part.saturating_mul(100).checked_div(whole).unwrap_or(0)
}
