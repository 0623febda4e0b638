//! etcd's gRPC services, one file each, and the conversion of their messages and errors.

pub(crate) mod auth;
pub(crate) mod cluster;
pub(crate) mod context;
pub(crate) mod convert;
pub(crate) mod election;
pub(crate) mod encode;
pub(crate) mod error;
pub(crate) mod kv;
pub(crate) mod lease;
pub(crate) mod lock;
pub(crate) mod maintenance;
pub(crate) mod snapshot;
pub(crate) mod txn_ops;
pub(crate) mod watch;
pub(crate) mod watch_response;
