//! The faults that a drill injects, and the interface that injects them. The members are containers
//! or processes.

use crate::shared::grpc::Endpoint;
use clap::ValueEnum;

/// A fault of one member, named as in the lab.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum, serde::Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Fault {
    /// Graceful stop: docker stop, SIGTERM
    Stop,
    /// Crash: docker kill, SIGKILL
    Kill,
    /// Frozen, its connections open: docker pause, SIGSTOP
    Freeze,
    /// Cut off from the other members while its clients still reach it (docker only)
    Partition,
    /// Can send to the other members, but not receive (docker on this Linux host, as root)
    OneWay,
    /// A disk that takes seconds for a write (docker on this Linux host, as root)
    SlowDisk,
}

impl Fault {
    /// The name on the command line.
    pub fn name(self) -> String {
        self.to_possible_value().expect("no variant is skipped").get_name().to_owned()
    }
}

/// Injects and heals faults. The methods block, so do not call them on the thread that sends
/// requests.
pub trait Cluster: Send + Sync {
    /// The client endpoints of the members.
    fn endpoints(&self) -> Vec<Endpoint>;
    /// The member's name in the report.
    fn name(&self, member: usize) -> String;
    /// Why `fault` cannot be injected here, or `None` if it can.
    fn obstacle(&self, member: usize, fault: Fault) -> Option<String>;
    /// Causes the fault.
    fn inject(&self, member: usize, fault: Fault) -> Result<(), String>;
    /// Heals the fault.
    fn heal(&self, member: usize, fault: Fault) -> Result<(), String>;
    /// Whether docker reports the member as healthy or, without docker, whether its process runs.
    fn is_healthy(&self, member: usize) -> Result<bool, String>;
    /// The end of the member's log, to diagnose a failed drill.
    fn log_tail(&self, member: usize) -> String;
}
