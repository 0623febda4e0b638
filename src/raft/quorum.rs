//! Majorities (§5.3, §5.4.2), and those of a joint configuration (§6).
//!
//! Every decision of a quorum uses these functions: the commit index, elections, read rounds, how
//! long ago a quorum was heard from, and whether a member is still accepted by one.

use std::collections::BTreeSet;

use crate::testpoints::mutate;

use super::types::{Configuration, NodeId};

/// How many of `voters_count` make a majority.
pub(crate) const fn majority(voters_count: usize) -> usize {
    voters_count / 2 + 1
}

/// The highest value that a majority of the voters has reached. A joint configuration needs a
/// majority of each half. Returns `None` if there are no voters.
pub(crate) fn reached<T: Ord + Copy>(
    config: &Configuration,
    value: impl Fn(NodeId) -> T,
) -> Option<T> {
    // Only voters count. Example: if leader 1 could commit an entry with learners 4 and 5, voters 2
    // and 3 could still elect a leader that lacks it.
    let incoming = reached_by(&config.voters, &value)?;
    mutate!(LearnerCounted => let incoming = reached_by(&config.members(), &value)?);
    // The outgoing voters count too. Example: during a change from {1, 2, 3} to {1, 4, 5}, an entry
    // on 1, 4 and 5 is not safe. Members 2 and 3 may have missed the change, and can then elect a
    // leader that lacks the entry.
    let outgoing = reached_by(&config.outgoing, &value);
    mutate!(JointCommitHalf => let outgoing = None);
    Some(outgoing.map_or(incoming, |outgoing| incoming.min(outgoing)))
}

fn reached_by<T: Ord + Copy>(voters: &BTreeSet<NodeId>, value: impl Fn(NodeId) -> T) -> Option<T> {
    let mut values: Vec<T> = voters.iter().map(|id| value(*id)).collect();
    values.sort_unstable();
    mutate!(QuorumUnsorted => values = voters.iter().map(|id| value(*id)).collect());
    // A majority has reached the value at position `len - majority` in ascending order. Example:
    // members 1, 2 and 3 hold 70, 30 and 50 entries, so a majority holds 50.
    values.len().checked_sub(majority(values.len())).map(|at| values[at])
}

/// Whether a quorum agrees; in a joint configuration, a quorum of each half.
pub(crate) fn is_quorum(config: &Configuration, agrees: impl Fn(NodeId) -> bool) -> bool {
    reached(config, agrees) == Some(true)
}

/// The state of a vote.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Tally {
    /// A quorum granted its votes.
    Won,
    /// So many voters refused that no quorum is possible.
    Lost,
    /// The outcome depends on votes that have not arrived yet.
    Open,
}

/// Counts votes: `Some(true)` is granted, `Some(false)` refused, `None` has not arrived.
///
/// In a joint configuration, a candidate must win both halves. Otherwise, during a change from {1,
/// 2, 3} to {3, 4, 5}, members 4 and 5 could elect one leader, while 1 and 2, unaware of the
/// change, elect another in the same term.
pub(crate) fn tally(config: &Configuration, vote: impl Fn(NodeId) -> Option<bool>) -> Tally {
    let incoming = tally_of(&config.voters, &vote);
    let is_joint = config.is_joint();
    mutate!(JointVoteHalf => let is_joint = false);
    if !is_joint {
        return incoming;
    }
    match (incoming, tally_of(&config.outgoing, &vote)) {
        (Tally::Won, Tally::Won) => Tally::Won,
        (Tally::Lost, _) | (_, Tally::Lost) => Tally::Lost,
        (Tally::Open, _) | (_, Tally::Open) => Tally::Open,
    }
}

fn tally_of(voters: &BTreeSet<NodeId>, vote: impl Fn(NodeId) -> Option<bool>) -> Tally {
    let needed = majority(voters.len());
    let granted = voters.iter().filter(|id| vote(**id) == Some(true)).count();
    let open = voters.iter().filter(|id| vote(**id).is_none()).count();
    if granted >= needed {
        Tally::Won
    } else if granted + open < needed {
        Tally::Lost
    } else {
        Tally::Open
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ids(raw: &[u64]) -> BTreeSet<NodeId> {
        raw.iter().map(|id| NodeId::new(*id).expect("positive")).collect()
    }

    fn config(voters: &[u64], outgoing: &[u64]) -> Configuration {
        Configuration { voters: ids(voters), outgoing: ids(outgoing), ..Configuration::default() }
    }

    #[test]
    fn majority_is_more_than_half() {
        let table = [(1, 1), (2, 2), (3, 2), (4, 3), (5, 3), (6, 4), (7, 4)];
        for (voters_count, needed) in table {
            assert_eq!(majority(voters_count), needed, "of {voters_count}");
        }
    }

    #[test]
    fn quorum_index_is_the_highest_that_a_majority_has_reached() {
        // Each row: voters, outgoing voters, match indexes of members 1 to 6, expected result.
        type Row<'a> = (&'a [u64], &'a [u64], [u64; 6], Option<u64>);
        let table: &[Row<'_>] = &[
            (&[], &[], [9, 9, 9, 9, 9, 9], None),
            (&[], &[1], [9, 9, 9, 9, 9, 9], None),
            (&[1], &[], [7, 0, 0, 0, 0, 0], Some(7)),
            (&[1, 2], &[], [7, 3, 0, 0, 0, 0], Some(3)),
            (&[1, 2, 3], &[], [7, 3, 5, 0, 0, 0], Some(5)),
            (&[1, 2, 3], &[], [9, 0, 0, 0, 0, 0], Some(0)),
            (&[1, 2, 3, 4], &[], [9, 8, 7, 6, 0, 0], Some(7)),
            (&[1, 2, 3, 4, 5], &[], [5, 4, 3, 2, 1, 0], Some(3)),
            // Member 6 is not a voter, so its high match index does not count.
            (&[1, 2, 3], &[], [1, 2, 3, 0, 0, 99], Some(2)),
            // A joint configuration needs both halves, so the slower half decides.
            (&[1, 2, 3], &[1, 2, 3], [7, 3, 5, 0, 0, 0], Some(5)),
            (&[1, 2, 3], &[4, 5, 6], [9, 9, 9, 1, 2, 3], Some(2)),
            (&[4, 5, 6], &[1, 2, 3], [9, 9, 9, 1, 2, 3], Some(2)),
            (&[1, 2, 3], &[3, 4, 5], [9, 9, 0, 4, 0, 0], Some(0)),
            (&[1, 2, 3], &[3, 4, 5], [9, 9, 6, 4, 0, 0], Some(4)),
            (&[1, 2, 3, 4], &[1], [2, 9, 9, 9, 0, 0], Some(2)),
        ];
        for (voters, outgoing, matched, want) in table {
            let got = reached(&config(voters, outgoing), |id| matched[id.get() as usize - 1]);
            assert_eq!(got, *want, "{voters:?} {outgoing:?} {matched:?}");
        }
    }

    #[test]
    fn vote_tally_stays_open_until_a_quorum_is_reached_or_impossible() {
        const Y: Option<bool> = Some(true);
        const N: Option<bool> = Some(false);
        const O: Option<bool> = None;
        type Row<'a> = (&'a [u64], &'a [u64], [Option<bool>; 5], Tally);
        let table: &[Row<'_>] = &[
            (&[], &[], [Y, Y, Y, Y, Y], Tally::Lost),
            (&[1], &[], [Y, O, O, O, O], Tally::Won),
            (&[1], &[], [N, Y, Y, Y, Y], Tally::Lost),
            (&[1, 2], &[], [Y, O, O, O, O], Tally::Open),
            (&[1, 2], &[], [Y, N, O, O, O], Tally::Lost),
            (&[1, 2, 3], &[], [Y, O, O, Y, Y], Tally::Open),
            (&[1, 2, 3], &[], [Y, Y, O, O, O], Tally::Won),
            (&[1, 2, 3], &[], [Y, N, N, O, O], Tally::Lost),
            (&[1, 2, 3, 4], &[], [Y, Y, N, O, O], Tally::Open),
            (&[1, 2, 3, 4], &[], [Y, Y, N, N, O], Tally::Lost),
            (&[1, 2, 3], &[1, 4, 5], [Y, Y, O, O, O], Tally::Open),
            (&[1, 2, 3], &[1, 4, 5], [Y, Y, O, Y, O], Tally::Won),
            (&[1, 2, 3], &[1, 4, 5], [Y, Y, Y, N, N], Tally::Lost),
            (&[1, 2, 3], &[1, 4, 5], [O, N, N, Y, Y], Tally::Lost),
        ];
        for (voters, outgoing, votes, want) in table {
            let got = tally(&config(voters, outgoing), |id| votes[id.get() as usize - 1]);
            assert_eq!(got, *want, "{voters:?} {outgoing:?} {votes:?}");
        }
    }
}
