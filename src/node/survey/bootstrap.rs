//! Decides when empty members form a new cluster (`RAFT_BOOTSTRAP`). The startup code applies the
//! same rule to empty pods.

use crate::testpoints::mutate;

use super::{LISTEN_MS, Survey};

/// The condition under which empty initial members form a new cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Formation {
    /// Form a cluster once a majority of the initial members has found no member with data.
    Majority,
    /// Form a cluster once all initial members have answered that they are empty.
    All,
    /// Empty members never form a cluster.
    Never,
}

impl Formation {
    /// Whether this policy allows a new cluster, given how many initial members are known to be
    /// empty. The caller must have found no member with data.
    pub(crate) fn allows(self, are_most_empty: bool, are_all_empty: bool) -> bool {
        match self {
            Self::Majority => are_most_empty,
            Self::All => are_all_empty,
            Self::Never => false,
        }
    }
}

impl Survey {
    /// Whether this empty member may form a cluster, once it has surveyed all addresses and found
    /// no data.
    ///
    /// It first waits for incoming surveys. Example: member 1 began alone, member 2 joined, and
    /// member 1 loses its volume. It knows no peer, so only member 2's call reveals the cluster.
    pub(super) fn may_form(&self, now_ms: u64) -> bool {
        // Assume that a majority of the initial members is empty (the argument `true`). No check is
        // needed, because the first election fails without such a majority.
        let is_allowed =
            self.settings.formation.allows(true, self.settings.initial.is_subset(&self.empty));
        mutate!(FormationIgnored => let is_allowed = true);
        // A sole initial member relies on incoming surveys alone. If its machine was down, each
        // peer's call from that time has to fail before the peer calls again.
        let is_alone = self.settings.initial.len() == 1;
        mutate!(HangingCallsUnheard => let is_alone = false);
        let listen_ms = LISTEN_MS + if is_alone { self.settings.hanging_call_ms } else { 0 };
        let has_listened = now_ms >= listen_ms || self.settings.forms_at_once;
        mutate!(CallersUnheard => let has_listened = true);
        is_allowed && has_listened
    }
}
