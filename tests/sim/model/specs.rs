//! The predefined searches, each with the goals that it must reach. Each search covers one part of
//! the protocol in depth. A single search of everything would reach its state limit after a few
//! steps.

use std::collections::BTreeSet;

use raft_node::raft::testing::state_encoding::Ticks;
use raft_node::raft::{Configuration, Entry, EntryId, Index, NodeId, Payload, Term};
use raft_node::testpoints::Mark;

use crate::model::bounds::{
    self, Budget, DiskPace, Elections, RequestedChange, Rules, SetupStep, id,
};
use crate::model::lost_disks;
use crate::model::reachability::Goal;
use crate::model::search::Found;

pub struct Preset {
    pub name: &'static str,
    pub what: &'static str,
    pub rules: Rules,
    /// The maximum number of states that the search explores in a full test run. It is large enough
    /// to reach all `goals`.
    pub states: usize,
    pub goals: &'static [Goal],
    pub marks: &'static [Mark],
}

impl Preset {
    /// The number of goals and `mark!` coverage points that the search must reach.
    pub fn wanted(&self) -> usize {
        self.goals.len() + self.marks.len()
    }

    /// The names of the goals and `mark!` coverage points that the search `found` did not reach.
    pub fn missed(&self, found: &Found) -> Vec<String> {
        let goals = self.goals.iter().filter(|goal| !found.goals.has(**goal));
        let marks = self.marks.iter().filter(|mark| !found.marks.contains_key(*mark));
        goals.map(|goal| format!("{goal:?}")).chain(marks.map(|mark| format!("{mark:?}"))).collect()
    }
}

pub fn all() -> Vec<Preset> {
    vec![
        elections(),
        votes(),
        pair(),
        replication(),
        figure_8(),
        streaming(),
        forwarding(),
        reads(),
        reads_of_five(),
        snapshots(),
        transfer(),
        joint(),
        learner(),
        membership(),
        joining(),
        growing(),
        shrinking(),
        late_snapshots(),
        late_orders(),
        clock(),
        lost_disks::lost_disk(),
        lost_disks::disk_lost_at_any_time(),
        lost_disks::lost_disk_of_five(),
        lost_disks::lost_disk_and_old_members(),
    ]
}

pub fn named(name: &str) -> Option<Preset> {
    all().into_iter().find(|preset| preset.name == name)
}

fn ids(raw: &[u64]) -> BTreeSet<NodeId> {
    raw.iter().copied().map(id).collect()
}

pub fn voters(raw: &[u64]) -> Configuration {
    Configuration { voters: ids(raw), ..Configuration::default() }
}

pub fn three() -> Rules {
    Rules::new(3, voters(&[1, 2, 3]))
}

fn elections() -> Preset {
    Preset {
        name: "elections",
        what: "two campaigns, message by message, with slow disks, a crash and lost links",
        rules: Rules {
            disk: DiskPace::Deferred,
            elections: Elections::EachMessage,
            keeps_stale: true,
            in_flight_max: 4,
            ..three()
                .allow(Budget::Timeouts, 3)
                .allow(Budget::LinkLosses, 1)
                .allow(Budget::Crashes, 1)
        },
        states: 150_000,
        goals: &[Goal::SuffixLost],
        marks: &[Mark::RivalOutranked],
    }
}

fn votes() -> Preset {
    Preset {
        name: "votes",
        what: "three campaigns after granted pre-votes, with slow disks, a crash, repeated votes",
        rules: Rules {
            disk: DiskPace::Deferred,
            elections: Elections::PreVoteAtOnce,
            keeps_stale: true,
            terms_max: 3,
            in_flight_max: 4,
            ..three()
                .allow(Budget::Timeouts, 3)
                .allow(Budget::Crashes, 1)
                .allow(Budget::Duplicates, 1)
        },
        states: 150_000,
        goals: &[Goal::LeaderInTerm2],
        marks: &[Mark::VoteRepeated, Mark::ShorterLogRefused],
    }
}

fn pair() -> Preset {
    Preset {
        name: "pair",
        what: "a two-member cluster, message by message, with slow disks and crashes",
        rules: Rules {
            disk: DiskPace::Deferred,
            elections: Elections::EachMessage,
            terms_max: 2,
            in_flight_max: 3,
            ..Rules::new(2, voters(&[1, 2]))
                .allow(Budget::Timeouts, 4)
                .allow(Budget::Proposals, 1)
                .allow(Budget::Crashes, 2)
                .allow(Budget::Drops, 1)
                .allow(Budget::Heartbeats, 1)
                .allow(Budget::LinkLosses, 1)
        },
        states: 150_000,
        goals: &[Goal::CommandCommitted, Goal::SuffixLost],
        marks: &[],
    }
}

fn replication() -> Preset {
    Preset {
        name: "replication",
        what: "leaders change while entries are in flight, with slow disks and a crash",
        rules: Rules {
            disk: DiskPace::Deferred,
            terms_max: 3,
            in_flight_max: 3,
            ..three()
                .allow(Budget::Timeouts, 3)
                .allow(Budget::Proposals, 1)
                .allow(Budget::Crashes, 1)
        },
        states: 150_000,
        goals: &[Goal::CommandCommitted, Goal::OldTermCommitted, Goal::SuffixLost],
        marks: &[Mark::ConflictTruncate, Mark::WriteOvertaken],
    }
}

fn figure_8() -> Preset {
    Preset {
        name: "figure-8",
        what: "entries of earlier terms are replicated one by one, over five terms (§5.4.2)",
        rules: Rules {
            single_entries: true,
            terms_max: 5,
            in_flight_max: 3,
            opening: vec![
                SetupStep::Elect(1, &[2]),
                SetupStep::Propose(1),
                SetupStep::Lose,
                SetupStep::Elect(3, &[2]),
                SetupStep::Lose,
            ],
            keeps_stale: true,
            ..three()
                .allow(Budget::Timeouts, 3)
                .allow(Budget::Proposals, 1)
                .allow(Budget::Heartbeats, 1)
        },
        states: 150_000,
        goals: &[Goal::OldTermCommitted, Goal::FollowerCommits],
        marks: &[Mark::OldTermWithheld, Mark::ConflictTruncate, Mark::ProbeMovesBack],
    }
}

fn streaming() -> Preset {
    Preset {
        name: "streaming",
        what: "appends are duplicated, lost and reordered, with a full window and a leader change",
        rules: Rules {
            in_flight_max: 4,
            opening: vec![SetupStep::Elect(1, &[2]), SetupStep::Talk(1, 2)],
            ..three()
                .allow(Budget::Proposals, 3)
                .allow(Budget::Duplicates, 1)
                .allow(Budget::Drops, 1)
                .allow(Budget::Heartbeats, 2)
                .allow(Budget::Timeouts, 1)
        },
        states: 150_000,
        goals: &[Goal::CommandCommitted, Goal::FollowerCommits],
        marks: &[Mark::WindowFull, Mark::StaleRejection, Mark::CommittedSkipped],
    }
}

fn forwarding() -> Preset {
    Preset {
        name: "forwarding",
        what: "a forwarded proposal arrives twice, across a crash or a leader change",
        rules: Rules {
            in_flight_max: 4,
            opening: vec![
                SetupStep::Elect(1, &[2]),
                SetupStep::Talk(1, 2),
                SetupStep::Talk(1, 3),
                SetupStep::Propose(2),
            ],
            ..three()
                .allow(Budget::Duplicates, 1)
                .allow(Budget::Proposals, 1)
                .allow(Budget::Timeouts, 1)
                .allow(Budget::Silences, 1)
                .allow(Budget::Crashes, 1)
        },
        states: 100_000,
        goals: &[Goal::CommandCommitted, Goal::Refused],
        marks: &[Mark::ProposalRepeated, Mark::ProposalUnanswered],
    }
}

fn reads() -> Preset {
    Preset {
        name: "reads",
        what: "reads on every member while leaders change and write",
        rules: Rules {
            terms_max: 2,
            in_flight_max: 4,
            opening: vec![SetupStep::Elect(1, &[2]), SetupStep::Talk(1, 2), SetupStep::Talk(1, 3)],
            ..three().allow(Budget::Reads, 3).allow(Budget::Proposals, 1).allow(Budget::Timeouts, 1)
        },
        states: 150_000,
        goals: &[Goal::LeaderRead, Goal::FollowerRead, Goal::Refused, Goal::TwoLeaders],
        marks: &[Mark::ReadBeforeFirstCommit, Mark::ReadConfirmedByRequest],
    }
}

fn reads_of_five() -> Preset {
    Preset {
        name: "reads-of-five",
        what: "a deposed leader of five has one follower left, and all members read",
        rules: Rules {
            terms_max: 2,
            in_flight_max: 6,
            opening: vec![
                SetupStep::Elect(1, &[2, 3]),
                SetupStep::Talk(1, 2),
                SetupStep::Talk(1, 3),
                SetupStep::Lose,
                SetupStep::Elect(3, &[4, 5]),
                SetupStep::Talk(3, 4),
                SetupStep::Talk(3, 5),
                SetupStep::Lose,
            ],
            ..Rules::new(5, voters(&[1, 2, 3, 4, 5])).allow(Budget::Reads, 1)
        },
        states: 20_000,
        goals: &[Goal::LeaderRead, Goal::FollowerRead, Goal::Refused],
        marks: &[],
    }
}

fn snapshots() -> Preset {
    Preset {
        name: "snapshots",
        what: "logs are compacted, and lagging or diverged followers receive snapshots",
        rules: Rules {
            disk: DiskPace::Deferred,
            terms_max: 3,
            in_flight_max: 3,
            opening: vec![
                // Only member 3 gets the entries of term 1.
                SetupStep::Elect(3, &[1]),
                SetupStep::Propose(3),
                SetupStep::Lose,
                SetupStep::Elect(1, &[2]),
                SetupStep::Propose(1),
                SetupStep::Talk(1, 2),
            ],
            ..three()
                .allow(Budget::Compactions, 2)
                .allow(Budget::Proposals, 1)
                .allow(Budget::Duplicates, 1)
                .allow(Budget::Drops, 1)
                .allow(Budget::Timeouts, 1)
                .allow(Budget::Crashes, 1)
        },
        states: 150_000,
        goals: &[Goal::SnapshotInstalled, Goal::FollowerCommits],
        marks: &[Mark::SnapshotReplacesLog, Mark::StaleSnapshotIgnored, Mark::SnapshotFailed],
    }
}

fn transfer() -> Preset {
    Preset {
        name: "transfer",
        what: "leadership is transferred to a current or lagging follower, while others campaign",
        rules: Rules {
            elections: Elections::PreVoteAtOnce,
            keeps_stale: true,
            terms_max: 3,
            in_flight_max: 4,
            opening: vec![SetupStep::Elect(1, &[2]), SetupStep::Talk(1, 2)],
            ..three()
                .allow(Budget::Transfers, 2)
                .allow(Budget::Proposals, 1)
                .allow(Budget::Reads, 1)
                .allow(Budget::Timeouts, 1)
                .allow(Budget::Duplicates, 1)
        },
        states: 150_000,
        goals: &[Goal::TransferCompleted, Goal::Refused],
        marks: &[Mark::ProposalInTransfer],
    }
}

fn joint() -> Preset {
    let config = Configuration { outgoing: ids(&[1, 2, 3]), ..voters(&[1, 4]) };
    Preset {
        name: "joint",
        what: "a joint configuration from three voters to two needs a quorum of each half",
        rules: Rules { helpers: 1..=3, initial: with_learner(), ..changing(config) }
            .allow(Budget::Timeouts, 2)
            .allow(Budget::Proposals, 1),
        states: 100_000,
        goals: &[Goal::ConfigurationCommitted, Goal::LeaderInTerm2],
        marks: &[Mark::ConflictTruncate],
    }
}

fn learner() -> Preset {
    let initial = Configuration { learners: ids(&[3]), ..voters(&[1, 2]) };
    Preset {
        name: "learner",
        what: "two voters and a learner, which receives entries but counts in no quorum",
        rules: Rules {
            terms_max: 3,
            in_flight_max: 4,
            ..Rules::new(3, initial)
                .allow(Budget::Timeouts, 2)
                .allow(Budget::Proposals, 1)
                .allow(Budget::Reads, 1)
                .allow(Budget::Drops, 1)
                .allow(Budget::Crashes, 1)
        },
        states: 50_000,
        goals: &[Goal::CommandCommitted, Goal::OldTermCommitted],
        marks: &[],
    }
}

/// Rules for a search that starts during a membership change. Member 1 of three led term 1, and
/// appended the new configuration `config`. Node 4 waits to join.
fn changing(config: Configuration) -> Rules {
    let id = EntryId { term: Term(1), index: Index(1) };
    Rules {
        logs: Some((bounds::id(1), vec![Entry { id, payload: Payload::Config(Box::new(config)) }])),
        terms_max: 3,
        in_flight_max: 4,
        ..Rules::new(4, voters(&[1, 2, 3]))
    }
}

fn with_learner() -> Configuration {
    Configuration { learners: ids(&[4]), ..voters(&[1, 2, 3]) }
}

fn membership() -> Preset {
    Preset {
        name: "membership",
        what: "a membership change is in only one log, and is then committed or truncated",
        rules: changing(with_learner()).allow(Budget::Timeouts, 2).allow(Budget::Proposals, 1),
        states: 100_000,
        goals: &[Goal::ConfigurationCommitted, Goal::OldTermCommitted],
        marks: &[Mark::ConflictTruncate],
    }
}

fn joining() -> Preset {
    Preset {
        name: "joining",
        what: "a membership change is committed, compacted, and then replicated by snapshot",
        rules: Rules {
            opening: vec![SetupStep::Elect(1, &[2]), SetupStep::Talk(1, 2), SetupStep::Lose],
            ..changing(with_learner())
                .allow(Budget::Timeouts, 1)
                .allow(Budget::Heartbeats, 1)
                .allow(Budget::LinkLosses, 1)
                .allow(Budget::Compactions, 1)
                .allow(Budget::Proposals, 1)
        },
        states: 100_000,
        goals: &[Goal::SnapshotInstalled],
        marks: &[Mark::SnapshotReplacesLog],
    }
}

fn growing() -> Preset {
    Preset {
        name: "growing",
        what: "an empty node joins three members and votes, while members are removed",
        rules: Rules {
            helpers: 2..=2,
            changes: vec![
                RequestedChange::Promote(4),
                RequestedChange::Remove(1),
                RequestedChange::Remove(4),
            ],
            opening: vec![
                SetupStep::Elect(1, &[2]),
                SetupStep::Talk(1, 2),
                SetupStep::Talk(1, 3),
                SetupStep::Change(1, RequestedChange::Add(4)),
                SetupStep::Talk(1, 2),
            ],
            ..Rules::new(4, voters(&[1, 2, 3]))
                .allow(Budget::Timeouts, 1)
                .allow(Budget::Changes, 1)
                .allow(Budget::Proposals, 1)
        },
        states: 150_000,
        goals: &[Goal::JointCommitted, Goal::NewcomerVotes, Goal::LeaderInTerm2],
        marks: &[Mark::JointEntered, Mark::JointInherited, Mark::SecondChangeRefused],
    }
}

fn shrinking() -> Preset {
    Preset {
        name: "shrinking",
        what: "members are removed, including the leader, while others campaign",
        rules: Rules {
            terms_max: 3,
            changes: vec![RequestedChange::Remove(2), RequestedChange::Remove(3)],
            opening: vec![
                SetupStep::Elect(1, &[2]),
                SetupStep::Talk(1, 2),
                SetupStep::Talk(1, 3),
                SetupStep::Change(1, RequestedChange::Remove(1)),
            ],
            ..three()
                .allow(Budget::Timeouts, 2)
                .allow(Budget::Changes, 1)
                .allow(Budget::Heartbeats, 1)
                .allow(Budget::Proposals, 1)
        },
        states: 150_000,
        goals: &[Goal::JointCommitted, Goal::ConfigurationCommitted, Goal::RemovedLeaderFollowed],
        marks: &[Mark::JointEntered, Mark::JointInherited, Mark::RemovedLeaderHandsOver],
    }
}

fn late_snapshots() -> Preset {
    Preset {
        name: "late-snapshots",
        what: "a snapshot and the entries that it covers are in flight to the same follower",
        rules: Rules {
            in_flight_max: 7,
            opening: vec![
                SetupStep::Elect(1, &[2]),
                SetupStep::Talk(1, 2),
                SetupStep::Talk(1, 3),
                // Both entries are in flight to both followers; the first is committed and
                // compacted.
                SetupStep::Propose(1),
                SetupStep::Propose(1),
                SetupStep::Deliver(1, 2),
                SetupStep::Deliver(2, 1),
                SetupStep::Compact(1),
                SetupStep::LinkLost(1, 3),
            ],
            ..three()
                .allow(Budget::Proposals, 1)
                .allow(Budget::Duplicates, 1)
                .allow(Budget::Compactions, 1)
                .allow(Budget::Drops, 1)
        },
        states: 100_000,
        goals: &[Goal::SnapshotInstalled, Goal::CommandCommitted],
        marks: &[Mark::SnapshotHeldAlready, Mark::StaleSnapshotIgnored, Mark::SnapshotFailed],
    }
}

fn late_orders() -> Preset {
    Preset {
        name: "late-orders",
        what: "TimeoutNow arrives after the leadership transfer has timed out",
        rules: Rules {
            ticks: Ticks::Count,
            elections: Elections::EachMessage,
            terms_max: 2,
            in_flight_max: 6,
            opening: vec![
                SetupStep::Elect(1, &[2]),
                SetupStep::Talk(1, 2),
                SetupStep::Talk(1, 3),
                SetupStep::Transfer(1, 3),
                SetupStep::Tick(1),
                SetupStep::Talk(1, 2),
                SetupStep::Tick(1),
            ],
            ..three().allow(Budget::Proposals, 1).allow(Budget::Ticks, 1)
        },
        states: 50_000,
        goals: &[Goal::LeaderInTerm2, Goal::CommandCommitted],
        marks: &[Mark::TransferTimedOut, Mark::ShorterLogRefused],
    }
}

fn clock() -> Preset {
    Preset {
        name: "clock",
        what: "time tick by tick: leases, CheckQuorum, transfers that take too long",
        rules: Rules {
            ticks: Ticks::Count,
            elections: Elections::EachMessage,
            terms_max: 3,
            in_flight_max: 4,
            opening: vec![SetupStep::Elect(1, &[2]), SetupStep::Talk(1, 2), SetupStep::Talk(1, 3)],
            ..three()
                .allow(Budget::Ticks, 7)
                .allow(Budget::Transfers, 1)
                .allow(Budget::Reads, 1)
                .allow(Budget::Drops, 2)
        },
        states: 150_000,
        goals: &[Goal::SteppedDown, Goal::LeaderRead],
        marks: &[Mark::QuorumLost, Mark::CandidateRefusedByLease],
    }
}
