//! The differences between a member that owns its process, and one that is embedded in another
//! program.

use tokio::sync::mpsc;

use crate::output::exit;
use crate::storage::Options;
use crate::testpoints::{self, FORM_AT_ONCE};

#[derive(Clone, Debug)]
pub(crate) enum Host {
    Process,
    /// An embedded member sends its failures to its supervisor, which then stops the member.
    Embedded(mpsc::Sender<String>),
}

impl Host {
    /// Stops the member after a fatal error. This returns only for an embedded member, and then the
    /// caller must not acknowledge anything more.
    pub(crate) fn fail(&self, exit_code: u8, why: String) {
        match self {
            Self::Process => exit::fatal(exit_code, &why),
            // Only the first failure is reported, so a full channel is ignored.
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

    /// The memory that the current store and a received snapshot may use together. Above this
    /// limit, the current store is freed before the snapshot is loaded, and a failed load then ends
    /// the process. An embedded member must never end its process, so it has no limit.
    pub(crate) fn staging_limit(&self, quota_bytes: u64) -> Option<u64> {
        matches!(self, Self::Process).then_some(quota_bytes)
    }

    /// Whether the member may form a new cluster at once, without waiting to hear from an existing
    /// cluster. That is safe only if no existing cluster can know this member's address.
    pub(crate) fn is_private(&self) -> bool {
        match self {
            Self::Process => testpoints::ENABLED && std::env::var_os(FORM_AT_ONCE).is_some(),
            Self::Embedded(_) => true,
        }
    }
}
