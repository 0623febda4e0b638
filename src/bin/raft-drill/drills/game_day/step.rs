//! The steps of a game day in their order, and the longest interruption of writes that each may
//! cause.

use crate::shared::cluster::control::Fault;
use clap::ValueEnum;
use serde::Serialize;

/// One step of a game day. Faults are always injected into the leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Step {
    /// docker stop, docker start
    Stop,
    /// docker kill, docker start
    Kill,
    /// docker pause, docker unpause
    Freeze,
    /// Cut off from the other members, while clients still reach it
    Partition,
    /// Can send to the other members, but not receive
    OneWay,
    /// A disk that takes seconds for a write
    SlowDisk,
    /// Every member restarted, one after the other, the leader last
    Restart,
    /// A machine joins
    Grow,
    /// That machine loses its disk, and is rebuilt by the others
    LoseDisk,
    /// That machine is lost permanently, and another one replaces it
    Replace,
    /// The replacement leaves
    Shrink,
}

/// What a step consists of.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    /// The leader has a fault.
    Inject(Fault),
    /// Operators change the cluster.
    Change(Change),
}

/// A change of the cluster that is either planned, or needed because a machine was lost.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Change {
    /// See [`Step::Restart`].
    Restart,
    /// See [`Step::Grow`].
    Grow,
    /// See [`Step::LoseDisk`].
    LoseDisk,
    /// See [`Step::Replace`].
    Replace,
    /// See [`Step::Shrink`].
    Shrink,
}

/// Maximum write gap of a leadership transfer on a quiet machine. The transfer takes a fraction of
/// this limit, but a starting container takes CPU time from the members.
const LEADERSHIP_TRANSFER_MS: u64 = 150;
/// The longest allowed interruption of writes if the followers detect the leader's failure by a
/// broken connection.
const CONNECTION_BROKEN_MS: u64 = 250;
/// The longest allowed interruption of writes if the leader's failure is detected by a timeout.
const TIMED_OUT_MS: u64 = 600;
/// The longest allowed interruption of writes if the leader can send but not receive. Its followers
/// time out only after it has stepped down.
const STEPPED_DOWN_MS: u64 = 1200;

impl Step {
    /// The name on the command line.
    pub fn name(self) -> &'static str {
        match self {
            Self::Stop => "stop",
            Self::Kill => "kill",
            Self::Freeze => "freeze",
            Self::Partition => "partition",
            Self::OneWay => "one-way",
            Self::SlowDisk => "slow-disk",
            Self::Restart => "restart",
            Self::LoseDisk => "lose-disk",
            Self::Grow => "grow",
            Self::Replace => "replace",
            Self::Shrink => "shrink",
        }
    }

    /// The fault or change of this step.
    pub fn action(self) -> Action {
        match self {
            Self::Stop => Action::Inject(Fault::Stop),
            Self::Kill => Action::Inject(Fault::Kill),
            Self::Freeze => Action::Inject(Fault::Freeze),
            Self::Partition => Action::Inject(Fault::Partition),
            Self::OneWay => Action::Inject(Fault::OneWay),
            Self::SlowDisk => Action::Inject(Fault::SlowDisk),
            Self::Restart => Action::Change(Change::Restart),
            Self::LoseDisk => Action::Change(Change::LoseDisk),
            Self::Grow => Action::Change(Change::Grow),
            Self::Replace => Action::Change(Change::Replace),
            Self::Shrink => Action::Change(Change::Shrink),
        }
    }

    /// The maximum time without an acknowledged write.
    pub fn gap_max_ms(self) -> u64 {
        match self {
            Self::Stop | Self::Restart | Self::Grow | Self::LoseDisk | Self::Shrink => {
                LEADERSHIP_TRANSFER_MS
            }
            // `Replace` also kills a machine, which may be the leader.
            Self::Kill | Self::Replace => CONNECTION_BROKEN_MS,
            Self::Freeze | Self::Partition | Self::SlowDisk => TIMED_OUT_MS,
            Self::OneWay => STEPPED_DOWN_MS,
        }
    }
}
