//! Gathers the frames of a large HTTP/2 response into few writes to the socket.
//!
//! Most clients accept frames of at most 16 KiB, and h2 writes and flushes each such frame by
//! itself. Copying the frames into one buffer takes much less CPU time than a system call and a TCP
//! segment for each. Small responses bypass the buffer.

use std::io::{self, IoSlice};
use std::mem;
use std::ops::Range;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use tokio::io::AsyncWrite;
use tokio::sync::{Semaphore, SemaphorePermit};

/// The sizes of a write that begins a batch. A smaller write is no full frame, so more data is
/// unlikely to follow. A larger write is efficient by itself.
const FRAME_BYTES: Range<usize> = 16 << 10..64 << 10;

/// A batch is full at this size. Its last write may exceed it.
const BATCH_BYTES: usize = 256 << 10;

/// Limits the batches of all connections to 10 MiB, because a client that does not read keeps its
/// batch. A connection that gets no batch writes frame by frame.
static BATCHES: Semaphore = Semaphore::const_new(32);

/// A writer that holds full frames back until no further frame follows.
///
/// A flush that directly follows a gathered write does nothing but wake the task. So the caller
/// must flush whenever its task runs, as h2 does.
pub(super) struct Gathering<W> {
    pub(super) inner: W,
    /// The permits for batches. `None` until [`Self::enable`].
    permits: Option<&'static Semaphore>,
    batch: Option<Batch>,
}

struct Batch {
    bytes: Vec<u8>,
    /// How many of `bytes` the socket has taken.
    written: usize,
    /// Whether the batch has grown since the last flush.
    has_grown: bool,
    _permit: SemaphorePermit<'static>,
}

impl<W: AsyncWrite + Unpin> Gathering<W> {
    pub(super) fn new(inner: W) -> Self {
        Self { inner, permits: None, batch: None }
    }

    /// Begins to gather. Only for HTTP/2, since other protocols do not repeat a flush.
    pub(super) fn enable(&mut self) {
        self.permits = Some(&BATCHES);
    }

    /// Whether a write of `bytes` goes through a batch. Begins a batch if that is worthwhile.
    fn gathers(&mut self, bytes: usize) -> bool {
        if self.batch.is_none()
            && FRAME_BYTES.contains(&bytes)
            && let Some(Ok(permit)) = self.permits.map(Semaphore::try_acquire)
        {
            let bytes = Vec::with_capacity(BATCH_BYTES + FRAME_BYTES.end);
            self.batch = Some(Batch { bytes, written: 0, has_grown: false, _permit: permit });
        }
        self.batch.is_some()
    }

    /// Adds `slices` to the batch, or writes the batch if they do not fit.
    fn poll_gather(
        &mut self,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
        bytes: usize,
    ) -> Poll<io::Result<usize>> {
        let has_room =
            |batch: &&mut Batch| batch.bytes.len() < BATCH_BYTES && bytes < FRAME_BYTES.end;
        if let Some(batch) = self.batch.as_mut().filter(has_room) {
            for slice in slices {
                batch.bytes.extend_from_slice(slice);
            }
            batch.has_grown = true;
            return Poll::Ready(Ok(bytes));
        }
        ready!(self.poll_drain(cx))?;
        // Yield after each full batch, because a connection may have megabytes to send.
        cx.waker().wake_by_ref();
        Poll::Pending
    }

    /// Writes the rest of the batch, and frees it.
    fn poll_drain(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let Some(batch) = &mut self.batch else { return Poll::Ready(Ok(())) };
        while batch.written < batch.bytes.len() {
            let rest = &batch.bytes[batch.written..];
            match ready!(Pin::new(&mut self.inner).poll_write(cx, rest))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                bytes => batch.written += bytes,
            }
        }
        self.batch = None;
        Poll::Ready(Ok(()))
    }
}

impl<W: AsyncWrite + Unpin> AsyncWrite for Gathering<W> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        if self.gathers(bytes.len()) {
            return self.poll_gather(cx, &[IoSlice::new(bytes)], bytes.len());
        }
        Pin::new(&mut self.inner).poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let bytes = slices.iter().map(|slice| slice.len()).sum();
        if self.gathers(bytes) {
            return self.poll_gather(cx, slices, bytes);
        }
        Pin::new(&mut self.inner).poll_write_vectored(cx, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.inner.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if let Some(batch) = &mut self.batch {
            if mem::take(&mut batch.has_grown) {
                cx.waker().wake_by_ref();
                return Poll::Ready(Ok(()));
            }
            ready!(self.poll_drain(cx))?;
        }
        Pin::new(&mut self.inner).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_drain(cx))?;
        Pin::new(&mut self.inner).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicBool, Ordering};
    use std::task::{Wake, Waker};

    use futures_util::FutureExt;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;

    const FRAME: &[u8] = &[7; FRAME_BYTES.start];

    fn gathering<W>(inner: W, batches_max: usize) -> Gathering<W> {
        let permits = Box::leak(Box::new(Semaphore::new(batches_max)));
        Gathering { inner, permits: Some(permits), batch: None }
    }

    #[derive(Default)]
    struct Woken(AtomicBool);

    impl Wake for Woken {
        fn wake(self: Arc<Self>) {
            self.0.store(true, Ordering::Relaxed);
        }
    }

    #[tokio::test]
    async fn frames_are_held_back_until_a_flush_follows_no_write() {
        let mut writer = gathering(Vec::new(), 1);
        for bytes in [FRAME, FRAME, b"trailers"] {
            writer.write_all(bytes).await.expect("written");
            let woken = Arc::new(Woken::default());
            let waker = Waker::from(Arc::clone(&woken));
            assert!(Pin::new(&mut writer).poll_flush(&mut Context::from_waker(&waker)).is_ready());
            assert!(woken.0.load(Ordering::Relaxed), "the task must run again, and flush");
        }
        assert!(writer.inner.is_empty());
        writer.flush().await.expect("flushed");
        assert!(writer.inner == [FRAME, FRAME, b"trailers"].concat());
        assert_eq!(writer.permits.map(Semaphore::available_permits), Some(1));
    }

    #[tokio::test]
    async fn write_is_direct_if_it_is_small_or_large_or_gets_no_batch() {
        for (mut writer, bytes) in [
            (gathering(Vec::new(), 1), FRAME_BYTES.start - 1),
            (gathering(Vec::new(), 1), FRAME_BYTES.end),
            (gathering(Vec::new(), 0), FRAME.len()),
            (Gathering::new(Vec::new()), FRAME.len()),
        ] {
            writer.write_all(&vec![0; bytes]).await.expect("written");
            assert_eq!(writer.inner.len(), bytes);
        }
    }

    #[test]
    fn writer_yields_after_a_full_batch() {
        let mut writer = gathering(Vec::new(), 1);
        let frames = (0..100).take_while(|_| writer.write(FRAME).now_or_never().is_some()).count();
        assert_eq!((frames * FRAME.len(), writer.inner.len()), (BATCH_BYTES, BATCH_BYTES));
    }

    #[tokio::test]
    async fn slow_reader_gets_all_bytes_in_order_before_the_shutdown() {
        let (socket, mut client) = tokio::io::duplex(5000);
        let mut writer = gathering(socket, 1);
        let sizes = [[FRAME.len(); 20], [9; 20], [FRAME_BYTES.end; 20], [FRAME.len(); 20]];
        let pieces: Vec<_> = (0..).zip(sizes.concat()).map(|(byte, len)| vec![byte; len]).collect();
        let writing = async {
            for bytes in &pieces {
                writer.write_all(bytes).await?;
                writer.flush().await?;
            }
            writer.shutdown().await
        };
        let mut received = Vec::new();
        tokio::try_join!(writing, client.read_to_end(&mut received)).expect("no I/O fails");
        assert!(received == pieces.concat());
    }
}
