//! Converts the error of a failed connection to one line.

use crate::telemetry::causes::describe;

/// Why a connection failed: an unknown host name, a timeout, or another protocol.
#[derive(Debug, thiserror::Error)]
#[error("{}", describe(.0))]
pub struct DialError(pub(super) tonic::transport::Error);
