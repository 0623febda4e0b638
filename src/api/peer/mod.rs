//! The gRPC services of the peer port, except Raft itself, which `transport` serves.

pub(crate) mod call_back;
mod callers;
pub(crate) mod diagnostics;
pub(crate) mod import;
pub(crate) mod leader;
pub(crate) mod leadership;
pub(crate) mod limits;
pub(crate) mod membership;
pub(crate) mod registration;
pub(crate) mod survey;
pub(crate) mod vacant;
