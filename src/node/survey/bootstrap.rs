//! When empty members form a new cluster (`RAFT_BOOTSTRAP`). The start applies the same rule to
//! empty pods.

use crate::testpoints::mutate;

use super::{LISTEN_MS, Survey};

/// When empty initial members form a new cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Formation {
    /// When a majority of them has found no member with data.
    Majority,
    /// When all of them have answered that they are empty.
    All,
    /// Never.
    Never,
}

impl Formation {
    /// Whether they may, if most or all of them have answered that they are empty, and none has
    /// heard of data.
    pub fn allows(self, are_most_empty: bool, are_all_empty: bool) -> bool {
        match self {
            Self::Majority => are_most_empty,
            Self::All => are_all_empty,
            Self::Never => false,
        }
    }
}

impl Survey {
    /// For an empty member that has asked all addresses, and has heard of no data.
    pub(super) fn may_form(&self, now_ms: u64) -> bool {
        // The election counts the majority.
        let is_allowed =
            self.settings.formation.allows(true, self.settings.initial.is_subset(&self.empty));
        mutate!(FormationIgnored => let is_allowed = true);
        let has_listened = now_ms >= LISTEN_MS || self.settings.forms_at_once;
        mutate!(CallersUnheard => let has_listened = true);
        is_allowed && has_listened
    }
}
