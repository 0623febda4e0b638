//! Errors of requests.

use thiserror::Error;

use crate::raft::ChangeError;

/// Why a request failed without a result from the state machine.
///
/// Only [`RequestError::is_definite`] failures are known to have had no effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum RequestError {
    /// No leader is known, and none was elected within the time that a request may wait.
    #[error("no leader")]
    NoLeader,
    /// The leader changed, and the outcome of the request is unknown.
    #[error("leader changed")]
    LeaderChanged,
    /// No reply within the request timeout.
    #[error("request timed out")]
    Timeout,
    /// The connection to the leader broke while the request was in flight.
    #[error("request timed out, possibly due to connection lost")]
    ConnectionLost,
    /// A queue is full: too many requests wait already.
    #[error("too many requests")]
    TooManyRequests,
    /// The encoded command exceeds `RAFT_MAX_REQUEST_BYTES`.
    #[error("request is too large")]
    TooLarge,
    /// The data exceeds `RAFT_QUOTA_BYTES`.
    #[error("database space exceeded")]
    NoSpace,
    /// Only the leader can serve the request.
    #[error("not leader")]
    NotLeader,
    /// The target of a leadership transfer cannot become the leader.
    #[error("bad leader transferee")]
    BadTransferee,
    /// The membership change was refused.
    #[error("{0}")]
    Change(ChangeError),
    /// The state machine has halted before an entry that this version does not understand, so the
    /// outcome of the request is unknown here.
    #[error("apply halted: this member is too old for the log")]
    ApplyHalted,
    /// This member is stopping.
    #[error("server stopped")]
    Stopped,
}

impl RequestError {
    /// Whether the request certainly had, and will have, no effect.
    pub const fn is_definite(self) -> bool {
        match self {
            Self::NoLeader
            | Self::TooManyRequests
            | Self::TooLarge
            | Self::NoSpace
            | Self::NotLeader
            | Self::BadTransferee
            | Self::Change(_) => true,
            Self::LeaderChanged
            | Self::Timeout
            | Self::ConnectionLost
            | Self::ApplyHalted
            | Self::Stopped => false,
        }
    }
}
