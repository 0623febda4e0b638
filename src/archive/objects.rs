//! Reads, writes and lists the objects of an archive: the format on top of a bucket.

use bytes::Bytes;

use crate::config::{ArchiveAccess, ArchiveUrl};

use super::bucket::{Bucket, ObjectStorage};
use super::catalog::Catalog;
use super::error::Error;
use super::format::envelope;
use super::format::keys::Keys;
use super::format::name::{History, LOG, Label, Name, STATE};
use super::format::segment::Segment;

/// A bucket, and the keys for its objects.
pub struct Archive<B> {
    pub(super) bucket: B,
    pub(super) keys: Keys,
}

impl Archive<ObjectStorage> {
    /// Reads the key file and the credentials. Sends no request.
    pub(crate) fn open(url: &ArchiveUrl, access: &ArchiveAccess) -> Result<Self, String> {
        let keys = access.key_file.as_ref().map(|path| {
            let text = std::fs::read(path).map_err(|error| error.to_string());
            text.and_then(|text| Keys::parse(&String::from_utf8_lossy(&text)))
                .map_err(|why| format!("RAFT_ARCHIVE_KEY_FILE={}: {why}", path.display()))
        });
        let keys = keys.transpose()?.unwrap_or_default();
        ObjectStorage::open(url, access.uses_metadata).map(|bucket| Self::new(bucket, keys))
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
            catalogs.push(self.catalog(history).await?);
        }
        Ok(catalogs)
    }

    /// Whether objects with this key id can be read.
    pub(crate) fn has_key(&self, id: u32) -> bool {
        self.keys.find(id).is_some()
    }

    /// Oldest first.
    pub(super) async fn histories(&self) -> Result<Vec<History>, Error> {
        let folders = self.bucket.folders().await?;
        let mut histories: Vec<_> = folders.iter().filter_map(|one| History::parse(one)).collect();
        histories.sort_unstable();
        Ok(histories)
    }

    pub(super) async fn catalog(&self, history: History) -> Result<Catalog, Error> {
        // Bases and hashes are written after the segments up to them, so they are listed first.
        let states = self.list(history, STATE, 0).await?;
        let mut segments = self.list(history, LOG, 0).await?;
        // The listing of a directory may show a new file and miss the one written just before it.
        if let Some(before_hole) = segments
            .windows(2)
            .rposition(|pair| pair[1].label.previous_index() > pair[0].label.end.index)
        {
            let (from, last) =
                (segments[before_hole].label.end.index, segments[segments.len() - 1]);
            segments.retain(|name| name.label.end.index < from);
            let again = self.list(history, LOG, from).await?;
            segments.extend(again.into_iter().filter(|name| *name <= last));
        }
        Ok(Catalog::new(history, segments, states))
    }

    /// The objects of a folder that end at the entry `index` or later, in order.
    pub(super) async fn list(
        &self,
        history: History,
        folder: &str,
        index: u64,
    ) -> Result<Vec<Name>, Error> {
        let folder = format!("{history}/{folder}");
        let mut names = Vec::new();
        let visit = |path: &str, size_bytes| {
            let name = Name::parse(history, path, size_bytes);
            names.extend(name.filter(|name| name.label.end.index >= index));
        };
        self.bucket.list(&folder, &format!("{folder}/{index:020}"), visit).await?;
        names.sort_unstable();
        Ok(names)
    }

    pub(super) async fn write(
        &self,
        history: History,
        label: Label,
        content: Vec<u8>,
    ) -> Result<(), Error> {
        let (name, object) = envelope::seal(history, label, &content, &self.keys, rand::random());
        drop(content);
        self.bucket.put(&name.path(history), object).await
    }

    pub(super) async fn read(&self, history: History, name: Name) -> Result<Bytes, Error> {
        let path = name.path(history);
        if name.size_bytes > envelope::BYTES_MAX {
            return Err(Error::Damaged(path, "it is too large"));
        }
        envelope::open(history, name, self.bucket.get(&path).await?, &self.keys)
    }

    pub(super) async fn segment(&self, history: History, name: Name) -> Result<Segment, Error> {
        let Label { end, count, .. } = name.label;
        Segment::decode(self.read(history, name).await?)
            .filter(|segment| segment.end() == end && segment.records.len() == count as usize)
            .ok_or_else(|| Error::Damaged(name.path(history), "it is not the segment of this name"))
    }
}
