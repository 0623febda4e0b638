//! Clusters of real processes on loopback, with real disks, under faults. Each test ends with the
//! same check: no acknowledged write is lost, no linearizable read was stale, and all members have
//! the same data.

#[path = "../common/mod.rs"]
mod common;

mod addresses;
mod backups;
mod balancer;
mod contacts;
mod corruption;
mod crashes;
mod descriptors;
mod disks;
mod elections;
mod environment;
mod histories;
mod hostile;
mod import;
mod inspections;
mod kubernetes;
mod launcher;
mod leases;
mod links;
mod lost_disks;
mod lost_majority;
mod membership;
mod memory;
mod memory_limit;
mod monitoring;
mod page;
mod preferred_leader;
mod reports;
mod snapshots;
mod stops;
mod tls;
mod traces;
mod unwritten;
mod upgrades;
mod users;
mod versions;
mod watches;
