//! The differences between a member that owns its process, and one that is embedded in another
//! program.

use tokio::sync::mpsc;

use crate::output::exit;
use crate::storage::Options;
use crate::testpoints::{self, FORM_AT_ONCE};

#[derive(Clone, Debug)]
pub(crate) enum Host {
    Process,
    /// Failures go to the member's supervisor, which ends it.
    Embedded(mpsc::Sender<String>),
}

impl Host {
    /// Ends the member. If this returns, the caller must acknowledge nothing more.
    pub(crate) fn fail(&self, exit_code: u8, why: String) {
        match self {
            Self::Process => exit::fatal(exit_code, &why),
            // Only the first failure counts.
            Self::Embedded(failures) => drop(failures.try_send(why)),
        }
    }

    pub(crate) fn log_sizes(&self, disk_bytes: u64) -> Options {
        match self {
            Self::Process => Options::for_disk(disk_bytes),
            Self::Embedded(_) => Options {
                segment_bytes: 512 << 10,
                urgent_segment_bytes: 128 << 10,
                ..Options::default()
            },
        }
    }

    /// How much the old state and that of a received snapshot may take together. An embedded member
    /// has no limit: after a failed load in place of the old state, the process must end.
    pub(crate) fn staging_limit(&self, quota_bytes: u64) -> Option<u64> {
        matches!(self, Self::Process).then_some(quota_bytes)
    }

    /// Whether no other cluster can know this member's address.
    pub(crate) fn is_private(&self) -> bool {
        match self {
            Self::Process => testpoints::ENABLED && std::env::var_os(FORM_AT_ONCE).is_some(),
            Self::Embedded(_) => true,
        }
    }
}
