//! Connects the transport with the driver and the snapshot files, which do not depend on each
//! other.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::runtime::Handle;
use tokio::sync::{mpsc, oneshot};

use crate::api;
use crate::node;
use crate::node::driver::PeerSender;
use crate::node::workers::received::Receiving;
use crate::node::{Event, Members, PeerTable, ReplyChannels};
use crate::platform::threads::off_loop;
use crate::process::exit;
use crate::proto::raft::LeaseQuestion;
use crate::raft::peer_claim::{Claim, ClaimCheck};
use crate::raft::{DirectoryId, Index, Message, NodeId, SnapshotMeta};
use crate::server::Membership;
use crate::storage::{Disk, SnapshotReader, SnapshotStore};
use crate::sync::MutexExt;
use crate::transport::{
    Delivery, Inbox, LeaseReply, SnapshotSink, SnapshotSource, Snapshots, Transport,
};

use super::advice::Advice;
use super::host::Host;
use super::peer_calls;
use super::round_trips::RoundTrips;
use crate::tasks::survey::{Rejection, SharedDirectories};

/// Receives what the transport reports, and passes it to the driver and to the list of members.
#[derive(Clone)]
pub(crate) struct DriverInbox {
    events: mpsc::Sender<Event<ReplyChannels>>,
    members: Members,
    directories: SharedDirectories,
    rejections: mpsc::Sender<Rejection>,
    advice: Arc<Advice>,
    host: Host,
    round_trips: Arc<RoundTrips>,
}

impl DriverInbox {
    pub(crate) fn new(
        events: mpsc::Sender<Event<ReplyChannels>>,
        members: Members,
        directories: SharedDirectories,
        rejections: mpsc::Sender<Rejection>,
        advice: Advice,
        round_trips: RoundTrips,
        host: Host,
    ) -> Self {
        let (advice, round_trips) = (Arc::new(advice), Arc::new(round_trips));
        Self { events, members, directories, rejections, advice, host, round_trips }
    }

    /// The files of `store`, which report to the same driver.
    pub(crate) fn snapshot_files<D: Disk>(&self, store: SnapshotStore<D>) -> SnapshotFiles<D> {
        SnapshotFiles { store, events: self.events.clone() }
    }

    /// The membership for nodes that want to join. It notices members that have lost their data.
    pub(crate) fn membership(
        &self,
        handle: node::Handle<node::NoStore>,
    ) -> Membership<node::NoStore> {
        let (own, directories) = (handle.status().node_id, Arc::clone(&self.directories));
        Membership::new(handle).with_known_directory(Arc::new(move |id| {
            let directories = directories.locked();
            if id == own { Some(directories.own()) } else { directories.known(id) }
        }))
    }

    /// Passes vote requests of `proto.NodeRegistration` to the transport, which treats them like
    /// those of peers.
    pub(crate) fn vote_requests(self, transport: Transport) -> api::RequestVote {
        Box::new(move |candidate, term| {
            let (inbox, transport) = (self.clone(), transport.clone());
            Box::pin(async move { transport.request_vote(&inbox, candidate, term).await })
        })
    }
}

impl Inbox for DriverInbox {
    async fn deliver(&self, delivery: Delivery) {
        let event = match delivery {
            Delivery::Message(message) => Event::Message(message),
            Delivery::PeerReached { peer, address } => {
                // Fails only if the member ends.
                let _ = self.rejections.send((peer, None)).await;
                Event::PeerReached { peer, address }
            }
            Delivery::PeerLost(peer) => Event::PeerLost(peer),
            Delivery::Introduced { from, introduction } => {
                self.members.introduce(from, introduction.name, introduction.client_addr);
                return;
            }
            Delivery::Rejected { by, why } => {
                let _ = self.rejections.send((by, Some(why))).await;
                return;
            }
            Delivery::SnapshotSent { to, upto, ok } => Event::SnapshotSent { to, upto, ok },
        };
        // Fails only if the driver has ended, and then the process ends too.
        drop(self.events.send(event).await);
    }

    fn round_trip(&self, peer: NodeId, took: Duration) {
        self.round_trips.observe(peer, took);
    }

    fn lease_times(&self, questions: Vec<LeaseQuestion>, reply: LeaseReply) {
        // The task ends with the reply, for which the driver has a time limit.
        tokio::spawn(peer_calls::answer(self.events.clone(), questions, reply));
    }

    /// Waits for the disk only when a member connects for the first time ever.
    fn verify_claim(&self, claim: &Claim) -> ClaimCheck {
        let mut directories = self.directories.locked();
        match directories.verify(claim) {
            Ok(check) => check,
            Err(error) if error.is_full() => ClaimCheck::Unrecorded,
            Err(error) => {
                self.host.fail(exit::of_storage(&error), self.advice.on_storage(&error));
                ClaimCheck::Unrecorded
            }
        }
    }

    fn known_directory(&self, peer: NodeId) -> Option<DirectoryId> {
        self.directories.locked().known(peer)
    }
}

/// Passes messages from the driver to the transport.
pub(crate) struct TransportOutbox {
    transport: Transport,
    members: Members,
    directories: SharedDirectories,
}

impl TransportOutbox {
    pub(crate) fn new(
        transport: Transport,
        members: Members,
        directories: SharedDirectories,
    ) -> Self {
        Self { transport, members, directories }
    }
}

impl PeerSender for TransportOutbox {
    fn send(&self, message: Message) {
        self.transport.send(message);
    }

    fn send_snapshot(&self, to: NodeId) {
        self.transport.send_snapshot(to);
    }

    fn set_peers(&self, table: PeerTable) {
        self.members.set(&table.configuration);
        let mut directories = self.directories.locked();
        let replaced = directories.set_named(&table.configuration.directories);
        drop(directories);
        self.transport.disconnect(&replaced);
        self.transport.set_removed(table.removed);
        self.transport.update_peers(table.peers);
    }
}

/// The snapshot files. They are read and written on threads that may wait for the disk.
pub(crate) struct SnapshotFiles<D: Disk> {
    store: SnapshotStore<D>,
    events: mpsc::Sender<Event<ReplyChannels>>,
}

impl<D: Disk> Clone for SnapshotFiles<D> {
    fn clone(&self) -> Self {
        Self { store: self.store.clone(), events: self.events.clone() }
    }
}

/// Returns the `read` result for the snapshot up to `upto`. A failure is first reported to the
/// driver, which must not send this file again.
async fn report_unreadable<T>(
    events: &mpsc::Sender<Event<ReplyChannels>>,
    upto: Index,
    read: io::Result<T>,
) -> io::Result<T> {
    if read.is_err() {
        // Fails only if the driver has ended, and then the process ends too.
        drop(events.send(Event::SnapshotUnreadable { upto }).await);
    }
    read
}

impl<D: Disk> Snapshots for SnapshotFiles<D> {
    type Source = Source<D>;
    type Sink = Sink<D>;

    async fn newest(&self) -> io::Result<Option<(SnapshotMeta, Source<D>)>> {
        let store = self.store.clone();
        let opened = off_loop(move || {
            let upto = store.latest().map_or(Index(0), |latest| latest.meta.last.index);
            Ok((upto, store.read().map_err(io::Error::other)))
        });
        let (upto, reader) = opened.await?;
        let reader = report_unreadable(&self.events, upto, reader).await?;
        Ok(reader.map(|reader| {
            let meta = reader.info().meta.clone();
            let events = self.events.clone();
            (meta, Source { reader: Some(reader), rest: Bytes::new(), events })
        }))
    }

    async fn receive(&self, meta: &SnapshotMeta) -> io::Result<Sink<D>> {
        let (store, meta) = (self.store.clone(), meta.clone());
        let file = off_loop(move || Receiving::begin(&store, &meta).map_err(io::Error::other));
        Ok(Sink { store: self.store.clone(), file: Some(file.await?) })
    }
}

/// A snapshot that is being read. The reader moves to the blocking thread during each read.
pub(crate) struct Source<D: Disk> {
    reader: Option<SnapshotReader<D>>,
    /// The rest of the last chunk.
    rest: Bytes,
    events: mpsc::Sender<Event<ReplyChannels>>,
}

impl<D: Disk> SnapshotSource for Source<D> {
    async fn next(&mut self, bytes_max: usize) -> io::Result<Option<Bytes>> {
        if self.rest.is_empty() {
            let Some(mut reader) = self.reader.take() else { return Ok(None) };
            let upto = reader.info().meta.last.index;
            let read = off_loop(move || {
                let chunk = reader.next_chunk().map_err(io::Error::other)?;
                Ok(chunk.map(|chunk| (reader, chunk)))
            });
            let read = report_unreadable(&self.events, upto, read.await).await?;
            let Some((reader, chunk)) = read else { return Ok(None) };
            self.reader = Some(reader);
            self.rest = chunk;
        }
        Ok(Some(self.rest.split_to(bytes_max.min(self.rest.len()))))
    }
}

impl<D: Disk> Drop for Source<D> {
    fn drop(&mut self) {
        drop_off_loop(self.reader.take());
    }
}

/// A snapshot that is being written. The file moves to the blocking thread during each write.
pub(crate) struct Sink<D: Disk> {
    store: SnapshotStore<D>,
    file: Option<Receiving<D>>,
}

impl<D: Disk> Sink<D> {
    fn file(&mut self) -> io::Result<Receiving<D>> {
        self.file.take().ok_or_else(|| io::Error::other("an earlier write failed"))
    }
}

impl<D: Disk> SnapshotSink for Sink<D> {
    async fn write(&mut self, piece: Bytes) -> io::Result<()> {
        let mut file = self.file()?;
        let file = off_loop(move || {
            file.write(&piece).map_err(io::Error::other)?;
            Ok(file)
        })
        .await?;
        self.file = Some(file);
        Ok(())
    }

    async fn finish(mut self) -> io::Result<()> {
        let (file, store) = (self.file()?, self.store.clone());
        // Dropped with this future, if the connection to the sender breaks first.
        let (transfer, _open) = oneshot::channel::<()>();
        off_loop(move || {
            let last = file.finish().map_err(io::Error::other)?.meta.last;
            if transfer.is_closed() {
                // The core will not hear of the file, and the next snapshot needs the space.
                store.remove_received(last).map_err(io::Error::other)?;
            }
            Ok(())
        })
        .await
    }
}

impl<D: Disk> Drop for Sink<D> {
    fn drop(&mut self) {
        drop_off_loop(self.file.take());
    }
}

/// Drops `left` on another thread, so that no event loop waits. It takes long to free millions of
/// keys, or a large file that was removed.
fn drop_off_loop<T: Send + 'static>(left: Option<T>) {
    if let (Some(left), Ok(runtime)) = (left, Handle::try_current()) {
        runtime.spawn_blocking(move || drop(left));
    }
}

#[cfg(test)]
mod tests {
    use std::future::ready;
    use std::sync::{RwLock, mpsc as thread_channel};

    use tokio::runtime::Builder;
    use tokio::task::spawn_blocking;

    use super::*;
    use crate::kv::{Machine, SnapshotCursor};
    use crate::node::replay::replay;
    use crate::node::workers::snapshot_stream;
    use crate::raft::{Configuration, EntryId, Term};
    use crate::storage::testing::SimDisk;
    use crate::storage::{Identity, Options};

    /// A new member's disk and snapshot store, and the metadata for a snapshot.
    fn new_member() -> (SimDisk, SnapshotStore<SimDisk>, SnapshotMeta) {
        let (disk, node_id) = (SimDisk::new(1), NodeId::new(1).expect("not zero"));
        let identity = Identity { cluster_id: 7, node_id };
        let config = Configuration::of_voters([node_id]);
        let found = replay(&disk, Options::default(), identity, &config, 0).expect("an empty disk");
        let meta = SnapshotMeta { last: EntryId { index: Index(5), term: Term(1) }, config };
        (disk, found.snapshots, meta)
    }

    #[test]
    fn damage_found_while_sending_a_snapshot_is_reported() {
        let (disk, store, meta) = new_member();
        let mut writer = store.create(&meta).expect("room");
        writer.write(&[7; 1000]).expect("room");
        writer.finish().and_then(|info| store.adopt(info)).expect("room");
        let is_snapshot = |name: &String| name.starts_with("snapshot-");
        let name = disk.names().into_iter().find(is_snapshot).expect("it was written");
        disk.rot(&name, |content| {
            let middle = content.len() / 2;
            content[middle] ^= 1;
        });
        let (events, mut reported) = mpsc::channel(1);
        let files = SnapshotFiles { store, events };
        let runtime = Builder::new_current_thread().build().expect("the system has room");
        runtime.block_on(async {
            let newest = files.newest().await.expect("its header is sound");
            let (_, mut source) = newest.expect("there is one");
            source.next(1 << 20).await.expect_err("its content is damaged");
        });
        let event = reported.try_recv();
        assert!(matches!(event, Ok(Event::SnapshotUnreadable { upto: Index(5) })), "{event:?}");
    }

    #[test]
    fn partial_snapshot_is_freed_off_the_event_loop() {
        let (disk, store, meta) = new_member();
        let files = SnapshotFiles { store, events: mpsc::channel(1).0 };
        let before = disk.names();
        let runtime = Builder::new_current_thread().max_blocking_threads(1).build();
        runtime.expect("the system has room").block_on(async {
            let sink = files.receive(&meta).await.expect("room");
            let (release, held) = thread_channel::channel::<()>();
            // The single blocking thread runs its jobs in order.
            spawn_blocking(move || held.recv());
            drop(sink);
            assert_ne!(disk.names(), before, "the loop removed the file");
            drop(release);
            spawn_blocking(|| ()).await.expect("the thread goes on");
            assert_eq!(disk.names(), before);
        });
    }

    /// The content of a snapshot of an empty store.
    fn content() -> Bytes {
        let machine = RwLock::new(Machine::new());
        let mut cursor = SnapshotCursor::new(machine.read().expect("no panic").store());
        let mut content = Vec::new();
        while let Some(chunk) = snapshot_stream::next_chunk(&machine, &mut cursor).expect("whole") {
            content.extend_from_slice(&snapshot_stream::head(&chunk));
            content.extend_from_slice(&chunk);
        }
        content.into()
    }

    /// The leader dies after the last piece, and the next one sends all of the data again.
    #[test]
    fn aborted_snapshot_transfer_leaves_no_file() {
        let (disk, store, meta) = new_member();
        let files = SnapshotFiles { store, events: mpsc::channel(1).0 };
        let before = disk.names();
        let runtime = Builder::new_current_thread().max_blocking_threads(1).build();
        runtime.expect("the system has room").block_on(async {
            let mut sink = files.receive(&meta).await.expect("room");
            sink.write(content()).await.expect("it is a state");
            let (release, held) = thread_channel::channel::<()>();
            // The single blocking thread runs its jobs in order.
            spawn_blocking(move || held.recv());
            tokio::select! {
                biased;
                _ = sink.finish() => panic!("the thread is held up"),
                () = ready(()) => {}
            }
            drop(release);
            spawn_blocking(|| ()).await.expect("the thread goes on");
            assert_eq!(disk.names(), before);
        });
    }
}
