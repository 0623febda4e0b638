//! A simulated member: its process, its workers, and the operations that it serves.

pub mod process;
pub mod processes;
pub mod rejoining;
pub mod service;
pub mod transfers;
pub mod workers;

use raft_node::raft::{NodeId, Term};
use raft_node::storage::testing::SimDisk;

use crate::member::process::Process;
use crate::simulator::SimEvent;
use crate::versions::Release;

/// Injected disk damage that the member must detect.
#[derive(Clone, Copy, Debug)]
pub struct Damage {
    /// The disk operation at which the damage happens, if it is deferred.
    pub operation: Option<u64>,
    /// The number of write groups that the member had synced when the damage happened.
    pub groups_then: Option<u64>,
}

/// One simulated member: its disk, which survives crashes, and its current process.
pub struct Member {
    /// The member's id.
    pub id: NodeId,
    /// The member's disk.
    pub disk: SimDisk,
    /// The member's process, if it is running.
    pub process: Option<Process>,
    /// The incarnation number, incremented at each start and exit. It identifies stale events.
    pub life: u32,
    /// Whether the disk is damaged or empty, and the cluster has not readmitted the member yet.
    pub ruined: bool,
    /// The damage injected into the disk.
    pub damage: Option<Damage>,
    /// When the process resumes, if it is paused.
    pub paused_until_us: Option<u64>,
    /// The events held back during the pause.
    pub held: Vec<SimEvent>,
    /// The number of ticks missed during the pause.
    pub ticks_missed: u32,
    /// The rate of the member's clock, in percent.
    pub clock_percent: u64,
    /// The factor by which syncs are slowed.
    pub disk_slow: u64,
    /// No sync completes before this time.
    pub disk_hung_until_us: u64,
    /// Whether a power cut was scheduled for one of the disk's operations.
    pub power_armed: bool,
    /// The term in which the member last sent an append or a heartbeat.
    pub led: Term,
    /// Whether the member has stopped after learning of its removal.
    pub retired: bool,
    /// When the disk was found damaged.
    pub ruined_us: u64,
    /// How often the data directory was lost or damaged.
    pub disks_lost: u64,
    /// The value of `disks_lost` when the member was last fully rebuilt.
    pub disks_rebuilt: u64,
    /// The number of write groups synced, across all restarts.
    pub groups: u64,
    /// The release that the member runs.
    pub release: Release,
}
