//! Snapshot files, which hold the state machine's state as of one log entry in checksummed chunks.
//!
//! A file is written under a temporary name, synced, and renamed, so every file with a final name
//! is complete. The log refers to the current snapshot: that file must exist and be valid, and all
//! others are removed at start. `docs/internals/snapshot.md` describes the format.
//!
//! The Raft core ignores a received snapshot if the log has caught up or the leader has changed in
//! the meantime. So a received snapshot gets its final name only when the log is about to refer to
//! it. Ignored snapshots can then be recognised by their names, and deleted.
//!
//! The content of the chunks is defined by the state machine.

mod header;

use std::collections::VecDeque;
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};

use bytes::Bytes;

use crate::os::sync::MutexExt;
use crate::raft::types::{EntryId, Index, SnapshotMeta};
use crate::testpoints::{Mark, mark, mutate};

use super::disk::{Access, Disk, DiskFile};
use super::error::{Context, Error};
use super::identity::Identity;

/// The length of every chunk but the last.
pub(crate) const CHUNK_BYTES: usize = 256 << 10;

/// The size of a chunk's head, which holds its length and checksum.
const CHUNK_HEAD_BYTES: usize = 8;
/// The length of the footer (chunk count and content bytes), which follows the head of the final,
/// empty chunk.
const FOOTER_BYTES: usize = 16;
/// The number of new bytes after which writeback is started. The disk then writes while the next
/// part of the snapshot is produced.
const WRITEBACK_BYTES: u64 = 1 << 20;
/// A snapshot is abandoned when free space falls below this, so that the log can still be written.
const FREE_BYTES_MIN: u64 = 4 << 20;

/// A complete snapshot file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SnapshotInfo {
    /// The snapshot's last entry and configuration.
    pub meta: SnapshotMeta,
    /// The length of the file.
    pub bytes: u64,
}

/// The snapshots in a data directory. Clones share the store; any thread may write or read a
/// snapshot.
pub struct SnapshotStore<D: Disk> {
    shared: Arc<Shared<D>>,
}

struct Shared<D: Disk> {
    disk: D,
    identity: Identity,
    _lock: Arc<D::Lock>,
    /// The snapshot to which the log refers. This lock is held while files are opened or removed.
    current: Mutex<Option<SnapshotInfo>>,
    /// Received snapshots that have not been loaded yet, oldest first.
    received: Mutex<VecDeque<SnapshotReader<D>>>,
    /// Makes temporary file names unique.
    counter: AtomicU64,
}

impl<D: Disk> Clone for SnapshotStore<D> {
    fn clone(&self) -> Self {
        Self { shared: Arc::clone(&self.shared) }
    }
}

impl<D: Disk> SnapshotStore<D> {
    /// Opens the store for a log that begins after `base`. The snapshot file of `base` must exist,
    /// unless the log begins at index 0.
    pub(super) fn open(
        disk: &D,
        identity: Identity,
        base: &SnapshotMeta,
        lock: Arc<D::Lock>,
    ) -> Result<Self, Error> {
        let store = Self {
            shared: Arc::new(Shared {
                disk: disk.clone(),
                identity,
                _lock: lock,
                current: Mutex::new(None),
                received: Mutex::new(VecDeque::new()),
                counter: AtomicU64::new(0),
            }),
        };
        if base.last.index.0 > 0 {
            let info = store.reader(&file_name(base.last))?.info;
            if info.meta != *base {
                let path = disk.path(&file_name(base.last));
                return Err(Error::corrupt(
                    path,
                    0,
                    "the snapshot does not match the log's base snapshot",
                ));
            }
            *store.current() = Some(info);
        }
        Ok(store)
    }

    /// The snapshot to which the log refers.
    pub fn latest(&self) -> Option<SnapshotInfo> {
        self.current().clone()
    }

    /// Starts writing the snapshot `meta`. Several snapshots may be written concurrently.
    pub fn create(&self, meta: &SnapshotMeta) -> Result<SnapshotWriter<D>, Error> {
        let disk = &self.shared.disk;
        let number = self.shared.counter.fetch_add(1, Ordering::Relaxed);
        let name = format!("{}{TEMPORARY}{number}", file_name(meta.last));
        let file = disk.open(&name, Access::Create).context("create", || disk.path(&name))?;
        let header = header::encode(self.shared.identity, meta);
        let mut writer = SnapshotWriter {
            store: self.clone(),
            meta: meta.clone(),
            name: Some(name),
            file,
            bytes: 0,
            synced_bytes: 0,
            submitted_bytes: 0,
            sync_interval_bytes: CHUNK_BYTES as u64,
            link: u32::from_le_bytes(header[..4].try_into().expect("four bytes")),
            chunks: 0,
            content_bytes: 0,
            buffer: vec![0; CHUNK_HEAD_BYTES],
        };
        writer.write_out(&header)?;
        Ok(writer)
    }

    /// Opens the current snapshot, for loading. It stays readable when a newer one
    /// replaces it.
    pub fn read(&self) -> Result<Option<SnapshotReader<D>>, Error> {
        match &*self.current() {
            Some(info) => self.reader(&file_name(info.meta.last)).map(Some),
            None => Ok(None),
        }
    }

    /// The finished snapshot `meta`, whether or not the log refers to it yet.
    pub(crate) fn finished(&self, meta: &SnapshotMeta) -> Result<SnapshotInfo, Error> {
        let name = file_name(meta.last);
        let reader = self.reader(&name)?;
        if reader.info.meta != *meta {
            let path = self.shared.disk.path(&name);
            return Err(Error::corrupt(
                path,
                0,
                "the snapshot's membership differs from the log's",
            ));
        }
        Ok(reader.info)
    }

    /// Renames the received snapshot `meta` to its final name. Call this just before recording the
    /// snapshot in the log.
    pub fn claim(&self, meta: &SnapshotMeta) -> Result<SnapshotInfo, Error> {
        let disk = &self.shared.disk;
        // The file may already have been renamed by an earlier attempt that failed on a full disk.
        if let Some(received) = self.received_file(meta.last)? {
            let renamed = disk.rename(&received, &file_name(meta.last));
            renamed.context("rename", || disk.path(&received))?;
            disk.sync_dir().context("sync the directory", || disk.path(""))?;
        }
        self.finished(meta)
    }

    /// Removes a received snapshot that ends at `last`, after the Raft core has ignored it. If the
    /// same snapshot was received several times, only one copy is removed, because the core may
    /// still accept another copy.
    pub fn remove_received(&self, last: EntryId) -> Result<(), Error> {
        let disk = &self.shared.disk;
        let _current = self.current();
        let Some(name) = self.received_file(last)? else { return Ok(()) };
        disk.remove(&name).context("remove", || disk.path(&name))?;
        disk.sync_dir().context("sync the directory", || disk.path(""))
    }

    fn received_file(&self, last: EntryId) -> Result<Option<String>, Error> {
        let disk = &self.shared.disk;
        let start = file_name(last) + RECEIVED;
        let mut names = disk.list().context("list", || disk.path(""))?.into_iter();
        Ok(names.find(|name| name.starts_with(&start)))
    }

    /// Removes received snapshots that the log has not accepted, if they end at or before `index`.
    /// The state machine has already reached `index`, so they will never be needed.
    pub(crate) fn remove_ignored(&self, index: Index) -> Result<(), Error> {
        let disk = &self.shared.disk;
        let _current = self.current();
        for name in disk.list().context("list", || disk.path(""))? {
            let last = name.split_once(RECEIVED).and_then(|(last, _)| parse_file_name(last));
            if last.is_some_and(|last| last.index <= index) {
                disk.remove(&name).context("remove", || disk.path(&name))?;
            }
        }
        Ok(())
    }

    /// Makes `info` the current snapshot and removes older ones. The log must already refer to it
    /// durably.
    pub fn adopt(&self, info: SnapshotInfo) -> Result<(), Error> {
        let mut current = self.current();
        let is_late =
            current.as_ref().is_some_and(|now| now.meta.last.index > info.meta.last.index);
        mutate!(StaleSnapshotAdopted => let is_late = false);
        if is_late {
            mark(Mark::LateSnapshotIgnored);
            return self.remove_where(|last| last == info.meta.last);
        }
        if current.is_some() {
            mark(Mark::SnapshotReplaced);
        }
        let index = info.meta.last.index;
        let kept = info.meta.last;
        *current = Some(info);
        self.remove_where(|last| last != kept && last.index <= index)
    }

    /// Like [`adopt`](Self::adopt), for a snapshot that another member sent. The file is opened
    /// now, because a newer snapshot may replace it before it is loaded.
    pub fn adopt_received(&self, info: SnapshotInfo) -> Result<(), Error> {
        let reader = self.reader(&file_name(info.meta.last))?;
        let mut received = self.received();
        if !received.is_empty() {
            mark(Mark::SnapshotOvertaken);
        }
        received.push_back(reader);
        drop(received);
        self.adopt(info)
    }

    /// Takes the oldest received snapshot that is waiting to be loaded.
    pub fn take_received(&self) -> Option<SnapshotReader<D>> {
        self.received().pop_front()
    }

    /// Removes all snapshot files except the current one. Called at startup.
    pub(super) fn remove_leftovers(&self) -> Result<(), Error> {
        let current = self.current();
        let kept = current.as_ref().map(|info| info.meta.last);
        let disk = &self.shared.disk;
        for name in disk.list().context("list", || disk.path(""))? {
            if is_provisional(&name) {
                disk.remove(&name).context("remove", || disk.path(&name))?;
            }
        }
        self.remove_where(|last| Some(last) != kept)
    }

    fn remove_where(&self, needless: impl Fn(EntryId) -> bool) -> Result<(), Error> {
        let disk = &self.shared.disk;
        for name in disk.list().context("list", || disk.path(""))? {
            if parse_file_name(&name).is_some_and(&needless) {
                disk.remove(&name).context("remove", || disk.path(&name))?;
            }
        }
        disk.sync_dir().context("sync the directory", || disk.path(""))
    }

    fn reader(&self, name: &str) -> Result<SnapshotReader<D>, Error> {
        let disk = &self.shared.disk;
        let (reader, found) = SnapshotReader::open(disk, name)?;
        self.shared.identity.check(disk, name, found)?;
        Ok(reader)
    }

    fn current(&self) -> MutexGuard<'_, Option<SnapshotInfo>> {
        self.shared.current.locked()
    }

    fn received(&self) -> MutexGuard<'_, VecDeque<SnapshotReader<D>>> {
        self.shared.received.locked()
    }
}

const PREFIX: &str = "snapshot-";
const TEMPORARY: &str = ".tmp-";
/// Replaces [`TEMPORARY`] in the name of a snapshot that was received but not yet accepted by Raft.
/// The name keeps its unique number, so each transfer has its own file. Every release removes such
/// files at startup.
const RECEIVED: &str = ".tmp-received-";

/// The file name of the snapshot that ends at `last`.
pub(super) fn file_name(last: EntryId) -> String {
    format!("{PREFIX}{:020}-{:010}", last.index.0, last.term.0)
}

/// Whether `name` is that of a snapshot, finished or not.
pub(super) fn is_snapshot(name: &str) -> bool {
    is_provisional(name) || parse_file_name(name).is_some()
}

/// Whether `name` belongs to a snapshot that is being written, or was received but not yet accepted
/// by Raft.
fn is_provisional(name: &str) -> bool {
    name.split_once(TEMPORARY).is_some_and(|(last, _)| parse_file_name(last).is_some())
}

/// Parses the snapshot's last entry from its final file name.
pub(super) fn parse_file_name(name: &str) -> Option<EntryId> {
    let (index, term) = name.strip_prefix(PREFIX)?.split_once('-')?;
    let number = |digits: &str| {
        let plain = !digits.is_empty() && digits.bytes().all(|byte| byte.is_ascii_digit());
        plain.then(|| digits.parse().ok()).flatten()
    };
    let last = EntryId {
        index: crate::raft::types::Index(number(index)?),
        term: crate::raft::types::Term(number(term)?),
    };
    (file_name(last) == name).then_some(last)
}

/// The checksum of a chunk. It includes the `previous` checksum, which chains the chunks together.
fn chunk_link(previous: u32, length: u32, bytes: &[u8]) -> u32 {
    let crc = crc32c::crc32c(&previous.to_le_bytes());
    let crc = crc32c::crc32c_append(crc, &length.to_le_bytes());
    crc32c::crc32c_append(crc, bytes)
}

/// A snapshot that is being written. If it is dropped before [`finish`](Self::finish), its file is
/// removed. An error concerns this file only: the caller may continue without it.
pub struct SnapshotWriter<D: Disk> {
    store: SnapshotStore<D>,
    meta: SnapshotMeta,
    /// The temporary file name. `None` after the file was renamed.
    name: Option<String>,
    file: D::File,
    bytes: u64,
    synced_bytes: u64,
    /// The offset up to which writeback has been started.
    submitted_bytes: u64,
    sync_interval_bytes: u64,
    link: u32,
    chunks: u64,
    content_bytes: u64,
    /// The head and content of the next chunk.
    buffer: Vec<u8>,
}

impl<D: Disk> SnapshotWriter<D> {
    /// Makes the writer sync after every `bytes` bytes instead of after each chunk. A sync of the
    /// log may then have to wait until that many bytes are flushed.
    pub(crate) fn set_sync_interval(&mut self, bytes: u64) {
        self.sync_interval_bytes = bytes;
    }

    /// Adds content, in pieces of any size.
    pub fn write(&mut self, mut content: &[u8]) -> Result<(), Error> {
        while !content.is_empty() {
            let room = CHUNK_HEAD_BYTES + CHUNK_BYTES - self.buffer.len();
            let (now, later) = content.split_at(room.min(content.len()));
            self.buffer.extend_from_slice(now);
            content = later;
            if now.len() == room {
                self.write_chunk()?;
            }
        }
        Ok(())
    }

    /// Completes the snapshot and makes it durable, under its final name. The log does not refer to
    /// it yet.
    pub fn finish(self) -> Result<SnapshotInfo, Error> {
        let name = file_name(self.meta.last);
        self.finish_as(&name)
    }

    /// Like [`finish`](Self::finish), for a snapshot that another member sent. It gets its final
    /// name from [`SnapshotStore::claim`].
    pub fn finish_received(self) -> Result<SnapshotInfo, Error> {
        let temporary = self.name.as_deref().expect("a writer has a name until it is finished");
        let name = temporary.replace(TEMPORARY, RECEIVED);
        self.finish_as(&name)
    }

    fn finish_as(mut self, name: &str) -> Result<SnapshotInfo, Error> {
        if self.buffer.len() > CHUNK_HEAD_BYTES {
            self.write_chunk()?;
        }
        let mut totals = self.chunks.to_le_bytes().to_vec();
        totals.extend_from_slice(&self.content_bytes.to_le_bytes());
        let mut footer = 0_u32.to_le_bytes().to_vec();
        footer.extend_from_slice(&chunk_link(self.link, 0, &totals).to_le_bytes());
        footer.extend_from_slice(&totals);
        self.write_out(&footer)?;

        let disk = &self.store.shared.disk;
        let temporary = self.name.as_deref().expect("a writer has a name until it is finished");
        self.sync_content(temporary)?;
        disk.rename(temporary, name).context("rename", || disk.path(temporary))?;
        self.name = None;
        let info = SnapshotInfo { meta: self.meta.clone(), bytes: self.bytes };
        mutate!(SnapshotNameUnsynced => return Ok(info));
        disk.sync_dir().context("sync the directory", || disk.path(""))?;
        Ok(info)
    }

    fn sync_content(&self, name: &str) -> Result<(), Error> {
        mutate!(SnapshotUnsynced => return Ok(()));
        self.file.sync_data().context("sync", || self.store.shared.disk.path(name))
    }

    fn write_chunk(&mut self) -> Result<(), Error> {
        let length = (self.buffer.len() - CHUNK_HEAD_BYTES) as u32;
        self.link = chunk_link(self.link, length, &self.buffer[CHUNK_HEAD_BYTES..]);
        self.buffer[..4].copy_from_slice(&length.to_le_bytes());
        self.buffer[4..8].copy_from_slice(&self.link.to_le_bytes());
        self.chunks += 1;
        self.content_bytes += u64::from(length);
        let chunk = std::mem::take(&mut self.buffer);
        self.write_out(&chunk)?;
        self.buffer = chunk;
        self.buffer.truncate(CHUNK_HEAD_BYTES);
        Ok(())
    }

    fn write_out(&mut self, bytes: &[u8]) -> Result<(), Error> {
        let path = || self.store.shared.disk.path(self.name.as_deref().unwrap_or_default());
        self.file.write_at(bytes, self.bytes).context("write", path)?;
        self.bytes += bytes.len() as u64;
        if self.bytes - self.synced_bytes >= self.sync_interval_bytes {
            self.file.sync_data().context("sync", path)?;
            self.synced_bytes = self.bytes;
            self.submitted_bytes = self.bytes;
        } else if self.bytes - self.submitted_bytes >= WRITEBACK_BYTES {
            self.file.start_writeback(self.submitted_bytes..self.bytes);
            self.submitted_bytes = self.bytes;
        }
        if bytes.len() >= CHUNK_BYTES {
            let free_bytes = self.store.shared.disk.free_bytes();
            if free_bytes.context("get the free space for", path)? < FREE_BYTES_MIN {
                let source = std::io::ErrorKind::StorageFull.into();
                return Err(Error::NoRoom { path: path(), source });
            }
        }
        Ok(())
    }
}

impl<D: Disk> Drop for SnapshotWriter<D> {
    fn drop(&mut self) {
        if let Some(name) = &self.name {
            mark(Mark::SnapshotAbandoned);
            // Ignore errors: the next start removes leftover files.
            self.store.shared.disk.remove(name).ok();
        }
    }
}

/// Reads a snapshot and verifies every chunk.
pub struct SnapshotReader<D: Disk> {
    path: PathBuf,
    file: D::File,
    info: SnapshotInfo,
    at_bytes: u64,
    link: u32,
    chunks: u64,
    content_bytes: u64,
    ended: bool,
}

impl<D: Disk> SnapshotReader<D> {
    /// Opens the snapshot file `name`. Also returns the identity of the member that wrote it.
    pub(super) fn open(disk: &D, name: &str) -> Result<(Self, Identity), Error> {
        let path = disk.path(name);
        let file = disk.open(name, Access::Read).map_err(|source| {
            if source.kind() == std::io::ErrorKind::NotFound {
                return Error::corrupt(path.clone(), 0, "the log's base snapshot is missing");
            }
            Error::Io { path: path.clone(), op: "open", source }
        })?;
        let bytes = file.len_bytes().context("read", || path.clone())?;
        let (meta, writer, header) = header::read(&file, bytes, &path)?;
        let reader = Self {
            path,
            file,
            info: SnapshotInfo { meta, bytes },
            at_bytes: header.len() as u64,
            link: u32::from_le_bytes(header[..4].try_into().expect("four bytes")),
            chunks: 0,
            content_bytes: 0,
            ended: false,
        };
        Ok((reader, writer))
    }

    /// The snapshot's metadata and file size.
    pub(crate) fn info(&self) -> &SnapshotInfo {
        &self.info
    }

    /// Reads the next chunk, of at most [`CHUNK_BYTES`]. Returns `None` after verifying the footer.
    /// Only then is the snapshot known to be complete.
    pub fn next_chunk(&mut self) -> Result<Option<Bytes>, Error> {
        if self.ended {
            return Ok(None);
        }
        let mut head = [0; CHUNK_HEAD_BYTES];
        self.read_exact(&mut head, 0)?;
        let length = u32::from_le_bytes(head[..4].try_into().expect("four bytes"));
        let link = u32::from_le_bytes(head[4..].try_into().expect("four bytes"));
        if length as usize > CHUNK_BYTES {
            return Err(self.corrupt("a snapshot chunk is too long"));
        }
        let end = length == 0;
        let mut bytes = vec![0; if end { FOOTER_BYTES } else { length as usize }];
        self.read_exact(&mut bytes, CHUNK_HEAD_BYTES as u64)?;
        if link != chunk_link(self.link, length, &bytes) {
            return Err(self.corrupt("a chunk's checksum is wrong"));
        }
        if end {
            return self.end(&bytes);
        }
        self.link = link;
        self.chunks += 1;
        self.content_bytes += u64::from(length);
        self.at_bytes += (CHUNK_HEAD_BYTES + bytes.len()) as u64;
        Ok(Some(Bytes::from(bytes)))
    }

    fn end(&mut self, totals: &[u8]) -> Result<Option<Bytes>, Error> {
        let mut expected = self.chunks.to_le_bytes().to_vec();
        expected.extend_from_slice(&self.content_bytes.to_le_bytes());
        if totals != expected {
            return Err(self.corrupt("the totals in the footer do not match the chunks"));
        }
        if self.at_bytes + (CHUNK_HEAD_BYTES + FOOTER_BYTES) as u64 != self.info.bytes {
            return Err(self.corrupt("the file has trailing bytes"));
        }
        self.ended = true;
        Ok(None)
    }

    fn read_exact(&self, buffer: &mut [u8], after_bytes: u64) -> Result<(), Error> {
        let at = self.at_bytes + after_bytes;
        let count = self.file.read_at(buffer, at).context("read", || self.path.clone())?;
        if count < buffer.len() {
            return Err(self.corrupt("the snapshot file ends early"));
        }
        Ok(())
    }

    fn corrupt(&self, what: &str) -> Error {
        Error::corrupt(self.path.clone(), self.at_bytes, what)
    }
}
