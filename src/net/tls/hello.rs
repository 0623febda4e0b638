//! Reads the `ClientHello` of a connection, by which the port chooses its settings.

use std::io::{self, ErrorKind};

use rustls::server::{Accepted, AcceptedAlert, Acceptor};
use tokio::net::TcpStream;

use super::server_name;

/// Four times the largest record. Usual messages have less than 2 KiB.
const HELLO_BYTES_MAX: usize = 64 * 1024;

pub(super) async fn read(stream: &TcpStream) -> io::Result<Accepted> {
    let (mut acceptor, mut received) = (Acceptor::default(), Vec::new());
    while received.len() < HELLO_BYTES_MAX {
        stream.readable().await?;
        let mut buffer = [0; 4096];
        let bytes = match stream.try_read(&mut buffer) {
            Ok(0) => return Err(ErrorKind::UnexpectedEof.into()),
            Ok(count) => &buffer[..count],
            Err(error) if error.kind() == ErrorKind::WouldBlock => continue,
            Err(error) => return Err(error),
        };
        received.extend(bytes);
        let mut fed = feed(&mut acceptor, bytes)?;
        if fed.is_err() && server_name::hide(&mut received) {
            acceptor = Acceptor::default();
            fed = feed(&mut acceptor, &received)?;
        }
        match fed {
            Ok(Some(accepted)) => return Ok(accepted),
            Ok(None) => {}
            Err((error, mut alert)) => {
                // The connection ends anyway, so an alert that does not fit is not waited for.
                let mut bytes = Vec::new();
                let _ = alert.write_all(&mut bytes).and_then(|()| stream.try_write(&bytes));
                return Err(io::Error::new(ErrorKind::InvalidData, error));
            }
        }
    }
    Err(io::Error::new(ErrorKind::InvalidData, "its first message of TLS is too long"))
}

type Fed = Result<Option<Accepted>, (rustls::Error, AcceptedAlert)>;

fn feed(acceptor: &mut Acceptor, mut bytes: &[u8]) -> io::Result<Fed> {
    while !bytes.is_empty() && acceptor.read_tls(&mut bytes)? > 0 {}
    Ok(acceptor.accept())
}
