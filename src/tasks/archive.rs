//! Runs the [archive](crate::archive)'s uploader on a thread of its own, because it compresses and
//! encrypts.

use std::fs::DirBuilder;
use std::os::unix::fs::DirBuilderExt;
use std::sync::{Arc, RwLock, mpsc};
use std::time::{Duration, SystemTime};

use sha2::{Digest, Sha256};
use tokio::runtime::Builder;
use tokio::sync::oneshot;
use tokio::time::timeout;
use tracing::warn;

use crate::archive::{self, Archive, Feed, ObjectStorage, Settings, Uploader, Writer};
use crate::config::{ArchiveUrl, Archiving, FullConfig};
use crate::kv::Machine;
use crate::node::replay::Replayed;
use crate::node::{Event, Handle, Status};
use crate::platform::threads::{end_runtime, runtime, start_thread};
use crate::raft::{DirectoryId, Role};
use crate::start::StartError;
use crate::storage::{self, RealDisk};
use crate::telemetry::metrics::Metrics;

/// The size of the feed: a 32nd of the memory limit, within these bounds.
const FEED_BYTES: (u64, u64) = (2 << 20, 64 << 20);
/// The largest store that a verification replays where the memory has no known limit.
const REPLAY_BYTES_UNLIMITED: u64 = 256 << 20;
/// Maximum time for the last upload of a member that stops.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(2);

/// An archive whose settings are checked.
pub(crate) struct Prepared {
    archive: Archive<ObjectStorage>,
    archiving: Archiving,
    memory_bytes: Option<u64>,
}

/// The parts of a running member that the uploader reads.
pub(crate) struct Source {
    pub(crate) handle: Handle,
    pub(crate) machine: Arc<RwLock<Machine>>,
    pub(crate) disk: RealDisk,
    pub(crate) directory: DirectoryId,
}

/// The thread. It ends when this is dropped.
pub(crate) struct Running {
    flush: oneshot::Sender<()>,
    flushed: mpsc::Receiver<()>,
}

impl Prepared {
    /// None if the archive is off. A bucket that is down prevents no start; a wrong setting does.
    pub(crate) fn new(config: &FullConfig) -> Result<Option<Self>, StartError> {
        let Some(archiving) = config.archiving.clone() else { return Ok(None) };
        let archive = Archive::open(&archiving.url, &config.archive_access)
            .map_err(|why| StartError::File { variable: "RAFT_ARCHIVE_URL", why })?;
        if let ArchiveUrl::Directory(path) = &archiving.url
            && path.starts_with(&config.data_dir)
        {
            warn!("RAFT_ARCHIVE_URL is inside RAFT_DATA_DIR: the archive is lost with the data");
        }
        Ok(Some(Self { archive, archiving, memory_bytes: config.memory_limit.bytes() }))
    }

    /// The feed for the applier.
    pub(crate) fn feed(&self, replayed: &Replayed<RealDisk>) -> Arc<Feed> {
        let bytes = (self.memory_bytes.unwrap_or(u64::MAX) / 32).clamp(FEED_BYTES.0, FEED_BYTES.1);
        let clock = || SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_millis() as u64;
        Arc::new(replayed.feed(bytes as usize, clock))
    }

    pub(crate) fn start(
        self,
        feed: Arc<Feed>,
        source: Source,
        metrics: &Metrics,
    ) -> Result<Running, StartError> {
        let Archiving { url, interval, retention, verify_interval } = self.archiving;
        let settings = Settings {
            cluster_id: source.handle.status().cluster_id,
            writer: writer(source.directory),
            interval,
            retention,
            verify_interval,
            replay_bytes: self.memory_bytes.map_or(REPLAY_BYTES_UNLIMITED, |limit| limit / 8),
        };
        let (machine, metrics) = (Arc::clone(&source.machine), metrics.archive.clone());
        let uploader = Uploader::new(self.archive, source, machine, feed, settings, metrics);
        let runtime = runtime(Builder::new_current_thread())?;
        let ((flush, flush_asked), (done, flushed)) = (oneshot::channel(), mpsc::channel());
        start_thread("archive", move || {
            if let ArchiveUrl::Directory(path) = url {
                // The archive holds secrets. The first upload reports an error.
                drop(DirBuilder::new().recursive(true).mode(0o700).create(path));
            }
            runtime.block_on(async {
                let asked = tokio::select! {
                    never = uploader.run() => match never {},
                    asked = flush_asked => asked,
                };
                if asked.is_ok() && timeout(FLUSH_TIMEOUT, uploader.flush()).await != Ok(Ok(())) {
                    warn!("the last writes are not archived yet: the next leader uploads them");
                }
            });
            drop(done);
            end_runtime(runtime);
        })?;
        Ok(Running { flush, flushed })
    }
}

impl Running {
    /// Uploads the last entries. Clients that have used up the grace period do not prevent that.
    pub(crate) fn finish(self) {
        // Errors mean that the thread has ended, or that it will without being awaited.
        let _ = self.flush.send(());
        let _ = self.flushed.recv_timeout(FLUSH_TIMEOUT);
    }
}

impl archive::Member for Source {
    async fn leadership_change(&self, known: Option<u64>) -> Option<u64> {
        let term = |status: &Status| {
            let leads = status.role == Role::Leader && status.applied_at_start;
            (leads && !status.lacks_data).then_some(status.term.0)
        };
        let mut statuses = self.handle.watch_status();
        let changed = statuses.wait_for(|status| term(status) != known).await;
        match changed.map(|status| term(&status)) {
            Ok(term) => term,
            Err(_) => std::future::pending().await,
        }
    }

    async fn catch_up(&self) -> bool {
        // Not `Handle::read_index`: background work would give way to this read, as to a client's.
        let (reply, outcome) = oneshot::channel();
        self.handle.status().leader.is_some()
            && self.handle.requests().send(Event::Read { reply }).await.is_ok()
            && matches!(outcome.await, Ok(Ok(())))
    }

    fn peers(&self) -> Vec<Writer> {
        let rebuilt = self.handle.membership().directories.into_values();
        let met = storage::recorded_directories(&self.disk).into_values();
        met.chain(rebuilt.filter(|directory| !directory.is_vacant())).map(writer).collect()
    }
}

/// A directory id authenticates its member, so the archive gets no part of it but a short hash.
fn writer(directory: DirectoryId) -> Writer {
    let hash = Sha256::digest(directory.0.to_le_bytes());
    Writer(u32::from_be_bytes(*hash.first_chunk().expect("a hash is longer")))
}
