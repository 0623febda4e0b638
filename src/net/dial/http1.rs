//! Sends single HTTP/1.1 requests with hyper, to fetch pages and to run probes.

use std::io;
use std::time::Duration;

use bytes::Bytes;
use http::{Method, Request, Response, StatusCode, header};
use http_body_util::{BodyExt, Full, Limited};
use hyper::client::conn::http1::handshake;
use hyper::rt::{Read, Write};
use tower::{BoxError, ServiceExt};

use crate::net::address::HostPort;

use super::Dialer;

const RESPONSE_BYTES_MAX: usize = 4 << 20;

/// Whether to wait for the body of a response.
#[derive(Clone, Copy, PartialEq, Eq)]
enum ResponseBody {
    Read,
    Skip,
}

/// A method, a path and a body.
type Call<'a> = (Method, &'a str, Bytes);

impl Dialer {
    /// Sends a request on a connection of its own, and returns the response, whatever its status.
    /// `timeout` covers only the dial. The caller must limit the wait for the response.
    pub async fn fetch(
        &self,
        addr: &HostPort,
        call: Call<'_>,
        timeout: Duration,
    ) -> io::Result<Response<Bytes>> {
        self.exchange(addr, call, timeout, ResponseBody::Read).await
    }

    /// Like [`fetch`](Self::fetch), without waiting for the body, which may never end.
    pub async fn status(
        &self,
        addr: &HostPort,
        path: &str,
        timeout: Duration,
    ) -> io::Result<StatusCode> {
        let request = (Method::GET, path, Bytes::new());
        Ok(self.exchange(addr, request, timeout, ResponseBody::Skip).await?.status())
    }

    /// Fetches a page within `timeout`.
    pub(crate) async fn get(
        &self,
        addr: &HostPort,
        path: &str,
        timeout: Duration,
    ) -> io::Result<Response<Bytes>> {
        let request = (Method::GET, path, Bytes::new());
        tokio::time::timeout(timeout, self.fetch(addr, request, timeout)).await?
    }

    async fn exchange(
        &self,
        addr: &HostPort,
        (method, path, body): Call<'_>,
        timeout: Duration,
        response_body: ResponseBody,
    ) -> io::Result<Response<Bytes>> {
        let request = Request::builder().method(method).uri(path);
        let request = request.header(header::HOST, addr.as_str()).body(Full::new(body));
        let request = request.map_err(io::Error::other)?;
        let uri = self.endpoint(addr, timeout).uri().clone();
        let response = match &self.tls {
            None => send(self.in_plain(timeout).oneshot(uri).await, request, response_body).await,
            Some(tls) => {
                send(self.over_tls(tls, timeout).oneshot(uri).await, request, response_body).await
            }
        };
        response.map_err(io::Error::other)
    }
}

async fn send(
    stream: Result<impl Read + Write + Unpin, tonic::ConnectError>,
    request: Request<Full<Bytes>>,
    response_body: ResponseBody,
) -> Result<Response<Bytes>, BoxError> {
    let (mut sender, connection) = handshake(stream?).await?;
    let response = async {
        let (head, body) = sender.send_request(request).await?.into_parts();
        if response_body == ResponseBody::Skip {
            return Ok(Response::from_parts(head, Bytes::new()));
        }
        let body = Limited::new(body, RESPONSE_BYTES_MAX).collect().await?;
        Ok(Response::from_parts(head, body.to_bytes()))
    };
    // Drive the connection, but ignore its result. If it fails before the response is complete,
    // `response` fails too.
    let driven = async {
        drop(connection.await);
        std::future::pending().await
    };
    tokio::select! {
        response = response => response,
        never = driven => never,
    }
}
