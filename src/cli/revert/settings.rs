//! Determines the peer URL scheme and etcd's `--wal-dir` from the flags and from the settings that
//! the member recorded. The operator may omit these flags, but must not contradict the record.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use crate::backup::cluster::Peer;
use crate::config::member_id;
use crate::start::file_system::RealFileSystem;
use crate::start::import::revert::{FILE, Record, WAL_FLAG};
use crate::start::json_file;

use super::Error;

/// The name of the file that records the settings used by a revert. It is stored in the raft-node
/// directory that the revert moved aside.
pub(super) const OF_REVERT: &str = "reverted";

/// Recorded settings, and the path of their file.
pub(super) struct Recorded {
    pub(super) record: Record,
    path: PathBuf,
}

impl Recorded {
    /// The settings recorded at the member's last start. `None` if that start was by release 0.3.0
    /// or older.
    pub(super) fn of_start(data_dir: &Path) -> Option<Self> {
        Self::read(data_dir.join(FILE)).filter(|_| !data_dir.join(WAL_FLAG).exists())
    }

    /// Reads recorded settings. Returns `None` if they are unreadable, so that the operator must
    /// give the flags.
    pub(super) fn read(path: PathBuf) -> Option<Self> {
        let record = json_file::read::<Record>(&RealFileSystem, &path)
            .ok()?
            .filter(|record| record.version == 1)?;
        Some(Self { record, path })
    }

    /// The recorded `--wal-dir`, if it exists and was recorded for this `directory`. A copy of the
    /// data directory must not write to the original's log, and a container may lack the volume.
    pub(super) fn wal_dir(&self, directory: &Path) -> Option<PathBuf> {
        self.record.wal_dir.clone().filter(|wal_dir| self.is_at(directory) && wal_dir.is_dir())
    }

    /// Whether `directory` is the recorded data directory, so that the recorded paths are valid for
    /// this process.
    fn is_at(&self, directory: &Path) -> bool {
        self.record
            .data_dir
            .as_deref()
            .is_some_and(|data_dir| resolved(data_dir) == resolved(directory))
    }

    /// Refuses settings that the member did not run with.
    pub(super) fn check(
        &self,
        directory: &Path,
        wal_dir: Option<&Path>,
        is_https: Option<bool>,
    ) -> Result<(), Error> {
        let Record { data_dir, wal_dir: recorded, .. } = &self.record;
        let ran = match (recorded, wal_dir) {
            _ if is_https.is_some_and(|given| given != self.record.is_https) => {
                format!("with {}:// peer URLs", scheme(self.record.is_https))
            }
            // Always accept the default WAL path, so that an operator can give up a separate WAL
            // directory.
            (_, Some(given)) if resolved(given) == resolved(&default_wal_dir(directory)) => {
                return Ok(());
            }
            (Some(recorded), None) => {
                let evidence = format!("this member ran with --wal-dir={}", recorded.display());
                return Err(wal_dir_needed(&evidence, directory));
            }
            (Some(recorded), Some(given))
                if self.is_at(directory) && resolved(recorded) != resolved(given) =>
            {
                format!("with --wal-dir={}", recorded.display())
            }
            (None, Some(_)) if data_dir.is_some() => "without --wal-dir".to_owned(),
            _ => return Ok(()),
        };
        Err(Error::refused(format!(
            "this member ran {ran}, but the flags say otherwise. Give only --name and --data-dir. \
             If etcd is to run with these other flags, delete {}, and repeat the command",
            self.path.display()
        )))
    }
}

/// Whether plain HTTP can be assumed for peers if neither flags nor recorded settings give a
/// scheme. That holds in two cases, in which the operator has no etcd peer flags to forget:
///
/// - The only member is at etcd's default address.
/// - All members are on loopback, and their ids were set by variables.
pub(super) fn is_plain_by_default(peers: &[Peer]) -> bool {
    let is_local = |peer: &Peer| {
        let is_loopback = peer.address.parse::<SocketAddr>().is_ok_and(|at| at.ip().is_loopback());
        is_loopback || peer.address.starts_with("localhost:")
    };
    match peers {
        [only] if only.address == "localhost:2380" => true,
        _ => {
            peers.iter().all(is_local)
                && peers.iter().all(|peer| peer.id != member_id(&peer.name).get())
        }
    }
}

pub(super) fn scheme(is_https: bool) -> &'static str {
    if is_https { "https" } else { "http" }
}

/// The error for a missing `--wal-dir`. If etcd does not find its log, it starts anyway and loses
/// writes.
pub(super) fn wal_dir_needed(evidence: &str, directory: &Path) -> Error {
    Error::refused(format!(
        "{evidence}. Mount that volume and pass the flag, or etcd will not find its new log. If \
         etcd will run without the flag, pass --wal-dir={}",
        default_wal_dir(directory).display()
    ))
}

pub(super) fn default_wal_dir(directory: &Path) -> PathBuf {
    directory.join("member/wal")
}

/// Makes `path` absolute, and resolves symlinks in the part of it that exists.
pub(super) fn resolved(path: &Path) -> PathBuf {
    let existing = |ancestor: &Path| {
        Some(ancestor.canonicalize().ok()?.join(path.strip_prefix(ancestor).ok()?))
    };
    let found = path.ancestors().find_map(existing);
    found.or_else(|| std::path::absolute(path).ok()).unwrap_or_else(|| path.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn revert_refuses_flags_that_contradict_the_settings_the_member_ran_with() {
        let (same, copy, wal) = (Some("/no/data"), Some("/no/original"), Some("/no/wal"));
        // Columns: recorded data directory, recorded WAL directory, given `--wal-dir`, given
        // scheme, expected error.
        for (data_dir, wal_dir, given, is_https, expected) in [
            (same, None, None, None, ""),
            (same, None, None, Some(true), ""),
            (same, None, None, Some(false), "with https:// peer URLs"),
            (same, wal, wal, None, ""),
            (same, wal, Some("/no/wal/"), None, ""),
            (same, wal, Some("/no/data/member/wal"), None, ""),
            (same, wal, Some("/no/other"), None, "with --wal-dir=/no/wal, but"),
            (same, wal, None, None, "Mount that volume"),
            (same, None, wal, None, "without --wal-dir"),
            (copy, wal, Some("/no/other"), None, ""),
            // The member ran with `RAFT_*` variables, so it recorded no etcd data directory.
            (None, None, wal, None, ""),
        ] {
            let [data_dir, wal_dir] = [data_dir, wal_dir].map(|path| path.map(PathBuf::from));
            let record = Record { is_https: true, data_dir, wal_dir, ..<_>::default() };
            let recorded = Recorded { record, path: FILE.into() };
            let checked = recorded.check(Path::new("/no/data"), given.map(Path::new), is_https);
            let why = checked.err().map_or_default(|why| why.to_string());
            assert!(why.contains(expected) && why.is_empty() == expected.is_empty(), "{why}");
        }
    }

    #[test]
    fn revert_assumes_plain_http_only_for_loopback_peers_that_ran_without_etcd_flags() {
        let peer = |id, address: &str| Peer {
            id,
            name: "a".into(),
            address: address.into(),
            is_learner: false,
        };
        let launched = member_id("a").get();
        for (peers, is_plain) in [
            (vec![peer(launched, "localhost:2380")], true),
            (vec![peer(1, "127.0.0.1:1"), peer(2, "[::1]:2")], true),
            (vec![peer(launched, "127.0.0.1:2380")], false),
            (vec![peer(launched, "localhost:2380"), peer(2, "localhost:2")], false),
            (vec![peer(1, "127.0.0.1:1"), peer(2, "node2:5001")], false),
        ] {
            assert_eq!(is_plain_by_default(&peers), is_plain, "{peers:?}");
        }
    }

    #[test]
    fn revert_ignores_a_saved_wal_dir_that_is_missing_or_belongs_to_another_data_dir() {
        let root = tempfile::tempdir().unwrap();
        let [data, wal, copy] = ["data", "wal", "copy"].map(|name| root.path().join(name));
        let (data_dir, wal_dir) = (Some(data.clone()), Some(wal.clone()));
        let record = Record { data_dir, wal_dir, ..<_>::default() };
        let recorded = Recorded { record, path: FILE.into() };
        assert_eq!(recorded.wal_dir(&data), None, "the volume is not mounted");
        std::fs::create_dir(&wal).unwrap();
        assert_eq!([&data, &copy].map(|at| recorded.wal_dir(at)), [Some(wal), None]);
    }
}
