//! Raft's invariants (figure 3 of the paper, §5, §6, §8; thesis, chapters 3, 4 and 6). For tests
//! only.
//!
//! The golden scripts, the model checker and the simulator run clusters in different ways, and each
//! passes what it observes to these checks. Nothing here calls the code under test: quorums, for
//! example, are counted again.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use crate::raft::message::{Body, Message};
use crate::raft::node::RaftNode;
use crate::raft::ready::ReadState;
use crate::raft::types::{
    Configuration, Entry, EntryId, HardState, Index, NodeId, Payload, RequestId, Term,
};

/// An invariant that does not hold.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    /// The property.
    pub property: &'static str,
    /// A description of how the property was violated.
    pub detail: String,
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.property, self.detail)
    }
}

/// The result of a check.
pub type Checked<T = ()> = Result<T, Violation>;

/// Returns a violation of `property`, described by `detail`, unless `holds` is true.
pub fn check(holds: bool, property: &'static str, detail: impl FnOnce() -> String) -> Checked {
    if holds { Ok(()) } else { Err(Violation { property, detail: detail() }) }
}

/// Unwraps the result of a check.
///
/// # Panics
///
/// Panics if the check found a violation.
#[track_caller]
pub fn assert_holds<T>(checked: Checked<T>) -> T {
    checked.unwrap_or_else(|violation| panic!("{violation}"))
}

/// Whether a majority of the voters `agrees`; in a joint configuration, a majority of each half.
pub fn is_quorum(config: &Configuration, agrees: impl Fn(NodeId) -> bool) -> bool {
    let majority = |half: &BTreeSet<NodeId>| {
        half.iter().filter(|voter| agrees(**voter)).count() > half.len() / 2
    };
    majority(&config.voters) && (config.outgoing.is_empty() || majority(&config.outgoing))
}

/// Checks that the term never decreases, a vote is final for its term, and the commit index never
/// decreases (§5.1).
pub fn hard_state_advances(before: &HardState, after: &HardState) -> Checked {
    let detail = || format!("{before:?} became {after:?}");
    check(after.term >= before.term, "the term never decreases", detail)?;
    let vote_stands =
        after.term > before.term || before.vote.is_none() || after.vote == before.vote;
    check(vote_stands, "a vote is final for its term", detail)?;
    check(after.commit >= before.commit, "the commit index never decreases", detail)
}

/// The values that must never decrease while a member runs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Watermarks {
    /// Term, vote and commit index.
    pub hard_state: HardState,
    /// The last index applied.
    pub applied: Index,
}

impl Watermarks {
    /// The watermarks of `node`.
    pub fn of(node: &RaftNode) -> Self {
        let (term, vote, commit) = (node.term(), node.vote, node.committed());
        Self { hard_state: HardState { term, vote, commit }, applied: node.applied_index() }
    }

    /// Checks, after a step of `node`, that its monotonic values (such as the term) have not
    /// decreased, and that its log cursors are in order.
    pub fn advance(&mut self, node: &RaftNode) -> Checked {
        let before = std::mem::replace(self, Self::of(node));
        let after = *self;
        hard_state_advances(&before.hard_state, &after.hard_state)?;
        let detail = || format!("member {}: {before:?} became {after:?}", node.id());
        check(after.applied >= before.applied, "the applied index never decreases", detail)?;
        let commit = after.hard_state.commit;
        let stages = [node.first_index().prev().max(after.applied), commit, node.last_index()];
        check(stages.is_sorted(), "compacted and applied <= committed <= last", || {
            format!("member {}: {stages:?}", node.id())
        })
    }
}

/// The leader of each term: there is one at most (Election Safety, §5.2).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Leaders(BTreeMap<Term, NodeId>);

impl Leaders {
    /// Records that `id` leads `term`, and checks that no other member does. Returns true the first
    /// time.
    pub fn elected(&mut self, id: NodeId, term: Term) -> Checked<bool> {
        let known = self.0.insert(term, id);
        check(known.is_none_or(|known| known == id), "a term has one leader at most", || {
            format!("{id} leads term {term}, and so does {known:?}")
        })?;
        Ok(known.is_none())
    }

    /// The leader of `term`.
    pub fn of(&self, term: Term) -> Option<NodeId> {
        self.0.get(&term).copied()
    }

    /// The leaders of `term` and of later ones.
    pub fn since(&self, term: Term) -> impl DoubleEndedIterator<Item = (Term, NodeId)> {
        self.0.range(term..).map(|(term, id)| (*term, *id))
    }
}

/// All entries that any member has committed (State Machine Safety, §5.4.3).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Committed(Vec<Entry>);

impl Committed {
    /// The entries, from index 1 on.
    pub fn entries(&self) -> &[Entry] {
        &self.0
    }

    /// The id of the last committed entry.
    pub fn last(&self) -> EntryId {
        self.0.last().map_or(EntryId::default(), |entry| entry.id)
    }

    /// The entry at `index`.
    pub fn at(&self, index: Index) -> Option<&Entry> {
        self.0.get(usize::try_from(index.0).ok()?.checked_sub(1)?)
    }

    /// Records that `member` has committed `entry`. Returns true if it is the first member to do
    /// so, in which case the entry must be durable on a quorum.
    pub fn commit(
        &mut self,
        member: NodeId,
        entry: &Entry,
        is_durable: impl FnOnce() -> bool,
    ) -> Checked<bool> {
        if self.at(entry.id.index).is_some() {
            self.agrees(member, entry)?;
            return Ok(false);
        }
        let next = self.last().index.next();
        check(entry.id.index == next, "entries are committed in order", || {
            format!("{member} commits {} where {next} is next", entry.id)
        })?;
        check(is_durable(), "a committed entry is durable on a quorum", || {
            format!("{member} commits {entry:?}")
        })?;
        self.0.push(entry.clone());
        Ok(true)
    }

    /// Checks that `entry`, which `member` commits or applies, is the entry committed at its index.
    pub fn agrees(&self, member: NodeId, entry: &Entry) -> Checked {
        let known = self.at(entry.id.index);
        check(known == Some(entry), "members commit the same entries", || {
            format!("{member} has {entry:?}, and {known:?} is committed")
        })
    }

    /// Checks that `last`, where a snapshot of `member` ends, is a committed entry.
    pub fn contains(&self, member: NodeId, last: EntryId) -> Checked {
        let known = self.at(last.index).map(|entry| entry.id);
        check(
            last.index == Index(0) || known == Some(last),
            "a snapshot holds committed entries",
            || format!("{member} has one up to {last}, and {known:?} is committed"),
        )
    }

    /// Checks Leader Completeness (§5.4.3): `leader`, elected in `term`, holds all committed
    /// entries. By Log Matching, checking the last one is enough. The check is skipped if that
    /// entry is of a later term, which happens when a candidate's votes arrive late.
    pub fn in_log_of(
        &self,
        leader: NodeId,
        term: Term,
        contains: impl FnOnce(EntryId) -> bool,
    ) -> Checked {
        let last = self.last();
        let complete = last.index == Index(0) || last.term > term || contains(last);
        check(complete, "a leader's log contains all committed entries", || {
            format!("{leader} leads term {term} without {last}")
        })
    }

    /// The membership as of `index`, in a cluster that began with `initial`.
    pub fn configuration_at<'a>(
        &'a self,
        index: Index,
        initial: &'a Configuration,
    ) -> &'a Configuration {
        let mut latest_first = self.0.iter().take(index.0 as usize).rev();
        latest_first.find_map(configuration_in).unwrap_or(initial)
    }
}

/// The configuration that `entry` carries, if any.
pub fn configuration_in(entry: &Entry) -> Option<&Configuration> {
    match &entry.payload {
        Payload::Config(config) => Some(config),
        Payload::Noop | Payload::Command(_) => None,
    }
}

/// The request that put the command of `entry` into the log.
pub(crate) fn request_in(entry: &Entry) -> Option<RequestId> {
    match &entry.payload {
        Payload::Command(proposal) => Some(proposal.id),
        Payload::Noop | Payload::Config(_) => None,
    }
}

/// Records every entry that any member's log has held, to check Log Matching (§5.3): entries with
/// the same id must have the same content and the same predecessor.
#[derive(Clone, Debug, Default)]
pub struct Written(BTreeMap<EntryId, (Term, Entry)>);

impl Written {
    /// Records that a log holds `entry`, preceded by an entry of term `before`. Checks that every
    /// log with this entry id has the same content and the same preceding term.
    pub fn add(&mut self, before: Term, entry: &Entry) -> Checked {
        let known = self.0.entry(entry.id).or_insert_with(|| (before, entry.clone()));
        check(
            known.0 == before && known.1 == *entry,
            "an id names one entry and one history",
            || format!("{entry:?} after term {before}, and {:?} after term {}", known.1, known.0),
        )
    }

    /// The entry of this id.
    pub fn get(&self, id: EntryId) -> Option<&Entry> {
        self.0.get(&id).map(|(_, entry)| entry)
    }
}

/// Checks Log Matching for two logs: they must be equal up to the last entry id that both hold.
pub fn logs_match(left: &[Entry], right: &[Entry]) -> Checked {
    let first = |log: &[Entry]| log.first().map_or(Index(0), |entry| entry.id.index);
    let from = first(left).max(first(right));
    let mut differs = None;
    let left = left.iter().skip_while(|entry| entry.id.index < from);
    for (left, right) in left.zip(right.iter().skip_while(|entry| entry.id.index < from)) {
        if left != right {
            differs.get_or_insert(left.id);
        }
        check(left.id != right.id || differs.is_none(), "logs match up to a common id", || {
            format!("both hold {}, but they differ at {differs:?}", left.id)
        })?;
    }
    Ok(())
}

/// Tracks the outcomes of requests, to check that reads are linearizable (§8) and that a refused
/// proposal never takes effect.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Requests {
    /// Proposals that were refused.
    pub refused: BTreeSet<RequestId>,
    /// The unanswered reads, each with the commit index at the time of its request.
    pub reads: BTreeMap<RequestId, Index>,
}

impl Requests {
    /// Records the start of a read, with the commit index that it must at least observe.
    pub fn read(&mut self, id: RequestId, committed: &Committed) {
        self.reads.insert(id, committed.last().index);
    }

    /// Checks that a read is answered only once, and that its index is not stale.
    pub fn read_answered(&mut self, state: ReadState) -> Checked {
        let least = self.reads.remove(&state.id);
        check(least.is_some(), "a read gets one reply", || format!("{state:?}"))?;
        check(least <= Some(state.index), "no read is stale", || {
            format!("{state:?}, but {least:?} was committed when it was requested")
        })
    }

    /// Records a refused request, and checks that a refused proposal has not been committed.
    pub fn refused(&mut self, id: RequestId, committed: &Committed) -> Checked {
        if self.reads.remove(&id).is_some() {
            return Ok(());
        }
        self.refused.insert(id);
        let is_committed = committed.entries().iter().any(|entry| request_in(entry) == Some(id));
        check(!is_committed, "a refused proposal has no effect", || format!("{id:?} is committed"))
    }

    /// Checks that the proposal in a newly committed `entry` was neither committed before nor
    /// refused.
    pub fn committed(&self, entry: &Entry, committed: &Committed) -> Checked {
        let Some(id) = request_in(entry) else { return Ok(()) };
        let again = committed.entries().iter().any(|other| request_in(other) == Some(id));
        check(!again, "a proposal is committed once", || format!("{id:?}"))?;
        check(!self.refused.contains(&id), "a refused proposal has no effect", || {
            format!("{id:?} is committed")
        })
    }

    /// Forgets the pending reads of `member`, which has crashed.
    pub fn crashed(&mut self, member: NodeId) {
        self.reads.retain(|read, _| read.origin != member);
    }
}

/// Checks that `next` may follow `before` in a log (§6). Voters must change through a joint
/// configuration, so that successive quorums intersect. New voters must have been learners, and
/// removed members must not return.
pub fn configuration_follows(before: &Configuration, next: &Configuration) -> Checked {
    let detail = || format!("{before:?} became {next:?}");
    check(!next.voters.is_empty(), "a configuration has voters", detail)?;
    if before.is_joint() {
        let left = !next.is_joint() && next.voters == before.voters;
        check(left, "a joint configuration is left for its incoming half", detail)?;
    } else if next.is_joint() {
        let outgoing = next.outgoing == before.voters;
        check(outgoing, "a joint configuration begins with the voters there are", detail)?;
    } else {
        check(next.voters == before.voters, "voters change by joint consensus", detail)?;
    }
    let learned = next.voters.iter().all(|voter| before.is_member(*voter));
    check(learned, "new voters were learners", detail)?;
    let removed_stay = next.removed.is_superset(&before.removed)
        && !next.voters.iter().chain(&next.learners).any(|id| next.removed.contains(id));
    check(removed_stay, "removed members never return", detail)
}

/// Checks that the sender persisted the term, vote or entries that `message` reports (§5.1; thesis
/// §3.8). The sender's disk holds `hard_state` and a log up to `last`.
///
/// A message from one of the sender's earlier terms always passes. Since then, the sender may have
/// replaced its vote and the end of its log.
pub fn revealed_is_durable(hard_state: &HardState, last: EntryId, message: &Message) -> Checked {
    let later = hard_state.term > message.term;
    let entered = hard_state.term >= message.term;
    let holds = match &message.body {
        // A granted pre-vote needs nothing on disk, because it only echoes the term of the request.
        Body::Vote { granted: true, pre_vote: true } => true,
        Body::RequestVote { pre_vote: true, .. } => hard_state.term.next() >= message.term,
        Body::Vote { granted: true, pre_vote: false } => {
            later || (entered && hard_state.vote == Some(message.to))
        }
        Body::RequestVote { pre_vote: false, last: named, .. } => {
            later || (entered && hard_state.vote == Some(message.from) && last >= *named)
        }
        Body::Appended { last: acknowledged } => later || (entered && last.index >= *acknowledged),
        _ => entered,
    };
    check(holds, "term, vote and entries are durable before a message reveals them", || {
        format!("{message:?} with {hard_state:?} and a log up to {last} on disk")
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::testing::id;

    fn entry(term: u64, index: u64) -> Entry {
        Entry { id: EntryId { term: Term(term), index: Index(index) }, payload: Payload::Noop }
    }

    #[test]
    fn checker_rejects_a_second_leader_in_the_same_term() {
        let mut leaders = Leaders::default();
        assert_eq!(leaders.elected(id(1), Term(2)), Ok(true));
        assert_eq!(leaders.elected(id(1), Term(2)), Ok(false));
        assert!(leaders.elected(id(2), Term(2)).is_err());
    }

    #[test]
    fn checker_rejects_unsynced_out_of_order_or_conflicting_commits() {
        let mut committed = Committed::default();
        assert!(committed.commit(id(1), &entry(1, 1), || false).is_err());
        assert!(committed.commit(id(1), &entry(1, 2), || true).is_err());
        assert_eq!(committed.commit(id(1), &entry(1, 1), || true), Ok(true));
        assert_eq!(committed.commit(id(2), &entry(1, 1), || false), Ok(false));
        assert!(committed.commit(id(3), &entry(2, 1), || true).is_err());
        assert!(committed.in_log_of(id(3), Term(1), |_| false).is_err());
        assert_eq!(committed.in_log_of(id(3), Term(0), |_| false), Ok(()), "elected late");
    }

    #[test]
    fn checker_rejects_logs_that_differ_before_a_shared_entry() {
        let log = |terms: &[u64]| -> Vec<Entry> {
            (1..).zip(terms).map(|(index, term)| entry(*term, index)).collect()
        };
        assert_eq!(logs_match(&log(&[1, 1, 2]), &log(&[1, 1, 3, 3])), Ok(()));
        assert_eq!(logs_match(&log(&[1, 1, 2])[2..], &log(&[1, 1, 2])), Ok(()));
        assert!(logs_match(&log(&[1, 1, 3]), &log(&[1, 2, 3])).is_err());
    }

    #[test]
    fn checker_rejects_voter_changes_that_bypass_joint_consensus() {
        let voters = |ids: &[u64]| ids.iter().map(|raw| id(*raw)).collect::<BTreeSet<_>>();
        let simple = |ids| Configuration { voters: voters(ids), ..Configuration::default() };
        let before = Configuration { learners: voters(&[4]), ..simple(&[1, 2, 3]) };
        let joint = Configuration { outgoing: voters(&[1, 2, 3]), ..simple(&[1, 2, 4]) };
        assert_eq!(configuration_follows(&before, &joint), Ok(()));
        assert_eq!(configuration_follows(&joint, &simple(&[1, 2, 4])), Ok(()));
        assert!(configuration_follows(&before, &simple(&[1, 2, 4])).is_err());
        assert!(configuration_follows(&simple(&[1, 2, 3]), &joint).is_err(), "4 was no learner");
        assert!(configuration_follows(&joint, &simple(&[1, 2, 3])).is_err());
    }
}
