//! `raft-node`: one member of a Raft cluster that replicates an etcd-compatible key-value store.
//!
//! The modules are listed in reading order. [`raft`] is the consensus algorithm and [`kv`] the
//! state machine; both are pure, and independent of each other. [`storage`] writes the log and the
//! snapshots to disk. [`node`] runs these three as one member. [`server`] has the operations of the
//! store without a protocol; [`api`] serves them over gRPC, [`gateway`] as JSON, and [`admin`]
//! serves probes, metrics and the status page. [`transport`] carries messages between members.
//! [`app`] creates the tasks, threads and channels.
//!
//! # Path of a put
//!
//! `api::kv` converts the request, and [`server::Server::put`] validates it and makes it a
//! [`kv::Command`]. [`node::Handle::propose`] queues it for the [`node::driver`], and [`raft`]
//! appends it. Messages to the peers leave while the persister syncs the log. Once a quorum holds
//! the entry, it is committed, the applier applies it, and [`node::reply_batcher`] replies to the
//! caller. A follower forwards the proposal to the leader, and replies when it has applied the
//! entry itself.
//!
//! # Path of an append
//!
//! `transport::server` receives a frame, `transport::decode` validates it, and the driver passes it
//! to [`raft`], which compares terms, matches the previous entry and truncates a conflicting tail.
//! The reply leaves once the persister has made the entries durable.

pub mod raft;

pub mod kv;

pub mod storage;

pub mod node;

pub mod transport;

pub mod server;

pub mod api;

pub mod gateway;

pub mod admin;

pub mod backup;

pub mod net;

pub mod telemetry;

pub mod config;

#[doc(hidden)]
pub mod compat;

pub mod proto;

pub mod testpoints;

pub mod app;

mod moved;
mod platform;
mod sync;

// The paths of release 0.1.0.
#[doc(hidden)]
pub use self::{
    net::{address, dial, tls},
    proto::json_nesting,
    raft::peer_claim,
    telemetry::{log_limit, metrics, stages, trace},
};
