//! A client that writes HTTP/2 frames and TLS records as raw bytes, which no library would send,
//! and ignores the server's responses.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use harness::latency::run_load;
use prost::Message;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt, copy, sink};
use tokio::net::TcpStream;
use tokio::sync::oneshot;
use tokio::task::JoinSet;
use tokio_rustls::rustls::{ClientConfig, ClientConnection, RootCertStore};

const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

pub const DATA: u8 = 0;
pub const HEADERS: u8 = 1;
pub const RESET: u8 = 3;
pub const SETTINGS: u8 = 4;
pub const PING: u8 = 6;
pub const WINDOW_UPDATE: u8 = 8;
pub const CONTINUATION: u8 = 9;

/// Flag: the header block is complete.
pub const END_HEADERS: u8 = 4;

/// Flags: the client sends nothing more on this stream.
pub const END_STREAM: u8 = 1;

const INITIAL_WINDOW_SIZE: u8 = 4;

/// The HTTP/2 connection preface.
pub fn preface() -> Vec<u8> {
    [PREFACE, &frame(SETTINGS, 0, 0, &[])].concat()
}

/// A TLS `ClientHello`. It is built once and reused, so that it costs the flood no CPU time.
pub fn tls_hello() -> Vec<u8> {
    static HELLO: LazyLock<Vec<u8>> = LazyLock::new(new_tls_hello);
    HELLO.clone()
}

#[expect(deprecated, reason = "the only provider that is built in is the right one")]
fn new_tls_hello() -> Vec<u8> {
    let config = ClientConfig::builder().with_root_certificates(RootCertStore::empty());
    let name = "member".try_into().expect("a name");
    let mut client =
        ClientConnection::new(Arc::new(config.with_no_client_auth()), name).expect("a client");
    let mut hello = Vec::new();
    client.write_tls(&mut hello).expect("in memory");
    hello
}

/// Encodes an HTTP/2 frame.
pub fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    let length = u32::try_from(payload.len()).expect("the length fits").to_be_bytes();
    let mut frame = vec![length[1], length[2], length[3], kind, flags];
    frame.extend(stream.to_be_bytes());
    frame.extend(payload);
    frame
}

/// Settings with a flow-control window of `bytes` for each response.
pub fn window(bytes: u32) -> Vec<u8> {
    let setting = [&[0, INITIAL_WINDOW_SIZE][..], &bytes.to_be_bytes()].concat();
    frame(SETTINGS, 0, 0, &setting)
}

/// The `HEADERS` frame that starts a gRPC call.
pub fn call(stream: u32, path: &str) -> Vec<u8> {
    let fields = [
        (":method", "POST"),
        (":scheme", "http"),
        (":path", path),
        (":authority", "member"),
        ("content-type", "application/grpc"),
        ("te", "trailers"),
    ];
    let mut block = Vec::new();
    for (name, value) in fields {
        // An HPACK literal without indexing.
        block.push(0);
        for text in [name, value] {
            block.push(u8::try_from(text.len()).expect("the length fits"));
            block.extend(text.as_bytes());
        }
    }
    frame(HEADERS, END_HEADERS, stream, &block)
}

/// A `DATA` frame with one gRPC message.
pub fn data(stream: u32, flags: u8, message: &impl Message) -> Vec<u8> {
    let message = message.encode_to_vec();
    let length = u32::try_from(message.len()).expect("the length fits").to_be_bytes();
    frame(DATA, flags, stream, &[&[0][..], &length, &message].concat())
}

/// The HTTP/2 id of a client's `number`-th stream, counting from zero. Clients use odd ids.
pub fn stream(number: u32) -> u32 {
    2 * number + 1
}

async fn skip_to_window_update(from: &mut (impl AsyncRead + Unpin)) -> std::io::Result<()> {
    loop {
        let mut head = [0; 9];
        from.read_exact(&mut head).await?;
        let [high, middle, low, kind, ..] = head;
        let mut payload = vec![0; u32::from_be_bytes([0, high, middle, low]) as usize];
        from.read_exact(&mut payload).await?;
        if kind == WINDOW_UPDATE {
            return Ok(());
        }
    }
}

/// A flood: the bytes that a hostile client writes on each of its connections.
#[derive(Clone, Copy)]
pub struct Attack {
    pub name: &'static str,
    /// Whether the flood targets the peer port rather than the client port.
    pub at_peer_port: bool,
    pub connections: usize,
    /// The preface of the protocol.
    pub greeting: fn() -> Vec<u8>,
    /// Whether to wait after the protocol preface until the server widens the connection's
    /// flow-control window. Otherwise a large flood could overrun the initial window, and a busy
    /// server would close the connection.
    pub awaits_window: bool,
    /// Builds the bytes that are sent once per connection, after the protocol preface.
    pub opening: fn() -> Vec<u8>,
    /// Builds the bytes for each round of the flood, from the round's number. An empty result stops
    /// the sending.
    pub burst: fn(u32) -> Vec<u8>,
    /// Whether the client reads what the server writes.
    pub reads: bool,
    /// The name of a refusal metric that must grow, to show that the flood has hit a memory limit.
    pub reaches: Option<&'static str>,
}

impl Attack {
    /// Floods `addr` from a separate thread until the sender of `ended` is dropped. `begun` counts
    /// the connections that have sent their `opening` bytes.
    pub async fn flood(self, addr: String, begun: Arc<AtomicUsize>, ended: oneshot::Receiver<()>) {
        run_load(move || async move {
            let mut connections = JoinSet::new();
            for _ in 0..self.connections {
                connections.spawn(self.reconnect_forever(addr.clone(), Arc::clone(&begun)));
            }
            ended.await.ok();
        })
        .await;
    }

    async fn reconnect_forever(self, addr: String, begun: Arc<AtomicUsize>) {
        loop {
            // Reconnect after any error, because the server may close the connection.
            let _ = self.connect(&addr, &begun).await;
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    }

    async fn connect(self, addr: &str, begun: &AtomicUsize) -> std::io::Result<()> {
        let (mut from, mut to) = TcpStream::connect(addr).await?.into_split();
        let mut unsent = (self.greeting)();
        if self.awaits_window {
            to.write_all(&std::mem::take(&mut unsent)).await?;
            skip_to_window_update(&mut from).await?;
        }
        unsent.extend((self.opening)());
        let write = async {
            to.write_all(&unsent).await?;
            begun.fetch_add(1, Ordering::Relaxed);
            for round in 0.. {
                let burst = (self.burst)(round);
                if burst.is_empty() {
                    break;
                }
                to.write_all(&burst).await?;
            }
            std::future::pending().await
        };
        if !self.reads {
            return write.await;
        }
        tokio::select! {
            ended = write => ended,
            ended = async { copy(&mut from, &mut sink()).await } => ended.map(|_| ()),
        }
    }
}
