//! Maps errors to gRPC statuses.
//!
//! Codes and texts are those of etcd, because its clients recognise errors by the exact text.
//!
//! Two codes differ. "too many requests" has `RESOURCE_EXHAUSTED` here, and "not enough started
//! members" has `FAILED_PRECONDITION`. etcd declares these codes but actually sends `UNKNOWN`. Its
//! clients behave the same with either code.

use tonic::{Code, Status};

use crate::handlers::{self, Error};
use crate::kv;
use crate::node::RequestError;
use crate::raft::ChangeError;

/// The status for `error`.
pub(crate) fn to_status(error: impl Into<Error>) -> Status {
    let (code, text) = row(error.into());
    Status::new(code, text)
}

#[expect(clippy::too_many_lines, reason = "a table")]
const fn row(error: Error) -> (Code, &'static str) {
    match error {
        Error::Request(error) => request_row(error),
        Error::Kv(error) => kv_row(error),
        Error::ResponseTooLarge => (Code::ResourceExhausted, "etcdserver: response is too large"),
        Error::TooManyResponses => {
            (Code::ResourceExhausted, "etcdserver: too many large responses under way")
        }
        Error::NotTaken => {
            (Code::ResourceExhausted, "etcdserver: response was not taken for too long")
        }
        // `UNAVAILABLE` makes clients reopen the stream, which then reports the compaction.
        Error::HistoryLost => {
            (Code::Unavailable, "etcdserver: history was compacted while it was sent")
        }
        Error::Unanswered => (
            Code::ResourceExhausted,
            "etcdserver: the request was applied, but there is no room for its response",
        ),
        Error::ResponseLost => {
            (Code::Unavailable, "etcdserver: the request was applied, but its response was lost")
        }
        Error::InvalidSortOption => (Code::InvalidArgument, "etcdserver: invalid sort option"),
        Error::StreamedSort => {
            (Code::Unimplemented, "RangeStream does not support custom sort orders")
        }
        Error::StreamedFilter => {
            (Code::Unimplemented, "RangeStream does not support revision filters")
        }
        Error::BadUrls => (Code::InvalidArgument, "etcdserver: given member URLs are invalid"),
        Error::PeerUrlsExist => (Code::FailedPrecondition, "etcdserver: Peer URLs already exists"),
        Error::TooManyLearners => {
            (Code::FailedPrecondition, "etcdserver: too many learner members in cluster")
        }
        Error::NotEnoughStarted => (
            Code::FailedPrecondition,
            "etcdserver: re-configuration failed due to not enough started members",
        ),
        Error::Learner => (Code::FailedPrecondition, "etcdserver: rpc not supported for learner"),
        Error::NotReady => (Code::Unavailable, handlers::NOT_READY),
        Error::FounderFormsAlone => (
            Code::FailedPrecondition,
            "etcdserver: the only voter would form a second cluster if it lost its disk: restart \
             it with RAFT_BOOTSTRAP=never and the new member's HOST:PORT in RAFT_JOIN, and then \
             repeat the command",
        ),
        Error::QuotaTooSmall => (
            Code::FailedPrecondition,
            "etcdserver: the data exceed the quota of that member: give it the voters' \
             RAFT_QUOTA_BYTES and memory limit",
        ),
        Error::ReplicaStale => (Code::Unavailable, handlers::REPLICA_STALE),
        Error::AuthDisabled => {
            (Code::FailedPrecondition, "etcdserver: authentication is not enabled")
        }
        Error::LoginFailed => (
            Code::InvalidArgument,
            "etcdserver: authentication failed, invalid user ID or password",
        ),
        Error::NoPassword => {
            (Code::Unknown, "auth: authentication failed, password was given for no password user")
        }
        Error::PasswordTooLong => (Code::Unknown, "bcrypt: password length exceeds 72 bytes"),
        Error::TooManyPasswords => {
            (Code::ResourceExhausted, "etcdserver: too many passwords to be checked")
        }
        Error::AuthRequired => (
            Code::FailedPrecondition,
            "etcdserver: authentication stays on while the member has a root password: restart \
             every member without RAFT_ROOT_PASSWORD or RAFT_ROOT_PASSWORD_FILE first",
        ),
        Error::InvalidToken => (Code::Unauthenticated, "etcdserver: invalid auth token"),
        Error::VerifyOnly => (Code::Unknown, "auth: token signing attempted with verify-only key"),
        Error::CertificateAtGateway => (
            Code::InvalidArgument,
            "CommonName of client sending a request against gateway will be ignored and not used \
             as expected",
        ),
        Error::SessionExpired => (Code::Unknown, "mutex: session is expired"),
        Error::NotElected => (Code::Unknown, "election: not leader"),
        Error::NoneElected => (Code::Unknown, "election: no leader"),
        Error::DowngradeTargetFormat => {
            (Code::InvalidArgument, "etcdserver: wrong downgrade target version format")
        }
        Error::DowngradeTarget => {
            (Code::InvalidArgument, "etcdserver: invalid downgrade target version")
        }
    }
}

const fn request_row(error: RequestError) -> (Code, &'static str) {
    match error {
        RequestError::NoLeader => (Code::Unavailable, "etcdserver: no leader"),
        RequestError::LeaderChanged => (Code::Unavailable, "etcdserver: leader changed"),
        RequestError::Timeout => (Code::Unavailable, "etcdserver: request timed out"),
        RequestError::ConnectionLost => {
            (Code::Unavailable, "etcdserver: request timed out, possibly due to connection lost")
        }
        RequestError::ApplyHalted => {
            (Code::Unavailable, "etcdserver: apply halted: this member is too old for the log")
        }
        RequestError::Stopped => (Code::Unavailable, "etcdserver: server stopped"),
        RequestError::TooManyRequests => (Code::ResourceExhausted, "etcdserver: too many requests"),
        RequestError::TooLarge => (Code::InvalidArgument, "etcdserver: request is too large"),
        RequestError::NoSpace => {
            (Code::ResourceExhausted, "etcdserver: mvcc: database space exceeded")
        }
        RequestError::NotLeader => (Code::FailedPrecondition, "etcdserver: not leader"),
        RequestError::BadTransferee => {
            (Code::FailedPrecondition, "etcdserver: bad leader transferee")
        }
        RequestError::Change(why) => change_row(why),
    }
}

/// The code and text for a refused membership change. Some cases have no text of their own in etcd,
/// because etcd waits instead of refusing.
const fn change_row(why: ChangeError) -> (Code, &'static str) {
    match why {
        // Clients never see the error `InTouch`. It is returned only to a member that asks to
        // rejoin.
        ChangeError::InProgress
        | ChangeError::InTouch
        | ChangeError::LeaderNotReady
        | ChangeError::NoQuorum => (Code::Unavailable, "etcdserver: unhealthy cluster"),
        ChangeError::Exists | ChangeError::WasRemoved => {
            (Code::FailedPrecondition, "etcdserver: member ID already exist")
        }
        ChangeError::Unknown => (Code::NotFound, "etcdserver: member not found"),
        ChangeError::NotLearner => {
            (Code::FailedPrecondition, "etcdserver: can only promote a learner member")
        }
        ChangeError::NotCaughtUp => (
            Code::FailedPrecondition,
            "etcdserver: can only promote a learner member which is in sync with leader",
        ),
        ChangeError::TooMany => {
            (Code::FailedPrecondition, "etcdserver: too many learner members in cluster")
        }
        // Clients never see this error, because the handlers treat a repeated change as a success.
        ChangeError::NoChange => (Code::FailedPrecondition, "etcdserver: nothing would change"),
    }
}

const fn kv_row(error: kv::Error) -> (Code, &'static str) {
    use kv::Error;
    match error {
        Error::EmptyKey => (Code::InvalidArgument, "etcdserver: key is not provided"),
        Error::KeyNotFound => (Code::InvalidArgument, "etcdserver: key not found"),
        Error::ValueProvided => (Code::InvalidArgument, "etcdserver: value is provided"),
        Error::LeaseProvided => (Code::InvalidArgument, "etcdserver: lease is provided"),
        Error::LeaseNotFound => (Code::NotFound, "etcdserver: requested lease not found"),
        Error::LeaseExists => (Code::FailedPrecondition, "etcdserver: lease already exists"),
        Error::TtlTooLarge => (Code::OutOfRange, "etcdserver: too large lease TTL"),
        Error::LeaderChanged => (Code::Unavailable, "etcdserver: leader changed"),
        Error::TooManyOps => {
            (Code::InvalidArgument, "etcdserver: too many operations in txn request")
        }
        Error::DuplicateKey => {
            (Code::InvalidArgument, "etcdserver: duplicate key given in txn request")
        }
        Error::NoSpace => (Code::ResourceExhausted, "etcdserver: mvcc: database space exceeded"),
        Error::Corrupt => (Code::DataLoss, "etcdserver: corrupt cluster"),
        Error::TooManyAlarms => (Code::ResourceExhausted, "etcdserver: too many alarms"),
        Error::UserEmpty => (Code::InvalidArgument, "etcdserver: user name is empty"),
        Error::UserExists => (Code::FailedPrecondition, "etcdserver: user name already exists"),
        Error::UserNotFound => (Code::FailedPrecondition, "etcdserver: user name not found"),
        Error::RoleEmpty => (Code::InvalidArgument, "etcdserver: role name is empty"),
        Error::RoleExists => (Code::FailedPrecondition, "etcdserver: role name already exists"),
        Error::RoleNotFound => (Code::FailedPrecondition, "etcdserver: role name not found"),
        Error::RoleNotGranted => {
            (Code::FailedPrecondition, "etcdserver: role is not granted to the user")
        }
        Error::PermissionNotGranted => {
            (Code::FailedPrecondition, "etcdserver: permission is not granted to the role")
        }
        Error::PermissionMissing => (Code::InvalidArgument, "etcdserver: permission not given"),
        Error::RootUserMissing => {
            (Code::FailedPrecondition, "etcdserver: root user does not exist")
        }
        Error::RootRoleMissing => {
            (Code::FailedPrecondition, "etcdserver: root user does not have root role")
        }
        Error::InvalidAuthManagement => {
            (Code::InvalidArgument, "etcdserver: invalid auth management")
        }
        Error::PermissionDenied => (Code::PermissionDenied, "etcdserver: permission denied"),
        Error::OldAuthRevision => {
            (Code::InvalidArgument, "etcdserver: revision of auth store is old")
        }
        Error::Compacted => {
            (Code::OutOfRange, "etcdserver: mvcc: required revision has been compacted")
        }
        Error::FutureRevision => {
            (Code::OutOfRange, "etcdserver: mvcc: required revision is a future revision")
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn error_texts_have_etcds_prefix() {
        let kv = [
            kv::Error::EmptyKey,
            kv::Error::KeyNotFound,
            kv::Error::ValueProvided,
            kv::Error::LeaseProvided,
            kv::Error::LeaseNotFound,
            kv::Error::LeaseExists,
            kv::Error::TtlTooLarge,
            kv::Error::LeaderChanged,
            kv::Error::TooManyOps,
            kv::Error::DuplicateKey,
            kv::Error::Compacted,
            kv::Error::FutureRevision,
            kv::Error::NoSpace,
            kv::Error::Corrupt,
            kv::Error::TooManyAlarms,
            kv::Error::UserEmpty,
            kv::Error::UserExists,
            kv::Error::UserNotFound,
            kv::Error::RoleEmpty,
            kv::Error::RoleExists,
            kv::Error::RoleNotFound,
            kv::Error::RoleNotGranted,
            kv::Error::PermissionNotGranted,
            kv::Error::PermissionMissing,
            kv::Error::RootUserMissing,
            kv::Error::RootRoleMissing,
            kv::Error::InvalidAuthManagement,
            kv::Error::PermissionDenied,
            kv::Error::OldAuthRevision,
        ];
        for error in kv {
            assert_eq!(to_status(error).message(), format!("etcdserver: {error}"));
        }
        let request = [
            RequestError::NoLeader,
            RequestError::LeaderChanged,
            RequestError::Timeout,
            RequestError::ApplyHalted,
            RequestError::ConnectionLost,
            RequestError::TooManyRequests,
            RequestError::TooLarge,
            RequestError::NotLeader,
            RequestError::BadTransferee,
            RequestError::Stopped,
        ];
        for error in request {
            assert_eq!(to_status(error).message(), format!("etcdserver: {error}"));
        }
    }

    #[test]
    fn errors_map_to_the_same_grpc_status_codes_as_in_etcd() {
        assert_eq!(to_status(RequestError::NoLeader).code(), Code::Unavailable);
        assert_eq!(to_status(RequestError::TooManyRequests).code(), Code::ResourceExhausted);
        assert_eq!(to_status(RequestError::NoSpace).code(), Code::ResourceExhausted);
        assert_eq!(to_status(kv::Error::Compacted).code(), Code::OutOfRange);
        assert_eq!(to_status(kv::Error::LeaseNotFound).code(), Code::NotFound);
        assert_eq!(to_status(kv::Error::LeaseExists).code(), Code::FailedPrecondition);
        assert_eq!(to_status(kv::Error::TtlTooLarge).code(), Code::OutOfRange);
        assert_eq!(to_status(Error::InvalidSortOption).code(), Code::InvalidArgument);
    }
}
