//! Tests of data directories that are damaged, lost, outdated or of another release; snapshots and
//! backups.

mod archive;
mod backups;
mod copied_settings;
pub(crate) mod corruption;
pub mod disks;
pub mod histories;
pub mod inspections;
mod joins;
pub mod lost_disks;
pub mod lost_majority;
mod outsiders;
mod single_acts;
pub mod snapshots;
mod unwritten_fences;
pub mod versions;
