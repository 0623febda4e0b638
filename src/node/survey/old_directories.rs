//! What a report lacks if an earlier release has created the sender's data directory.
//!
//! | created by | lacks |
//! |---|---|
//! | 0.1.0 | the founding time; in a member that joined, the family |
//! | 0.4.0 or earlier, in a rebuild | the record of a force |

use crate::testpoints::mutate;

use super::report::Report;

impl Report {
    /// Whether the two histories have the same founding time, which survives every force and
    /// rebuild. Cluster ids would not do, because unrelated clusters share them. A history without
    /// a founding time needs a shared directory instead.
    pub(super) fn was_founded_with(&self, other: &Self) -> bool {
        self.founded_ms == other.founded_ms
            && (self.founded_ms != 0 || self.shares_a_directory(other))
    }

    /// Whether the sender may be of any family, because it joined without learning its own.
    pub(super) fn may_be_of_any_family(&self) -> bool {
        self.family.is_none()
    }

    /// Whether the sender's cluster was forced from the cluster of `member`, although its directory
    /// has no record of that.
    ///
    /// Example: member 1 is forced, and later rebuilt under 0.4.0. Old member 2 returns, and finds
    /// its own founding time under another cluster id. Only a force explains that.
    pub(super) fn is_unrecorded_successor_of(&self, member: &Self) -> bool {
        mutate!(ForceNotReplicated => return false);
        self.cluster_id != member.cluster_id
            && self.family == Some(member.cluster_id)
            && self.was_founded_with(member)
            && self.has_history()
            && self.ancestry.forces.is_empty()
    }
}
