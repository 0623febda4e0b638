//! Finds etcd's files where the settings do not expect them, for example after an operator has
//! replaced etcd with raft-node on the same volume.

use std::path::{Path, PathBuf};

use crate::config::Config;

use super::file_system::FileSystem;
use super::import::{began_empty, note_in};

const DATABASE: &str = "member/snap/db";

/// An etcd database in an unexpected place, or the note file that replaces it after an import. In
/// the variants, *own* means `RAFT_DATA_DIR`, and *named* means `RAFT_ETCD_DATA_DIR`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Misplaced {
    DatabaseInOwn(PathBuf),
    NoteInOwn(PathBuf),
    /// `RAFT_ETCD_DATA_DIR` has the note file that raft-node leaves in place of etcd's database.
    /// The note comes from a cluster that began with imported or restored data.
    NoteInNamed(PathBuf),
    DatabaseNearNamed(PathBuf),
}

impl Misplaced {
    pub(super) fn is_in_own_directory(&self) -> bool {
        matches!(self, Self::DatabaseInOwn(_) | Self::NoteInOwn(_))
    }

    pub(super) fn file(&self) -> &Path {
        let (Self::DatabaseInOwn(file)
        | Self::NoteInOwn(file)
        | Self::NoteInNamed(file)
        | Self::DatabaseNearNamed(file)) = self;
        file
    }
}

pub(super) fn find(fs: &impl FileSystem, config: &Config) -> Option<Misplaced> {
    let own = &config.data_dir;
    let in_own = database_in(fs, own).map(Misplaced::DatabaseInOwn);
    in_own.or_else(|| note_in(fs, own).map(Misplaced::NoteInOwn)).or_else(|| {
        let named = config.etcd_data_dir.as_deref()?;
        // Also resolve a relative path against `/`, the working directory of some etcd images.
        let in_root = Path::new("/").join(named).join(DATABASE);
        let in_root = Some(in_root).filter(|path| named.is_relative() && fs.is_file(path));
        let note =
            note_in(fs, named).filter(|_| !began_empty(fs, named)).map(Misplaced::NoteInNamed);
        note.or_else(|| database_in(fs, named).or(in_root).map(Misplaced::DatabaseNearNamed))
    })
}

/// Looks for etcd's database. `directory` may be etcd's data directory, a subdirectory of it, or
/// its parent (etcd's default is `./NAME.etcd`).
fn database_in(fs: &impl FileSystem, directory: &Path) -> Option<PathBuf> {
    let children = fs.read_dir(directory).ok()?.into_iter();
    let is_snap = fs.canonicalize(directory).is_ok_and(|path| path.ends_with("member/snap"));
    [DATABASE, "snap/db"]
        .into_iter()
        .chain(is_snap.then_some("db"))
        .map(|path| directory.join(path))
        .chain(children.map(|child| child.join(DATABASE)))
        .find(|path| fs.is_file(path) || is_inaccessible_database(fs, path))
}

/// Whether `path` is inside a directory that looks like etcd's, and access is denied. etcd creates
/// its directories with mode 0700, and this member may run as another user.
fn is_inaccessible_database(fs: &impl FileSystem, path: &Path) -> bool {
    let is_of_etcd = |directory: &Path| {
        let is_named = directory.ends_with("member")
            || directory.extension().is_some_and(|extension| extension == "etcd");
        is_named && fs.is_dir(directory)
    };
    fs.metadata(path).is_err_and(|error| error.kind() == std::io::ErrorKind::PermissionDenied)
        && path.ancestors().skip(2).take(2).any(is_of_etcd)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;
    use crate::start::file_system::RealFileSystem;

    #[test]
    fn misplaced_etcd_files_are_detected_in_and_near_the_configured_directories() {
        let root = tempfile::tempdir().unwrap();
        let (volume, migrated) = (root.path().join("volume"), root.path().join("migrated"));
        let data = volume.join("data");
        fs::create_dir_all(data.join("member/snap")).unwrap();
        fs::write(data.join(DATABASE), "").unwrap();
        fs::create_dir_all(migrated.join("member")).unwrap();
        fs::write(migrated.join("member/snap"), "").unwrap();
        let is_found = |named: &Path, own: &Path| {
            let directories = [("RAFT_ETCD_DATA_DIR", named), ("RAFT_DATA_DIR", own)];
            find(&RealFileSystem, &Config::from_pairs(directories).unwrap()).is_some()
        };
        let (own, sibling) = (root.path().join("own"), volume.join("other"));
        for named in [volume.as_path(), data.strip_prefix("/").unwrap(), migrated.as_path()] {
            assert!(is_found(named, &own), "{named:?}");
        }
        assert!(!is_found(&sibling, &own) && is_found(&sibling, &migrated));
        fs::write(migrated.join("member/began-empty"), "").unwrap();
        assert!(!is_found(&migrated, &own), "nothing was imported");
    }
}
