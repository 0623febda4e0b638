//! A pod in a `StatefulSet` (`RAFT_POD_VOLUME`, ADR 47): the `decision` about its `volume`, and the
//! `size` that the set's `declaration` asks for.

mod decision;
pub(crate) mod declaration;
pub mod size;
mod volume;

use tracing::warn;

use crate::config::NodeConfig;
use crate::raft::NodeId;
use crate::storage;

use super::error::StartError;
use super::file_system::FileSystem;

pub use decision::{Answer, Decision, PodFacts, Roster, Volume, VolumeOwner, Wait, decide};
pub use volume::ChosenMember;
pub(super) use volume::derive_secret;
pub(crate) use volume::{BITNAMI_RECORD, check_layout, derives_secret, may_write};

/// Checks the volume, and writes the file that `Security` reads from it.
pub(crate) fn prepare(config: &NodeConfig) -> Result<(), StartError> {
    let Some(pod) = &config.pod else { return Ok(()) };
    // First, so that a wrong user leaves no file that the right one cannot read.
    volume::check_layout(config, pod)?;
    declaration::forget_deletion(pod).map_err(volume::failed("clean", &pod.volume))?;
    derive_secret(config).map(drop)
}

/// Makes the `volume` that of the `chosen` member.
pub(super) fn begin(
    fs: &impl FileSystem,
    config: &NodeConfig,
    volume: Volume,
    chosen: &ChosenMember,
) -> Result<(), StartError> {
    let pod = config.pod.as_ref().expect("only a pod chooses");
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
        Volume::Data(_) => unreachable!("a pod with data resumes"),
    }
    chosen.write(fs, config)
}

/// Records that the member has been removed, so that a later pod may set its data aside.
pub fn record_removal(
    fs: &impl FileSystem,
    config: &NodeConfig,
    id: NodeId,
) -> Result<(), StartError> {
    match config.pod {
        Some(_) => Ok(storage::REMOVED.write(&fs.open_disk(&config.data_dir)?, id.get())?),
        None => Ok(()),
    }
}

/// Records that the member has had a leader in this pod, so that after its removal the pod waits
/// for its deletion.
pub fn record_service(fs: &impl FileSystem, config: &NodeConfig) {
    let Some(pod) = &config.pod else { return };
    let written =
        fs.open_disk(&config.data_dir).and_then(|disk| storage::SERVED_IN.write(&disk, pod.uid));
    if let Err(error) = written {
        warn!(%error, "the pod is not recorded: if its member is removed, the pod joins again");
    }
}
