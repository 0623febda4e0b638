//! Sends the HTTP request of a probe, as its URL describes it.

use crate::lab::history::InstanceId;
use crate::lab::instances::Instances;
use base64::prelude::{BASE64_STANDARD, Engine as _};
use bytes::Bytes;
use http::{Method, Request, Response, Uri, header};
use http_body_util::{BodyExt as _, Full, Limited};
use hyper::body::Incoming;
use hyper_util::rt::TokioIo;
use percent_encoding::percent_decode_str;
use raft_node::net::dial::describe;
use raft_node::net::tls::Dialling;
use std::io;
use tokio::io::{AsyncRead, AsyncWrite};

const RESPONSE_BYTES_MAX: usize = 4 << 20;

/// Sends a request to the instance `id`, on a connection of its own. Returns once the response's
/// head has arrived, because its body may never end.
pub async fn send(
    instances: &dyn Instances,
    id: InstanceId,
    (method, url, body): (Method, &Uri, String),
) -> Result<Response<Incoming>, String> {
    let request = request(method, url, body).map_err(|why| why.to_string())?;
    let is_https = url.scheme_str() == Some("https");
    let host = url.host().unwrap_or_default().trim_matches(['[', ']']);
    let port = url.port_u16().unwrap_or(if is_https { 443 } else { 80 });
    let response = async {
        let stream = instances.dial(id, host, port).await?;
        stream.set_nodelay(true)?;
        if is_https {
            // Skip verification, because an application under test usually has a self-signed
            // certificate.
            exchange(Dialling::unverified().secure(host, None, stream).await?, request).await
        } else {
            exchange(stream, request).await
        }
    };
    response.await.map_err(|why| describe(&why))
}

pub async fn body(response: Response<Incoming>) -> Result<Vec<u8>, String> {
    let collected = Limited::new(response.into_body(), RESPONSE_BYTES_MAX).collect().await;
    Ok(collected.map_err(|why| describe(&*why))?.to_bytes().into())
}

/// `Host` is the URL's authority without the login (RFC 9112, section 3.2), and the login becomes
/// basic authentication, as with curl.
fn request(method: Method, url: &Uri, body: String) -> http::Result<Request<Full<Bytes>>> {
    let authority = url.authority().map_or("", |authority| authority.as_str());
    let (login, host) = authority.rsplit_once('@').unwrap_or(("", authority));
    let query = url.query().map_or_default(|query| format!("?{query}"));
    let mut request = Request::builder().method(method).uri(format!("{}{query}", url.path()));
    if !login.is_empty() {
        let login = if login.contains(':') { login.to_owned() } else { format!("{login}:") };
        let encoded = BASE64_STANDARD.encode(percent_decode_str(&login).collect::<Vec<u8>>());
        request = request.header(header::AUTHORIZATION, format!("Basic {encoded}"));
    }
    request.header(header::HOST, host).body(Full::new(body.into()))
}

/// The connection closes once the request's future, or else the response, is dropped.
async fn exchange(
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    request: Request<Full<Bytes>>,
) -> io::Result<Response<Incoming>> {
    let handshake = hyper::client::conn::http1::handshake(TokioIo::new(stream));
    let (mut sender, connection) = handshake.await.map_err(io::Error::other)?;
    tokio::spawn(connection);
    sender.send_request(request).await.map_err(io::Error::other)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn request_has_the_authority_and_the_login_of_its_url() {
        for (url, target, host, login) in [
            ("http://localhost:8000", "/", "localhost:8000", None),
            ("https://app/a?b=c", "/a?b=c", "app", None),
            ("http://me:a%40b@[::1]:80/", "/", "[::1]:80", Some("Basic bWU6YUBi")),
            ("http://me@app/", "/", "app", Some("Basic bWU6")),
        ] {
            let request = request(Method::GET, &url.parse().unwrap(), String::new()).unwrap();
            let value = |name| request.headers().get(name).map(|value| value.to_str().unwrap());
            assert_eq!(request.uri(), target);
            assert_eq!((value(header::HOST), value(header::AUTHORIZATION)), (Some(host), login));
        }
    }
}
