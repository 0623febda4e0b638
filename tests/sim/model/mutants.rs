//! The mutants of the core, and the search that must find each.

use raft_node::testpoints::Mutant;

use crate::model::search::{self, Counterexample, Limits};
use crate::model::specs;

/// The search that detected a mutant, and its counterexample.
#[derive(Clone, Debug)]
pub struct Kill {
    pub preset: &'static str,
    pub states: usize,
    pub seconds: f64,
    pub example: Counterexample,
}

/// The searches to run for each mutant of the core, most promising first.
const SEARCHES: &[(Mutant, &[&str])] = &[
    (Mutant::VoteBlind, &["figure-8"]),
    (Mutant::VoteTwice, &["votes"]),
    (Mutant::VoteUnsaved, &["votes"]),
    (Mutant::TermUnsaved, &["votes"]),
    (Mutant::RevealEarly, &["votes"]),
    (Mutant::StaleVoteCounted, &["votes"]),
    (Mutant::PreVoteCounted, &["elections"]),
    (Mutant::PreVoteRaisesTerm, &["elections"]),
    (Mutant::LeaderLeaseIgnored, &["clock"]),
    (Mutant::FutureIgnored, &["figure-8"]),
    (Mutant::TransferVoteBlind, &["late-orders"]),
    (Mutant::TransferTooEarly, &["transfer"]),
    (Mutant::StaleTimeoutNow, &["transfer"]),
    (Mutant::JointVoteHalf, &["joint"]),
    (Mutant::CommitOldTerm, &["figure-8"]),
    (Mutant::NoopForgotten, &["figure-8"]),
    (Mutant::CountUndurable, &["replication"]),
    (Mutant::AckUndurable, &["replication"]),
    (Mutant::ApplyUndurable, &["replication"]),
    (Mutant::OvertakenWriteCounted, &["replication"]),
    (Mutant::StaleAckCounted, &["figure-8"]),
    (Mutant::CutMatching, &["streaming"]),
    (Mutant::HeartbeatCommitsAll, &["figure-8"]),
    (Mutant::QuorumUnsorted, &["figure-8"]),
    (Mutant::JointCommitHalf, &["joint"]),
    (Mutant::LearnerCounted, &["learner"]),
    (Mutant::LearnerMute, &["growing"]),
    (Mutant::LeftOutSilent, &["shrinking"]),
    (Mutant::RemovedCounted, &["shrinking"]),
    (Mutant::ConfigOutlivesCut, &["membership"]),
    (Mutant::StaleSnapshot, &["late-snapshots"]),
    (Mutant::SnapshotCutsLog, &["late-snapshots"]),
    (Mutant::SnapshotKeepsMembership, &["joining"]),
    (Mutant::SnapshotUnsaved, &["snapshots"]),
    (Mutant::ReadBeforeCommit, &["reads"]),
    (Mutant::ReadUnconfirmed, &["reads"]),
    (Mutant::ReadConfirmedByMinority, &["reads-of-five"]),
    (Mutant::ReadRoundReused, &["reads"]),
    (Mutant::ReadJoinsRound, &["reads"]),
    (Mutant::ProposalTwice, &["forwarding"]),
    (Mutant::RefusesForgotten, &["forwarding"]),
    (Mutant::ProposeInTransfer, &["transfer"]),
    (Mutant::RejoinedVotesEarly, &["lost-disk-and-old-members"]),
    (Mutant::RejoinTermForgotten, &["lost-disk-and-old-members"]),
];

/// All mutants of the core.
pub fn all() -> impl Iterator<Item = Mutant> {
    SEARCHES.iter().map(|(mutant, _)| *mutant)
}

/// Runs the searches for `mutant`, each limited to `states` states, until one detects it. Returns
/// `None` if it survives, or is not a mutant of the core.
pub fn kill(mutant: Mutant, states: usize, threads: usize) -> Option<Kill> {
    let (_, searches) = SEARCHES.iter().find(|(listed, _)| *listed == mutant)?;
    searches.iter().find_map(|name| {
        let preset = specs::named(name).expect("the presets named above exist");
        let limits = Limits { states, threads, mutant: Some(mutant), progress: None };
        let found = search::run(&preset.rules, limits);
        found.violation.map(|example| Kill {
            preset: preset.name,
            states: found.states,
            seconds: found.seconds,
            example,
        })
    })
}
