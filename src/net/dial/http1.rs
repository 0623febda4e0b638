//! Single requests in HTTP/1.1, by hyper, for pages and probes.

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

/// A method, a path and a body.
type Call<'a> = (Method, &'a str, Bytes);

impl Dialer {
    /// Sends a request on a connection of its own, and returns the response, whatever its status.
    /// `patience` limits the dial, and the caller limits the rest.
    pub async fn fetch(
        &self,
        addr: &HostPort,
        call: Call<'_>,
        patience: Duration,
    ) -> io::Result<Response<Bytes>> {
        self.exchange(addr, call, patience, true).await
    }

    /// Like [`fetch`](Self::fetch), without waiting for the body, which may never end.
    pub async fn status(
        &self,
        addr: &HostPort,
        path: &str,
        patience: Duration,
    ) -> io::Result<StatusCode> {
        Ok(self.exchange(addr, (Method::GET, path, Bytes::new()), patience, false).await?.status())
    }

    /// Fetches a page within `patience`.
    pub(crate) async fn get(
        &self,
        addr: &HostPort,
        path: &str,
        patience: Duration,
    ) -> io::Result<Response<Bytes>> {
        let request = (Method::GET, path, Bytes::new());
        tokio::time::timeout(patience, self.fetch(addr, request, patience)).await?
    }

    async fn exchange(
        &self,
        addr: &HostPort,
        (method, path, body): Call<'_>,
        patience: Duration,
        reads_body: bool,
    ) -> io::Result<Response<Bytes>> {
        let request = Request::builder().method(method).uri(path);
        let request = request.header(header::HOST, addr.as_str()).body(Full::new(body));
        let request = request.map_err(io::Error::other)?;
        let uri = self.endpoint(addr, patience).uri().clone();
        let response = match &self.tls {
            None => send(self.in_plain(patience).oneshot(uri).await, request, reads_body).await,
            Some(tls) => {
                send(self.over_tls(tls, patience).oneshot(uri).await, request, reads_body).await
            }
        };
        response.map_err(io::Error::other)
    }
}

async fn send(
    stream: Result<impl Read + Write + Unpin, tonic::ConnectError>,
    request: Request<Full<Bytes>>,
    reads_body: bool,
) -> Result<Response<Bytes>, BoxError> {
    let (mut sender, connection) = handshake(stream?).await?;
    let response = async {
        let (head, body) = sender.send_request(request).await?.into_parts();
        if !reads_body {
            return Ok(Response::from_parts(head, Bytes::new()));
        }
        let body = Limited::new(body, RESPONSE_BYTES_MAX).collect().await?;
        Ok(Response::from_parts(head, body.to_bytes()))
    };
    // A connection that fails also fails the response, unless that has arrived.
    let driven = async {
        drop(connection.await);
        std::future::pending().await
    };
    tokio::select! {
        response = response => response,
        never = driven => never,
    }
}
