//! Reads the `ClientHello` at the start of a handshake, and the second `ClientHello` if the server
//! asks for another key share. The server name in both is hidden from `rustls` (see `server_name`).

use std::io::{self, ErrorKind};
use std::sync::Arc;

use rustls::server::{Accepted, AcceptedAlert, Acceptor};
use rustls::{HandshakeKind, ServerConfig, ServerConnection};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use super::server_name;

/// The maximum size of a `ClientHello`: four full TLS records. A typical one is below 2 KiB.
const HELLO_BYTES_MAX: usize = 64 << 10;
const FRAGMENT_BYTES_MAX: usize = 16 << 10;

const ALERT: u8 = 21;
const HANDSHAKE: u8 = 22;

/// Reads the first `ClientHello`.
pub(super) async fn read(stream: &mut TcpStream) -> io::Result<Accepted> {
    let records = read_records(stream).await?;
    let (mut acceptor, mut rest) = (Acceptor::default(), &records[..]);
    while acceptor.read_tls(&mut rest)? > 0 {
        match acceptor.accept() {
            Ok(Some(accepted)) => return Ok(accepted),
            Ok(None) => {}
            Err(refusal) => return Err(refuse(stream, refusal)),
        }
    }
    Err(invalid("the first TLS message is not a ClientHello"))
}

/// Responds to `hello`, and reads the second `ClientHello` if one is needed. After that, `rustls`
/// can read the stream directly.
pub(super) async fn answer(
    stream: &mut TcpStream,
    hello: Accepted,
    config: Arc<ServerConfig>,
) -> io::Result<ServerConnection> {
    let mut connection = hello.into_connection(config).map_err(|why| refuse(stream, why))?;
    if connection.handshake_kind() == Some(HandshakeKind::FullWithHelloRetryRequest) {
        flush(&mut connection, stream).await?;
        let records = read_records(stream).await?;
        let mut rest = &records[..];
        while !rest.is_empty() && connection.read_tls(&mut rest)? > 0 {
            if let Err(error) = connection.process_new_packets() {
                let _ = flush(&mut connection, stream).await;
                return Err(invalid(error));
            }
        }
    }
    Ok(connection)
}

/// Reads records until one handshake message is complete, and hides the server name in it. Record
/// boundaries are not part of the transcript, so the message is split into new records.
async fn read_records(stream: &mut TcpStream) -> io::Result<Vec<u8>> {
    let (mut records, mut message, mut read_bytes) = (Vec::new(), Vec::new(), 0);
    while !is_whole(&message) {
        let mut header = [0; 5];
        stream.read_exact(&mut header).await?;
        let [kind, major_version, _, length @ ..] = header;
        let length = usize::from(u16::from_be_bytes(length));
        read_bytes += header.len() + length;
        if major_version != 3 || read_bytes > HELLO_BYTES_MAX {
            return Err(invalid("the ClientHello is malformed or too long"));
        }
        let mut fragment = vec![0; length];
        stream.read_exact(&mut fragment).await?;
        match kind {
            HANDSHAKE => message.extend(fragment),
            ALERT => return Ok([&header[..], &fragment].concat()),
            _ => records.extend(header.into_iter().chain(fragment)),
        }
    }
    server_name::hide(&mut message);
    for fragment in message.chunks(FRAGMENT_BYTES_MAX) {
        let [high, low] = (fragment.len() as u16).to_be_bytes();
        records.extend([HANDSHAKE, 3, 3, high, low].iter().chain(fragment));
    }
    Ok(records)
}

fn is_whole(message: &[u8]) -> bool {
    let [_, high, middle, low, body @ ..] = message else { return false };
    body.len() >= u32::from_be_bytes([0, *high, *middle, *low]) as usize
}

async fn flush(connection: &mut ServerConnection, stream: &mut TcpStream) -> io::Result<()> {
    let mut bytes = Vec::new();
    while connection.wants_write() {
        connection.write_tls(&mut bytes)?;
    }
    stream.write_all(&bytes).await
}

fn refuse(stream: &TcpStream, (error, mut alert): (rustls::Error, AcceptedAlert)) -> io::Error {
    // The connection ends anyway, so the alert is sent without blocking.
    let mut bytes = Vec::new();
    let _ = alert.write_all(&mut bytes).and_then(|()| stream.try_write(&bytes));
    invalid(error)
}

fn invalid(error: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> io::Error {
    io::Error::new(ErrorKind::InvalidData, error)
}
