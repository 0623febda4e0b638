//! Reads, writes and lists the objects of an archive: the format on top of a bucket.

use std::time::Duration;

use bytes::Bytes;
use bytesize::ByteSize;
use tokio::time::sleep;

use crate::config::{ArchiveAccess, ArchiveUrl};

use super::bucket::{Bucket, ObjectStorage, Usage};
use super::catalog::Catalog;
use super::error::Error;
use super::format::envelope;
use super::format::keys::Keys;
use super::format::name::{History, LOG, Label, Name, OVERLAPS, STATE};
use super::format::segment::Segment;

/// The time without progress after which [`Archive::report_waits`] reports.
const WAIT_REPORT_INTERVAL: Duration = Duration::from_secs(5);

/// A bucket, and the encryption keys for its objects.
pub struct Archive<B> {
    pub(super) bucket: B,
    pub(super) keys: Keys,
}

impl Archive<ObjectStorage> {
    /// Opens the archive. This only reads the key file and the credentials, and sends no request.
    pub(crate) fn open(
        url: &ArchiveUrl,
        access: &ArchiveAccess,
        usage: Usage<'_>,
    ) -> Result<Self, String> {
        let keys = access.key_file.as_ref().map(|path| {
            let text = std::fs::read(path).map_err(|error| error.to_string());
            text.and_then(|text| Keys::parse(&String::from_utf8_lossy(&text)))
                .map_err(|why| format!("RAFT_ARCHIVE_KEY_FILE={}: {why}", path.display()))
        });
        let keys = keys.transpose()?.unwrap_or_default();
        ObjectStorage::open(url, access, usage).map(|bucket| Self::new(bucket, keys))
    }

    /// Calls `report` every few seconds while `progress` does not change. The report gives the
    /// bytes received or the time without data, so that the user can distinguish a slow bucket from
    /// a hung one.
    pub(crate) async fn report_waits(
        &self,
        progress: impl Fn() -> u64,
        report: impl Fn(&str),
    ) -> ! {
        let mut silence = Duration::ZERO;
        loop {
            let before = (progress(), self.bucket.received_bytes());
            sleep(WAIT_REPORT_INTERVAL).await;
            let now = (progress(), self.bucket.received_bytes());
            silence = if now == before { silence + WAIT_REPORT_INTERVAL } else { Duration::ZERO };
            if now == before {
                report(&format!("waiting for the archive: no data for {} s", silence.as_secs()));
            } else if let Some(bytes) = now.1.filter(|_| now.0 == before.0) {
                report(&format!("{} received", ByteSize(bytes)));
            }
        }
    }
}

impl<B: Bucket> Archive<B> {
    /// The archive in `bucket`.
    pub fn new(bucket: B, keys: Keys) -> Self {
        Self { bucket, keys }
    }

    /// The catalogs of all histories, oldest first.
    pub async fn catalogs(&self) -> Result<Vec<Catalog>, Error> {
        let mut catalogs = Vec::new();
        for history in self.histories().await? {
            catalogs.push(self.catalog(history, None).await?);
        }
        if catalogs.len() > 1 {
            for catalog in &mut catalogs {
                catalog.overlaps = self.overlaps(catalog.history).await?;
            }
        }
        Ok(catalogs)
    }

    /// Whether objects with this key id can be read.
    pub(crate) fn has_key(&self, id: u32) -> bool {
        self.keys.find(id).is_some()
    }

    /// Lists the histories in the archive, oldest first.
    pub(super) async fn histories(&self) -> Result<Vec<History>, Error> {
        let folders = self.bucket.folders().await?;
        let mut histories: Vec<_> =
            folders.iter().filter_map(|folder| History::parse(folder)).collect();
        histories.sort_unstable();
        Ok(histories)
    }

    /// Lists the histories that other clusters were seen writing at the same time as `history`.
    async fn overlaps(&self, history: History) -> Result<Vec<History>, Error> {
        let folder = format!("{history}/{OVERLAPS}");
        let mut others = Vec::new();
        let other = |path: &str| History::parse(path.rsplit_once('/')?.1.split_once('.')?.0);
        let visit = |path: &str, _| others.extend(other(path));
        self.bucket.list(&folder, &format!("{folder}/0"), visit).await?;
        Ok(others)
    }

    /// Records that `other` is being written at the same time as `history`. Only the object's name
    /// matters, not its content.
    pub(super) async fn note_overlap(
        &self,
        history: History,
        other: History,
        time_ms: u64,
    ) -> Result<(), Error> {
        let path = format!("{history}/{OVERLAPS}/{other}.{time_ms}");
        self.bucket.put(&path, Bytes::from_static(b"overlap\n")).await
    }

    /// Lists the objects of `history`, starting at the base snapshot `from` if one is given.
    pub(super) async fn catalog(
        &self,
        history: History,
        from: Option<Label>,
    ) -> Result<Catalog, Error> {
        // List base snapshots and hashes first. They are uploaded after the segments that precede
        // them, so the second listing includes those segments.
        let states = self.list_from(history, STATE, from).await?;
        let mut segments = self.list_from(history, LOG, from).await?;
        // List again from the last gap, which may not be real: a directory listing can show a new
        // file and miss the file written just before it.
        if let Some(before_hole) = segments
            .windows(2)
            .rposition(|pair| pair[1].label.previous_index() > pair[0].label.end.index)
        {
            let from = segments[before_hole].label.end.index;
            let last = segments[segments.len() - 1];
            segments.retain(|name| name.label.end.index < from);
            let again = self.list(history, LOG, from).await?;
            segments.extend(again.into_iter().filter(|name| *name <= last));
        }
        Ok(Catalog::new(history, segments, states))
    }

    /// The newest object of a history, without a listing of all its segments.
    pub(super) async fn newest(&self, history: History) -> Result<Option<Name>, Error> {
        let state = self.list(history, STATE, 0).await?.pop();
        let segment = self.list_from(history, LOG, state.map(|name| name.label)).await?.pop();
        Ok(segment.max(state))
    }

    /// The objects of a folder that end at the entry `index` or later, in order.
    pub(super) async fn list(
        &self,
        history: History,
        folder: &str,
        index: u64,
    ) -> Result<Vec<Name>, Error> {
        self.list_after(history, folder, &format!("{history}/{folder}/{index:020}")).await
    }

    /// Lists the objects of a folder in order, starting at the position and time of `from`. Unlike
    /// a listing by index, this skips the older empty segments of an idle cluster, which all have
    /// the same index.
    pub(super) async fn list_from(
        &self,
        history: History,
        folder: &str,
        from: Option<Label>,
    ) -> Result<Vec<Name>, Error> {
        match from {
            Some(from) => self.list_after(history, folder, &from.offset(history, folder)).await,
            None => self.list(history, folder, 0).await,
        }
    }

    async fn list_after(
        &self,
        history: History,
        folder: &str,
        offset: &str,
    ) -> Result<Vec<Name>, Error> {
        let mut names = Vec::new();
        let visit = |path: &str, size_bytes| {
            names.extend(Name::parse(history, path, size_bytes).filter(|_| path > offset));
        };
        self.bucket.list(&format!("{history}/{folder}"), offset, visit).await?;
        names.sort_unstable();
        Ok(names)
    }

    pub(super) async fn write(
        &self,
        history: History,
        label: Label,
        content: Vec<u8>,
    ) -> Result<(), Error> {
        let (name, object) = self.seal(history, label, &content);
        drop(content);
        self.bucket.put(&name.path(history), object).await
    }

    /// The name and the bytes of an object, compressed and encrypted.
    pub(super) fn seal(&self, history: History, label: Label, content: &[u8]) -> (Name, Bytes) {
        envelope::seal(history, label, content, &self.keys, rand::random())
    }

    pub(super) async fn read(&self, history: History, name: Name) -> Result<Bytes, Error> {
        let path = name.path(history);
        if name.size_bytes > envelope::BYTES_MAX {
            return Err(Error::Damaged(path, "the size exceeds the limit for archive objects"));
        }
        envelope::open(history, name, self.bucket.get(&path).await?, &self.keys)
    }

    pub(super) async fn segment(&self, history: History, name: Name) -> Result<Segment, Error> {
        let Label { end, count, .. } = name.label;
        Segment::decode(self.read(history, name).await?)
            .filter(|segment| segment.end() == end && segment.records.len() == count as usize)
            .ok_or_else(|| {
                Error::Damaged(name.path(history), "the content does not match the object's name")
            })
    }
}
