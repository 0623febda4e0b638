//! The secret that the members share, which protects the peer port without TLS.
//!
//! Every call contains the secret in its metadata, and it is compared in constant time. It does not
//! protect against a host that can read the network; TLS does.
//!
//! A file may contain several secrets, one per line. The first is sent, and all are accepted, so
//! the secret can be changed member by member without downtime (`docs/security.md`).
//!
//! Pods derive the secret from a password, and see a password change at different times. A pod that
//! is being deleted never sees the new password, and a pod with an empty volume never saw the old
//! one. So a pod also sends its earlier secrets, and a call is accepted if any of them matches. If
//! the caller has the callee's current secret, the callee also adopts the caller's earlier secrets.
//! Such a secret may thus stem from a retired password. It opens the port, but proves nothing: the
//! caller must pass the same checks as at a port without a secret.

use std::fmt;
use std::net::IpAddr;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use http::{HeaderMap, HeaderValue, Request, Response};
use subtle::ConstantTimeEq;
use tonic::Status;
use tonic::metadata::{Ascii, MetadataMap, MetadataValue};
use tonic::service::Routes;
use tracing::warn;

use crate::net::tls::PeerConnection;
use crate::os::sync::MutexExt;
use crate::telemetry::log_limit::LogLimit;

const HEADER: &str = "raft-secret";
const EARLIER_HEADER: &str = "raft-earlier-secret";

/// The minimum length of a secret. A shorter secret could be guessed.
const BYTES_MIN: usize = 16;
const BYTES_MAX: usize = 512;
const LINES_MAX: usize = 4;

/// The minimum time between two log lines about the same refused sender.
const LOG_INTERVAL: Duration = Duration::from_mins(1);

/// The secret of the cluster, or several while it is being changed. Clones share them.
#[derive(Clone)]
pub(crate) struct PeerSecret(Arc<Mutex<Secrets>>);

#[derive(Default)]
struct Secrets {
    /// This member's secrets, with the current secret first.
    own: Vec<MetadataValue<Ascii>>,
    /// Whether the secrets are derived from a Kubernetes pod's passwords. If so, calls also carry
    /// the earlier secrets, because pods see a password change at different times.
    is_derived: bool,
    /// Earlier secrets learnt from another member. This member accepts them, but never sends them.
    /// Otherwise they would keep spreading, and could not be revoked.
    adopted: Vec<Vec<u8>>,
}

impl fmt::Debug for PeerSecret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("PeerSecret")
    }
}

impl PeerSecret {
    /// Reads the secrets in the lines of `text`.
    ///
    /// # Errors
    ///
    /// What is wrong with `text`. The message is meant to be printed after the file's name.
    pub(crate) fn parse(text: &[u8]) -> Result<Self, String> {
        let lines = text.split(|byte| *byte == b'\n').map(<[u8]>::trim_ascii);
        let secret = |line: &[u8]| {
            let fits = (BYTES_MIN..=BYTES_MAX).contains(&line.len())
                && line.iter().all(u8::is_ascii_graphic);
            let mut secret = MetadataValue::try_from(line).ok().filter(|_| fits)?;
            secret.set_sensitive(true);
            Some(secret)
        };
        match lines.filter(|line| !line.is_empty()).map(secret).collect::<Option<Vec<_>>>() {
            Some(own) if (1..=LINES_MAX).contains(&own.len()) => {
                Ok(Self(Arc::new(Mutex::new(Secrets { own, ..Secrets::default() }))))
            }
            Some(_) | None => Err(format!(
                "must contain 1 to {LINES_MAX} lines, each of {BYTES_MIN} to \
                 {BYTES_MAX} printable ASCII characters without blanks"
            )),
        }
    }

    /// Adds the secret to the metadata of a call.
    pub(crate) fn sign(&self, metadata: &mut MetadataMap) {
        let secrets = self.0.locked();
        metadata.insert(HEADER, secrets.own[0].clone());
        for earlier in secrets.own[1..].iter().filter(|_| secrets.is_derived) {
            metadata.append(EARLIER_HEADER, earlier.clone());
        }
    }

    /// Replaces this member's secrets with those in `derived`. A Kubernetes pod derives its secrets
    /// from its passwords.
    pub(crate) fn follow(&self, derived: &Self) {
        let own = derived.0.locked().own.clone();
        *self.0.locked() = Secrets { own, is_derived: true, adopted: Vec::new() };
    }

    /// Whether no other clone of this value exists.
    pub(crate) fn is_unused(&self) -> bool {
        Arc::strong_count(&self.0) == 1
    }

    /// Whether these headers contain one of the secrets.
    fn is_in(&self, headers: &HeaderMap) -> bool {
        let Some(shown) = headers.get(HEADER) else { return false };
        let mut secrets = self.0.locked();
        let shown = shown.as_bytes();
        let earlier = headers.get_all(EARLIER_HEADER).iter().map(HeaderValue::as_bytes);
        let earlier: Vec<_> =
            earlier.take(if secrets.is_derived { LINES_MAX } else { 0 }).collect();
        // Compare all secrets, so that the timing does not reveal which one matched.
        let mut is_equal = subtle::Choice::from(0);
        let own = secrets.own.iter().map(MetadataValue::as_bytes);
        for secret in own.chain(secrets.adopted.iter().map(Vec::as_slice)) {
            for shown in earlier.iter().chain([&shown]) {
                is_equal |= secret.ct_eq(shown);
            }
        }
        if !earlier.is_empty() && secrets.own[0].as_bytes().ct_eq(shown).into() {
            secrets.adopted = earlier.into_iter().map(<[u8]>::to_vec).collect();
        }
        is_equal.into()
    }
}

/// Requires the secret for all calls to `routes`, except health checks.
pub(crate) fn guard(routes: Routes, secret: PeerSecret) -> Routes {
    let refusals = Arc::new(Mutex::new(LogLimit::new(1, LOG_INTERVAL)));
    let check = move |mut request: Request<axum::body::Body>| {
        let is_open = request.uri().path().starts_with("/grpc.health.v1.Health/");
        let has_secret = secret.is_in(request.headers());
        if let Some(connection) = request.extensions_mut().get_mut::<PeerConnection>() {
            connection.has_secret = has_secret && !secret.0.locked().is_derived;
        }
        let checked =
            if is_open || has_secret { Ok(request) } else { Err(refusal(&request, &refusals)) };
        std::future::ready(checked)
    };
    Routes::from(routes.into_axum_router().layer(axum::middleware::map_request(check)))
}

fn refusal(
    request: &Request<axum::body::Body>,
    refusals: &Mutex<LogLimit<Option<IpAddr>>>,
) -> Response<axum::body::Body> {
    let why = match request.headers().get(HEADER) {
        Some(_) => "the caller's secret does not match this member's RAFT_PEER_SECRET_FILE",
        None => "the caller sent no secret, but this member requires one (RAFT_PEER_SECRET_FILE)",
    };
    let connection = request.extensions().get::<PeerConnection>();
    let sender = connection.and_then(|connection| connection.address);
    let key = sender.map(|sender| sender.ip());
    let mut refusals = refusals.locked();
    if let Some(suppressed) = refusals.admit(key, Instant::now()) {
        let sender = sender.map(|sender| sender.to_string());
        let suppressed = (suppressed > 0).then_some(suppressed);
        warn!(sender, why, suppressed, "call refused");
    }
    Status::unauthenticated(why).into_http()
}

#[cfg(test)]
mod tests {
    use axum::Extension;
    use http::StatusCode;
    use tower::ServiceExt;

    use super::*;

    const OLD: &str = "an-old-secret-of-the-cluster";
    const NEW: &str = "a-new-secret-of-the-cluster";

    #[test]
    fn member_sends_its_first_secret_but_accepts_any_of_its_secrets() {
        let both = PeerSecret::parse(format!("{NEW}\n{OLD}\n").as_bytes()).unwrap();
        let old = PeerSecret::parse(OLD.as_bytes()).unwrap();
        let sent_by = |secret: &PeerSecret| {
            let mut metadata = MetadataMap::new();
            secret.sign(&mut metadata);
            metadata.into_headers()
        };
        assert!(both.is_in(&sent_by(&old)) && both.is_in(&sent_by(&both)));
        assert!(old.is_in(&sent_by(&old)) && !old.is_in(&sent_by(&both)));
        assert!(!old.is_in(&HeaderMap::new()));
        assert!(!format!("{both:?} {:?}", sent_by(&both)).contains(NEW), "Debug hides the secret");
    }

    #[test]
    fn pods_accept_each_other_during_a_password_rotation() {
        let pod = |text: &str| {
            let secret = PeerSecret::parse(text.as_bytes()).unwrap();
            secret.follow(&secret.clone());
            secret
        };
        let accepts = |callee: &PeerSecret, caller: &PeerSecret| {
            let mut metadata = MetadataMap::new();
            caller.sign(&mut metadata);
            callee.is_in(&metadata.into_headers())
        };
        let (running, deleted, empty) = (pod(&format!("{NEW}\n{OLD}")), pod(OLD), pod(NEW));
        assert!(accepts(&running, &deleted) && accepts(&deleted, &running));
        assert!(!accepts(&empty, &deleted));
        assert!(accepts(&empty, &running) && accepts(&empty, &deleted));

        let revoked = pod(NEW);
        assert!(
            accepts(&revoked, &empty) && !accepts(&revoked, &deleted),
            "an adopted secret must not be passed on"
        );
        let foreign = "a-secret-of-no-member";
        assert!(accepts(&running, &pod(&format!("{OLD}\n{foreign}"))));
        assert!(
            !accepts(&running, &pod(foreign)),
            "a caller with an old secret must not add secrets"
        );
    }

    #[tokio::test]
    async fn peer_call_that_carries_the_secret_is_authenticated_unless_that_is_derived() {
        let answer = |Extension(connection): Extension<PeerConnection>| async move {
            if connection.is_authenticated() { StatusCode::ACCEPTED } else { StatusCode::FORBIDDEN }
        };
        let router = axum::Router::new().route("/", axum::routing::get(answer));
        for (is_derived, status) in [(false, StatusCode::ACCEPTED), (true, StatusCode::FORBIDDEN)] {
            let secret = PeerSecret::parse(NEW.as_bytes()).unwrap();
            if is_derived {
                secret.follow(&secret.clone());
            }
            let mut metadata = MetadataMap::new();
            secret.sign(&mut metadata);
            let mut request = Request::new(axum::body::Body::empty());
            *request.headers_mut() = metadata.into_headers();
            request.extensions_mut().insert(PeerConnection::default());
            let guarded = guard(Routes::from(router.clone()), secret).into_axum_router();
            assert_eq!(guarded.oneshot(request).await.expect("infallible").status(), status);
        }
    }

    #[test]
    fn secret_file_is_refused_if_its_secrets_are_too_short_unprintable_or_too_many() {
        for bad in ["", "\n\n", "short", "with blanks between the words", "ünprintable-as-it-is"] {
            assert!(PeerSecret::parse(bad.as_bytes()).is_err(), "{bad:?}");
        }
        assert!(PeerSecret::parse([OLD; LINES_MAX + 1].join("\n").as_bytes()).is_err());
    }
}
