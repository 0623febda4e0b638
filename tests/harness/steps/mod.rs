//! Steps that the tests of several suites share, one file for each subject.

pub mod archive;
pub mod arguments;
pub mod browser;
pub mod console;
pub mod disks;
pub mod environment;
pub mod gateway;
pub mod host;
pub mod import;
pub mod inspections;
pub mod kv;
pub mod launcher;
pub mod leases;
pub mod logs;
pub mod manual;
pub mod snapshots;
pub mod tls;
pub mod users;
pub mod watches;
