//! A member in a pod of a `StatefulSet` (`RAFT_POD_VOLUME`, ADR 47). `decision` chooses the pod's
//! member id, and `volume` stores it. `declaration` reads the desired number of pods, and `size`
//! chooses the members that a scale-down removes.

mod decision;
pub(crate) mod declaration;
pub mod size;
mod volume;

use tracing::warn;

use crate::config::Config;
use crate::raft::NodeId;
use crate::storage;

use super::error::StartError;
use super::file_system::FileSystem;

pub(crate) use decision::{Answer, Decision, PodFacts, Volume, VolumeOwner, Wait, decide};
pub(crate) use volume::ChosenMember;
pub(super) use volume::derive_secret;
pub(crate) use volume::{BITNAMI_RECORD, check_layout, derives_secret, may_write};

/// Checks the volume, clears an old deletion marker, and writes the derived peer secret.
pub(crate) fn prepare(config: &Config) -> Result<(), StartError> {
    let Some(pod) = &config.pod else { return Ok(()) };
    // Check before writing, so that a start as the wrong user leaves no unreadable files behind.
    volume::check_layout(config, pod)?;
    declaration::forget_deletion(pod).map_err(volume::failed("clean", &pod.volume))?;
    derive_secret(config, None).map(drop)
}

/// Moves any old data directory aside, and records the `chosen` member on the volume.
pub(super) fn begin(
    fs: &impl FileSystem,
    config: &Config,
    volume: Volume,
    chosen: &ChosenMember,
) -> Result<(), StartError> {
    let pod = config.pod.as_ref().expect("only a pod chooses its member");
    match volume {
        Volume::Removed { id, .. } => {
            if let Some(path) = volume::set_aside(fs, config, pod, "removed")? {
                warn!("member {id} was removed; its data is now in {}", path.display());
            }
        }
        Volume::Informed | Volume::Unused(_) | Volume::Rebuilding(_) => {
            volume::set_aside(fs, config, pod, "unused")?;
        }
        Volume::Empty => {}
        Volume::Data(_) => unreachable!("a pod with data never starts as a new member"),
    }
    chosen.write(fs, config)
}

/// Records that the member has been removed, so that a later pod may set its data aside.
pub fn record_removal(fs: &impl FileSystem, config: &Config, id: NodeId) -> Result<(), StartError> {
    match config.pod {
        Some(_) => Ok(storage::REMOVED.write(&fs.open_disk(&config.data_dir)?, id.get())?),
        None => Ok(()),
    }
}

/// Records the pod's UID once the member has a leader. If the member is removed later, the same pod
/// then waits to be deleted instead of joining again.
pub fn record_service(fs: &impl FileSystem, config: &Config) {
    let Some(pod) = &config.pod else { return };
    let written =
        fs.open_disk(&config.data_dir).and_then(|disk| storage::SERVED_IN.write(&disk, pod.uid));
    if let Err(error) = written {
        warn!(%error, "could not record this pod's UID; if its member is removed, the pod will \
                       join again instead of waiting to be deleted");
    }
}
