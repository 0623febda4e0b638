//! The background tasks of a running member.

pub(crate) mod archive;
pub(crate) mod conditions;
pub(crate) mod fencing;
pub(crate) mod load;
pub(crate) mod memory;
pub(crate) mod memory_guard;
pub(crate) mod metrics_port;
pub(crate) mod preferred_leader;
pub(crate) mod publish;
pub(crate) mod quotas;
pub(crate) mod readiness;
pub(crate) mod replica_lag;
pub(crate) mod scheduled_backups;
pub(crate) mod scrub;
pub(crate) mod size;
pub(crate) mod stale_files;
pub(crate) mod survey;
pub(crate) mod traces;
