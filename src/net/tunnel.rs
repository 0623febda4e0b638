//! A tunnel: a byte stream that is carried inside the messages of another protocol, such as gRPC.

use std::io;

use bytes::Bytes;
use futures_util::stream::BoxStream;
use tokio::io::{DuplexStream, Join, duplex, join};
use tokio_stream::{Stream, StreamExt};
use tokio_util::io::{ReaderStream, StreamReader};

/// The size of the send buffer, which is also the size of the largest message.
const BUFFER_BYTES: usize = 64 << 10;

/// One end of the connection.
pub(crate) type Tunnel =
    Join<StreamReader<BoxStream<'static, io::Result<Bytes>>, Bytes>, DuplexStream>;

/// Creates the sending half of a tunnel: a writer, and a stream that yields the written bytes as
/// messages.
pub(crate) fn outbound() -> (DuplexStream, impl Stream<Item = Bytes>) {
    let (writer, reader) = duplex(BUFFER_BYTES);
    (writer, ReaderStream::with_capacity(reader, BUFFER_BYTES).map_while(Result::ok))
}

/// Builds one end of a tunnel, which reads from `inbound` and writes to `writer`. The writer comes
/// from [`outbound`].
pub(crate) fn end(inbound: BoxStream<'static, io::Result<Bytes>>, writer: DuplexStream) -> Tunnel {
    join(StreamReader::new(inbound), writer)
}
