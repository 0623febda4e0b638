//! What the directories of a member hold: its own, etcd's, and a pod's volume.

use crate::config::NodeConfig;

use super::directory::Directory;
use super::error::StartError;
use super::file_system::FileSystem;
use super::import::ImportFiles;
use super::known_members::KnownMembers;
use super::pod::ChosenMember;
use super::stray;

pub use super::stray::Stray;

/// The default describes a new machine.
#[derive(Clone, Debug, Default)]
pub struct Description {
    pub own: Directory,
    pub import: ImportFiles,
    /// etcd's files where the settings do not expect them.
    pub stray: Option<Stray>,
    /// The member that a pod has chosen.
    pub seat: Option<ChosenMember>,
    /// The members at the previous start in etcd's place.
    pub known: Option<KnownMembers>,
}

impl Description {
    /// Writes nothing.
    pub fn read(fs: &impl FileSystem, config: &NodeConfig) -> Result<Self, StartError> {
        let own = Directory::at(fs, &config.data_dir)?;
        let seat =
            config.pod.as_ref().map(|pod| ChosenMember::read(fs, config, pod)).transpose()?;
        let import = match own.removed.filter(|_| config.pod.is_some()) {
            Some(_) => ImportFiles::default(),
            None => ImportFiles::read(fs, config, &own)?,
        };
        let (stray, known) = (stray::find(fs, config), KnownMembers::read(fs, config));
        Ok(Self { own, import, stray, seat: seat.flatten(), known })
    }
}
