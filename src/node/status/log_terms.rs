//! The terms of the entries in a log, for the console's picture of the logs.
//!
//! Terms only rise along a log, so the first entry of each term describes all entries. That list
//! changes only with a new term, so a write costs nothing here.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::raft::{EntryId, Index, RaftNode, Term};

/// The most terms that are kept. The console shows no more entries than this.
const TERMS_MAX: usize = 20;

/// The first known entry of each of the latest terms in a log, oldest first.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TermStarts(Arc<[EntryId]>);

/// The indexes and terms of a member's log. It holds nothing of the entries' content.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LogOutline {
    pub(crate) last_index: u64,
    /// [`TermStarts`], as pairs of an index and a term.
    pub(crate) term_starts: Vec<[u64; 2]>,
}

impl TermStarts {
    /// The term of the log's last entry.
    pub fn last_term(&self) -> Term {
        self.0.last().map_or(Term(0), |start| start.term)
    }

    /// The list for the current log of `raft`. `self` is the list for an earlier state of that log.
    pub(crate) fn updated(&self, raft: &RaftNode) -> Self {
        // Two logs whose last entries have the same term differ only in their length (§5.3).
        if self.last_term() == raft.last_id().term {
            return self.clone();
        }
        Self::of(raft.last_index(), |index| raft.term_at(index))
    }

    /// `term_at` returns `None` for an entry that is no longer in memory.
    fn of(mut last: Index, term_at: impl Fn(Index) -> Option<Term>) -> Self {
        let mut starts = Vec::new();
        while let Some(term) = term_at(last).filter(|_| last > Index(0) && starts.len() < TERMS_MAX)
        {
            // Bisect, because a term may have millions of entries.
            let (mut before, mut first) = (0, last.0);
            while first - before > 1 {
                let middle = before.midpoint(first);
                if term_at(Index(middle)) == Some(term) { first = middle } else { before = middle }
            }
            starts.push(EntryId { term, index: Index(first) });
            last = Index(before);
        }
        Self(starts.into_iter().rev().collect())
    }

    pub(crate) fn outline(&self, last_index: Index) -> LogOutline {
        let term_starts = self.0.iter().map(|start| [start.index.0, start.term.0]).collect();
        LogOutline { last_index: last_index.0, term_starts }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The term starts of a log with these terms from index 1. A 0 stands for a compacted entry.
    fn starts(terms: &[u64]) -> Vec<[u64; 2]> {
        let term_at = |index: Index| {
            let term = *terms.get(usize::try_from(index.0).ok()?.checked_sub(1)?)?;
            (term > 0).then_some(Term(term))
        };
        let last = Index(terms.len() as u64);
        TermStarts::of(last, term_at).outline(last).term_starts
    }

    #[test]
    fn outline_has_the_first_known_entry_of_each_of_the_latest_terms() {
        assert_eq!(starts(&[]), [[0; 2]; 0]);
        assert_eq!(starts(&[1, 1, 1, 4, 5, 5]), [[1, 1], [4, 4], [5, 5]]);
        assert_eq!(starts(&[0, 0, 2, 2, 3]), [[3, 2], [5, 3]]);
        let many = starts(&(1..=100).collect::<Vec<_>>());
        assert_eq!((many.len(), many[0]), (TERMS_MAX, [81, 81]));
    }
}
