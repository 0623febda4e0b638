//! The small text files of a data directory. Each is read and replaced as a whole.

pub(crate) mod ancestry;
pub(crate) mod fence;
pub(crate) mod identity_file;
pub(crate) mod new_cluster;
pub(crate) mod numbers;
pub(crate) mod peer_directories;
pub(crate) mod replica_progress;
pub(crate) mod restart_count;
pub(crate) mod restored;
pub(crate) mod small_file;
