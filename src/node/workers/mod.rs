//! The threads beside the event loop: they write the log, apply it, and write snapshots.

pub mod applier;
pub(crate) mod committed;
pub(crate) mod disk_space;
pub mod persister;
pub mod received;
pub mod sending;
pub mod snapshot_stream;
pub mod snapshotter;
pub mod staging;
#[cfg(test)]
mod tests;
pub(crate) mod throttle;
