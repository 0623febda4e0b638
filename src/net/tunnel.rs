//! A connection whose bytes travel in the messages of another protocol.

use std::io;

use bytes::Bytes;
use futures_util::stream::BoxStream;
use tokio::io::{DuplexStream, Join, duplex, join};
use tokio_stream::{Stream, StreamExt};
use tokio_util::io::{ReaderStream, StreamReader};

/// The most bytes that wait to be sent, and so the largest message.
const BUFFER_BYTES: usize = 64 << 10;

/// One end of the connection.
pub(crate) type Tunnel =
    Join<StreamReader<BoxStream<'static, io::Result<Bytes>>, Bytes>, DuplexStream>;

/// The writing half of an end, and the messages that carry what is written to that half.
pub(crate) fn outbound() -> (DuplexStream, impl Stream<Item = Bytes>) {
    let (writer, reader) = duplex(BUFFER_BYTES);
    (writer, ReaderStream::with_capacity(reader, BUFFER_BYTES).map_while(Result::ok))
}

/// The end that reads the messages of `inbound`, and writes to the `writer` of [`outbound`].
pub(crate) fn end(inbound: BoxStream<'static, io::Result<Bytes>>, writer: DuplexStream) -> Tunnel {
    join(StreamReader::new(inbound), writer)
}
