//! Log lines about elections: roles, leaders, votes, and the time without a leader.
//!
//! The core does no I/O, so its [`Notice`]s and changes of role are logged here, under the target
//! `raft_node::raft`. `RAFT_LOG=warn,raft_node::raft=debug` shows only these, and warnings. A role
//! change is logged with both the old and the new term, so that two members never seem to lead in
//! the same term. Lines that can repeat quickly are rate-limited. Changes of leader also go to the
//! [`Timeline`], in sentences that the console parses: `admin/console/cluster/history.js`.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use tracing::{debug, info, warn};

use crate::raft::{Body, Configuration, NodeId, Notice, Role, SoftState, Term};
use crate::telemetry::log_detail::detail;
use crate::telemetry::log_limit::LogLimit;

use super::timeline::Timeline;

/// The `tracing` target of log lines about elections.
pub(super) const RAFT: &str = "raft_node::raft";

/// Maximum number of lines of one kind within [`PERIOD`].
pub(super) const BURST: u32 = 3;
pub(super) const PERIOD: Duration = Duration::from_secs(10);

/// The time without a leader after which a warning is logged. An election takes a fraction of it.
const LEADERLESS_WORTH_A_WARNING: Duration = Duration::from_secs(5);
/// The interval at which the warning about a missing leader is repeated.
const LEADERLESS_REPEATED_EVERY: Duration = Duration::from_mins(1);

/// The kinds of log lines, each with its own rate limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Line {
    RoleChanged(&'static str, &'static str),
    LeaderLost(NodeId),
    LeaderKnown(NodeId, Term),
    VoteGiven(NodeId, Term),
    QuorumLost,
}

/// Logs events of elections.
#[derive(Debug)]
pub(crate) struct Reporter {
    tick: Duration,
    limit: LogLimit<Line>,
    /// The cause to log with the next change of role or leader.
    cause: Option<String>,
    leaderless_since: Option<Instant>,
    /// The time of the last contact with the leader or, on the leader itself, with a quorum.
    leader_contact: Option<Instant>,
    /// When the leader was lost. Cleared once a new leader has committed an entry.
    gap_since: Option<Instant>,
    warned: Option<Instant>,
    membership: Option<Configuration>,
    timeline: Timeline,
}

impl Reporter {
    /// The reporter of a member that starts at `now`. `tick` is the length of a tick.
    pub(crate) fn new(tick: Duration, now: Instant, timeline: Timeline) -> Self {
        timeline.add(Term(0), "starts".to_owned());
        Self {
            tick,
            limit: LogLimit::new(BURST, PERIOD),
            cause: None,
            leaderless_since: Some(now),
            leader_contact: None,
            gap_since: None,
            warned: None,
            membership: None,
            timeline,
        }
    }

    /// Logs the configuration in force, unless only the attributes of members changed.
    pub(crate) fn membership(&mut self, config: &Configuration) {
        let attributes = BTreeMap::new();
        let config = Configuration { attributes, request: None, ..config.clone() };
        if self.membership.as_ref() == Some(&config) {
            return;
        }
        let [voters, outgoing, learners] =
            [&config.voters, &config.outgoing, &config.learners].map(ids);
        if self.membership.is_some() {
            info!(voters, outgoing, learners, "membership");
        } else {
            detail!(voters, outgoing, learners, "membership");
        }
        self.membership = Some(config);
    }

    /// Logs an event of an election.
    pub(crate) fn notice(&mut self, notice: Notice, now: Instant) {
        match notice {
            Notice::PreVoteStarted { term, cause } => {
                let cause = cause.as_str();
                debug!(target: RAFT, asked_term = term.0, cause, "pre-vote started");
                self.cause = Some(cause.to_owned());
            }
            Notice::CampaignStarted { term, transfer, granted } => {
                let granted = ids(&granted);
                let cause = if transfer { "leadership transfer" } else { "pre-vote won" };
                debug!(target: RAFT, term = term.0, cause, granted, "election started");
                self.cause = Some(cause.to_owned());
            }
            Notice::VoteAnswered { candidate, term, pre_vote, granted } => {
                self.vote_answered(candidate, term, pre_vote, granted, now);
            }
            Notice::VoteReceived { from, pre_vote, granted } => {
                debug!(target: RAFT, peer = from.get(), pre_vote, granted, "vote received");
            }
            Notice::Elected { term, granted, refused } => {
                let (granted, refused) = (ids(&granted), ids(&refused));
                detail!(target: RAFT, term = term.0, granted, refused, "elected");
                self.cause = Some(format!("elected by {granted}"));
            }
            Notice::Refused { pre_vote, refused } => {
                let refused = ids(&refused);
                debug!(target: RAFT, pre_vote, refused, "votes refused by a quorum");
                self.cause = Some(format!("refused by {refused}"));
            }
            Notice::HigherTerm { from, term } => {
                debug!(target: RAFT, peer = from.get(), term = term.0, "higher term received");
                self.cause = Some(format!("higher term from {from}"));
            }
            Notice::Contradicted { leader, entry, committed } => {
                let leader = leader.get();
                warn!(target: RAFT, leader, %entry, %committed, "committed entry contradicted");
            }
            Notice::SnapshotRepeated { follower, received } => warn!(
                target: RAFT,
                peer = follower.get(),
                received,
                "a follower cannot keep up with the writes, and needs yet another snapshot: \
                 check its disk and network, or raise RAFT_LOG_CACHE_BYTES"
            ),
            Notice::WritesPaced { follower } => {
                let peer = follower.get();
                info!(target: RAFT, peer, "writes are slowed down while a follower catches up");
            }
            Notice::Resigned => self.resigned(),
            Notice::QuorumLost { silent, ticks } => {
                let silent = ids(&silent);
                if let Some(suppressed) = self.limit.admit(Line::QuorumLost, now) {
                    let silent_ms = (self.tick * ticks).as_millis() as u64;
                    let suppressed = shown(suppressed);
                    warn!(
                        target: RAFT,
                        silent,
                        silent_ms,
                        suppressed,
                        "quorum lost: this leader steps down because too few voters answered it"
                    );
                }
                self.cause = Some(format!("quorum lost: no answer from {silent}"));
            }
        }
    }

    fn resigned(&mut self) {
        warn!(
            target: RAFT,
            "this leader steps down, because the other voters answer but take none of its entries: \
             check that large packets from this host reach them"
        );
        self.cause = Some("no entry was committed".to_owned());
    }

    fn vote_answered(
        &mut self,
        candidate: NodeId,
        term: Term,
        pre_vote: bool,
        granted: bool,
        now: Instant,
    ) {
        if pre_vote || !granted {
            let (candidate, term) = (candidate.get(), term.0);
            debug!(target: RAFT, candidate, term, pre_vote, granted, "vote answered");
        } else if self.limit.admit(Line::VoteGiven(candidate, term), now).is_some() {
            detail!(target: RAFT, candidate = candidate.get(), term = term.0, "vote given");
        }
    }

    /// Logs a change of role, term or leader from `before` to `after`.
    pub(crate) fn transition(&mut self, before: SoftState, after: SoftState, now: Instant) {
        self.role_and_leader(before, after, now);
        // Only a campaign makes a member a candidate in a new term.
        if after.role == Role::Candidate && after.term > before.term {
            self.timeline.add(after.term, "campaigns".to_owned());
        }
    }

    fn role_and_leader(&mut self, before: SoftState, after: SoftState, now: Instant) {
        let cause = self.cause.take();
        let (old_term, term) = (before.term.0, after.term.0);
        let (from, to) = (before.role.as_str(), after.role.as_str());
        let led = [before.role, after.role].contains(&Role::Leader);
        let limited = (from != to).then(|| self.limit.admit(Line::RoleChanged(from, to), now));
        if let Some(suppressed) = limited
            && (led || suppressed.is_some())
        {
            let (cause, suppressed) = (cause.as_deref(), suppressed.and_then(shown));
            detail!(target: RAFT, from, to, old_term, term, cause, suppressed, "role changed");
        }
        if before.leader == after.leader && (before.term == after.term || after.leader.is_none()) {
            return;
        }
        match (before.leader, after.leader) {
            (_, Some(leader)) => {
                let cause = cause.filter(|_| after.role == Role::Leader);
                self.leader_known(leader, after.term, cause.as_deref(), now);
            }
            (Some(old), None) => {
                let contact = self.leader_contact.unwrap_or(now);
                self.leaderless_since = Some(contact);
                self.gap_since.get_or_insert(contact);
                let why = cause.as_deref().unwrap_or("unknown cause");
                self.timeline.add(after.term, format!("lost its leader, member {old}: {why}"));
                if let Some(suppressed) = self.limit.admit(Line::LeaderLost(old), now) {
                    let (old_leader, cause) = (old.get(), cause.as_deref());
                    let suppressed = shown(suppressed);
                    detail!(
                        target: RAFT,
                        old_leader, old_term, term, cause, suppressed, "leader lost"
                    );
                }
            }
            (None, None) => {}
        }
    }

    /// Records that the leader (on a leader: a quorum) was last heard `ticks` ago.
    pub(crate) fn leader_heard(&mut self, ticks: u32, now: Instant) {
        self.leader_contact = now.checked_sub(self.tick * ticks);
    }

    /// Counts a leadership transfer message as contact with the leader. It shows that the leader
    /// has served until now, however long ago its last heartbeat was.
    pub(crate) fn received(&mut self, body: &Body, now: impl FnOnce() -> Instant) {
        if matches!(body, Body::TimeoutNow | Body::RequestVote { transfer: true, .. }) {
            self.leader_contact = Some(now());
        }
    }

    /// Whether a leader was lost, and no new leader has committed an entry yet.
    pub(crate) fn awaits_commit(&self) -> bool {
        self.gap_since.is_some()
    }

    /// Records that the first entry of `term` is committed. If this member `leads`, logs and
    /// returns how long writes were unavailable.
    pub(crate) fn committed(&mut self, term: Term, leads: bool, now: Instant) -> Option<Duration> {
        let gap = now - self.gap_since.take().filter(|_| leads)?;
        let gap_ms = gap.as_millis() as u64;
        self.timeline.add(term, format!("commits; nothing could be written for {gap_ms} ms"));
        detail!(target: RAFT, term = term.0, gap_ms, "writes resumed");
        Some(gap)
    }

    /// Logs the new leader. `cause` says why it was elected, and is set only on the leader itself.
    fn leader_known(&mut self, leader: NodeId, term: Term, cause: Option<&str>, now: Instant) {
        let since = self.leaderless_since.take();
        let leaderless_ms = since.map(|since| (now - since).as_millis() as u64);
        let gap =
            leaderless_ms.map_or(String::new(), |ms| format!(" after {ms} ms without a leader"));
        self.timeline.add(
            term,
            match cause {
                Some(cause) => format!("leads{gap}: {cause}"),
                None => format!("follows member {leader}{gap}"),
            },
        );
        let warned = self.warned.take().is_some();
        let admitted = self.limit.admit(Line::LeaderKnown(leader, term), now);
        if warned || admitted.is_some() {
            let (leader, term) = (leader.get(), term.0);
            let suppressed = admitted.and_then(shown);
            detail!(target: RAFT, leader, term, leaderless_ms, suppressed, "leader known");
        }
    }

    /// Warns if there has been no leader for too long.
    pub(crate) fn tick(&mut self, term: Term, now: Instant) {
        let Some(since) = self.leaderless_since else {
            return;
        };
        let due = match self.warned {
            None => since + LEADERLESS_WORTH_A_WARNING,
            Some(warned) => warned + LEADERLESS_REPEATED_EVERY,
        };
        if now >= due {
            self.warned = Some(now);
            let leaderless_ms = (now - since).as_millis() as u64;
            warn!(
                target: RAFT,
                leaderless_ms,
                term = term.0,
                "no leader: a majority of the voters must be up and reach each other. Run \
                 `raft-node doctor` for the steps to recover"
            );
        }
    }
}

/// The count of suppressed lines as a log field, omitted if 0.
fn shown(suppressed: u64) -> Option<u64> {
    (suppressed > 0).then_some(suppressed)
}

fn ids<'a>(ids: impl IntoIterator<Item = &'a NodeId>) -> String {
    ids.into_iter().map(ToString::to_string).collect::<Vec<_>>().join(",")
}

#[cfg(test)]
mod tests {
    use std::io;
    use std::sync::{Arc, Mutex};

    use super::*;
    use crate::raft::Cause;

    #[derive(Clone, Default)]
    struct Lines(Arc<Mutex<Vec<u8>>>);

    impl io::Write for Lines {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            self.0.lock().expect("one thread").extend_from_slice(bytes);
            Ok(bytes.len())
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    fn lines_of(report: impl FnOnce(&mut Reporter, Instant)) -> Vec<String> {
        crate::telemetry::log_detail::raise_to_info();
        let lines = Lines::default();
        let sink = lines.clone();
        let subscriber = tracing_subscriber::fmt()
            .with_ansi(false)
            .with_max_level(tracing::Level::INFO)
            .with_writer(move || sink.clone())
            .finish();
        // A second dispatcher must exist. With only one, `tracing` asks the thread that first
        // reaches a log statement whether to enable it, and other tests' threads disable it.
        let _second = tracing::Dispatch::new(tracing::subscriber::NoSubscriber::new());
        tracing::subscriber::with_default(subscriber, || {
            let now = Instant::now();
            report(&mut Reporter::new(Duration::from_millis(5), now, Timeline::default()), now);
        });
        let text = lines.0.lock().expect("one thread").clone();
        String::from_utf8(text).expect("text").lines().map(str::to_owned).collect()
    }

    fn at(role: Role, term: u64, leader: Option<u64>) -> SoftState {
        SoftState { term: Term(term), role, leader: leader.and_then(NodeId::new) }
    }

    #[test]
    fn flapping_member_does_not_flood_the_log() {
        let lines = lines_of(|reporter, now| {
            let (led, asks) = (at(Role::Follower, 7, Some(1)), at(Role::PreCandidate, 7, None));
            let alone = at(Role::Follower, 7, None);
            for times in 0..200 {
                let now = now + Duration::from_millis(50 * times);
                let cause = Cause::ConnectionLost;
                reporter.notice(Notice::PreVoteStarted { term: Term(8), cause }, now);
                reporter.transition(led, asks, now);
                reporter.transition(asks, alone, now);
                reporter.transition(alone, led, now);
            }
        });
        assert!(lines.len() <= 4 * BURST as usize, "{} lines: {lines:#?}", lines.len());
        assert!(lines.iter().any(|line| line.contains("connection to the leader lost")));
    }

    #[test]
    fn leadership_transfer_is_logged_with_the_old_and_the_new_term() {
        let lines = lines_of(|reporter, now| {
            let from = NodeId::new(3).expect("positive");
            reporter.notice(Notice::HigherTerm { from, term: Term(2) }, now);
            reporter.transition(at(Role::Leader, 1, Some(1)), at(Role::Follower, 2, None), now);
            reporter.transition(at(Role::Follower, 2, None), at(Role::Follower, 2, Some(3)), now);
        });
        for words in [
            ["role changed", r#"from="leader" to="follower" old_term=1 term=2"#],
            ["leader lost", "old_leader=1 old_term=1 term=2"],
            ["leader known", "leader=3 term=2"],
        ] {
            let found = lines.iter().any(|line| words.iter().all(|word| line.contains(word)));
            assert!(found, "{words:?} in {lines:#?}");
        }
    }

    #[test]
    fn write_outage_is_measured_from_last_leader_contact_to_first_commit() {
        let timeline = Timeline::default();
        let start = Instant::now();
        let after = |ms| start + Duration::from_millis(ms);
        let mut reporter = Reporter::new(Duration::from_millis(5), start, timeline.clone());
        let (first, none) = (at(Role::Follower, 1, Some(1)), at(Role::PreCandidate, 1, None));
        reporter.transition(at(Role::Follower, 0, None), first, start);
        assert!(!reporter.awaits_commit(), "no leader was lost");
        reporter.leader_heard(4, after(120));
        reporter.transition(first, none, after(250));
        reporter.notice(
            Notice::Elected { term: Term(2), granted: Vec::new(), refused: Vec::new() },
            after(260),
        );
        reporter.transition(none, at(Role::Leader, 2, Some(2)), after(260));
        // The new leader loses its quorum before it has committed anything, and is elected again.
        reporter.leader_heard(0, after(260));
        let elected = at(Role::Leader, 2, Some(2));
        reporter.transition(elected, at(Role::Follower, 2, None), after(265));
        reporter.transition(at(Role::Follower, 2, None), at(Role::Leader, 3, Some(2)), after(268));
        assert!(reporter.awaits_commit());
        let gap = reporter.committed(Term(3), true, after(270));
        assert_eq!(gap, Some(Duration::from_millis(170)));
        assert_eq!(reporter.committed(Term(3), true, after(280)), None, "a gap is reported once");
        let last = timeline.events().pop().expect("an event");
        assert_eq!(last.text, "commits; nothing could be written for 170 ms");
    }

    #[test]
    fn reported_write_outage_excludes_idle_time_before_a_leadership_transfer() {
        let last = crate::raft::EntryId::default();
        let vote = |transfer| Body::RequestVote { last, pre_vote: false, transfer };
        for (body, gap_ms) in [(Body::TimeoutNow, 11), (vote(true), 11), (vote(false), 917)] {
            let start = Instant::now();
            let after = |ms| start + Duration::from_millis(ms);
            let mut reporter = Reporter::new(Duration::from_millis(5), start, Timeline::default());
            let (led, none) = (at(Role::Follower, 1, Some(1)), at(Role::Candidate, 2, None));
            reporter.leader_heard(0, start);
            reporter.received(&body, || after(906));
            reporter.transition(led, none, after(907));
            let gap = reporter.committed(Term(2), true, after(917));
            assert_eq!(gap, Some(Duration::from_millis(gap_ms)), "{body:?}");
        }
    }

    #[test]
    fn leaderless_period_is_logged_periodically_and_at_its_end() {
        let lines = lines_of(|reporter, now| {
            for second in 0..100 {
                reporter.tick(Term(4), now + Duration::from_secs(second));
            }
            let (before, after) = (at(Role::Follower, 4, None), at(Role::Follower, 5, Some(2)));
            reporter.transition(before, after, now + Duration::from_secs(100));
        });
        let warnings = lines.iter().filter(|line| line.contains("no leader")).count();
        assert_eq!(warnings, 2, "after 5 s and a minute later: {lines:#?}");
        assert!(lines.iter().any(|line| line.contains("leaderless_ms=100000")), "{lines:#?}");
    }
}
