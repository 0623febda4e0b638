//! Connects the transport with the snapshots that a member sends and receives. Snapshot pieces are
//! read and written on blocking threads, because that work may wait for a lock or the disk.

use std::io;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use bytes::Bytes;
use tokio::runtime::Handle;
use tokio::sync::oneshot;

use crate::node::driver::DriverParts;
use crate::node::workers::applier::Applier;
use crate::node::workers::received::Receiving;
use crate::node::workers::sending::Sending;
use crate::node::workers::throttle::{Demand, Throttle};
use crate::os::sync::MutexExt;
use crate::os::threads::off_loop;
use crate::raft::SnapshotMeta;
use crate::storage::{Disk, SnapshotStore};
use crate::transport::{SnapshotSink, SnapshotSource, Snapshots};

/// The minimum pause between two pieces of a snapshot while the sender is throttled. It compensates
/// for each piece's load on the network and the consensus thread, which the throttle does not
/// measure.
const SEND_PAUSE_MIN: Duration = Duration::from_millis(1);

/// The sending and the receiving side of a member's snapshot transfers.
#[derive(Clone)]
pub(super) struct Transfers<D: Disk> {
    applier: Arc<Mutex<Applier<D>>>,
    demand: Demand,
}

impl<D: Disk> Transfers<D> {
    pub(super) fn of(driver: &DriverParts<D>) -> Self {
        Self { applier: driver.applier.shared(), demand: driver.large_writes.demand().clone() }
    }
}

impl<D: Disk> Snapshots for Transfers<D> {
    type Source = OpenSnapshot;
    type Sink = Sink<D>;

    async fn newest(&self) -> io::Result<Option<(SnapshotMeta, OpenSnapshot)>> {
        let applier = Arc::clone(&self.applier);
        let (meta, sending) = off_loop(move || Ok(Sending::begin(&applier.locked()))).await?;
        Ok(Some((
            meta,
            OpenSnapshot { sending: Some(sending), throttle: Throttle::new(&self.demand) },
        )))
    }

    async fn receive(&self, meta: &SnapshotMeta) -> io::Result<Sink<D>> {
        let (applier, meta) = (Arc::clone(&self.applier), meta.clone());
        // Throttle only for a slow disk, not for client requests: the requests at this member are
        // waiting for this snapshot anyway.
        let throttle = Throttle::new(&Demand::default());
        off_loop(move || {
            // This lock deliberately blocks until the previous snapshot is loaded, so that the two
            // snapshots do not compete for memory.
            let applier = applier.locked();
            let (store, staging) = (applier.snapshots.clone(), applier.staging.clone());
            drop(applier);
            let file =
                Receiving::begin_staged(&store, &meta, &staging).map_err(io::Error::other)?;
            Ok(Sink { store, file: Some(file), throttle })
        })
        .await
    }
}

/// A snapshot that is being read. It moves to the blocking thread during each read.
pub(super) struct OpenSnapshot {
    sending: Option<Sending>,
    throttle: Throttle,
}

impl SnapshotSource for OpenSnapshot {
    async fn next(&mut self, bytes_max: usize) -> io::Result<Option<Bytes>> {
        let sending = self.sending.take();
        let mut sending =
            sending.ok_or_else(|| io::Error::other("an earlier snapshot read failed"))?;
        let began = Instant::now();
        let (piece, sending) = off_loop(move || {
            Ok((sending.next_piece(bytes_max).map_err(io::Error::other)?, sending))
        })
        .await?;
        self.sending = Some(sending);
        let bytes = piece.as_ref().map_or(0, Bytes::len);
        if let Some(pause) = self.throttle.step(bytes, began.elapsed()) {
            tokio::time::sleep(pause.max(SEND_PAUSE_MIN)).await;
        }
        Ok(piece)
    }
}

/// A snapshot that is being written. The file moves to the blocking thread during each write.
pub(super) struct Sink<D: Disk> {
    store: SnapshotStore<D>,
    file: Option<Receiving<D>>,
    throttle: Throttle,
}

impl<D: Disk> Sink<D> {
    fn file(&mut self) -> io::Result<Receiving<D>> {
        self.file.take().ok_or_else(|| io::Error::other("an earlier snapshot write failed"))
    }
}

impl<D: Disk> SnapshotSink for Sink<D> {
    async fn write(&mut self, piece: Bytes) -> io::Result<()> {
        let mut file = self.file()?;
        let bytes = piece.len();
        let began = Instant::now();
        file.set_sync_interval(self.throttle.sync_interval_bytes());
        let file = off_loop(move || {
            file.write(&piece).map_err(io::Error::other)?;
            Ok(file)
        })
        .await?;
        self.file = Some(file);
        self.throttle.step(bytes, began.elapsed());
        Ok(())
    }

    async fn finish(mut self) -> io::Result<()> {
        let (file, store) = (self.file()?, self.store.clone());
        // Detect cancellation: if the connection to the sender breaks, `_open` is dropped with this
        // future, which closes `transfer`.
        let (transfer, _open) = oneshot::channel::<()>();
        off_loop(move || {
            let last = file.finish().map_err(io::Error::other)?.meta.last;
            if transfer.is_closed() {
                // Remove the file: the Raft core will never use it, and the next snapshot needs the
                // space.
                store.remove_received(last).map_err(io::Error::other)?;
            }
            Ok(())
        })
        .await
    }
}

impl<D: Disk> Drop for Sink<D> {
    /// Drops an unfinished snapshot on a blocking thread, because freeing millions of keys and a
    /// large file would stall the event loop.
    fn drop(&mut self) {
        if let (Some(file), Ok(runtime)) = (self.file.take(), Handle::try_current()) {
            runtime.spawn_blocking(move || drop(file));
        }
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
    use crate::raft::{Configuration, EntryId, Index, NodeId, Term};
    use crate::storage::testing::SimDisk;
    use crate::storage::{Identity, Options};

    /// A new member's disk and transfers, and the metadata for a snapshot.
    fn new_member() -> (SimDisk, Transfers<SimDisk>, SnapshotMeta) {
        let (disk, node_id) = (SimDisk::new(1), NodeId::new(1).expect("not zero"));
        let identity = Identity { cluster_id: 7, node_id };
        let config = Configuration::of_voters([node_id]);
        let found = replay(&disk, Options::default(), identity, &config, 0).expect("an empty disk");
        let meta = SnapshotMeta { last: EntryId { index: Index(5), term: Term(1) }, config };
        let applier = Arc::new(Mutex::new(Applier::for_tests(found.machine, found.snapshots)));
        (disk, Transfers { applier, demand: Demand::default() }, meta)
    }

    #[test]
    fn partly_received_snapshot_is_deleted_outside_the_event_loop() {
        let (disk, files, meta) = new_member();
        let before = disk.names();
        let runtime = Builder::new_current_thread().max_blocking_threads(1).build();
        runtime.expect("the runtime starts").block_on(async {
            let sink = files.receive(&meta).await.expect("the transfer begins");
            let (release, held) = thread_channel::channel::<()>();
            // Occupy the only blocking thread, so that the cleanup has to queue behind this job.
            spawn_blocking(move || held.recv());
            drop(sink);
            assert_ne!(disk.names(), before, "the event loop must not remove the file itself");
            drop(release);
            spawn_blocking(|| ()).await.expect("the queued jobs finish");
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

    /// If the leader dies after sending the last piece, the file is useless: the next leader sends
    /// the whole snapshot again.
    #[test]
    fn aborted_snapshot_transfer_leaves_no_file() {
        let (disk, files, meta) = new_member();
        let before = disk.names();
        let runtime = Builder::new_current_thread().max_blocking_threads(1).build();
        runtime.expect("the runtime starts").block_on(async {
            let mut sink = files.receive(&meta).await.expect("the transfer begins");
            sink.write(content()).await.expect("the content is a valid snapshot");
            let (release, held) = thread_channel::channel::<()>();
            // Occupy the only blocking thread, so that `finish` is cancelled before its job runs.
            spawn_blocking(move || held.recv());
            tokio::select! {
                biased;
                _ = sink.finish() => panic!("finished although the blocking thread is occupied"),
                () = ready(()) => {}
            }
            drop(release);
            spawn_blocking(|| ()).await.expect("the queued jobs finish");
            assert_eq!(disk.names(), before);
        });
    }
}
