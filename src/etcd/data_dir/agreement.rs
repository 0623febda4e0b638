//! Decides whose copy of etcd's data a cluster imports (ADR 34). No I/O.
//!
//! The cluster imports the copy of the voter with the most up-to-date log. As in a Raft election,
//! that log has every acknowledged write, even beyond the recorded commit indexes (§5.4.1). A
//! member imports only after every voter has sent it an [`Offer`], which describes that voter's
//! copy. This guarantees, without an election, that at most one member imports, and that etcd can
//! no longer commit.

use std::cmp::Reverse;
use std::num::NonZeroU64;

use serde::{Deserialize, Serialize};

use super::Position;
use super::members::Member;

/// The description of a member's copy of etcd's data, which the members exchange and compare.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Offer {
    /// etcd's id of the cluster.
    pub cluster_id: u64,
    /// etcd's id of the member.
    pub member_id: u64,
    pub last: Position,
    /// Whether this member's data may be imported. The member must be a voter both at its commit
    /// index and at the end of its log. This ensures that the most up-to-date of its peers also
    /// knows it as a voter, and waits for its [`Offer`].
    pub is_candidate: bool,
}

/// Which member imports its copy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Turn<'a> {
    /// These voters have made no offer.
    Missing(Vec<&'a Member>),
    /// Another member imports its copy.
    Other,
    /// This member imports its copy.
    Own,
}

impl Offer {
    /// Decides whether this member is the one that imports its etcd data, by comparing its
    /// [`Offer`] with those of the `others`.
    pub(crate) fn turn<'a>(&self, voters: &'a [Member], others: &[Self]) -> Turn<'a> {
        let offers =
            || others.iter().chain([self]).filter(|offer| offer.cluster_id == self.cluster_id);
        let is_missing = |voter: &&Member| offers().all(|offer| offer.member_id != voter.id);
        let missing: Vec<_> = voters.iter().filter(is_missing).collect();
        if !missing.is_empty() {
            return Turn::Missing(missing);
        }
        let candidates = offers().filter(|offer| offer.is_candidate);
        let best = candidates.max_by_key(|offer| (offer.last, Reverse(offer.member_id)));
        // Do not import if two or more voters have a newer log than this member. One such voter is
        // harmless: an uncommitted change of its role may have excluded it from importing. But only
        // one member's role can change at a time. So if two voters are ahead, this member lacks a
        // committed entry.
        let is_ahead = |voter: &&Member| {
            offers().any(|offer| offer.member_id == voter.id && offer.last > self.last)
        };
        let is_stale = voters.iter().filter(is_ahead).count() > 1;
        if best == Some(self) && !is_stale { Turn::Own } else { Turn::Other }
    }
}

/// Whether a majority of the `voters` lacks the entry at position `committed`, which one etcd
/// member has recorded as committed. Raft never loses a committed entry. This means that those
/// voters were restored or rolled back, so their logs are not comparable with that member's log.
pub(crate) fn is_outvoted(committed: Position, voters: &[Member], others: &[Offer]) -> bool {
    let lacks = |voter: &&Member| {
        others.iter().any(|offer| offer.member_id == voter.id && offer.last < committed)
    };
    voters.iter().filter(lacks).count() > voters.len() / 2
}

/// The raft-node cluster that was created by importing etcd's data.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Outcome {
    /// etcd's cluster id, which the new cluster keeps.
    pub cluster_id: u64,
    /// The position of the last entry in the imported etcd log.
    pub last: Position,
    pub members: Vec<Successor>,
    /// A checksum that identifies the imported store. Earlier releases do not record it.
    pub(crate) store_checksum: Option<u32>,
}

/// The raft-node member that replaces an etcd member in a migration.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Successor {
    pub(crate) etcd_id: u64,
    pub id: NonZeroU64,
    pub address: String,
    pub is_learner: bool,
}

#[cfg(test)]
mod tests {
    use super::*;

    fn offer(member_id: u64, term: u64, index: u64) -> Offer {
        Offer { cluster_id: 7, member_id, last: Position { term, index }, is_candidate: true }
    }

    fn voters(ids: &[u64]) -> Vec<Member> {
        let member = |id| serde_json::from_str(&format!(r#"{{"id":{id}}}"#)).expect("a member");
        ids.iter().map(member).collect()
    }

    /// The ids of the members that decide to import their data, when every member knows all
    /// `offers`.
    fn importers(voter_ids: &[u64], offers: &[Offer]) -> Vec<u64> {
        let voters = voters(voter_ids);
        let imports = |offer: &&Offer| offer.turn(&voters, offers) == Turn::Own;
        offers.iter().filter(imports).map(|offer| offer.member_id).collect()
    }

    #[test]
    fn importing_member_is_chosen_by_highest_term_then_index_then_lowest_id() {
        let all = [1, 2, 3];
        assert_eq!(importers(&all, &[offer(1, 2, 9), offer(2, 2, 10), offer(3, 2, 8)]), [2]);
        assert_eq!(importers(&all, &[offer(1, 2, 99), offer(2, 3, 9), offer(3, 3, 10)]), [3]);
        assert_eq!(importers(&all, &[offer(3, 2, 9), offer(2, 2, 9), offer(1, 2, 8)]), [2]);
    }

    #[test]
    fn import_waits_until_all_voters_have_described_their_data() {
        let voters = voters(&[1, 2, 3]);
        let of_another_cluster = Offer { cluster_id: 8, ..offer(3, 2, 1) };
        let turn = offer(1, 2, 9).turn(&voters, &[offer(2, 2, 8), of_another_cluster]);
        assert_eq!(turn, Turn::Missing(vec![&voters[2]]));
    }

    #[test]
    fn voters_etcd_data_are_not_imported_if_two_other_voters_have_newer_logs() {
        let removed = |id| Offer { is_candidate: false, ..offer(id, 2, 20) };
        assert_eq!(importers(&[1, 2, 3], &[offer(1, 2, 9), removed(2), removed(3)]), [0; 0]);
        assert_eq!(importers(&[1, 2, 3], &[offer(1, 2, 19), offer(2, 2, 19), removed(3)]), [1]);
    }

    #[test]
    fn import_detects_when_a_majority_lacks_an_entry_that_one_member_committed() {
        let committed = Position { term: 3, index: 10 };
        for (ids, others, expected) in [
            (&[1, 2, 3][..], [offer(2, 1, 3), offer(3, 1, 3)], true),
            (&[1, 2, 3], [offer(2, 2, 50), offer(3, 2, 50)], true),
            (&[1, 2, 3], [offer(2, 1, 3), offer(3, 3, 10)], false),
            // Not outvoted: only one of the two voters lacks the committed entry. That is possible
            // if the entry removed member 3, and members 1 and 3 committed it.
            (&[1, 2], [offer(2, 1, 3), offer(4, 1, 3)], false),
        ] {
            assert_eq!(is_outvoted(committed, &voters(ids), &others), expected, "{others:?}");
        }
    }

    #[test]
    fn learner_takes_no_part_in_choosing_the_data_to_import() {
        let learner = Offer { is_candidate: false, ..offer(2, 2, 10) };
        assert_eq!(importers(&[1], &[offer(1, 2, 9), learner]), [1]);
        assert_eq!(importers(&[1], &[offer(1, 2, 9)]), [1]);
    }
}
