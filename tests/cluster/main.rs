//! Tests of clusters of real processes on loopback, with real disks, under faults. The tests that
//! run a load end with the same check: no acknowledged write is lost, no linearizable read was
//! stale, and all members have the same data. [`api`] tests the client port.

mod addresses;
mod api;
mod balancer;
mod beside;
mod commands;
mod compaction;
mod environment;
mod faults;
mod import;
mod kubernetes;
mod lab;
mod lab_instances;
mod launcher;
#[cfg(target_os = "linux")]
mod launcher_ports;
mod leases;
mod manual;
mod membership;
mod newcomers;
mod page;
mod peer_port;
mod preferred_leader;
mod replicas;
mod rotation;
mod storage;
mod telemetry;
mod tls;
mod users;
mod watches;
