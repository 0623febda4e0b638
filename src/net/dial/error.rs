//! Converts the error of a failed connection to one line.

use crate::telemetry::causes::describe;

/// Why a connection failed, such as an unknown host name, a timeout, or a protocol mismatch.
#[derive(Debug, thiserror::Error)]
#[error("{}", describe(.0))]
pub struct DialError(pub(super) tonic::transport::Error);
