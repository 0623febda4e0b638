//! What the directories of a member hold: its own, etcd's, and a pod's volume.

use crate::config::Config;

use super::directory::Directory;
use super::error::StartError;
use super::file_system::FileSystem;
use super::import::ImportFiles;
use super::known_members::KnownMembers;
use super::misplaced;
use super::pod::ChosenMember;

pub(crate) use super::misplaced::Misplaced;

/// Everything that a start finds on disk. The default describes a new machine.
#[derive(Clone, Debug, Default)]
pub struct Description {
    pub own: Directory,
    pub import: ImportFiles,
    /// etcd's files where the settings do not expect them.
    pub(crate) misplaced: Option<Misplaced>,
    /// In a pod: the member id and the initial members that are recorded on the volume.
    pub owner: Option<ChosenMember>,
    /// The member list that the previous start saved. Only `raft-node etcd` saves one.
    pub known: Option<KnownMembers>,
}

impl Description {
    /// Reads all directories without changing them.
    pub fn read(fs: &impl FileSystem, config: &Config) -> Result<Self, StartError> {
        let own = Directory::at(fs, &config.data_dir)?;
        let owner =
            config.pod.as_ref().map(|pod| ChosenMember::read(fs, config, pod)).transpose()?;
        let import = match own.removed.filter(|_| config.pod.is_some()) {
            Some(_) => ImportFiles::default(),
            None => ImportFiles::read(fs, config, &own)?,
        };
        let misplaced = misplaced::find(fs, config);
        let known = KnownMembers::read(fs, config);
        Ok(Self { own, import, misplaced, owner: owner.flatten(), known })
    }
}
