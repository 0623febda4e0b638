//! Support for replacing an etcd installation: [`launcher`] reads etcd's flags, and `data_dir`
//! reads and writes etcd's data directory.

pub(crate) mod data_dir;
pub mod launcher;

#[cfg(feature = "sim")]
pub use data_dir::bare;
