//! `Maintenance.Snapshot`: streams the store as etcd's database file, followed by its hash.
//!
//! While a snapshot is being sent, the history of its revision cannot be compacted. So concurrent
//! snapshots are limited, and a snapshot is cancelled if its client stops reading.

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

/// The size of the snapshot data in each message, as in etcd.
const BLOB_BYTES: usize = 32 << 10;

/// Maximum number of concurrent snapshots. Each takes a few MiB of memory.
const SNAPSHOTS_MAX: usize = 4;

/// Limits concurrent snapshots. Clones share the limit.
#[derive(Clone)]
pub(crate) struct Snapshots(Arc<Semaphore>);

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
    pub(crate) fn stream(
        &self,
        server: &Server,
    ) -> Result<impl Stream<Item = Result<SnapshotResponse, Status>> + Send + use<>, Status> {
        self.stream_over(server, &Traffic::default())
    }

    /// Like [`Self::stream`], but uses the connection's `traffic` to detect a stalled client.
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
            // Return a code that is not retried. etcdctl saves from a single member, and would
            // retry `UNAVAILABLE` there forever.
            Error::ReplicaStale => Status::failed_precondition(REPLICA_STALE),
            other => to_status(other),
        })?;
        let permit = Arc::clone(&self.0).try_acquire_owned();
        let permit = permit.map_err(|_| Status::resource_exhausted("too many snapshots"))?;
        let status = server.status();
        let (index, term) = (status.applied.0, status.term.0);
        let export = server.handle().with_store(|store| Export::new(store, index, term));
        let export = export.naming(&cluster_of(server));
        let made = ActiveExport { export, _permit: permit };
        let state =
            State { active: Some(made), progressed_at: Instant::now(), stall: Stall::new(traffic) };
        let shared = Arc::new(Shared(Mutex::new(state)));
        let weak: Weak<Shared> = Arc::downgrade(&shared);
        server.response_memory().track(weak);
        Ok(Sending {
            server: server.clone(),
            shared,
            ready: BytesMut::new(),
            is_exported: false,
            total_bytes: 0,
            sent_bytes: 0,
            hash: Some(Context::new(&SHA256)),
        })
    }
}

/// The member list to store in the snapshot. Replicas are left out, because etcd has none. A
/// revert to etcd needs this list, since the command-line flags of older members do not name
/// members that were added later.
fn cluster_of(server: &Server) -> Cluster {
    let peer = |member: Member| Peer {
        id: member.id.get(),
        name: member.name,
        address: member.peer_addr,
        is_learner: member.learner,
    };
    let peers =
        server.handle().members().into_iter().filter(|member| !member.replica).map(peer).collect();
    Cluster { id: server.handle().status().cluster_id, peers, ..Cluster::default() }
}

struct ActiveExport {
    export: Export,
    _permit: OwnedSemaphorePermit,
}

struct State {
    /// The running export. `None` after the snapshot was cancelled.
    active: Option<ActiveExport>,
    /// When the client last read a message, or the export last advanced.
    progressed_at: Instant,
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
        let waited = state.progressed_at.elapsed();
        if state.active.is_some() && state.stall.is_over_limit(waited) {
            state.active = None;
        }
        state.active.is_none()
    }
}

struct Sending {
    server: Server,
    shared: Arc<Shared>,
    /// Bytes that have been exported but not sent yet.
    ready: BytesMut,
    is_exported: bool,
    /// The size of the snapshot file. It is known once the first part has been exported.
    total_bytes: u64,
    sent_bytes: u64,
    /// The running hash of the file. `None` once the hash has been sent.
    hash: Option<Context>,
}

impl Sending {
    async fn next(&mut self) -> Result<Option<SnapshotResponse>, Status> {
        let Some(hash) = &mut self.hash else { return Ok(None) };
        // Count this poll as progress: it means that the client has read the previous message.
        self.shared.lock().progressed_at = Instant::now();
        while !self.is_exported && self.ready.len() < BLOB_BYTES {
            let gate = self.server.handle().store_gate();
            let (made, total_bytes) = gate.when_open(|| step(&self.server, &self.shared)).await?;
            self.total_bytes = total_bytes.unwrap_or_default();
            match made {
                Some(made) => self.ready.extend_from_slice(&made),
                None => self.is_exported = true,
            }
            // Yields to other tasks between steps.
            tokio::task::yield_now().await;
        }
        let (blob, remaining_bytes) = if self.ready.is_empty() {
            let sum = self.hash.take().map(Context::finish);
            (Bytes::copy_from_slice(sum.expect("the hash is not sent yet").as_ref()), 0)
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
    state.progressed_at = Instant::now();
    let Some(active) = &mut state.active else {
        return Err(Status::resource_exhausted(
            "timed out waiting for the client to read the snapshot",
        ));
    };
    let made = server.handle().with_store(|store| active.export.step(store, STEP_KEYS));
    let made = made.map_err(|error| Status::unavailable(error.to_string()))?;
    Ok((made, active.export.total_bytes()))
}

#[cfg(test)]
mod tests {
    use std::sync::RwLock;

    use tonic::Code;

    use super::*;
    use crate::handlers::{ResponseMemory, STALL_TIMEOUT};
    use crate::kv::{Command, LogPosition, Machine, PutRequest};
    use crate::node::Handle;

    /// A server whose store has one value, large enough to span several blobs.
    fn server() -> Server {
        let mut machine = Machine::new();
        let (key, value) = ("k".into(), vec![b'v'; 20 * BLOB_BYTES].into());
        let put = Command::Put(PutRequest { key, value, ..PutRequest::default() });
        machine.apply(LogPosition { term: 1, index: 1 }, put).expect("a plain put");
        let (handle, _) = Handle::for_tests(Arc::new(RwLock::new(machine)), vec![]);
        Server::new(handle, ResponseMemory::new(1 << 20, std::sync::mpsc::sync_channel(1).0))
    }

    fn long_ago() -> Instant {
        Instant::now().checked_sub(STALL_TIMEOUT).expect("the uptime exceeds the timeout")
    }

    #[tokio::test]
    async fn snapshot_is_not_cancelled_while_the_client_reads() {
        let mut sending =
            Snapshots::default().begin(&server(), &Traffic::default()).expect("a permit is free");
        let mut blobs = 0;
        while sending.next().await.expect("the snapshot is not cancelled").is_some() {
            assert!(!sending.shared.cancel_if_stalled(), "after {blobs} blobs");
            sending.shared.lock().progressed_at = long_ago();
            blobs += 1;
        }
        assert!(blobs > 20, "{blobs} blobs");
    }

    #[tokio::test]
    async fn snapshot_is_cancelled_when_the_client_stalls() {
        let mut sending =
            Snapshots::default().begin(&server(), &Traffic::default()).expect("a permit is free");
        assert!(sending.next().await.expect("the first blob is sent").is_some());
        sending.shared.lock().progressed_at = long_ago();
        assert!(sending.shared.cancel_if_stalled());
        let status = loop {
            match sending.next().await {
                Ok(message) => assert!(message.is_some(), "a cancelled snapshot must not complete"),
                Err(status) => break status,
            }
        };
        assert_eq!(status.code(), Code::ResourceExhausted);
    }
}
