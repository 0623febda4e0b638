//! Refuses a data directory of etcd. An operator who changes the program and keeps the volume would
//! otherwise get an empty store beside the data.

use std::fs;
use std::path::{Path, PathBuf};

use tracing::warn;

use crate::config::NodeConfig;
use crate::start::error::StartError;
use crate::start::identity::Identity;
use crate::start::import::{began_empty, note_in};

const DATABASE: &str = "member/snap/db";
/// One of these is in every directory that a member has used.
const OWN_FILES: [&str; 2] = ["identity", "instances"];

/// A member with etcd's data in its directory, or near the one that it would import.
#[derive(Clone, Copy, Debug)]
struct Facts {
    /// Whether an import or a backup gives the member its data.
    has_source: bool,
    /// Whether a member has used the directory.
    is_used: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Decision {
    Start,
    /// The member has data of its own, and does not read etcd's.
    Warn,
    /// The member would begin empty.
    Refuse,
}

fn decide(Facts { has_source, is_used }: Facts) -> Decision {
    match (has_source, is_used) {
        (true, _) => Decision::Start,
        (false, true) => Decision::Warn,
        (false, false) => Decision::Refuse,
    }
}

/// Fails if a member would begin empty in or beside a directory of etcd. Writes nothing.
pub(crate) fn check(config: &NodeConfig, identity: &Identity) -> Result<(), StartError> {
    let directory = &config.data_dir;
    let named = config.etcd_data_dir.as_deref().filter(|_| identity.may_form_empty(config));
    let found = in_own(directory).or_else(|| near_named(named?));
    let Some((file, refusal)) = found else { return Ok(()) };
    let facts = Facts {
        has_source: config.restore.is_some() || identity.imported.is_some(),
        is_used: OWN_FILES.iter().any(|name| directory.join(name).exists()),
    };
    match decide(facts) {
        Decision::Start => Ok(()),
        Decision::Warn => {
            warn!(file = %file.display(), "there are also data of etcd, which are not read");
            Ok(())
        }
        Decision::Refuse => Err(refusal),
    }
}

/// A file of etcd's data in the member's own `directory`, and the refusal for it.
fn in_own(directory: &Path) -> Option<(PathBuf, StartError)> {
    if let Some(database) = database_in(directory) {
        let refusal = refusal(directory, &database);
        return Some((database, refusal));
    }
    let note = note_in(directory)?;
    let why = format!(
        "{} is a directory of etcd whose data were imported. Name it in RAFT_ETCD_DATA_DIR, and \
         the imported data in this variable: see {}",
        directory.display(),
        note.display()
    );
    Some((note, StartError::File { variable: "RAFT_DATA_DIR", why }))
}

/// A file of etcd's data that the operator probably means by the `named` directory, and the refusal
/// for it.
fn near_named(named: &Path) -> Option<(PathBuf, StartError)> {
    let refusal = |why| StartError::File { variable: "RAFT_ETCD_DATA_DIR", why };
    if let Some(note) = note_in(named).filter(|_| !began_empty(named)) {
        let why = format!(
            "etcd's data in {} were imported, and the result is gone. Restore a backup \
             (docs/backup.md), or empty the directory: then the other members rebuild this one, \
             and without any it begins with an empty store",
            named.display()
        );
        return Some((note, refusal(why)));
    }
    // Some of etcd's images work in `/`, so a relative path meant another place there.
    let in_root = Path::new("/").join(named).join(DATABASE);
    let in_root = Some(in_root).filter(|path| named.is_relative() && path.is_file());
    let database = database_in(named).or(in_root)?;
    let why = format!(
        "{} has no data to import, but there is etcd's database {}. Set --data-dir to the \
         absolute path of the directory that holds its `member`, or to that of an empty one to \
         begin with an empty store",
        std::path::absolute(named).as_deref().unwrap_or(named).display(),
        database.display()
    );
    Some((database, refusal(why)))
}

fn refusal(directory: &Path, database: &Path) -> StartError {
    let why = format!(
        "{} has the data of etcd, which cannot be opened in place. To import it, name etcd's data \
         directory in RAFT_ETCD_DATA_DIR on all members (docs/from-etcd.md). Or start \
         every initial member with an empty RAFT_DATA_DIR and the same file in RAFT_RESTORE: one \
         of `etcdctl snapshot save`, or {}",
        directory.display(),
        database.display()
    );
    StartError::File { variable: "RAFT_DATA_DIR", why }
}

/// etcd's database, if `directory` is etcd's data directory, a part of it, or its parent, as with
/// etcd's default `NAME.etcd`.
fn database_in(directory: &Path) -> Option<PathBuf> {
    let children = fs::read_dir(directory).ok()?.filter_map(Result::ok);
    let is_snap = directory.canonicalize().is_ok_and(|path| path.ends_with("member/snap"));
    [DATABASE, "snap/db"]
        .into_iter()
        .chain(is_snap.then_some("db"))
        .map(|path| directory.join(path))
        .chain(children.map(|child| child.path().join(DATABASE)))
        .find(|path| path.is_file() || is_closed_database(path))
}

/// etcd's directories have mode 0700, and the member may run as another user.
fn is_closed_database(path: &Path) -> bool {
    let is_of_etcd = |directory: &Path| {
        let is_named = directory.ends_with("member")
            || directory.extension().is_some_and(|extension| extension == "etcd");
        is_named && directory.is_dir()
    };
    path.metadata().is_err_and(|error| error.kind() == std::io::ErrorKind::PermissionDenied)
        && path.ancestors().skip(2).take(2).any(is_of_etcd)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_member_that_would_begin_empty_is_refused() {
        for (has_source, is_used, expected) in [
            (false, false, Decision::Refuse),
            (false, true, Decision::Warn),
            (true, false, Decision::Start),
            (true, true, Decision::Start),
        ] {
            let facts = Facts { has_source, is_used };
            assert_eq!(decide(facts), expected, "{facts:?}");
        }
    }

    #[test]
    fn data_near_the_named_directory_stop_only_a_member_that_would_form_a_cluster() {
        let root = tempfile::tempdir().unwrap();
        let (volume, swapped) = (root.path().join("volume"), root.path().join("swapped"));
        let data = volume.join("data");
        fs::create_dir_all(data.join("member/snap")).unwrap();
        fs::write(data.join(DATABASE), "").unwrap();
        fs::create_dir_all(swapped.join("member")).unwrap();
        fs::write(swapped.join("member/snap"), "").unwrap();
        let starts = |named: &Path, own: &Path, bootstrap: &str| {
            let directories = [("RAFT_ETCD_DATA_DIR", named), ("RAFT_DATA_DIR", own)];
            let pairs = directories.into_iter().chain([("RAFT_BOOTSTRAP", Path::new(bootstrap))]);
            let config = NodeConfig::from_pairs(pairs).unwrap();
            check(&config, &Identity::configured(&config)).is_ok()
        };
        let (own, sibling) = (root.path().join("own"), volume.join("other"));
        for named in [volume.as_path(), data.strip_prefix("/").unwrap(), swapped.as_path()] {
            assert!(!starts(named, &own, "majority") && starts(named, &own, "never"), "{named:?}");
        }
        assert!(starts(&sibling, &own, "majority") && !starts(&sibling, &swapped, "majority"));
        fs::write(swapped.join("member/began-empty"), "").unwrap();
        assert!(starts(&swapped, &own, "majority"), "nothing was imported");
    }
}
