//! Runs the [archive](crate::archive)'s uploader. It gets its own thread, because compression and
//! encryption are CPU-intensive.

use std::fs::File;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::{Arc, RwLock, mpsc};
use std::time::{Duration, SystemTime};

use sha2::{Digest, Sha256};
use tokio::runtime::Builder;
use tokio::sync::oneshot;
use tokio::time::timeout;
use tracing::warn;

use crate::archive::{
    self, Archive, DiskRoom, Feed, ObjectStorage, Settings, Uploader, Usage, Writer,
};
use crate::config::{ArchiveUrl, Archiving, Config};
use crate::kv::Machine;
use crate::node::replay::Replayed;
use crate::node::{Event, Handle, Status};
use crate::os::threads::{end_runtime, runtime, start_thread};
use crate::raft::{DirectoryId, Role};
use crate::start::StartError;
use crate::storage::{self, Disk, RealDisk};
use crate::telemetry::metrics::Metrics;

/// The minimum size of the buffer of entries that await archiving. The buffer normally gets 1/32 of
/// the memory limit.
const FEED_BYTES_MIN: u64 = 2 << 20;
const FEED_BYTES_MAX: u64 = 64 << 20;
/// If no memory limit is known, the archive's verification replays only stores up to this size.
const REPLAY_BYTES_UNLIMITED: u64 = 256 << 20;
/// While a base snapshot is buffered on disk for its upload, a quarter of the disk stays free for
/// the log, up to this many bytes. Space for a local snapshot is reserved in addition.
const LOG_RESERVE_BYTES: u64 = 256 << 20;
/// Maximum time for the last upload of a member that stops.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(2);

/// An archive whose settings are validated, and whose uploader has not started yet.
pub(crate) struct Prepared {
    archive: Archive<ObjectStorage>,
    archiving: Archiving,
    memory_bytes: Option<u64>,
}

/// The parts of a running member that the uploader reads.
pub(crate) struct ArchivedMember {
    pub(crate) handle: Handle,
    pub(crate) machine: Arc<RwLock<Machine>>,
    pub(crate) disk: RealDisk,
    pub(crate) directory: DirectoryId,
}

/// The handle of the uploader's thread. Dropping it stops the thread.
pub(crate) struct Running {
    flush: oneshot::Sender<()>,
    flushed: mpsc::Receiver<()>,
}

impl Prepared {
    /// Validates the archive's settings, or returns `None` if archiving is off. Sends no request,
    /// so an unreachable bucket does not prevent the start.
    pub(crate) fn new(config: &Config) -> Result<Option<Self>, StartError> {
        let Some(archiving) = config.archiving.clone() else { return Ok(None) };
        let wrong = |why| StartError::File { variable: "RAFT_ARCHIVE_URL", why };
        if let ArchiveUrl::Directory(path) = &archiving.url {
            check_directory(path, &config.data_dir).map_err(wrong)?;
        }
        let usage = Usage::Upload { data_dir: &config.data_dir };
        let archive =
            Archive::open(&archiving.url, &config.archive_access, usage).map_err(wrong)?;
        Ok(Some(Self { archive, archiving, memory_bytes: config.memory_limit.bytes() }))
    }

    /// Creates the buffer through which the applier passes entries to the uploader.
    pub(crate) fn feed(&self, replayed: &Replayed<RealDisk>) -> Arc<Feed> {
        let bytes =
            (self.memory_bytes.unwrap_or(u64::MAX) / 32).clamp(FEED_BYTES_MIN, FEED_BYTES_MAX);
        let clock = || SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_millis() as u64;
        Arc::new(replayed.feed(bytes as usize, clock))
    }

    pub(crate) fn start(
        self,
        feed: Arc<Feed>,
        source: ArchivedMember,
        metrics: &Metrics,
    ) -> Result<Running, StartError> {
        let Archiving { interval, retention, verify_interval, .. } = self.archiving;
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
        let (flush, flush_asked) = oneshot::channel();
        let (done, flushed) = mpsc::channel();
        start_thread("archive", move || {
            runtime.block_on(async {
                let asked = tokio::select! {
                    never = uploader.run() => match never {},
                    asked = flush_asked => asked,
                };
                if asked.is_ok() && timeout(FLUSH_TIMEOUT, uploader.flush()).await != Ok(Ok(())) {
                    warn!(
                        "could not archive the last writes before stopping; the next leader will \
                         upload them"
                    );
                }
            });
            drop(done);
            end_runtime(runtime);
        })?;
        Ok(Running { flush, flushed })
    }
}

/// What is suspicious about the path of an archive's directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum PathProblem {
    /// The path looks like a bucket's URL without the scheme.
    Url,
    Relative,
    /// A new archive would be on the same file system as the data directory or `/`, which suggests
    /// a missing mount.
    OwnDisk,
}

/// Looks for a likely mistake in the archive's `path`. `device` returns the device id of an
/// existing path.
fn path_problem(
    path: &Path,
    is_new: bool,
    data_dir: &Path,
    device: impl Fn(&Path) -> Option<u64>,
) -> Option<PathProblem> {
    let text = path.to_string_lossy();
    let first = text.split('/').next().unwrap_or_default().to_ascii_lowercase();
    let is_host = first.contains('.') && !first.starts_with('.');
    if text.contains('/') && (is_host || ["s3", "gs", "az"].contains(&first.as_str())) {
        return Some(PathProblem::Url);
    }
    if path.is_relative() && !first.starts_with('.') {
        return Some(PathProblem::Relative);
    }
    let [archive_device, data, root] =
        [path, data_dir, Path::new("/")].map(|path| path.ancestors().find_map(&device));
    (is_new && (archive_device == data || archive_device == root)).then_some(PathProblem::OwnDisk)
}

/// Warns about a suspicious archive directory. Refuses a path that looks like a mistyped URL,
/// unless that directory already exists.
fn check_directory(path: &Path, data_dir: &Path) -> Result<(), String> {
    let directory = std::path::absolute(path).map_err(|error| error.to_string())?;
    let directory = directory.display();
    let is_new = !path.read_dir().is_ok_and(|mut entries| entries.next().is_some());
    match path_problem(path, is_new, data_dir, |path| Some(path.metadata().ok()?.dev())) {
        Some(PathProblem::Url) if !path.is_dir() => {
            return Err(format!(
                "the value looks like a mistyped URL, and would be treated as the local \
                 directory {directory}. For a bucket, write s3://BUCKET/PREFIX, and name the \
                 server in AWS_ENDPOINT_URL. For a directory, begin with / or ./"
            ));
        }
        Some(PathProblem::Url | PathProblem::Relative) => warn!(
            %directory,
            "RAFT_ARCHIVE_URL has no scheme, so the archive is a local directory, not a bucket. If \
             that is intended, begin the path with / or ./"
        ),
        Some(PathProblem::OwnDisk) => warn!(
            %directory,
            "a new archive is being created on this machine's own disk, and would be lost with \
             that disk. If the directory should be on another file system, mount that file \
             system"
        ),
        None => {}
    }
    if path.starts_with(data_dir) {
        warn!("RAFT_ARCHIVE_URL is inside RAFT_DATA_DIR: the archive is lost with the data");
    }
    Ok(())
}

impl Running {
    /// Uploads the last entries. This has its own timeout, so it runs even if draining the clients
    /// has used up the grace period.
    pub(crate) fn finish(self) {
        // Ignore errors: either the thread has ended, or it will end in the background.
        let _ = self.flush.send(());
        let _ = self.flushed.recv_timeout(FLUSH_TIMEOUT);
    }
}

impl archive::Member for ArchivedMember {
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
        // Bypass `Handle::read_index`, which would count this as a client's read and throttle
        // background work.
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

    fn spool_file(&self) -> Option<File> {
        tempfile::tempfile_in(self.disk.path("")).ok()
    }

    fn disk_room(&self) -> DiskRoom {
        let log_bytes = self.disk.total_bytes().map_or(u64::MAX, |total| total / 4);
        DiskRoom {
            free_bytes: self.disk.free_bytes().unwrap_or(0),
            reserve_bytes: log_bytes.min(LOG_RESERVE_BYTES) + self.handle.figures().size_bytes(),
        }
    }
}

/// Derives the archive's writer id from a directory id. It is a short hash, because the directory
/// id authenticates its member and must stay secret.
fn writer(directory: DirectoryId) -> Writer {
    let hash = Sha256::digest(directory.0.to_le_bytes());
    Writer(u32::from_be_bytes(*hash.first_chunk().expect("SHA-256 has 32 bytes")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn archive_path_check_flags_mistyped_urls_relative_paths_and_missing_mounts() {
        let device = |path: &Path| match path.to_str()? {
            "/" | "/mnt" => Some(1),
            "/data" => Some(2),
            "/mnt/nfs" | "." | ".." => Some(3),
            _ => None,
        };
        for (path, is_new, expected) in [
            ("minio.example.com/bucket", true, Some(PathProblem::Url)),
            ("s3//bucket/prod", true, Some(PathProblem::Url)),
            ("S3/bucket", false, Some(PathProblem::Url)),
            ("backups/production", false, Some(PathProblem::Relative)),
            ("archive.d", true, Some(PathProblem::Relative)),
            ("/mnt/unmounted/archive", true, Some(PathProblem::OwnDisk)),
            ("/data/archive", true, Some(PathProblem::OwnDisk)),
            ("/mnt/in-use", false, None),
            ("/mnt/nfs/archive", true, None),
            ("./minio.example.com", true, None),
            ("../archive", true, None),
        ] {
            assert_eq!(
                path_problem(path.as_ref(), is_new, "/data/1".as_ref(), device),
                expected,
                "{path}"
            );
        }
    }
}
