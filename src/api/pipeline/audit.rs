//! The audit log: one line of JSON for each administrative call, with its user, address and
//! outcome. It never contains passwords, tokens or values.
//!
//! A call that its client gives up gets a line too, since it may have an effect all the same.
//!
//! A call never waits for the log: if the log cannot keep up, lines are lost.

use std::sync::{Arc, OnceLock};
use std::time::{Duration, SystemTime};

use http::{Request, Response};
use serde::Serialize;
use tonic::body::Body;
use tonic::{Code, Status};

use crate::api::etcd::identity;
use crate::net::listener::client_connection::ClientConnection;
use crate::server::{Caller, Server};

use super::methods::{self, Method};

/// Writes a line, which includes its end. It must not wait.
type Sink = dyn Fn(&[u8]) + Send + Sync;

/// The audit log. Clones share everything.
#[derive(Clone)]
pub struct AuditLog(Arc<Sink>);

impl AuditLog {
    /// A log that passes each line to `sink`, which must not wait.
    pub fn new(sink: impl Fn(&[u8]) + Send + Sync + 'static) -> Self {
        Self(Arc::new(sink))
    }

    /// Collects what the log needs of `request`, which came in on `connection`, if that is an
    /// administrative call.
    pub(crate) fn begin(
        &self,
        server: &Server,
        method: &'static Method,
        request: &mut Request<Body>,
        connection: Option<&ClientConnection>,
    ) -> Option<Box<Audited>> {
        if !methods::is_administrative(method) {
            return None;
        }
        let caller = identity::caller_of(request.headers(), connection);
        // Now, since the call may be the end of the token.
        let user = server.verified_user(&caller);
        let address = connection.and_then(ClientConnection::address);
        let login = Login::default();
        request.extensions_mut().insert(login.clone());
        let address = address.map(|address| address.to_string());
        let (log, server) = (self.clone(), server.clone());
        Some(Box::new(Audited { log, server, method, caller, user, address, login }))
    }
}

/// The name with which a client logs in. Only the handler knows it, since it is in the message.
#[derive(Clone, Default)]
pub(crate) struct Login(Arc<OnceLock<String>>);

impl Login {
    /// Notes the name, if the call will be logged.
    pub(crate) fn note<T>(request: &tonic::Request<T>, name: &str) {
        if let Some(login) = request.extensions().get::<Self>() {
            // It is set once, by the handler for logins.
            let _ = login.0.set(name.to_owned());
        }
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
    /// The user, if that is verified. For a login, the name that the client gave.
    caller: Option<&'a str>,
    address: Option<&'a str>,
    call: String,
    result: String,
    #[serde(skip_serializing_if = "str::is_empty")]
    message: &'a str,
}

impl Audited {
    /// Writes the line, when the response begins.
    pub(crate) fn end(self, response: &Response<Body>) {
        let status = Status::from_header_map(response.headers());
        let (code, message) =
            status.as_ref().map_or((Code::Ok, ""), |status| (status.code(), status.message()));
        self.write(code, message);
    }

    /// Writes the line of a call that has no response, since its client or its time limit has ended
    /// it.
    pub(crate) fn cancelled(self) {
        self.write(Code::Cancelled, "");
    }

    fn write(&self, code: Code, message: &str) {
        // At the beginning, this member may not have known the user yet.
        let user = self.user.clone().or_else(|| self.server.verified_user(&self.caller));
        let line = Line {
            time: rfc3339(SystemTime::now()),
            caller: self.login.0.get().map(String::as_str).or(user.as_deref()),
            address: self.address.as_deref(),
            call: format!("{}/{}", self.method.service, self.method.name),
            result: format!("{code:?}"),
            message,
        };
        let mut line = serde_json::to_vec(&line).expect("texts");
        line.push(b'\n');
        (self.log.0)(&line);
    }
}

/// Formats a time as RFC 3339 describes, in UTC and with milliseconds.
fn rfc3339(time: SystemTime) -> String {
    const DAY_S: u64 = 24 * 60 * 60;
    let since = time.duration_since(SystemTime::UNIX_EPOCH).unwrap_or(Duration::ZERO);
    let (days, seconds) = (since.as_secs() / DAY_S, since.as_secs() % DAY_S);
    let (year, month, day) = date(days);
    let (hour, minute, second) = (seconds / 3600, seconds / 60 % 60, seconds % 60);
    let millis = since.subsec_millis();
    format!("{year:04}-{month:02}-{day:02}T{hour:02}:{minute:02}:{second:02}.{millis:03}Z")
}

/// The year, month and day after so many days since 1970. The algorithm is Howard Hinnant's
/// ("chrono-compatible low-level date algorithms"). It uses that dates repeat every 400 years, and
/// lets years begin in March, so that the leap day comes last.
fn date(days: u64) -> (u64, u64, u64) {
    let days = days + 719_468;
    let (era, day) = (days / 146_097, days % 146_097);
    let year = (day - day / 1460 + day / 36_524 - day / 146_096) / 365;
    let day = day - (365 * year + year / 4 - year / 100);
    let month = (5 * day + 2) / 153;
    let day = day - (153 * month + 2) / 5 + 1;
    let (month, next) = if month < 10 { (month + 3, 0) } else { (month - 9, 1) };
    (era * 400 + year + next, month, day)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_dates() {
        let at = |seconds, millis| {
            SystemTime::UNIX_EPOCH + Duration::from_secs(seconds) + Duration::from_millis(millis)
        };
        assert_eq!(rfc3339(at(0, 0)), "1970-01-01T00:00:00.000Z");
        assert_eq!(rfc3339(at(951_782_399, 7)), "2000-02-28T23:59:59.007Z");
        assert_eq!(rfc3339(at(951_782_400, 0)), "2000-02-29T00:00:00.000Z");
        assert_eq!(rfc3339(at(1_709_251_199, 999)), "2024-02-29T23:59:59.999Z");
        assert_eq!(rfc3339(at(4_107_542_400, 0)), "2100-03-01T00:00:00.000Z");
    }
}
