//! The summary log line about a new leader: its name, what happened to its predecessor, and how
//! long writes paused. [`report`](super::report) logs the individual steps of the election.

use std::time::{Duration, Instant};

use tracing::info;

use crate::raft::{Body, Cause, Message, NodeId, Notice, Term};
use crate::telemetry::log_limit::LogLimit;

use super::members::Members;
use super::report::{BURST, PERIOD, RAFT};

/// Why the previous leader stopped leading, as far as this member observed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Ending {
    /// The leader started a leadership transfer, whose election has this term.
    Transfer(Term),
    Disconnected,
    Silent,
    QuorumLost,
}

/// Tracks the leader, and logs each change with its cause.
#[derive(Debug)]
pub(crate) struct LeaderChanges {
    members: Members,
    /// The leader and term that were last logged.
    announced: Option<(NodeId, Term)>,
    /// Whether this member has been without a leader since `announced` was logged.
    was_leaderless: bool,
    /// The last term in which this member was elected.
    own_term: Option<Term>,
    ending: Option<Ending>,
    limit: LogLimit<(NodeId, Term)>,
}

impl LeaderChanges {
    pub(crate) fn new(members: Members) -> Self {
        let limit = LogLimit::new(BURST, PERIOD);
        Self {
            members,
            announced: None,
            was_leaderless: false,
            own_term: None,
            ending: None,
            limit,
        }
    }

    pub(crate) fn message(&mut self, message: &Message) {
        if let Body::RequestVote { transfer: true, .. } = message.body
            && self.announced.is_some_and(|(_, term)| term < message.term)
        {
            self.ending = Some(Ending::Transfer(message.term));
        }
    }

    pub(crate) fn connection(&mut self, peer: NodeId, is_open: bool) {
        if self.announced.is_none_or(|(leader, _)| leader != peer) {
            return;
        }
        if !is_open {
            self.ending.get_or_insert(Ending::Disconnected);
        } else if !self.was_leaderless {
            self.ending.take_if(|ending| *ending == Ending::Disconnected);
        }
    }

    pub(crate) fn notice(&mut self, notice: &Notice) {
        match *notice {
            Notice::CampaignStarted { term, transfer: true, .. } => {
                self.ending = Some(Ending::Transfer(term));
            }
            Notice::Elected { term, .. } => self.own_term = Some(term),
            // Record the lost quorum only if this member is the leader that was last logged. A
            // leader that committed nothing is never logged. Without this check, the next log
            // message would blame the lost quorum on the leader before it.
            Notice::QuorumLost { .. } if self.own_term == self.announced.map(|(_, term)| term) => {
                self.ending = Some(Ending::QuorumLost);
            }
            // Both notices show that the leader is silent: a member grants a pre-vote only if it
            // has lost contact with the leader too.
            Notice::PreVoteStarted { cause: Cause::ElectionTimeout, .. }
            | Notice::VoteAnswered { pre_vote: true, granted: true, .. } => {
                self.ending.get_or_insert(Ending::Silent);
            }
            _ => {}
        }
    }

    /// Logs `leader` if it is new or contact with it is restored. `gap` is how long writes paused,
    /// which only the leader itself knows.
    pub(crate) fn announce(&mut self, leader: Option<NodeId>, term: Term, gap: Option<Duration>) {
        let Some(leader) = leader else {
            self.was_leaderless = true;
            return;
        };
        if let Some(line) = self.line(leader, term, gap)
            && self.limit.admit((leader, term), Instant::now()).is_some()
        {
            info!(target: RAFT, gap_ms = gap.map(|gap| gap.as_millis() as u64), "{line}");
        }
    }

    fn line(&mut self, leader: NodeId, term: Term, gap: Option<Duration>) -> Option<String> {
        let was_leaderless = std::mem::take(&mut self.was_leaderless);
        let before = self.announced.replace((leader, term));
        let is_same = before == Some((leader, term));
        if is_same && !was_leaderless {
            return None;
        }
        let ending = self.ending.take();
        let cause = match (before.map(|(old, _)| (old, self.members.name(old))), ending) {
            (None, _) => String::new(),
            _ if is_same => ": contact is restored".to_owned(),
            (Some((old, _)), _) if old == leader => ": elected again".to_owned(),
            (Some((_, old)), Some(Ending::Transfer(ordered))) if ordered == term => {
                format!(": {old} transferred leadership")
            }
            (Some((_, old)), Some(Ending::Disconnected)) => {
                format!(": the connection to {old} broke")
            }
            (Some((_, old)), Some(Ending::Silent)) => format!(": {old} stopped answering"),
            (Some((_, old)), Some(Ending::QuorumLost)) => format!(": {old} lost its quorum"),
            (Some((_, old)), Some(Ending::Transfer(_)) | None) => format!(" in place of {old}"),
        };
        let gap = gap.map(|gap| format!("; writes resumed after {} ms", gap.as_millis()));
        let name = self.members.name(leader);
        let gap = gap.unwrap_or_default();
        Some(format!("{name} is the leader (term {}){cause}{gap}", term.0))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::Configuration;

    fn id(raw: u64) -> NodeId {
        NodeId::new(raw).expect("positive")
    }

    fn under_first_leader() -> LeaderChanges {
        let members = Members::new(Vec::new());
        members.set(&Configuration::of_voters([1, 2, 3, 4].map(id)));
        for (raw, name) in [(1, "a"), (2, "b"), (3, "c\nERROR")] {
            members.introduce(id(raw), name.to_owned(), "host:2379".to_owned());
        }
        let mut changes = LeaderChanges::new(members);
        assert_eq!(changes.line(id(1), Term(1), None).unwrap(), "a is the leader (term 1)");
        changes
    }

    #[test]
    fn leader_change_is_logged_with_the_first_observed_cause() {
        let cause = |events: &dyn Fn(&mut LeaderChanges)| {
            let mut changes = under_first_leader();
            events(&mut changes);
            changes.line(id(2), Term(3), None).unwrap().replace("b is the leader (term 3)", "")
        };
        let transfer =
            |term| Notice::CampaignStarted { term: Term(term), transfer: true, granted: vec![] };
        let timeout = Notice::PreVoteStarted { term: Term(3), cause: Cause::ElectionTimeout };
        let stop = cause(&|seen| {
            seen.notice(&transfer(3));
            seen.connection(id(1), false);
        });
        assert_eq!(stop, ": a transferred leadership");
        let crash = cause(&|seen| {
            seen.connection(id(1), false);
            seen.notice(&timeout);
        });
        assert_eq!(crash, ": the connection to a broke");
        let freeze_after_reconnect = cause(&|seen| {
            seen.connection(id(1), false);
            seen.connection(id(1), true);
            seen.connection(id(3), false);
            seen.notice(&timeout);
        });
        assert_eq!(freeze_after_reconnect, ": a stopped answering");
        assert_eq!(
            cause(&|seen| seen.notice(&transfer(2))),
            " in place of a",
            "a failed transfer is not named as the cause"
        );
    }

    #[test]
    fn lost_quorum_is_logged_as_the_cause_only_for_the_leader_that_lost_it() {
        for (own_term, cause) in [(1, ": a lost its quorum"), (2, " in place of a")] {
            let (mut changes, term) = (under_first_leader(), Term(own_term));
            changes.notice(&Notice::Elected { term, granted: vec![], refused: vec![] });
            changes.notice(&Notice::QuorumLost { silent: vec![], ticks: 1 });
            assert!(changes.line(id(2), Term(3), None).unwrap().ends_with(cause), "{own_term}");
        }
    }

    #[test]
    fn same_leader_is_logged_again_only_after_lost_contact_or_reelection() {
        let mut changes = under_first_leader();
        assert_eq!(changes.line(id(1), Term(1), None), None);
        changes.announce(None, Term(1), None);
        assert!(changes.line(id(1), Term(1), None).unwrap().ends_with("contact is restored"));
        let line = changes.line(id(1), Term(2), Some(Duration::from_millis(9))).unwrap();
        assert_eq!(line, "a is the leader (term 2): elected again; writes resumed after 9 ms");
    }

    #[test]
    fn leader_change_is_logged_on_one_line_whatever_the_member_names() {
        let mut changes = under_first_leader();
        changes.line(id(3), Term(2), None);
        let line = changes.line(id(4), Term(3), None).unwrap();
        assert_eq!(line, r"member 4 is the leader (term 3) in place of c\nERROR");
    }
}
