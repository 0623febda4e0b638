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

/// The rivals, by the id of their process.
#[derive(Debug, Default)]
pub(super) struct Rivals(BTreeMap<u64, Rival>);

#[derive(Debug)]
struct Rival {
    address: String,
    met_ms: u64,
}

impl Rivals {
    /// Records the sender, which runs at `address`, as a rival if it serves another cluster that
    /// shares addresses or a past with this cluster. Returns false if they share only addresses.
    pub(super) fn on_report(&mut self, meeting: &Meeting, address: &str, now_ms: u64) -> bool {
        mutate!(RivalUnreported => return false);
        let Meeting { own, sender, .. } = *meeting;
        if sender.is_inquiry() {
            return false;
        }
        if !(own.is_apart_from(sender) && own.has_history() && sender.has_quorum()) {
            self.0.remove(&sender.process);
            self.forget(address);
            return false;
        }
        let is_related = own.has_common_past_with(sender);
        let is_listed = !own.targets.is_empty() || !sender.targets.is_empty();
        if is_related || is_listed {
            self.record(sender.process, address, now_ms);
        }
        is_related
    }

    pub(super) fn record(&mut self, process: u64, address: &str, now_ms: u64) {
        self.forget(address);
        if self.0.len() < RIVALS_MAX || self.0.contains_key(&process) {
            self.0.insert(process, Rival { address: address.to_owned(), met_ms: now_ms });
        }
    }

    pub(super) fn forget(&mut self, address: &str) {
        self.0.retain(|_, rival| rival.address != address);
    }

    pub(super) fn expire(&mut self, now_ms: u64) {
        self.0.retain(|_, rival| now_ms <= rival.met_ms + MEMORY_MS);
    }

    pub(super) fn addresses(&self) -> Vec<String> {
        self.0.values().map(|rival| rival.address.clone()).collect()
    }
}
