//! The peers' scheme and etcd's `--wal-dir`: from the flags, and from the member's record. The way
//! back depends on no flag that the operator must remember, and takes none that contradicts.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use crate::backup::cluster::Peer;
use crate::config::member_id;
use crate::start::file_system::RealFileSystem;
use crate::start::import::rollback::{FILE, Record, WAL_FLAG};
use crate::start::json_file;

use super::Error;

/// Beside the member's own record: the settings with which etcd's files were written.
pub(super) const OF_REVERT: &str = "reverted";

/// A record, and the file that has it.
pub(super) struct Recorded {
    pub(super) record: Record,
    path: PathBuf,
}

impl Recorded {
    /// The record of the member's last start. None if release 0.3.0 or older ran it.
    pub(super) fn of_start(own: &Path) -> Option<Self> {
        Self::read(own.join(FILE)).filter(|_| !own.join(WAL_FLAG).exists())
    }

    /// An unreadable record counts as none, so the flags are demanded.
    pub(super) fn read(path: PathBuf) -> Option<Self> {
        let record = json_file::read::<Record>(&RealFileSystem, &path)
            .ok()?
            .filter(|one| one.version == 1)?;
        Some(Self { record, path })
    }

    /// The recorded `--wal-dir`, if it can be trusted. A copy of the data directory must not write
    /// to the log of the original, and a container may lack the volume.
    pub(super) fn wal_dir(&self, directory: &Path) -> Option<PathBuf> {
        self.record.wal_dir.clone().filter(|wal_dir| self.is_at(directory) && wal_dir.is_dir())
    }

    /// Whether the recorded paths mean the same for this process.
    fn is_at(&self, directory: &Path) -> bool {
        self.record.data_dir.as_deref().is_some_and(|own| resolved(own) == resolved(directory))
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
            // The way to give up a log directory of its own.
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

/// Whether these members had no peer flags of etcd that the operator could forget, and need no TLS:
/// etcd's default member, or members on one machine whose ids were set by variables.
pub(super) fn is_plain_by_default(peers: &[Peer]) -> bool {
    let is_local = |peer: &Peer| {
        let is_loopback = peer.address.parse::<SocketAddr>().is_ok_and(|at| at.ip().is_loopback());
        is_loopback || peer.address.starts_with("localhost:")
    };
    match peers {
        [only] if only.address == "localhost:2380" => true,
        _ => {
            peers.iter().all(is_local)
                && peers.iter().all(|one| one.id != member_id(&one.name).get())
        }
    }
}

pub(super) fn scheme(is_https: bool) -> &'static str {
    if is_https { "https" } else { "http" }
}

/// An etcd that misses its log starts without an error, and loses writes.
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

/// Without links, as far as the path exists.
pub(super) fn resolved(path: &Path) -> PathBuf {
    let existing = |one: &Path| Some(one.canonicalize().ok()?.join(path.strip_prefix(one).ok()?));
    let found = path.ancestors().find_map(existing);
    found.or_else(|| std::path::absolute(path).ok()).unwrap_or_else(|| path.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flags_may_be_absent_but_not_contradict() {
        let (same, copy, wal) = (Some("/no/data"), Some("/no/original"), Some("/no/wal"));
        // The record's data and log directories; the flags; the refusal.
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
            // The member ran with variables, and had no directory of etcd.
            (None, None, wal, None, ""),
        ] {
            let [data_dir, wal_dir] = [data_dir, wal_dir].map(|path| path.map(PathBuf::from));
            let record = Record { is_https: true, data_dir, wal_dir, ..<_>::default() };
            let recorded = Recorded { record, path: FILE.into() };
            let checked = recorded.check(Path::new("/no/data"), given.map(Path::new), is_https);
            let why = checked.err().map(|why| why.to_string()).unwrap_or_default();
            assert!(why.contains(expected) && why.is_empty() == expected.is_empty(), "{why}");
        }
    }

    #[test]
    fn scheme_is_demanded_wherever_etcds_flags_may_have_tls() {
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
    fn recorded_log_directory_is_used_only_by_the_original() {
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
