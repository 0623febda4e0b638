//! The commands that measure a cluster. Each prints `measured` figures, which `summary` compares.

pub mod bulk;
pub mod echo;
pub mod idle;
pub mod leases;
pub mod lists;
pub mod load;
mod measured;
pub mod summary;
pub mod watch;
pub mod watchers;
