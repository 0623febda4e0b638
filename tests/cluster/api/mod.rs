//! Tests of the client port, with real processes over real sockets.
//!
//! The tests beside `kv` and `api` check etcd's semantics in detail; these check that they hold
//! over the network.

mod alarms;
mod calls;
mod connections;
mod gateway;
mod kv;
mod leases;
mod locks;
mod members;
mod pages;
mod responses;
mod sites;
mod slow_clients;
mod snapshots;
mod watches;
