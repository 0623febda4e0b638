//! Words the errors of a member that cannot serve so that etcd's Go client tries another member.
//!
//! The client decides by code and text. These are its rules in 3.4 to 3.7 (`retry.go`,
//! `retry_interceptor.go`, `watch.go` and `lease.go`):
//!
//! | error | write, login, lock | read, backup | watch | keep-alive |
//! |---|---|---|---|---|
//! | `UNAVAILABLE`: `there is no connection available` | retry | retry | retry | retry |
//! | `UNAVAILABLE`: `etcdserver: no leader` | fail | retry | fail | fail, if it requires a leader |
//! | other `UNAVAILABLE` | fail | retry | retry | retry |
//! | a learner's refusal as `UNAVAILABLE` | retry in late 3.5 | retry | retry | retry |
//! | a learner's refusal as `FAILED_PRECONDITION` | retry from 3.6 | retry from 3.6 | fail | retry |

use http::Response;
use tonic::Status;
use tonic::body::Body;

use crate::api::etcd::error::to_status;
use crate::handlers::Error;
use crate::node::RequestError;

use super::methods::{LONG, Method, RETRIED, WRITE};

/// The only text after which every release repeats a write. It promises that the call had no
/// effect, or may be repeated.
const NO_CONNECTION: &str = "there is no connection available";

/// The caller of a method.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Client {
    /// A Go client before 3.6.
    OldGo,
    Grpc,
    /// No client of JSON compares texts, so it always gets the reason.
    Json,
}

/// The errors of one call.
#[derive(Clone, Copy)]
pub(super) struct Failover {
    pub(super) method: &'static Method,
    pub(super) client: Client,
}

impl Failover {
    /// The client repeats a call that fails with `DEADLINE_EXCEEDED` before its own deadline, and a
    /// write may still apply.
    pub(super) fn timed_out(call: Option<Self>) -> Status {
        if call.is_some_and(|call| call.method.is(WRITE)) {
            return to_status(RequestError::Timeout);
        }
        Status::deadline_exceeded("context deadline exceeded")
    }

    /// Replaces an error that the client would not repeat the call after.
    pub(super) fn adapt(self, response: &mut Response<Body>) {
        if response.headers().contains_key(Status::GRPC_STATUS)
            && let Some(status) = Status::from_header_map(response.headers())
            && let Some(adapted) = self.adapted(&status)
        {
            *response = adapted.into_http();
        }
    }

    fn adapted(self, status: &Status) -> Option<Status> {
        let is = |error: Error| status.message() == to_status(error).message();
        if is(Error::Learner) {
            return (self.client == Client::OldGo).then(|| Status::unavailable(status.message()));
        }
        // A second `Lock` or `Campaign` takes over the key of the first.
        let is_repeatable = is(Error::NotReady)
            || is(Error::ReplicaStale)
            || (self.method.is(LONG) && is(RequestError::Stopped.into()));
        let needs_text = self.client != Client::Json && !self.method.is(RETRIED);
        (is_repeatable && needs_text).then(|| Status::unavailable(NO_CONNECTION))
    }
}

#[cfg(test)]
mod tests {
    use super::super::methods::METHODS;
    use super::*;

    #[test]
    fn only_a_call_that_may_be_repeated_gets_the_text_for_retries() {
        let stopped = Error::Request(RequestError::Stopped);
        for (name, client, error, is_reworded) in [
            ("Put", Client::Grpc, Error::NotReady, true),
            ("Put", Client::Json, Error::NotReady, false),
            ("Range", Client::Grpc, Error::NotReady, false),
            ("Put", Client::Grpc, stopped, false),
            ("Put", Client::Grpc, RequestError::Timeout.into(), false),
            ("Lock", Client::OldGo, stopped, true),
            ("Campaign", Client::Grpc, Error::ReplicaStale, true),
        ] {
            let method = METHODS.iter().find(|method| method.name == name).expect("a method");
            let adapted = Failover { method, client }.adapted(&to_status(error));
            assert_eq!(adapted.is_some(), is_reworded, "{name} {client:?} {error:?}");
        }
    }
}
