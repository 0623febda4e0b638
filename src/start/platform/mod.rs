//! The interface through which a start reaches files, time, randomness and peers. `real` implements
//! it for a real machine, and `tests/sim/starts` for the simulator.

mod ask;
mod early_port;
mod join_call;
mod real;

use std::path::Path;
use std::time::Duration;

use crate::backup::Backup;
use crate::net::address::HostPort;
use crate::node::survey::Report;
use crate::proto::raft::{JoinReply, JoinRequest};
use crate::transport::AddressToken;

use super::cause::Cause;
use super::error::StartError;
use super::file_system::FileSystem;
use super::import::EtcdDirectory;
use super::join::{Applicant, Declined};
use super::round::{Answer, Question, Shown};

pub(crate) use real::{Awaited, RealPlatform};

/// The data directory on a platform.
pub(crate) type DiskOf<P> = <<P as Platform>::Files as FileSystem>::Disk;

#[allow(async_fn_in_trait, reason = "a start runs on one thread")]
pub trait Platform {
    type Files: FileSystem;
    type Etcd: EtcdDirectory;

    fn files(&self) -> &Self::Files;
    /// Locks and reads etcd's directory at `path`. `None` while etcd runs on it.
    async fn open_etcd(&mut self, path: &Path) -> Result<Option<Self::Etcd>, StartError>;
    /// Replays the archive into a local backup file, if `RAFT_RESTORE` names an archive.
    async fn stage_backup(&mut self) -> Result<(), StartError>;
    /// Reads the backup file: the one in `RAFT_RESTORE`, or the one made from the archive.
    fn read_backup(&self) -> Result<Backup, StartError>;
    /// The [hash](Backup::hash) of that file, if it can be read.
    fn backup_hash(&self) -> Option<u64>;
    /// Runs slow `work` on another thread, so that a signal can still end the process at once.
    async fn run_blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> Result<T, StartError> + Send + 'static,
    ) -> Result<T, StartError>;

    /// The time since 1970.
    fn unix_time(&self) -> Duration;
    /// The time on a monotonic clock.
    fn uptime(&self) -> Duration;
    async fn sleep(&mut self, time: Duration);
    fn random(&mut self) -> u64;
    /// Reports to the operator why the start is waiting. `waited` is the time so far.
    fn report_wait(&mut self, cause: &Cause, waited: Duration);

    /// Sets what the peer port answers while the member is starting. `None` closes the port.
    fn show(&mut self, shown: Option<Shown>) -> Result<(), StartError>;
    /// The reports that have arrived at the peer port since the last call.
    fn take_callers(&mut self) -> Vec<Report>;
    /// Returns an answer for each of the `addresses`.
    async fn ask(
        &mut self,
        question: &Question,
        addresses: &[HostPort],
    ) -> Result<Vec<(HostPort, Answer)>, StartError>;
    async fn join(
        &mut self,
        applicant: &Applicant,
        join_target: &HostPort,
        request: JoinRequest,
        token: AddressToken,
    ) -> Result<JoinReply, Declined>;
}
