//! Finds out who sends a request: by the token in its metadata, or by the verified certificate.
//!
//! As in etcd, the token is in `token` or in `authorization`, with or without the word `Bearer`
//! before it. If there is a token, only the token counts, even if it is invalid. The certificate
//! counts only without a token. [`server`](crate::server) validates both.

use http::HeaderMap;
use tonic::Request;

use crate::net::listener::client_connection::ClientConnection;
use crate::server::{Caller, Credentials};

const TOKEN: &str = "token";
const AUTHORIZATION: &str = "authorization";
const BEARER: &str = "Bearer ";

/// The sender of `request`.
pub(crate) fn caller<T>(request: &Request<T>) -> Caller {
    caller_of(request.metadata().as_ref(), request.extensions().get())
}

/// The sender of a request with this `metadata`, which came in on `connection`.
pub(crate) fn caller_of(metadata: &HeaderMap, connection: Option<&ClientConnection>) -> Caller {
    let certificate = connection.and_then(ClientConnection::certificate_name);
    let token = metadata.get(TOKEN).or_else(|| metadata.get(AUTHORIZATION));
    let credentials = match (token, certificate) {
        (Some(token), _) => {
            // A value that is not text becomes an empty token, which is refused.
            let token = token.to_str().unwrap_or_default();
            Credentials::Token(token.strip_prefix(BEARER).unwrap_or(token).into())
        }
        (None, Some(name)) => Credentials::Certificate(name),
        (None, None) => Credentials::None,
    };
    Caller::new(connection.map(ClientConnection::id), credentials)
}
