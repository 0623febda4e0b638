//! The metadata of a forwarded call: what crosses the peer port beside the call's messages.

use base64::prelude::{BASE64_STANDARD, Engine};
use http::header::{CONTENT_TYPE, TE};
use http::uri::PathAndQuery;
use http::{HeaderMap, Request};

use crate::net::listener::ForwardedClient;

/// The header that carries a [`ForwardedClient`] as base64 JSON. It is ignored outside tunnels.
const CLIENT_HEADER: &str = "raft-forwarded-client";

/// The headers that the voter reads. All others stay behind, because they may hold secrets. The
/// forwarding member itself checks the origin, decompresses the body and enforces the deadline.
const FORWARDED: [&str; 5] =
    ["token", "authorization", "hasleader", "client-api-version", "traceparent"];

/// The head of the call that forwards `request` for `client`.
pub(super) fn head<B>(request: &Request<B>, client: &ForwardedClient) -> Request<()> {
    let path = request.uri().path_and_query().map_or("/", PathAndQuery::path);
    let client = BASE64_STANDARD.encode(serde_json::to_vec(client).expect("plain values"));
    let mut head = Request::post(format!("http://localhost{path}"))
        .header(CONTENT_TYPE, "application/grpc")
        .header(TE, "trailers")
        .header(CLIENT_HEADER, client);
    for name in FORWARDED {
        if let Some(value) = request.headers().get(name) {
            head = head.header(name, value);
        }
    }
    head.body(()).expect("all parts come from a valid request")
}

/// Removes the original client from the headers of a tunnelled call.
pub(in super::super) fn take_client(headers: &mut HeaderMap) -> ForwardedClient {
    let json = headers.remove(CLIENT_HEADER).and_then(|value| BASE64_STANDARD.decode(value).ok());
    json.and_then(|json| serde_json::from_slice(&json).ok()).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn forwarded_call_carries_only_the_metadata_that_the_voter_reads() {
        let mut request = Request::post("https://example.com/etcdserverpb.KV/Put");
        for name in FORWARDED.into_iter().chain(["cookie", "connection", CLIENT_HEADER]) {
            request = request.header(name, "value");
        }
        let client = ForwardedClient { connection: 7, ..ForwardedClient::default() };
        let mut head = head(&request.body(()).expect("a request"), &client);
        assert_eq!(head.uri(), "http://localhost/etcdserverpb.KV/Put");
        assert_eq!(take_client(head.headers_mut()).connection, 7);
        let mut names: Vec<&str> = head.headers().keys().map(http::HeaderName::as_str).collect();
        names.retain(|name| !FORWARDED.contains(name));
        names.sort_unstable();
        assert_eq!(
            (names, head.headers().len()),
            (vec!["content-type", "te"], FORWARDED.len() + 2)
        );
    }

    #[test]
    fn client_that_0_5_0_forwards_is_understood() {
        let json = r#"{"address":"10.0.0.1:7","certificate_name":"ann","uses_json":true}"#;
        let mut headers = HeaderMap::new();
        headers.insert(CLIENT_HEADER, BASE64_STANDARD.encode(json).parse().expect("text"));
        let client = take_client(&mut headers);
        assert_eq!(client.address, "10.0.0.1:7".parse().ok());
        assert_eq!((client.certificate_name.as_deref(), client.uses_json), (Some("ann"), true));
    }
}
