//! Two clusters never both serve unnoticed: the members of other clusters that may get the clients
//! of this one.

use std::collections::BTreeMap;

use crate::testpoints::mutate;

use super::report::Report;
use super::{SETTLE_MS, SLOW_INTERVAL_MS, reporter};

/// Any host can claim to be a rival, and each one is reported to all peers.
const RIVALS_MAX: usize = 4;
/// Longer than the pause between two calls of a rival.
const MEMORY_MS: u64 = SLOW_INTERVAL_MS + SETTLE_MS;

/// When each rival was last met, by its address.
#[derive(Debug, Default)]
pub(super) struct Rivals(BTreeMap<String, u64>);

impl Rivals {
    /// The sender is a rival if it serves another cluster that has a common past with this one, or
    /// if one cluster lists an address of the other. Returns whether it is a rival of the first
    /// kind.
    pub(super) fn on_report(&mut self, own: &Report, theirs: &Report, now_ms: u64) -> bool {
        mutate!(RivalUnreported => return false);
        if !(same_cluster::are_apart(own, theirs) && own.has_history() && theirs.has_quorum()) {
            self.forget(&theirs.address);
            return false;
        }
        let is_family = own.family.is_some() && own.family == theirs.family;
        let is_related =
            own.cluster_id != theirs.cluster_id && (is_family || own.was_founded_with(theirs));
        let is_listed = !own.targets.is_empty() || !theirs.targets.is_empty();
        let has_room = self.0.len() < RIVALS_MAX || self.0.contains_key(&theirs.address);
        if (is_related || is_listed) && has_room {
            self.0.insert(theirs.address.clone(), now_ms);
        }
        is_related
    }

    pub(super) fn forget(&mut self, address: &str) {
        self.0.remove(address);
    }

    pub(super) fn expire(&mut self, now_ms: u64) {
        self.0.retain(|_, met_ms| now_ms <= *met_ms + MEMORY_MS);
    }

    pub(super) fn addresses(&self) -> Vec<String> {
        self.0.keys().cloned().collect()
    }
}
