//! Tracks *rivals*: members of another serving cluster that this cluster's clients may reach. They
//! are reported, so that two clusters never both serve unnoticed.
//!
//! Example: member 1 is restored as a cluster of one at its old address, while members 2 and 3 keep
//! serving. Neither side stops, but members 2 and 3 report member 1.

use std::collections::BTreeMap;

use crate::testpoints::mutate;

use super::meeting::Meeting;
use super::{SETTLE_MS, SLOW_INTERVAL_MS};

/// Maximum number of tracked rivals (members of a second serving cluster). The limit is low because
/// any host can claim to be a rival, and each is reported to all peers.
const RIVALS_MAX: usize = 4;
/// How long a member of a second serving cluster is remembered. This exceeds the interval between
/// two of its surveys.
const MEMORY_MS: u64 = SLOW_INTERVAL_MS + SETTLE_MS;

/// When each rival (a member of a second serving cluster) was last seen, by its address.
#[derive(Debug, Default)]
pub(super) struct Rivals(BTreeMap<String, u64>);

impl Rivals {
    /// Records the sender as a rival if it serves another cluster that shares addresses, the family
    /// or the founding time with this cluster. Returns false if they share only addresses.
    pub(super) fn on_report(&mut self, meeting: &Meeting, now_ms: u64) -> bool {
        mutate!(RivalUnreported => return false);
        let Meeting { own, sender, asked } = *meeting;
        // A caller with a copy of this member's settings runs at an unknown address. Reporting the
        // address that it claims would point the operator at this member.
        if sender.is_inquiry() || (asked.is_none() && sender.address == own.address) {
            return false;
        }
        if !(own.is_apart_from(sender) && own.has_history() && sender.has_quorum()) {
            self.forget(&sender.address);
            return false;
        }
        let is_family = own.family.is_some() && own.family == sender.family;
        let is_related =
            own.cluster_id != sender.cluster_id && (is_family || own.was_founded_with(sender));
        let is_listed = !own.targets.is_empty() || !sender.targets.is_empty();
        let has_room = self.0.len() < RIVALS_MAX || self.0.contains_key(&sender.address);
        if (is_related || is_listed) && has_room {
            self.0.insert(sender.address.clone(), now_ms);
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
