//! The gRPC services of the peer port, except Raft itself, which `transport` serves.

pub(crate) mod diagnostics;
pub(crate) mod empty_pod;
pub(crate) mod import;
pub(crate) mod leader;
pub(crate) mod leadership;
pub(crate) mod limits;
pub(crate) mod membership;
pub(crate) mod registration;
pub(crate) mod survey;
