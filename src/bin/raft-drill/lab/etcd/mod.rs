//! The lab's cluster, for an application that uses etcd: the `members` behind a `proxy`, the `wire`
//! that the proxy reads, and the `rules` on that traffic.

pub mod access;
pub mod changer;
mod client;
pub mod cluster;
pub mod load;
pub mod login;
pub mod members;
pub mod monitor;
pub mod options;
pub mod passage;
pub mod proxy;
pub mod rules;
mod usage;
pub mod wire;
