//! Stores a preferred leader's fault count on disk, so that a crash does not reset its backoff. The
//! count only delays a request for leadership, so no error here stops the member.

use std::io::ErrorKind;
use std::path::Path;

use tokio::task::spawn_blocking;
use tracing::warn;

use crate::storage::{Disk as _, LEADER_FAULTS, RealDisk};

/// The preferred leader's fault count, which delays its requests for leadership, and the directory
/// in which it is stored.
pub(super) struct FaultCount {
    disk: Option<RealDisk>,
    stored: u32,
}

impl FaultCount {
    /// Reads the count that the previous process stored.
    pub(super) fn open(data_dir: &Path) -> Self {
        let disk = RealDisk::open(data_dir).ok();
        let stored = disk.as_ref().and_then(|disk| LEADER_FAULTS.read(disk).ok()).unwrap_or(0);
        Self { disk, stored: u32::try_from(stored).unwrap_or(u32::MAX) }
    }

    pub(super) fn get(&self) -> u32 {
        self.stored
    }

    /// Writes `faults` to disk if the count has changed.
    pub(super) async fn set(&mut self, faults: u32) {
        if std::mem::replace(&mut self.stored, faults) != faults
            && let Some(disk) = self.disk.clone()
            && let Ok(Err(error)) =
                spawn_blocking(move || LEADER_FAULTS.write(&disk, faults.into())).await
        {
            warn!(%error, "could not save this preferred leader's fault count");
        }
    }

    /// Removes the file with the fault count, at once and without a sync: the process is about to
    /// end.
    pub(super) fn clear(self) {
        if let Some(Err(error)) = self.disk.map(|disk| disk.remove(LEADER_FAULTS.name))
            && error.kind() != ErrorKind::NotFound
        {
            warn!(%error, "could not delete this preferred leader's saved fault count");
        }
    }
}
