//! The instruments that verify the core. None of them is in a production build.
//!
//! - `invariants` and `durable` check Raft's properties, for the simulator and the model checker;
//! - `state_encoding` and `node_encoding` give the model checker a node's state as bytes;
//! - `script` runs the golden scripts in `testdata`, each of which shows one behaviour;
//! - `hostile` sends random messages to a node.

#[cfg(test)]
mod checker;
pub mod durable;
#[cfg(test)]
mod hostile;
pub mod invariants;
#[cfg(test)]
mod member;
#[cfg(feature = "sim")]
pub(crate) mod node_encoding;
#[cfg(test)]
mod script;
#[cfg(test)]
mod show;
#[cfg(feature = "sim")]
pub mod state_encoding;

#[cfg(test)]
use super::types::DirectoryId;
#[cfg(test)]
use super::{Config, NodeId};

/// The member id with the number `raw`.
#[cfg(test)]
pub(super) fn id(raw: u64) -> NodeId {
    NodeId::new(raw).expect("tests number members from 1")
}

/// The settings of member `raw`, with limits small enough for tests to reach.
#[cfg(test)]
pub(super) fn config(raw: u64, seed: u64) -> Config {
    Config {
        id: id(raw),
        directory_id: DirectoryId::default(),
        heartbeat_ticks: 3,
        election_ticks_min: 10,
        election_ticks_max: 20,
        leader_lost_delay_ticks_max: 2,
        append_bytes_max: 512,
        inflight_messages_max: 4,
        inflight_bytes_max: 1024,
        uncommitted_bytes_max: 4096,
        reads_pending_max: 4,
        ready_bytes_max: 1024,
        addresses: std::collections::BTreeMap::new(),
        address_overrides: std::collections::BTreeMap::new(),
        seed,
    }
}
