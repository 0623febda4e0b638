//! An HTTP/1.1 client on hyper. A test that sends malformed requests writes to a socket itself.
//!
//! Extra headers are given as text: `"Name: value\r\n"` for each.

use std::convert::Infallible;
use std::fmt::Write as _;
use std::io;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use http::{Request, Response};
use http_body::Frame;
use http_body_util::combinators::BoxBody;
use http_body_util::{BodyExt, Full, StreamBody};
use hyper::body::Incoming;
use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;
use tokio::net::TcpStream;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::timeout;
use tokio_stream::wrappers::ReceiverStream;

use super::TIMEOUT;

/// The timeout of one request. It is shorter than [`TIMEOUT`], so that a polling test can retry.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

type Body = BoxBody<Bytes, Infallible>;

/// A whole response.
#[derive(Clone, Debug)]
pub struct Answer {
    /// The status code.
    pub status: u16,
    /// The headers in lower case, each as `name: value\r\n`.
    pub head: String,
    /// The body.
    pub body: String,
}

impl Answer {
    async fn read(response: Response<Incoming>) -> io::Result<Self> {
        let (parts, body) = response.into_parts();
        let mut head = String::new();
        for (name, value) in &parts.headers {
            let value = String::from_utf8_lossy(value.as_bytes()).to_ascii_lowercase();
            write!(head, "{name}: {value}\r\n").expect("writing to a string cannot fail");
        }
        let body = body.collect().await.map_err(io::Error::other)?.to_bytes();
        let body = String::from_utf8_lossy(&body).into_owned();
        Ok(Self { status: parts.status.as_u16(), head, body })
    }

    /// The value of the header `name`, in lower case.
    pub fn header(&self, name: &str) -> Option<&str> {
        self.head.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(": "))
    }
}

/// Sends `method path` to the server at `addr`, on a connection of its own.
pub async fn request(addr: &str, method: &str, path: &str) -> io::Result<Answer> {
    request_with(addr, method, path, "").await
}

/// [`request`] with extra `headers`.
pub async fn request_with(
    addr: &str,
    method: &str,
    path: &str,
    headers: &str,
) -> io::Result<Answer> {
    let headers = format!("{headers}Connection: close\r\n");
    let exchange =
        async { Connection::open(addr).await?.request(method, path, &headers, "").await };
    timeout(REQUEST_TIMEOUT, exchange).await?
}

/// Sends a GET request, and panics if there is no response.
pub async fn get(addr: &str, path: &str) -> Answer {
    request(addr, "GET", path).await.unwrap_or_else(|error| panic!("GET {path}: {error}"))
}

/// Reads the unlabelled metric `name` from the server at `addr`.
pub async fn gauge(addr: &str, name: &str) -> u64 {
    let page = get(addr, "/metrics").await.body;
    let line = page.lines().find(|line| line.split_whitespace().next() == Some(name));
    let value = line.and_then(|line| line.split_whitespace().nth(1));
    value.and_then(|value| value.parse().ok()).unwrap_or_else(|| panic!("no {name}"))
}

/// Sends a POST request, and panics if there is no response.
pub async fn post(addr: &str, path: &str, body: &str) -> Answer {
    Exchange::begin(addr, path, "", Some(body)).await.whole().await
}

/// A persistent connection, closed on drop.
pub struct Connection {
    addr: String,
    sender: http1::SendRequest<Body>,
    _driver: JoinSet<hyper::Result<()>>,
}

impl Connection {
    /// Connects to `addr`.
    pub async fn open(addr: &str) -> io::Result<Self> {
        let stream = TcpStream::connect(addr).await?;
        stream.set_nodelay(true)?;
        let handshake = http1::handshake(TokioIo::new(stream)).await;
        let (sender, connection) = handshake.map_err(io::Error::other)?;
        let mut driver = JoinSet::new();
        driver.spawn(connection);
        Ok(Self { addr: addr.to_owned(), sender, _driver: driver })
    }

    /// Whether the server keeps the connection open for another request.
    pub async fn is_reusable(&mut self) -> bool {
        self.sender.ready().await.is_ok()
    }

    /// Sends a request, and reads the whole response.
    pub async fn request(
        &mut self,
        method: &str,
        path: &str,
        headers: &str,
        body: &str,
    ) -> io::Result<Answer> {
        let body = Full::new(Bytes::from(body.to_owned())).boxed();
        Answer::read(self.send(method, path, headers, body).await?).await
    }

    /// Queues the request at once; only the response is awaited.
    fn send(&mut self, method: &str, path: &str, headers: &str, body: Body) -> PendingResponse {
        let mut request = Request::builder().method(method).uri(path).header("host", &self.addr);
        for line in headers.lines() {
            let (name, value) = line.split_once(':').expect("a header has a colon");
            request = request.header(name, value.trim());
        }
        let response = self.sender.send_request(request.body(body).expect("a valid request"));
        Box::pin(async { response.await.map_err(io::Error::other) })
    }
}

type PendingResponse = BoxFuture<'static, io::Result<Response<Incoming>>>;

/// A POST whose request and response may both be streams.
pub struct Exchange {
    _connection: Connection,
    chunks: Option<mpsc::Sender<Result<Frame<Bytes>, Infallible>>>,
    pending: Option<PendingResponse>,
    response: Option<Response<Incoming>>,
    /// What has been read of the response's body.
    received: Vec<u8>,
}

impl Exchange {
    /// Sends the request head and `body`. If `body` is `None`, the caller streams the body with
    /// [`Self::send`].
    pub async fn begin(addr: &str, path: &str, headers: &str, body: Option<&str>) -> Self {
        let mut connection = Connection::open(addr).await.expect("connect");
        let length = body.map(|body| format!("Content-Length: {}\r\n", body.len()));
        let headers = format!("{headers}Connection: close\r\n{}", length.unwrap_or_default());
        let (chunks, stream) = mpsc::channel(1);
        let stream = BodyExt::boxed(StreamBody::new(ReceiverStream::new(stream)));
        let pending = connection.send("POST", path, &headers, stream);
        let mut exchange = Self {
            _connection: connection,
            chunks: Some(chunks),
            pending: Some(pending),
            response: None,
            received: Vec::new(),
        };
        if let Some(body) = body {
            exchange.send(body).await;
            exchange.chunks = None;
        }
        exchange
    }

    /// Sends a chunk of the body, and returns once hyper has taken it. An empty one ends the body.
    pub async fn send(&mut self, chunk: &str) {
        if chunk.is_empty() {
            self.chunks = None;
            return;
        }
        let chunks = self.chunks.as_ref().expect("the body has not ended");
        // Ignore send errors: if the server has closed the connection, its response has the reason.
        chunks.send(Ok(Frame::data(chunk.to_owned().into()))).await.ok();
        chunks.reserve().await.ok();
    }

    /// The status code of the response.
    pub async fn status(&mut self) -> u16 {
        self.response().await.status().as_u16()
    }

    /// Reads until the body of the response contains `text`.
    pub async fn until(&mut self, text: &str) {
        while !String::from_utf8_lossy(&self.received).contains(text) {
            assert!(self.read().await, "{text} did not come: {}", self.received.escape_ascii());
        }
    }

    /// Takes the next line of the response body. Returns `None` at the end of the body.
    pub async fn line(&mut self) -> Option<String> {
        loop {
            if let Some(end) = self.received.iter().position(|byte| *byte == b'\n') {
                return Some(
                    String::from_utf8(self.received.drain(..=end).collect()).expect("text"),
                );
            }
            if !self.read().await {
                return None;
            }
        }
    }

    /// Reads the response to its end.
    pub async fn whole(&mut self) -> Answer {
        self.response().await;
        let rest = timeout(TIMEOUT, Answer::read(self.response.take().expect("it was just set")));
        let mut answer = rest.await.expect("the body in time").expect("the whole body");
        answer.body.insert_str(0, &String::from_utf8_lossy(&self.received));
        answer
    }

    async fn response(&mut self) -> &mut Response<Incoming> {
        if let Some(pending) = self.pending.take() {
            let response = timeout(TIMEOUT, pending).await.expect("a response in time");
            self.response = Some(response.expect("a response"));
        }
        self.response.as_mut().expect("the response is not read to its end twice")
    }

    /// Reads the next frame of the response body. Returns false at the end of the body.
    async fn read(&mut self) -> bool {
        let Ok(frame) = timeout(TIMEOUT, self.response().await.body_mut().frame()).await else {
            panic!("the response stalled after {}", self.received.escape_ascii());
        };
        let Some(frame) = frame else { return false };
        self.received.extend(frame.expect("a frame").into_data().unwrap_or_default());
        true
    }
}
