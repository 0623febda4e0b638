//! The commands that judge a cluster under faults.
//!
//! The `probe` writes and reads at every member. Meanwhile `failover` repeats one fault, and a
//! `game_day` plays every fault once.

pub mod failover;
pub mod game_day;
pub mod probe;
