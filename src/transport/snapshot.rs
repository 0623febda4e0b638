//! Sends and receives snapshots: from a [`SnapshotSource`] to a [`SnapshotSink`] at the peer.
//!
//! A snapshot of any size takes little memory. At most two pieces wait here, and the receiver reads
//! the next piece when its sink has taken the last one, so HTTP/2 flow control stops the sender.
//! Each piece has its offset and a checksum, and the last frame marks the end. The core of the
//! receiver gets the message after the snapshot is stored.
//!
//! On a slow link, the sender waits for minutes while its window drains. So the sender gives up
//! only if the peer is silent, and the receiver enforces the timeout for each piece.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::sync::mpsc;
use tokio::time::{Instant, sleep_until, timeout};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Status, Streaming};
use tracing::{info, warn};

use super::decode::{self, Decoder, Error};
use super::encode::snapshot_header;
use super::log::Line;
use super::peer::Peer;
use super::peers::Peers;
use super::{
    Config, Delivery, Inbox, SnapshotSink, SnapshotSource, Snapshots, WINDOW_TIMEOUT, dial,
};
use crate::proto::raft as wire;
use crate::proto::raft::snapshot_frame::Body;
use crate::raft::message::Message;
use crate::raft::types::{Index, Term};

/// Maximum number of snapshot chunks that are queued for sending.
const PIECES_WAITING_MAX: usize = 2;
/// The timeout for each step of receiving a snapshot, as a multiple of `snapshot_stall_timeout`.
/// The steps are creating the file, receiving one chunk, and finishing the file.
const STEP_STALLS: u32 = 6;

/// Runs the snapshot lane to `peer` until its task is aborted. Sends the newest snapshot for each
/// request.
pub(crate) async fn lane<I: Inbox, S: Snapshots>(
    peers: Arc<Peers>,
    peer: Arc<Peer>,
    inbox: I,
    snapshots: S,
    mut requests: mpsc::Receiver<Term>,
) {
    let outgoing = Outgoing { peers: &peers, peer: &peer };
    let mut next = None;
    loop {
        let asked = match next.take() {
            Some(term) => Some(term),
            None => requests.recv().await,
        };
        let Some(term) = asked else { return };
        let began = Instant::now();
        let (upto, sent) = outgoing.send(&snapshots, term).await;
        let (to, took_ms) = (peer.id, began.elapsed().as_millis() as u64);
        match &sent {
            Ok(bytes) => {
                peers.counters.snapshots_sent.add();
                info!(peer = to.get(), last_index = upto.0, bytes, took_ms, "snapshot sent");
            }
            Err(why) => {
                peers.counters.snapshots_failed.add();
                if peers.log.admits(to, Line::SnapshotNotSent) {
                    warn!(peer = to.get(), last_index = upto.0, took_ms, why, "snapshot not sent");
                }
            }
        }
        // If another snapshot was requested during this transfer, send it only if the request has a
        // later term. Otherwise this transfer's result answers that request too.
        next = requests.try_recv().ok().filter(|later| *later > term);
        inbox.deliver(Delivery::SnapshotSent { to, upto, ok: sent.is_ok() }).await;
    }
}

struct Outgoing<'a> {
    peers: &'a Peers,
    peer: &'a Peer,
}

impl Outgoing<'_> {
    async fn send<S: Snapshots>(&self, snapshots: &S, term: Term) -> (Index, Result<u64, String>) {
        match snapshots.newest().await {
            Ok(Some((meta, source))) => {
                if self.peers.log.admits(self.peer.id, Line::SnapshotBegun) {
                    let (peer, last_index) = (self.peer.id.get(), meta.last.index.0);
                    info!(peer, last_index, "sending a snapshot");
                }
                let header = snapshot_header(term, &meta);
                let silence = self.peer.contact.silence(self.peers.config.snapshot_stall_timeout);
                let sent = tokio::select! {
                    sent = self.stream(header, source) => sent,
                    why = silence => Err(why),
                };
                (meta.last.index, sent)
            }
            Ok(None) => (Index(0), Err("no snapshot exists".to_owned())),
            Err(error) => (Index(0), Err(error.to_string())),
        }
    }

    /// Sends the header and the content. Returns the size once the receiver has stored the
    /// snapshot.
    async fn stream<R: SnapshotSource>(
        &self,
        header: wire::SnapshotHeader,
        source: R,
    ) -> Result<u64, String> {
        let config = &self.peers.config;
        let gauge = &self.peer.contact.gauges.snapshot;
        let connected = dial::connect(config, self.peer.id, self.peer.addr(), gauge).await;
        let mut client = connected.map_err(|failure| failure.text)?;
        let (frames, receiver) = mpsc::channel(PIECES_WAITING_MAX);
        let feed = Feed { config, route: self.peers.route(self.peer.id), frames };
        let feeding = feed.run(header, source);
        let pieces = self.peers.signed(ReceiverStream::new(receiver));
        let answer = client.install_snapshot(pieces);
        tokio::pin!(feeding, answer);
        let bytes = tokio::select! {
            bytes = &mut feeding => bytes?,
            early = &mut answer => return Err(match early {
                Ok(_) => "the receiver replied before the end of the snapshot".to_owned(),
                Err(status) => dial::explain(&status),
            }),
        };
        match timeout(WINDOW_TIMEOUT, answer).await {
            Ok(Ok(_)) => Ok(bytes),
            Ok(Err(status)) => Err(dial::explain(&status)),
            Err(_) => Err("timed out waiting for the receiver to store the snapshot".to_owned()),
        }
    }
}

/// Puts the frames of a snapshot into the request stream.
struct Feed<'a> {
    config: &'a Config,
    route: wire::Route,
    frames: mpsc::Sender<wire::SnapshotFrame>,
}

impl Feed<'_> {
    async fn run<R: SnapshotSource>(
        self,
        header: wire::SnapshotHeader,
        mut source: R,
    ) -> Result<u64, String> {
        let began = Instant::now();
        self.push(Body::Header(header)).await?;
        let mut offset = 0;
        loop {
            let piece = source.next(self.config.snapshot_chunk_bytes).await;
            let Some(data) = piece.map_err(|error| error.to_string())? else {
                break;
            };
            let (crc, size) = (crc32fast::hash(&data), data.len() as u64);
            self.push(Body::Chunk(wire::SnapshotChunk { offset, crc, data })).await?;
            offset += size;
            if let Some(rate) = self.config.snapshot_bytes_per_second {
                sleep_until(began + Duration::from_secs_f64(offset as f64 / rate as f64)).await;
            }
        }
        self.push(Body::End(wire::SnapshotEnd { bytes: offset })).await?;
        Ok(offset)
    }

    async fn push(&self, body: Body) -> Result<(), String> {
        let frame = wire::SnapshotFrame { route: Some(self.route), body: Some(body) };
        match timeout(WINDOW_TIMEOUT, self.frames.send(frame)).await {
            Ok(Ok(())) => Ok(()),
            Ok(Err(_)) => Err("the stream closed".to_owned()),
            Err(_) => Err("timed out sending a snapshot chunk".to_owned()),
        }
    }
}

/// Receives a snapshot.
pub(crate) struct Incoming<'a> {
    /// All peers.
    pub(crate) peers: &'a Peers,
    /// The sender.
    pub(crate) peer: &'a Peer,
    /// The decoder for the sender's frames.
    pub(crate) decoder: Decoder,
}

impl Incoming<'_> {
    /// Stores the snapshot with the header in `first` and the content in `inbound`. Returns the
    /// message for the core.
    pub(crate) async fn receive<S: Snapshots>(
        &self,
        snapshots: &S,
        first: wire::SnapshotFrame,
        mut inbound: Streaming<wire::SnapshotFrame>,
    ) -> Result<Message, Status> {
        let Some(Body::Header(header)) = first.body else {
            return Err(self.refuse(Error::Missing("header")));
        };
        let (term, meta) = decode::snapshot(&header).map_err(|error| self.refuse(error))?;
        let _one_at_a_time = self
            .peers
            .receiving
            .try_acquire()
            .map_err(|_| Status::resource_exhausted("another snapshot is being received"))?;
        let began = Instant::now();
        let step_max = self.peers.config.snapshot_stall_timeout * STEP_STALLS;
        let mut sink = stored_within(step_max, snapshots.receive(&meta)).await?;
        let _progress = Progress(self.peers);
        let bytes = self.store(&mut sink, &mut inbound).await?;
        stored_within(step_max, sink.finish()).await?;
        self.peers.counters.snapshots_received.add();
        let took_ms = began.elapsed().as_millis() as u64;
        info!(
            peer = self.peer.id.get(),
            last_index = meta.last.index.0,
            bytes,
            took_ms,
            "snapshot received"
        );
        Ok(self.decoder.installed(term, meta))
    }

    async fn store<W: SnapshotSink>(
        &self,
        sink: &mut W,
        inbound: &mut Streaming<wire::SnapshotFrame>,
    ) -> Result<u64, Status> {
        let stall_max = self.peers.config.snapshot_stall_timeout;
        let mut stored = 0;
        loop {
            let frame = timeout(stall_max * STEP_STALLS, inbound.message())
                .await
                .map_err(|_| Status::deadline_exceeded("timed out waiting for a snapshot chunk"))??
                .ok_or_else(|| Status::data_loss("the snapshot is truncated"))?;
            self.decoder.admit(frame.route.as_ref()).map_err(|error| self.refuse(error))?;
            match frame.body.ok_or_else(|| self.refuse(Error::Missing("body")))? {
                Body::Chunk(chunk) => {
                    if chunk.offset != stored || chunk.data.is_empty() {
                        let before = stored;
                        let found = chunk.offset;
                        return Err(self.refuse(Error::Disorder { what: "piece", before, found }));
                    }
                    if crc32fast::hash(&chunk.data) != chunk.crc {
                        return Err(Status::data_loss(format!(
                            "the snapshot chunk at offset {stored} is damaged"
                        )));
                    }
                    stored += chunk.data.len() as u64;
                    stored_within(stall_max, sink.write(chunk.data)).await?;
                    self.peers.counters.snapshot_bytes.store(stored, Ordering::Relaxed);
                }
                Body::End(end) if end.bytes == stored => return Ok(stored),
                Body::End(end) => {
                    let text = format!("received {stored} of {} bytes of the snapshot", end.bytes);
                    return Err(Status::data_loss(text));
                }
                Body::Header(_) => return Err(self.refuse(Error::Missing("piece after header"))),
            }
        }
    }

    fn refuse(&self, error: Error) -> Status {
        self.peers.counters.refused.add();
        error.into()
    }
}

/// Resets the count of received bytes when a transfer ends, for any reason.
struct Progress<'a>(&'a Peers);

impl Drop for Progress<'_> {
    fn drop(&mut self) {
        self.0.counters.snapshot_bytes.store(0, Ordering::Relaxed);
    }
}

async fn stored_within<T>(
    limit: Duration,
    work: impl Future<Output = io::Result<T>>,
) -> Result<T, Status> {
    let outcome = timeout(limit, work).await;
    let outcome = outcome.unwrap_or_else(|_| Err(io::Error::other("the disk has stalled")));
    outcome.map_err(|error| Status::internal(format!("not stored: {error}")))
}
