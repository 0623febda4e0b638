//! Decides whether a request is served, by its protocol, host name and origin.
//!
//! This protects against web pages that attack a member through the browser of a visitor. Such a
//! page can send requests to `localhost`, or to its own host name, which it can point at this
//! member (DNS rebinding). Three rules prevent that:
//!
//! - gRPC is served only over HTTP/2 and with its own content type, for which a browser first
//!   sends a CORS preflight.
//! - Cross-site requests are refused. Browsers name the site in `Origin` and `Sec-Fetch-Site`.
//! - Browsers are served only under host names that no outsider can point at this member.
//!
//! Clients other than browsers may use any host name, since a web page cannot control them. The
//! exception is plain HTTP when the operator has set `RAFT_PLAIN_HTTP_HOSTS`.

use std::net::IpAddr;
use std::str::FromStr;

use http::uri::Authority;
use http::{HeaderMap, HeaderValue, Method, Request, Response, StatusCode, Uri, Version, header};
use tonic::body::Body;

/// Domain suffixes that cannot be registered, since they are local to each network.
const PRIVATE_SUFFIXES: [&str; 4] = [".localhost", ".local", ".internal", ".svc"];

/// The host names under which browsers may call this member. Names that no outsider can own are
/// always allowed: IP addresses, names without a dot, and private names.
#[derive(Clone, Debug, Default)]
pub struct Names {
    any: bool,
    own: String,
    listed: Vec<String>,
    /// The allowed origins, in lower case. If `None`, origins are checked against `listed` instead.
    origins: Option<Vec<String>>,
    plain_hosts: Option<Vec<String>>,
}

impl Names {
    /// Creates the allowlist of host names for browsers. `own` is the name that this member
    /// advertises, and `listed` holds the operator's names, where `*` allows any. No name has a
    /// port.
    pub fn new(own: &str, listed: &[String]) -> Self {
        let any = listed.iter().any(|name| name == "*");
        Self { any, own: own.to_owned(), listed: listed.to_vec(), ..Self::default() }
    }

    /// Adds two optional allowlists: `origins` for cross-origin requests, and `plain_hosts` for the
    /// host names of HTTP requests without TLS.
    pub(crate) fn narrowed(
        self,
        origins: Option<Vec<String>>,
        plain_hosts: Option<Vec<String>>,
    ) -> Self {
        Self { origins, plain_hosts, ..self }
    }

    /// Whether `origin` is on the origin allowlist. `None` if no such list is configured.
    fn lists_origin(&self, origin: &HeaderValue) -> Option<bool> {
        Some(contains(self.origins.as_ref()?, origin.as_bytes()))
    }

    fn allows(&self, host: &str) -> bool {
        is_private(host) || self.own.eq_ignore_ascii_case(host) || self.lists(host)
    }

    /// Whether the operator has listed `host`. Pages of such hosts may call this member too.
    fn lists(&self, host: &str) -> bool {
        self.any || self.listed.iter().any(|name| name.eq_ignore_ascii_case(host))
    }
}

fn contains(list: &[String], item: &[u8]) -> bool {
    list.iter().any(|listed| listed == "*" || listed.as_bytes().eq_ignore_ascii_case(item))
}

/// Whether `host` is safe from DNS rebinding, because no outsider can control its resolution.
fn is_private(host: &str) -> bool {
    let host = host.strip_suffix('.').unwrap_or(host).to_ascii_lowercase();
    let ip = host.trim_start_matches('[').trim_end_matches(']');
    !host.contains('.') || IpAddr::from_str(ip).is_ok() || {
        PRIVATE_SUFFIXES.iter().any(|end| host.ends_with(end))
    }
}

/// Checks the protocol, origin and host name of `request`. The error is the response to send.
pub(super) fn check<B>(
    request: &Request<B>,
    has_grpc_type: bool,
    names: &Names,
) -> Result<(), Box<Response<Body>>> {
    let headers = request.headers();
    if let Some(origin) = headers.get(header::ORIGIN)
        && !is_allowed_origin(origin, host(request), names)
    {
        let why = "requests on behalf of this origin are not allowed (RAFT_ALLOWED_ORIGINS, \
                   RAFT_ALLOWED_HOSTS)\n";
        return Err(Box::new(refusal(StatusCode::FORBIDDEN, why)));
    }
    if has_grpc_type && request.version() == Version::HTTP_2 {
        return Ok(());
    }
    if has_grpc_type || names_a_method(request) {
        let why = "gRPC is served over HTTP/2 with the content type application/grpc\n";
        return Err(Box::new(refusal(StatusCode::UNSUPPORTED_MEDIA_TYPE, why)));
    }
    let is_listed = headers.get(header::ORIGIN).and_then(|origin| names.lists_origin(origin));
    if is_cross_site(headers) && is_listed != Some(true) {
        return Err(Box::new(refusal(
            StatusCode::FORBIDDEN,
            "requests from other sites are not allowed\n",
        )));
    }
    if is_browser(headers) && !host(request).is_some_and(|host| names.allows(host.host())) {
        let why = "browsers may not use this host name; add it to RAFT_ALLOWED_HOSTS\n";
        return Err(Box::new(refusal(StatusCode::MISDIRECTED_REQUEST, why)));
    }
    Ok(())
}

/// Checks the host name of a request without TLS against `RAFT_PLAIN_HTTP_HOSTS`. This applies to
/// all clients, not only browsers. The error is the response to send.
pub(super) fn check_plain<B>(
    request: &Request<B>,
    names: &Names,
) -> Result<(), Box<Response<Body>>> {
    let Some(hosts) = &names.plain_hosts else { return Ok(()) };
    if contains(hosts, host(request).as_ref().map_or("", Authority::host).as_bytes()) {
        return Ok(());
    }
    let why =
        "this host name is not allowed for HTTP without TLS; add it to RAFT_PLAIN_HTTP_HOSTS\n";
    Err(Box::new(refusal(StatusCode::MISDIRECTED_REQUEST, why)))
}

/// Whether a browser may have sent these headers.
///
/// `Accept-Language` is the only sign that is always present: browsers omit `Sec-Fetch-*` over
/// plain HTTP, and scripts can replace `User-Agent`. Node.js sends `Accept-Language` too, but
/// unlike a browser it sends `Sec-Fetch-Mode` without `Sec-Fetch-Site`.
fn is_browser(headers: &HeaderMap) -> bool {
    let agent = headers.get(header::USER_AGENT);
    agent.is_some_and(|agent| agent.as_bytes().starts_with(b"Mozilla/"))
        || headers.contains_key("sec-fetch-site")
        || headers.contains_key(header::ACCEPT_LANGUAGE) && !headers.contains_key("sec-fetch-mode")
}

/// Whether the path is that of a gRPC method: `POST /package.Service/Method`.
fn names_a_method<B>(request: &Request<B>) -> bool {
    let path = request.uri().path().strip_prefix('/').unwrap_or_default();
    let service = path.split_once('/').map(|(service, _)| service);
    request.method() == Method::POST && service.is_some_and(|service| service.contains('.'))
}

/// The host name that the client used to reach this member.
fn host<B>(request: &Request<B>) -> Option<Authority> {
    if let Some(authority) = request.uri().authority() {
        return Some(authority.clone());
    }
    let host = request.headers().get(header::HOST)?;
    // Replace an invalid host name by a placeholder that is on no allowlist.
    let unreadable = || Authority::from_static("unreadable.invalid");
    Some(Authority::try_from(host.as_bytes()).unwrap_or_else(|_| unreadable()))
}

/// Whether pages of `origin` may call this member: the origin is the member itself, or is listed.
fn is_allowed_origin(origin: &HeaderValue, host: Option<Authority>, names: &Names) -> bool {
    let is_listed = names.lists_origin(origin);
    let origin = Uri::try_from(origin.as_bytes()).ok().and_then(|uri| uri.into_parts().authority);
    let Some(origin) = origin else { return is_listed.unwrap_or(names.any) };
    let same = host.is_some_and(|host| host == origin && names.allows(host.host()));
    same || is_listed.unwrap_or_else(|| names.lists(origin.host()))
}

/// Whether the browser marked the request as coming from another site. Navigation, such as
/// following a link to this member, does not count.
fn is_cross_site(headers: &HeaderMap) -> bool {
    let is = |name: &str, values: &[&str]| {
        headers.get(name).is_some_and(|value| values.iter().any(|known| value == known))
    };
    is("sec-fetch-site", &["cross-site", "same-site"]) && !is("sec-fetch-mode", &["navigate"])
}

pub(super) fn refusal(status: StatusCode, why: impl Into<axum::body::Body>) -> Response<Body> {
    let mut response = Response::new(Body::new(why.into()));
    *response.status_mut() = status;
    let plain = HeaderValue::from_static("text/plain; charset=utf-8");
    response.headers_mut().insert(header::CONTENT_TYPE, plain);
    let nosniff = HeaderValue::from_static("nosniff");
    response.headers_mut().insert(header::X_CONTENT_TYPE_OPTIONS, nosniff);
    response
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::pipeline::router::Route;
    use crate::api::pipeline::service::route;

    fn classified(
        version: Version,
        method: Method,
        path: &str,
        headers: &[(&str, &str)],
    ) -> Result<Route, u16> {
        let mut request = Request::builder().version(version).method(method).uri(path);
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        let request = request.body(()).expect("a request");
        let names = Names::new("node1.example.com", &["etcd.example.com".to_owned()]);
        route(&names, &request, None).map_err(|response| response.status().as_u16())
    }

    fn call(version: Version, content_type: &str) -> Result<Route, u16> {
        let headers = [("content-type", content_type)];
        classified(version, Method::POST, "/etcdserverpb.KV/Range", &headers)
    }

    fn page(path: &str, headers: &[(&str, &str)]) -> Result<Route, u16> {
        classified(Version::HTTP_11, Method::GET, path, headers)
    }

    #[test]
    fn grpc_requires_http2_and_the_grpc_content_type() {
        for kind in ["application/grpc", "application/grpc+proto", "application/grpc; a=b"] {
            assert_eq!(call(Version::HTTP_2, kind), Ok(Route::Method(0)), "{kind}");
            assert_eq!(call(Version::HTTP_11, kind), Err(415), "{kind}");
        }
        for kind in ["text/plain", "application/grpc-web", "application/json", ""] {
            assert_eq!(call(Version::HTTP_2, kind), Err(415), "{kind}");
            assert_eq!(call(Version::HTTP_11, kind), Err(415), "{kind}");
        }
    }

    #[test]
    fn request_from_an_unlisted_origin_is_refused() {
        let host = ("host", "localhost:2379");
        for origin in [
            "http://evil.example.com",
            "http://localhost:3000",
            "http://node1.example.com",
            "https://localhost.evil",
            "null",
        ] {
            assert_eq!(page("/health", &[host, ("origin", origin)]), Err(403), "{origin}");
        }
        for origin in ["http://localhost:2379", "https://etcd.example.com"] {
            assert_eq!(page("/health", &[host, ("origin", origin)]), Ok(Route::Http), "{origin}");
        }
        let rebound = [("host", "evil.example.com"), ("origin", "http://evil.example.com")];
        assert_eq!(page("/health", &rebound), Err(403));
    }

    #[test]
    fn cross_site_requests_are_refused_except_navigation() {
        let (host, from) = (("host", "localhost"), ("sec-fetch-site", "cross-site"));
        assert_eq!(page("/", &[host, from, ("sec-fetch-mode", "no-cors")]), Err(403));
        assert_eq!(page("/", &[host, from, ("sec-fetch-mode", "navigate")]), Ok(Route::Http));
        assert_eq!(page("/", &[host, ("sec-fetch-site", "same-origin")]), Ok(Route::Http));
    }

    #[test]
    fn browser_request_to_an_unknown_host_name_is_refused() {
        let firefox = ("user-agent", "Mozilla/5.0 (X11; Linux x86_64) Firefox/140.0");
        for host in [
            "127.0.0.1:2379",
            "[::1]:2379",
            "localhost:2379",
            "node1:2379",
            "raft-0.raft.default.svc.cluster.local:2379",
            "raft.default.svc:2379",
            "ETCD.example.com:2379",
            "node1.example.com:2379",
        ] {
            assert_eq!(page("/status", &[("host", host), firefox]), Ok(Route::Http), "{host}");
        }
        for name in ["etcd.default:2379", "127.0.0.1.evil.example.com", "not a name"] {
            let host = ("host", name);
            for path in ["/", "/status", "/v3/kv/range", "/metrics", "/readyz"] {
                for sign in [firefox, ("accept-language", "en"), ("sec-fetch-site", "none")] {
                    assert_eq!(page(path, &[host, sign]), Err(421), "{name} {path} {sign:?}");
                }
                let node_js = [host, ("accept-language", "*"), ("sec-fetch-mode", "cors")];
                for program in [&[host][..], &[host, ("user-agent", "curl/8.5.0")], &node_js] {
                    assert_eq!(page(path, program), Ok(Route::Http), "{path} {program:?}");
                }
            }
        }
        assert_eq!(page("/status", &[]), Ok(Route::Http), "HTTP/1.0 without a host");
        assert_eq!(page("/status", &[firefox]), Err(421), "a browser must send a valid host");
    }

    #[test]
    fn wildcard_in_the_allowlist_permits_any_host_name() {
        let names = Names::new("node1", &["*".to_owned()]);
        let request = Request::get("/status")
            .header("host", "evil.example.com")
            .header("origin", "null")
            .body(())
            .expect("a request");
        assert_eq!(route(&names, &request, None).ok(), Some(Route::Http));
    }
}
