//! Refuses a call in a way that makes the client library retry at another member. If no other
//! member is available, the client still gets the reason for the refusal (ADR 51).
//!
//! gRPC's own libraries retry a call once if a `GOAWAY` shows that it had no effect (gRFC A6).
//! etcd's Go client retries up to 100 times, depending on the error's code and text. These are its
//! rules in 3.4 to 3.7 (`retry.go`, `retry_interceptor.go`, `watch.go` and `lease.go`):
//!
//! | error | write, login, lock | read, backup | watch | keep-alive |
//! |---|---|---|---|---|
//! | `DEADLINE_EXCEEDED` before the deadline | retry | retry | fail | retry |
//! | `UNAVAILABLE`: `there is no connection available` | retry | retry | retry | retry |
//! | `UNAVAILABLE`: `etcdserver: no leader` | fail | retry | fail | fail, if it requires a leader |
//! | other `UNAVAILABLE` | fail | retry | retry | retry |
//! | a learner's refusal as `UNAVAILABLE` | retry in late 3.5 | retry | retry | retry |
//! | a learner's refusal as `FAILED_PRECONDITION` | retry from 3.6 | retry from 3.6 | fail | retry |

use http::header::USER_AGENT;
use http::{HeaderMap, Response};
use tonic::Status;
use tonic::body::Body;

use crate::api::etcd::context::token_of;
use crate::api::etcd::error::to_status;
use crate::handlers::Error;
use crate::node::RequestError;
use crate::telemetry::metrics::RpcKind;

use super::methods::{LONG, Method, RETRIED, WRITE};

const NO_CONNECTION: &str = "there is no connection available";

/// The user agents that retry transparently after a `GOAWAY`. Other clients get no `GOAWAY`, since
/// it would only hide the error message.
const RETRYING_AGENTS: [&str; 4] = ["grpc-go/", "grpc-c/", "grpc-java-", "grpc-node-js/"];

/// The kind of client library that made a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Client {
    /// etcd's Go client before 3.6.
    OldGo,
    Go,
    Grpc,
    Json,
}

/// How to make a client retry a call at another member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Retry {
    ByStatus,
    /// Send a `GOAWAY`, so that the client's round-robin balancer stops using this connection. The
    /// Go client needs this for streams, because each of its attempts is two calls: a login, then
    /// the stream. Round robin alone could therefore pick this member for the stream every time.
    ByGoAway,
    Never,
}

/// Chooses the error statuses of one call to suit its client's retry rules.
#[derive(Clone, Copy)]
pub(super) struct Failover {
    pub(super) method: &'static Method,
    pub(super) client: Client,
    pub(super) has_deadline: bool,
    /// Whether the client wants an error if there is no leader.
    pub(super) requires_leader: bool,
}

impl Failover {
    /// The status for a call that timed out. A write gets etcd's timeout error, which the Go client
    /// does not retry, because the write may still be applied.
    pub(super) fn timed_out(call: Option<Self>) -> Status {
        if call.is_some_and(|call| call.method.is(WRITE)) {
            return to_status(RequestError::Timeout);
        }
        Status::deadline_exceeded("context deadline exceeded")
    }

    pub(super) fn retry(self, headers: &HeaderMap) -> Retry {
        let agent = headers.get(USER_AGENT).and_then(|agent| agent.to_str().ok()).unwrap_or("");
        if self.is_unary_of_go() {
            Retry::ByStatus
        } else if self.client != Client::Json
            && RETRYING_AGENTS.iter().any(|name| agent.contains(name))
        {
            Retry::ByGoAway
        } else {
            Retry::Never
        }
    }

    /// Whether the call is a stream that the client opens again after an error, without a login
    /// before each attempt.
    pub(super) fn is_simply_reopened(self, headers: &HeaderMap) -> bool {
        matches!(self.client, Client::OldGo | Client::Go)
            && self.method.kind == RpcKind::BidiStream
            && self.method.is(RETRIED)
            && token_of(headers).is_none()
    }

    /// Converts `reason` to a status that the client retries. The call must be safe to retry.
    pub(super) fn repeatable(self, reason: Status) -> Status {
        if !self.is_unary_of_go() || self.method.is(RETRIED) {
            reason
        } else if self.has_deadline {
            Status::deadline_exceeded(reason.message())
        } else {
            // For a call without a deadline, use the only `UNAVAILABLE` text that the Go client
            // always retries. `DEADLINE_EXCEEDED` is unsafe here: the call may be the login that
            // precedes a watch, and that code could end the watch.
            Status::unavailable(NO_CONNECTION)
        }
    }

    /// If the call failed and is safe to retry, replaces its error with one that the client
    /// retries.
    pub(super) fn adapt(self, response: &mut Response<Body>) {
        if response.headers().contains_key(Status::GRPC_STATUS)
            && let Some(status) = Status::from_header_map(response.headers())
            && let Some(adapted) = self.adapted(status)
        {
            *response = adapted.into_http();
        }
    }

    fn adapted(self, status: Status) -> Option<Status> {
        let is = |error: Error| status.message() == to_status(error).message();
        if is(Error::Learner) {
            return (self.client == Client::OldGo).then(|| Status::unavailable(status.message()));
        }
        // Long calls are also safe to retry after a shutdown: a repeated `Lock` or `Campaign`
        // reuses the key of the first attempt.
        let is_repeatable = is(Error::NotReady)
            || is(Error::ReplicaStale)
            || (!self.requires_leader && is(RequestError::NoLeader.into()))
            || (self.method.is(LONG) && is(RequestError::Stopped.into()));
        is_repeatable.then(|| self.repeatable(status))
    }

    fn is_unary_of_go(self) -> bool {
        matches!(self.client, Client::OldGo | Client::Go) && self.method.kind == RpcKind::Unary
    }
}

#[cfg(test)]
mod tests {
    use tonic::Code::{DeadlineExceeded, Unavailable};

    use super::super::methods::METHODS;
    use super::*;

    fn call(name: &str, client: Client) -> Failover {
        let method = METHODS.iter().find(|method| method.name == name).expect("a method");
        Failover { method, client, has_deadline: true, requires_leader: false }
    }

    #[test]
    fn go_client_gets_a_retryable_status_only_when_a_retry_is_safe() {
        let stopped = Error::Request(RequestError::Stopped);
        for (name, client, error, code) in [
            ("Put", Client::Go, Error::NotReady, DeadlineExceeded),
            ("Put", Client::Grpc, Error::NotReady, Unavailable),
            ("Put", Client::Json, Error::NotReady, Unavailable),
            ("Range", Client::Go, Error::NotReady, Unavailable),
            ("RangeStream", Client::Go, Error::NotReady, Unavailable),
            ("Put", Client::Go, RequestError::NoLeader.into(), DeadlineExceeded),
            ("Put", Client::Go, RequestError::LeaderChanged.into(), Unavailable),
            ("Put", Client::Go, stopped, Unavailable),
            ("Put", Client::Go, RequestError::Timeout.into(), Unavailable),
            ("Put", Client::Go, RequestError::ConnectionLost.into(), Unavailable),
            ("Lock", Client::OldGo, stopped, DeadlineExceeded),
            ("Campaign", Client::Go, Error::ReplicaStale, DeadlineExceeded),
        ] {
            let reason = to_status(error);
            let status = call(name, client).adapted(reason.clone()).unwrap_or(reason.clone());
            let found = (status.code(), status.message());
            assert_eq!(found, (code, reason.message()), "{name} {client:?}");
        }
    }

    #[test]
    fn call_that_requires_a_leader_gets_etcds_error() {
        let call = Failover { requires_leader: true, ..call("Put", Client::Go) };
        assert!(call.adapted(to_status(RequestError::NoLeader)).is_none());
    }

    #[test]
    fn only_a_go_clients_watch_or_keep_alive_without_a_token_is_simply_reopened() {
        for (name, client, header, expected) in [
            ("Watch", Client::Go, "hasleader", true),
            ("LeaseKeepAlive", Client::OldGo, "hasleader", true),
            ("Watch", Client::Go, "token", false),
            ("Watch", Client::Grpc, "hasleader", false),
            ("RangeStream", Client::Go, "hasleader", false),
            ("Range", Client::Go, "hasleader", false),
        ] {
            let mut headers = HeaderMap::new();
            headers.insert(header, "true".parse().expect("text"));
            let found = call(name, client).is_simply_reopened(&headers);
            assert_eq!(found, expected, "{name} {client:?} {header}");
        }
    }

    #[test]
    fn goaway_is_sent_only_to_client_libraries_that_retry_after_it() {
        for (name, client, agent, expected) in [
            ("Put", Client::Go, "grpc-go/1.71.1", Retry::ByStatus),
            ("Watch", Client::OldGo, "grpc-go/1.33.3", Retry::ByGoAway),
            ("RangeStream", Client::Go, "grpc-go/1.71.1", Retry::ByGoAway),
            ("Put", Client::Grpc, "grpc-python/1.60.0 grpc-c/37.0.0 (linux)", Retry::ByGoAway),
            ("Put", Client::Grpc, "grpc-java-netty/1.70.0", Retry::ByGoAway),
            ("Put", Client::Grpc, "grpc-python-grpclib/0.4.7", Retry::Never),
            ("Put", Client::Grpc, "tonic/0.14.2", Retry::Never),
            ("Put", Client::Json, "grpc-go/1.71.1", Retry::Never),
        ] {
            let headers = HeaderMap::from_iter([(USER_AGENT, agent.parse().expect("text"))]);
            assert_eq!(call(name, client).retry(&headers), expected, "{name} {agent}");
        }
    }
}
