//! `Maintenance.Snapshot`: streams the store as etcd's database file, followed by its hash.
//!
//! While a snapshot is being sent, the history of its revision cannot be compacted. So only a few
//! are sent at the same time, and one whose client does not read is cancelled.

use std::sync::{Arc, Mutex, MutexGuard, Weak};
use std::time::Instant;

use bytes::{Bytes, BytesMut};
use futures_util::stream::{self, Stream};
use ring::digest::{Context, SHA256};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tonic::Status;

use crate::api::STORAGE_VERSION;
use crate::api::pipeline::stall::Stall;
use crate::backup::Export;
use crate::backup::cluster::{Cluster, Peer};
use crate::handlers::{Error, Outgoing, REPLICA_STALE, STEP_KEYS, Server};
use crate::net::listener::Traffic;
use crate::node::Member;
use crate::os::sync::MutexExt;
use crate::proto::etcdserverpb::SnapshotResponse;

use super::error::to_status;

/// The size of the pieces that are sent, as in etcd.
const BLOB_BYTES: usize = 32 << 10;

/// Maximum number of concurrent snapshots. Each takes a few MiB of memory.
const SNAPSHOTS_MAX: usize = 4;

/// Limits concurrent snapshots. Clones share the limit.
#[derive(Clone)]
pub struct Snapshots(Arc<Semaphore>);

impl Default for Snapshots {
    fn default() -> Self {
        Self(Arc::new(Semaphore::new(SNAPSHOTS_MAX)))
    }
}

impl Snapshots {
    /// Begins a snapshot. The blobs of the messages make up the file and its hash.
    ///
    /// # Errors
    ///
    /// This member has no recent data, or too many snapshots are in progress.
    pub fn stream(
        &self,
        server: &Server,
    ) -> Result<impl Stream<Item = Result<SnapshotResponse, Status>> + Send + use<>, Status> {
        self.stream_over(server, &Traffic::default())
    }

    /// Like [`Self::stream`], for a client whose connection has this `traffic`.
    pub(super) fn stream_over(
        &self,
        server: &Server,
        traffic: &Traffic,
    ) -> Result<impl Stream<Item = Result<SnapshotResponse, Status>> + Send + use<>, Status> {
        let sending = self.begin(server, traffic)?;
        Ok(stream::try_unfold(sending, |mut sending| async move {
            Ok(sending.next().await?.map(|message| (message, sending)))
        }))
    }

    fn begin(&self, server: &Server, traffic: &Traffic) -> Result<Sending, Status> {
        server.refuse_without_recent_data().map_err(|error| match error {
            // etcdctl saves from one member only, and would repeat the call for ever.
            Error::ReplicaStale => Status::failed_precondition(REPLICA_STALE),
            other => to_status(other),
        })?;
        let permit = Arc::clone(&self.0).try_acquire_owned();
        let permit = permit.map_err(|_| Status::resource_exhausted("too many snapshots"))?;
        let status = server.status();
        let (index, term) = (status.applied.0, status.term.0);
        let export = server.handle().with_store(|store| Export::new(store, index, term));
        let export = export.naming(&cluster_of(server));
        let made = Making { export, _permit: permit };
        let state = State { making: Some(made), taken: Instant::now(), stall: Stall::new(traffic) };
        let shared = Arc::new(Shared(Mutex::new(state)));
        let weak: Weak<Shared> = Arc::downgrade(&shared);
        server.response_memory().track(weak);
        Ok(Sending {
            server: server.clone(),
            shared,
            ready: BytesMut::new(),
            whole: false,
            total_bytes: 0,
            sent_bytes: 0,
            hash: Some(Context::new(&SHA256)),
        })
    }
}

/// The way back to etcd needs the members, and the flags of a grown cluster disagree on them. etcd
/// has no replicas.
fn cluster_of(server: &Server) -> Cluster {
    let peer = |member: Member| Peer {
        id: member.id.get(),
        name: member.name,
        address: member.peer_addr,
        is_learner: member.learner,
    };
    let peers =
        server.handle().members().into_iter().filter(|one| !one.replica).map(peer).collect();
    Cluster { id: server.handle().status().cluster_id, peers, ..Cluster::default() }
}

struct Making {
    export: Export,
    _permit: OwnedSemaphorePermit,
}

struct State {
    /// `None` after the snapshot was cancelled.
    making: Option<Making>,
    /// When the client last took a message, or one was made for it.
    taken: Instant,
    stall: Stall,
}

struct Shared(Mutex<State>);

impl Shared {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.locked()
    }
}

impl Outgoing for Shared {
    fn cancel_if_stalled(&self) -> bool {
        let mut state = self.lock();
        let waited = state.taken.elapsed();
        if state.making.is_some() && state.stall.is_over_limit(waited) {
            state.making = None;
        }
        state.making.is_none()
    }
}

struct Sending {
    server: Server,
    shared: Arc<Shared>,
    /// Bytes that are made but not sent yet.
    ready: BytesMut,
    whole: bool,
    /// The size of the file, which is known after its first part.
    total_bytes: u64,
    sent_bytes: u64,
    /// The hash of the file so far; `None` after it was sent.
    hash: Option<Context>,
}

impl Sending {
    async fn next(&mut self) -> Result<Option<SnapshotResponse>, Status> {
        let Some(hash) = &mut self.hash else { return Ok(None) };
        // A client that takes the next message has read the one before.
        self.shared.lock().taken = Instant::now();
        while !self.whole && self.ready.len() < BLOB_BYTES {
            let gate = self.server.handle().store_gate();
            let (made, total_bytes) = gate.when_open(|| step(&self.server, &self.shared)).await?;
            self.total_bytes = total_bytes.unwrap_or_default();
            match made {
                Some(made) => self.ready.extend_from_slice(&made),
                None => self.whole = true,
            }
            // Yields to other tasks between steps.
            tokio::task::yield_now().await;
        }
        let (blob, remaining_bytes) = if self.ready.is_empty() {
            let sum = self.hash.take().map(Context::finish);
            (Bytes::copy_from_slice(sum.expect("it was there").as_ref()), 0)
        } else {
            let blob = self.ready.split_to(BLOB_BYTES.min(self.ready.len())).freeze();
            hash.update(&blob);
            self.sent_bytes += blob.len() as u64;
            (blob, self.total_bytes.saturating_sub(self.sent_bytes))
        };
        Ok(Some(SnapshotResponse {
            header: None,
            remaining_bytes,
            blob,
            version: STORAGE_VERSION.to_owned(),
        }))
    }
}

/// Produces the next part of the file. Returns it with the file size, if known.
fn step(server: &Server, shared: &Shared) -> Result<(Option<Bytes>, Option<u64>), Status> {
    let mut state = shared.lock();
    state.taken = Instant::now();
    let Some(making) = &mut state.making else {
        return Err(Status::resource_exhausted(
            "timed out waiting for the client to read the snapshot",
        ));
    };
    let made = server.handle().with_store(|store| making.export.step(store, STEP_KEYS));
    let made = made.map_err(|error| Status::unavailable(error.to_string()))?;
    Ok((made, making.export.total_bytes()))
}

#[cfg(test)]
mod tests {
    use std::sync::RwLock;

    use tonic::Code;

    use super::*;
    use crate::handlers::{ResponseMemory, STALL_TIMEOUT};
    use crate::kv::{Command, LogPosition, Machine, PutRequest};
    use crate::node::Handle;

    /// A member whose store has one value, of several blobs.
    fn server() -> Server {
        let mut machine = Machine::new();
        let (key, value) = ("k".into(), vec![b'v'; 20 * BLOB_BYTES].into());
        let put = Command::Put(PutRequest { key, value, ..PutRequest::default() });
        machine.apply(LogPosition { term: 1, index: 1 }, put).expect("a plain put");
        let (handle, _) = Handle::for_tests(Arc::new(RwLock::new(machine)), vec![]);
        Server::new(handle, ResponseMemory::new(1 << 20, std::sync::mpsc::sync_channel(1).0))
    }

    fn long_ago() -> Instant {
        Instant::now().checked_sub(STALL_TIMEOUT).expect("the machine is older")
    }

    #[tokio::test]
    async fn reading_client_keeps_its_snapshot() {
        let mut sending =
            Snapshots::default().begin(&server(), &Traffic::default()).expect("the first");
        let mut blobs = 0;
        while sending.next().await.expect("it goes on").is_some() {
            assert!(!sending.shared.cancel_if_stalled(), "after {blobs} blobs");
            sending.shared.lock().taken = long_ago();
            blobs += 1;
        }
        assert!(blobs > 20, "{blobs} blobs");
    }

    #[tokio::test]
    async fn stalled_client_loses_its_snapshot() {
        let mut sending =
            Snapshots::default().begin(&server(), &Traffic::default()).expect("the first");
        assert!(sending.next().await.expect("it begins").is_some());
        sending.shared.lock().taken = long_ago();
        assert!(sending.shared.cancel_if_stalled());
        let status = loop {
            match sending.next().await {
                Ok(message) => assert!(message.is_some(), "it is not whole"),
                Err(status) => break status,
            }
        };
        assert_eq!(status.code(), Code::ResourceExhausted);
    }
}
