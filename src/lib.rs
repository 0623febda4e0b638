//! A key-value store with etcd's v3 API, replicated by Raft, that can run inside your tests.
//!
//! [`embed::Cluster`] starts real members on free ports, with their data in a temporary directory.
//! Any client of etcd can use its endpoints; this one is generated from etcd's definitions:
//!
//! ```
//! use raft_node::embed::Cluster;
//! use raft_node::proto::etcdserverpb::{PutRequest, RangeRequest, kv_client::KvClient};
//!
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! let cluster = Cluster::start(1)?;
//! let channel = tonic::transport::Endpoint::new(cluster.endpoints().remove(0))?.connect().await?;
//! let mut kv = KvClient::new(channel);
//!
//! kv.put(PutRequest { key: "greeting".into(), value: "hello".into(), ..Default::default() })
//!     .await?;
//! let found = kv.range(RangeRequest { key: "greeting".into(), ..Default::default() }).await?;
//! assert_eq!(found.get_ref().kvs[0].value, "hello");
//! # Ok(())
//! # }
//! ```
//!
//! - [`embed`] starts, stops, kills and restarts members.
//! - [`proto`] has etcd's messages and gRPC clients.
//! - [`config`] reads and checks the `RAFT_*` variables.
//!
//! The other modules are the implementation. `docs/ARCHITECTURE.md` is the guide to them.

// An item is `pub` only if a program or a test outside the library needs it, because the lint for
// dead code cannot see a public item. Only a build with `sim` has all that the tests reach.
#![cfg_attr(feature = "sim", warn(unreachable_pub))]

pub mod config;
pub mod embed;
pub mod proto;

// The internal modules follow in the recommended reading order.
#[doc(hidden)]
pub mod raft;

#[doc(hidden)]
pub mod kv;

#[doc(hidden)]
pub mod storage;

#[doc(hidden)]
pub mod node;

#[doc(hidden)]
pub mod transport;

#[doc(hidden)]
pub mod handlers;

#[doc(hidden)]
pub mod api;

#[doc(hidden)]
pub mod backup;

#[doc(hidden)]
pub mod archive;

#[doc(hidden)]
pub mod net;

#[doc(hidden)]
pub mod telemetry;

#[doc(hidden)]
pub mod etcd;

#[doc(hidden)]
pub mod testpoints;

#[doc(hidden)]
pub mod output;

#[doc(hidden)]
pub mod start;

#[doc(hidden)]
pub mod cli;

#[doc(hidden)]
pub mod app;

#[doc(hidden)]
pub mod version;

mod os;
