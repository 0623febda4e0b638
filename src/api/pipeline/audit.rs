//! The audit log: one line of JSON for each administrative call, with its user, address and
//! outcome. It never contains passwords, tokens or values.
//!
//! A cancelled call is logged too, since it may still have taken effect.
//!
//! A call never waits for the log: if the log cannot keep up, lines are lost.

use std::sync::Arc;
use std::time::SystemTime;

use http::{Request, Response};
use serde::Serialize;
use tonic::body::Body;
use tonic::{Code, Status};

use crate::api::etcd::context::{Login, caller_of};
use crate::handlers::{Caller, Server};
use crate::net::listener::ClientConnection;

use super::methods::Method;

/// Writes a line, including its newline. It must not block.
type Sink = dyn Fn(&[u8]) + Send + Sync;

/// The audit log. Clones write to the same sink.
#[derive(Clone)]
pub struct AuditLog(Arc<Sink>);

impl AuditLog {
    /// Creates a log that passes each line to `sink`, which must not block.
    pub fn new(sink: impl Fn(&[u8]) + Send + Sync + 'static) -> Self {
        Self(Arc::new(sink))
    }

    /// Records the caller and address of `request`, to log them when it ends. Locks the store.
    pub(crate) fn begin(
        &self,
        server: &Server,
        method: &'static Method,
        request: &mut Request<Body>,
        connection: Option<&ClientConnection>,
    ) -> Box<Audited> {
        let caller = caller_of(request.headers(), connection);
        // Verify the user before the call runs, since the call may invalidate the token.
        let user = server.verified_user(&caller);
        let address = connection.and_then(ClientConnection::address);
        let login = Login::default();
        request.extensions_mut().insert(login.clone());
        let address = address.map(|address| address.to_string());
        let (log, server) = (self.clone(), server.clone());
        Box::new(Audited { log, server, method, caller, user, address, login })
    }
}

/// A call that will be logged when it ends.
pub(crate) struct Audited {
    log: AuditLog,
    server: Server,
    method: &'static Method,
    caller: Caller,
    user: Option<Arc<str>>,
    address: Option<String>,
    login: Login,
}

#[derive(Serialize)]
struct Line<'a> {
    time: String,
    /// The verified user, if any. For a login, the name that the client gave.
    caller: Option<&'a str>,
    address: Option<&'a str>,
    call: String,
    result: String,
    #[serde(skip_serializing_if = "str::is_empty")]
    message: &'a str,
}

impl Audited {
    /// Logs the call with the status in the headers of `response`.
    pub(crate) fn end(self, response: &Response<Body>) {
        let status = Status::from_header_map(response.headers());
        let (code, message) =
            status.as_ref().map_or((Code::Ok, ""), |status| (status.code(), status.message()));
        self.write(code, message);
    }

    /// Logs a call that was cancelled, by its client or its deadline, before it had a response.
    pub(crate) fn cancelled(self) {
        self.write(Code::Cancelled, "");
    }

    fn write(&self, code: Code, message: &str) {
        // If the user could not be verified when the call began, try again now. This member may
        // have learnt of the user since.
        let gate = self.server.handle().store_gate();
        let verify = || gate.if_open(|| self.server.verified_user(&self.caller)).flatten();
        let user = self.user.clone().or_else(verify);
        let line = Line {
            time: humantime::format_rfc3339_millis(SystemTime::now()).to_string(),
            caller: self.login.name().or(user.as_deref()),
            address: self.address.as_deref(),
            call: format!("{}/{}", self.method.service, self.method.name),
            result: format!("{code:?}"),
            message,
        };
        let mut line = serde_json::to_vec(&line).expect("strings always serialize");
        line.push(b'\n');
        (self.log.0)(&line);
    }
}
