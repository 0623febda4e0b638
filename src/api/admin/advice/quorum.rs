//! The advice about absent members, and about whether the others are a quorum.

use crate::handlers::MemberView;
use crate::kv::{Alarm, AlarmKind};
use crate::node::status::conditions::Conditions;

use super::cards::{self, Card};
use super::rules::{Advisor, Observations, absence};

/// The voters, as the local member sees them.
#[derive(Clone, Copy, Default)]
struct Voters {
    all: usize,
    /// The voters that count towards a quorum.
    able: usize,
    /// The voters that answer, but cannot write to their disks.
    hung: usize,
    /// The voters that announced their stop, and have not returned.
    stopped: usize,
}

impl Voters {
    fn of(facts: &Observations<'_>) -> Self {
        let mut voters = Self::default();
        for view in facts.view.members.iter().filter(|view| !view.member.learner) {
            let conditions = view.report.as_ref().map(|report| &report.conditions);
            voters.all += 1;
            if facts.is_away(view) {
                voters.stopped += usize::from(view.has_stopped);
            } else if conditions.is_some_and(|conditions| conditions.disk_hung) {
                voters.hung += 1;
            } else if facts.has_leader || !conditions.is_some_and(Conditions::is_empty) {
                // While there is no leader, an empty voter does not count: it cannot elect one.
                voters.able += 1;
            }
        }
        voters
    }

    fn quorum(self) -> usize {
        self.all / 2 + 1
    }

    /// The card for a lost quorum. Its remedy is the least that restores the quorum.
    fn without_quorum(self) -> &'static Card {
        if self.able + self.stopped >= self.quorum() {
            &cards::NO_QUORUM_AFTER_STOPS
        } else if self.hung > 0 {
            &cards::NO_QUORUM_OF_DISKS
        } else {
            &cards::NO_QUORUM
        }
    }
}

impl Advisor<'_> {
    pub(super) fn quorum(&mut self) {
        let (facts, voters) = (self.facts, Voters::of(self.facts));
        let local_id = facts.view.by;
        // A member with a hung disk may hear nobody, so it cannot judge the others' quorum.
        if facts
            .reports()
            .any(|(view, report)| view.member.id == local_id && report.conditions.disk_hung)
        {
            return;
        }
        // If another member is a confirmed leader, a quorum exists even if this member reaches
        // fewer voters.
        let has_quorum = voters.able >= voters.quorum()
            || facts
                .reports()
                .any(|(view, report)| report.leader_confirmed && view.member.id != local_id);
        let is_waiting = !facts.has_leader
            && facts
                .reports()
                .any(|(view, report)| report.conditions.is_empty() && view.member.id == local_id);
        let away = facts.view.members.iter().filter(|view| facts.is_away(view));
        let down: Vec<_> = away.filter(|view| !self.explain_absence(view)).collect();
        let card = match (facts.has_leader, has_quorum) {
            _ if is_waiting => &cards::WAITING,
            (true, true) if down.iter().all(|view| view.has_stopped) => &cards::MEMBER_STOPPED,
            (true, true) => &cards::MEMBER_DOWN,
            (false, true) => &cards::NO_LEADER,
            (_, false) => voters.without_quorum(),
        };
        for view in &down {
            self.find(card, view.member.id.get(), &absence(view));
        }
        let Voters { all, able, hung, .. } = voters;
        if is_waiting {
            self.find(card, local_id.get(), "has no data yet");
        } else if !facts.has_leader || !down.is_empty() || (!has_quorum && hung > 0) {
            let those = if hung > 0 { " that can write to their disks" } else { "" };
            let quorum = voters.quorum();
            let count = format!("reaches {able} of {all} voters{those}, and a quorum is {quorum}");
            self.find(card, local_id.get(), &count);
        }
    }

    /// Adds the advice for an absent member that is not simply down. Returns whether this or
    /// another rule explains the absence.
    fn explain_absence(&mut self, view: &MemberView) -> bool {
        let (facts, id) = (self.facts, view.member.id.get());
        let mut serving = facts.reports().filter(|(_, report)| report.ready);
        let address = &view.member.peer_addr;
        let (card, predicate) = if facts
            .reports()
            .any(|(_, report)| report.conditions.rivals.contains(address))
        {
            let predicate = "has a peer address that a member of the second cluster now uses";
            (&cards::SECOND_CLUSTER, predicate)
        } else if facts.left_behind.contains(&view.member.id) && !facts.view.awaits_rebuild(view) {
            (&cards::LEFT_BEHIND, "was left behind by RAFT_FORCE_NEW_CLUSTER")
        } else if serving.any(|(_, report)| report.conditions.fenced_peers.contains_key(&id)) {
            (&cards::FENCED, "started with data from a conflicting history")
        } else if facts.view.awaits_rebuild(view) {
            (&cards::REBUILDING, "runs without its data, and asks to be rebuilt")
        } else {
            let diverged = (Alarm { member: id, kind: AlarmKind::Corrupt }, true);
            return view.member.replica || facts.alarms.contains(&diverged);
        };
        self.find(card, id, predicate);
        true
    }
}
