//! The gRPC services of the peer port, except Raft itself, which `transport` serves.

pub(crate) mod admission;
pub(crate) mod call_back;
pub(crate) mod callers;
pub(crate) mod diagnostics;
pub(crate) mod import;
pub(crate) mod leadership;
pub(crate) mod limits;
pub(crate) mod membership;
pub(crate) mod registration;
pub(crate) mod root_proof;
pub(crate) mod survey;
pub(crate) mod vacant;
