//! Variables for scheduled backups.

use std::path::PathBuf;

use super::{Reader, value};

const DIR: &str = "RAFT_BACKUP_DIR";
const INTERVAL: &str = "RAFT_BACKUP_INTERVAL_MS";
const KEEP: &str = "RAFT_BACKUP_KEEP";

const INTERVAL_MS_MIN: u64 = 1000;
const INTERVAL_MS_MAX: u64 = 30 * 24 * 60 * 60 * 1000;
const KEEP_MAX: u64 = 10_000;

/// The settings for scheduled backups.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Backups {
    /// The directory for the backups (`RAFT_BACKUP_DIR`).
    pub(crate) dir: PathBuf,
    /// Milliseconds between two backups of one member (`RAFT_BACKUP_INTERVAL_MS`).
    pub(crate) interval_ms: u64,
    /// The number of backups kept for each member (`RAFT_BACKUP_KEEP`).
    pub(crate) keep: usize,
}

/// Reads the backup settings. Returns `None` if `RAFT_BACKUP_DIR` is unset or a value is invalid.
pub(super) fn read(reader: &mut Reader) -> Option<Backups> {
    let interval_ms =
        reader.get(INTERVAL, |raw| value::milliseconds(INTERVAL_MS_MIN..=INTERVAL_MS_MAX, raw));
    let keep = reader.get(KEEP, |raw| value::integer(1..=KEEP_MAX, "backups", raw));
    let Some(dir) = reader.raw(DIR) else {
        for name in [INTERVAL, KEEP] {
            if reader.is_set(name) {
                reader.fault(name, format!("{DIR} to be set too: without it, no backups are made"));
            }
        }
        return None;
    };
    Some(Backups {
        dir: PathBuf::from(dir),
        interval_ms: interval_ms?,
        keep: usize::try_from(keep?).expect("bounded by 10,000"),
    })
}
