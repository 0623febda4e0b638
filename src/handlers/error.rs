//! Why an operation failed. Each protocol maps these errors to its own codes and texts.

use crate::kv;
use crate::node::RequestError;
use crate::raft::ChangeError;

/// Why an operation was rejected, or failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Error {
    /// The node could not complete the request.
    Request(RequestError),
    /// The state machine rejected the request, or would reject it.
    Kv(kv::Error),
    /// The response exceeds the size that `RAFT_RESPONSE_MEMORY_BYTES` allows for one response.
    ResponseTooLarge,
    /// Too many large responses are in progress.
    TooManyResponses,
    /// The client does not read its response.
    NotTaken,
    /// A watch received a part of a revision, and the rest has been compacted since.
    HistoryLost,
    /// The write was applied, but its response is too large or timed out waiting for memory.
    Unanswered,
    /// The write was applied, but a snapshot has replaced the store before its response was read.
    ResponseLost,
    /// The sort order or target does not exist.
    InvalidSortOption,
    /// A range stream was requested with a sort order other than ascending by key.
    StreamedSort,
    /// A range stream was requested with a filter by revision.
    StreamedFilter,
    /// The request does not contain exactly one valid peer URL.
    BadUrls,
    /// The peer URL belongs to another member.
    PeerUrlsExist,
    /// There is a learner already that has not been promoted.
    TooManyLearners,
    /// The change would leave too few started voters to form a quorum.
    NotEnoughStarted,
    /// Learners do not serve this request.
    Learner,
    /// This member cannot serve for the moment. The request had no effect.
    NotReady,
    /// No voter can be added, because the only voter could form a new cluster alone.
    FounderFormsAlone,
    /// The data do not fit the quota of the learner that is to be promoted.
    QuotaTooSmall,
    /// This replica may lag behind the cluster by more than `RAFT_REPLICA_MAX_LAG`.
    ReplicaStale,
    /// Authentication is off, so there are no logins.
    AuthDisabled,
    /// Authentication cannot be turned off, because this member has a root password.
    AuthRequired,
    /// The user does not exist, or the password is wrong.
    LoginFailed,
    /// The user has no password and cannot log in with one.
    NoPassword,
    /// The password is longer than bcrypt supports.
    PasswordTooLong,
    /// Too many passwords are waiting to be hashed.
    TooManyPasswords,
    /// The token is invalid or has expired.
    InvalidToken,
    /// A client authenticates with a certificate at the JSON gateway, which does not support that.
    CertificateAtGateway,
    /// This member can verify tokens, but has no key to sign them.
    VerifyOnly,
    /// The lease of a client ended while it waited for a lock.
    SessionExpired,
    /// The client does not lead the election.
    NotElected,
    /// The election has no leader.
    NoneElected,
    /// The target version of a downgrade is malformed.
    DowngradeTargetFormat,
    /// The target version of a downgrade is not the previous minor version.
    DowngradeTarget,
}

impl From<RequestError> for Error {
    fn from(error: RequestError) -> Self {
        Self::Request(error)
    }
}

impl From<ChangeError> for Error {
    fn from(error: ChangeError) -> Self {
        Self::Request(RequestError::Change(error))
    }
}

impl From<kv::Error> for Error {
    fn from(error: kv::Error) -> Self {
        Self::Kv(error)
    }
}

impl From<kv::AnswerLost> for Error {
    fn from(_: kv::AnswerLost) -> Self {
        Self::ResponseLost
    }
}
