//! The searches in which members lose their disks and rejoin.

use crate::model::bounds::{Budget, Elections, RequestedChange, Rules, SetupStep};
use crate::model::reachability::Goal;
use crate::model::specs::{Preset, three, voters};

pub fn lost_disk() -> Preset {
    Preset {
        name: "lost-disk",
        what: "a member loses a disk that a commit relied on, and rejoins under its old id",
        rules: Rules {
            terms_max: 3,
            in_flight_max: 3,
            changes: vec![RequestedChange::Rejoin(3)],
            opening: vec![
                SetupStep::Elect(1, &[3]),
                SetupStep::Propose(1),
                SetupStep::Talk(1, 3),
                SetupStep::Lose,
                SetupStep::LoseDisk(3),
            ],
            ..three()
                .allow(Budget::Changes, 1)
                .allow(Budget::Timeouts, 2)
                .allow(Budget::Heartbeats, 1)
        },
        states: 100_000,
        goals: &[Goal::RejoinedVotes, Goal::ConfigurationCommitted, Goal::LeaderInTerm2],
        marks: &[],
    }
}

pub fn disk_lost_at_any_time() -> Preset {
    Preset {
        name: "disk-lost-at-any-time",
        what: "a disk is lost in the middle of elections, writes and a change of the membership",
        rules: Rules {
            terms_max: 3,
            changes: vec![RequestedChange::Rejoin(2), RequestedChange::Rejoin(3)],
            opening: vec![SetupStep::Elect(1, &[2]), SetupStep::Propose(1)],
            ..three()
                .allow(Budget::Losses, 1)
                .allow(Budget::Changes, 1)
                .allow(Budget::Timeouts, 2)
                .allow(Budget::Proposals, 1)
        },
        states: 100_000,
        goals: &[Goal::CommandCommitted, Goal::LeaderInTerm2],
        marks: &[],
    }
}

pub fn lost_disk_of_five() -> Preset {
    Preset {
        name: "lost-disk-of-five",
        what: "one of five members loses its disk and its recorded vote, while two others campaign",
        rules: Rules {
            elections: Elections::PreVoteAtOnce,
            helpers: 2..=2,
            terms_max: 2,
            in_flight_max: 6,
            changes: vec![RequestedChange::Rejoin(5)],
            opening: vec![SetupStep::Elect(1, &[4, 5]), SetupStep::Lose, SetupStep::LoseDisk(5)],
            ..Rules::new(5, voters(&[1, 2, 3, 4, 5]))
                .allow(Budget::Changes, 1)
                .allow(Budget::Timeouts, 1)
        },
        states: 100_000,
        goals: &[Goal::ConfigurationCommitted],
        marks: &[],
    }
}

/// Member 3 led term 1 and has been partitioned since, so it still uses the initial configuration.
/// The others have replaced it with member 4. Member 2 acknowledged that change and then lost its
/// disk.
pub fn lost_disk_and_old_members() -> Preset {
    Preset {
        name: "lost-disk-and-old-members",
        what: "a member that lost its disk meets a member with an outdated configuration",
        rules: Rules {
            elections: Elections::PreVoteAtOnce,
            keeps_stale: true,
            terms_max: 3,
            in_flight_max: 5,
            opening: vec![
                SetupStep::Elect(3, &[2]),
                SetupStep::Lose,
                SetupStep::Elect(1, &[2]),
                SetupStep::Talk(1, 2),
                SetupStep::Change(1, RequestedChange::Replace(4, 3)),
                SetupStep::Talk(1, 2),
                SetupStep::Talk(1, 4),
                SetupStep::Talk(1, 2),
                SetupStep::Talk(1, 4),
                SetupStep::Lose,
                SetupStep::LoseDisk(2),
                SetupStep::Change(1, RequestedChange::Rejoin(2)),
                SetupStep::Talk(1, 4),
                SetupStep::Lose,
            ],
            ..Rules::new(4, voters(&[1, 2, 3]))
                .allow(Budget::Timeouts, 1)
                .allow(Budget::Proposals, 1)
                .allow(Budget::Heartbeats, 2)
        },
        states: 100_000,
        goals: &[Goal::CommandCommitted],
        marks: &[],
    }
}
