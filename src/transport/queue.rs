//! A bounded queue of frames for a stream. Senders never wait.
//!
//! The queue is bounded in frames and in bytes, so that a slow peer does not fill the memory. A
//! frame that does not fit is dropped: Raft tolerates that. A queue ends with its stream. Frames
//! that were not sent then are lost, and not sent on the next connection.

use std::pin::Pin;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll};

use tokio::sync::mpsc;
use tokio_stream::Stream;

use crate::os::sync::MutexExt;

/// The limits of a queue.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Bounds {
    /// The maximum number of frames.
    pub(crate) frames_max: usize,
    /// The maximum number of bytes. A single frame may exceed it.
    pub(crate) bytes_max: usize,
}

/// Why a frame was not queued.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Dropped {
    /// No stream is open.
    Closed,
    /// The queue of the stream is full.
    Full,
}

/// The sending end of a stream: it has a queue while the stream is open.
#[derive(Debug)]
pub(crate) struct Slot<T>(Mutex<Open<T>>);

#[derive(Debug)]
struct Open<T> {
    /// Identifies the current queue. It is incremented whenever a new queue is opened.
    generation: u64,
    queue: Option<Queue<T>>,
}

#[derive(Debug)]
struct Queue<T> {
    frames: mpsc::Sender<(T, usize)>,
    waiting_bytes: Arc<AtomicUsize>,
    bytes_max: usize,
    /// How many frames were put into the queue.
    pushed: u64,
}

impl<T> Default for Slot<T> {
    fn default() -> Self {
        Self(Mutex::new(Open { generation: 0, queue: None }))
    }
}

impl<T> Slot<T> {
    /// Opens a new queue, and returns its generation. The previous one is closed, so its stream
    /// ends.
    pub(crate) fn open(&self, bounds: Bounds) -> (u64, Frames<T>) {
        let (sender, receiver) = mpsc::channel(bounds.frames_max);
        let waiting_bytes = Arc::new(AtomicUsize::new(0));
        let mut open = self.0.locked();
        open.generation += 1;
        open.queue = Some(Queue {
            frames: sender,
            waiting_bytes: Arc::clone(&waiting_bytes),
            bytes_max: bounds.bytes_max,
            pushed: 0,
        });
        (open.generation, Frames { receiver, waiting_bytes })
    }

    /// Like [`open`](Self::open), with `first` as the first frame.
    pub(crate) fn open_with(&self, bounds: Bounds, first: T) -> Frames<T> {
        let (_, frames) = self.open(bounds);
        self.push(first, 0).expect("a queue that was just opened has room");
        frames
    }

    /// Closes the queue that was opened as number `generation`. Returns false, and closes nothing,
    /// if a newer queue has replaced it.
    pub(crate) fn close(&self, generation: u64) -> bool {
        let mut open = self.0.locked();
        let current = open.generation == generation;
        if current {
            open.queue = None;
        }
        current
    }

    /// Closes the queue, if there is one, and returns how many frames were put into it.
    pub(crate) fn close_any(&self) -> u64 {
        self.0.locked().queue.take().map_or(0, |queue| queue.pushed)
    }

    /// Whether a stream is open.
    pub(crate) fn is_open(&self) -> bool {
        self.0.locked().queue.is_some()
    }

    /// Puts a frame into the queue, or drops it.
    pub(crate) fn push(&self, frame: T, size_bytes: usize) -> Result<(), Dropped> {
        let mut open = self.0.locked();
        let Some(queue) = &mut open.queue else {
            return Err(Dropped::Closed);
        };
        let waiting = queue.waiting_bytes.load(Ordering::Relaxed);
        if waiting > 0 && waiting + size_bytes > queue.bytes_max {
            return Err(Dropped::Full);
        }
        // Add the size before sending: the stream may take the frame, and subtract its size, before
        // `try_send` returns.
        queue.waiting_bytes.fetch_add(size_bytes, Ordering::Relaxed);
        queue.frames.try_send((frame, size_bytes)).map_err(|error| {
            queue.waiting_bytes.fetch_sub(size_bytes, Ordering::Relaxed);
            match error {
                mpsc::error::TrySendError::Full(_) => Dropped::Full,
                mpsc::error::TrySendError::Closed(_) => Dropped::Closed,
            }
        })?;
        queue.pushed += 1;
        Ok(())
    }
}

/// The receiving end of a queue: the body of a request or response. It ends when the queue is
/// closed.
#[derive(Debug)]
pub(crate) struct Frames<T> {
    receiver: mpsc::Receiver<(T, usize)>,
    waiting_bytes: Arc<AtomicUsize>,
}

impl<T> Stream for Frames<T> {
    type Item = T;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<T>> {
        self.receiver.poll_recv(cx).map(|next| {
            let (frame, size_bytes) = next?;
            self.waiting_bytes.fetch_sub(size_bytes, Ordering::Relaxed);
            Some(frame)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio_stream::StreamExt;

    const BOUNDS: Bounds = Bounds { frames_max: 4, bytes_max: 100 };

    #[tokio::test]
    async fn send_queue_drops_a_frame_that_would_exceed_its_frame_or_byte_limit() {
        let slot = Slot::default();
        let (_, mut frames) = slot.open(BOUNDS);
        for frame in 0..4 {
            assert_eq!(slot.push(frame, 10), Ok(()));
        }
        assert_eq!(slot.push(4, 10), Err(Dropped::Full));
        assert_eq!(frames.next().await, Some(0));
        assert_eq!(slot.push(5, 71), Err(Dropped::Full), "30 of 100 bytes wait");
        assert_eq!(slot.push(6, 70), Ok(()));
        for expected in [1, 2, 3, 6] {
            assert_eq!(frames.next().await, Some(expected));
        }
        assert_eq!(slot.push(7, 1000), Ok(()), "an empty queue accepts an oversized frame");
    }

    #[tokio::test]
    async fn closing_a_replaced_stream_leaves_the_new_stream_open() {
        let slot = Slot::default();
        assert_eq!(slot.push(0, 1), Err(Dropped::Closed));
        let (first, mut old) = slot.open(BOUNDS);
        let (second, mut new) = slot.open(BOUNDS);
        assert_eq!(old.next().await, None);
        assert!(!slot.close(first));
        assert_eq!(slot.push(1, 1), Ok(()));
        assert_eq!(new.next().await, Some(1));
        assert!(slot.close(second));
        assert_eq!(new.next().await, None);
    }
}
