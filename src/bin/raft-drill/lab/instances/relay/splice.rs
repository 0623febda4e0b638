//! Joins a TCP connection to an HTTP/2 stream.

use bytes::Bytes;
use futures_util::future::try_join;
use h2::{Reason, RecvStream, SendStream};
use std::error::Error;
use std::future::poll_fn;
use std::time::Duration;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::net::tcp::{ReadHalf, WriteHalf};

pub const STREAM_WINDOW: u32 = 256 << 10;
/// The window of the whole tunnel holds thousands of full streams, so that the connections of a
/// frozen container delay no other container.
pub const CONNECTION_WINDOW: u32 = 1 << 30;
const READ_BYTES: usize = 16 << 10;

type Outcome = Result<(), Box<dyn Error + Send + Sync>>;

/// One end of a connection through a tunnel. Dropping it resets the connection.
pub struct Pipe {
    pub(super) sender: SendStream<Bytes>,
    pub(super) receiver: RecvStream,
}

impl Pipe {
    /// Copies both directions until they end. A reset on either side resets the other side, because
    /// clients treat a reset and a close differently.
    pub async fn splice(mut self, mut stream: TcpStream) {
        stream.set_nodelay(true).ok();
        let (from, to) = stream.split();
        if try_join(send(from, &mut self.sender), receive(&mut self.receiver, to)).await.is_err() {
            self.sender.send_reset(Reason::CANCEL);
            rustix::net::sockopt::set_socket_linger(&stream, Some(Duration::ZERO)).ok();
        }
    }
}

async fn send(mut from: ReadHalf<'_>, to: &mut SendStream<Bytes>) -> Outcome {
    let mut buffer = vec![0; READ_BYTES];
    loop {
        let length = from.read(&mut buffer).await?;
        if length == 0 {
            return Ok(to.send_data(Bytes::new(), true)?);
        }
        let mut rest = Bytes::copy_from_slice(&buffer[..length]);
        while !rest.is_empty() {
            to.reserve_capacity(rest.len());
            while to.capacity() == 0 {
                poll_fn(|context| to.poll_capacity(context)).await.ok_or("the stream ended")??;
            }
            to.send_data(rest.split_to(to.capacity().min(rest.len())), false)?;
        }
    }
}

async fn receive(from: &mut RecvStream, mut to: WriteHalf<'_>) -> Outcome {
    while let Some(bytes) = from.data().await.transpose()? {
        to.write_all(&bytes).await?;
        from.flow_control().release_capacity(bytes.len())?;
    }
    Ok(to.shutdown().await?)
}
