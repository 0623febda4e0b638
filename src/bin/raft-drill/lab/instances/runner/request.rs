//! Sends the HTTP request of a probe, as its URL describes it.

use super::{OUTPUT_BYTES_MAX, job};
use crate::lab::history::{Answer, Number};
use base64::prelude::{BASE64_STANDARD, Engine as _};
use bytes::Bytes;
use http::{Method, Request, Response, StatusCode, Uri, header};
use http_body_util::{BodyExt as _, Full, Limited};
use hyper::body::Incoming;
use hyper_util::rt::TokioIo;
use job::Outcome;
use percent_encoding::percent_decode_str;
use raft_node::net::dial::describe;
use raft_node::net::tls::Dialling;
use std::io;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::time::{Instant, timeout_at};

/// Sends `request` on a connection of its own. A question is answered by the response's head,
/// because its body may never end.
pub async fn send(request: &job::Request, needs_output: bool, deadline: Instant) -> Outcome {
    let sending = async {
        let response = response(request).await.map_err(|why| describe(&why))?;
        let mut outcome = of_status(response.status());
        if outcome.answer == Answer::Yes && (needs_output || request.number.is_some()) {
            let body = Limited::new(response.into_body(), OUTPUT_BYTES_MAX).collect().await;
            outcome.output = body.map_err(|why| describe(&*why))?.to_bytes().into();
        }
        Ok(outcome)
    };
    let sent = timeout_at(deadline, sending).await.unwrap_or_else(|_| Ok(Outcome::timeout()));
    sent.unwrap_or_else(|why: String| Outcome::silence(&why))
}

fn of_status(status: StatusCode) -> Outcome {
    let answer = match status {
        _ if status.is_success() => Answer::Yes,
        // These statuses come from a proxy that got no response from the instance.
        StatusCode::BAD_GATEWAY | StatusCode::GATEWAY_TIMEOUT => Answer::Silence,
        _ => Answer::No,
    };
    Outcome::new(answer, format!("answered with the status {}", status.as_u16()))
}

async fn response(asked: &job::Request) -> io::Result<Response<Incoming>> {
    let url: Uri = asked.url.parse().map_err(io::Error::other)?;
    let request = request(&url, asked.number).map_err(io::Error::other)?;
    let is_https = url.scheme_str() == Some("https");
    let host = url.host().unwrap_or_default().trim_matches(['[', ']']);
    let port = url.port_u16().unwrap_or(if is_https { 443 } else { 80 });
    let mut stream = TcpStream::connect((asked.hosts.first().map_or(host, |it| it), port)).await;
    for other in asked.hosts.iter().skip(1) {
        if let Err(first) = stream {
            stream = TcpStream::connect((&**other, port)).await.or(Err(first));
        }
    }
    let stream = stream?;
    stream.set_nodelay(true)?;
    if is_https {
        // Skip verification, because an application under test usually has a self-signed
        // certificate.
        exchange(Dialling::unverified().secure(host, None, stream).await?, request).await
    } else {
        exchange(stream, request).await
    }
}

/// `Host` is the URL's authority without the login (RFC 9112, section 3.2), and the login becomes
/// basic authentication, as with curl. The server is asked to close the connection, because the
/// side that closes first cannot use its port for a minute.
fn request(url: &Uri, number: Option<Number>) -> http::Result<Request<Full<Bytes>>> {
    let method = if number.is_some() { Method::POST } else { Method::GET };
    let authority = url.authority().map_or("", |authority| authority.as_str());
    let (login, host) = authority.rsplit_once('@').unwrap_or(("", authority));
    let query = url.query().map_or_default(|query| format!("?{query}"));
    let mut request = Request::builder().method(method).uri(format!("{}{query}", url.path()));
    if !login.is_empty() {
        let login = if login.contains(':') { login.to_owned() } else { format!("{login}:") };
        let encoded = BASE64_STANDARD.encode(percent_decode_str(&login).collect::<Vec<u8>>());
        request = request.header(header::AUTHORIZATION, format!("Basic {encoded}"));
    }
    let body = Full::new(number.map_or_default(|number| number.to_string()).into());
    request.header(header::HOST, host).header(header::CONNECTION, "close").body(body)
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
            let request = request(&url.parse().unwrap(), None).unwrap();
            let value = |name| request.headers().get(name).map(|value| value.to_str().unwrap());
            assert_eq!(request.uri(), target);
            assert_eq!((value(header::HOST), value(header::AUTHORIZATION)), (Some(host), login));
        }
    }
}
