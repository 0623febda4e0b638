//! Writes base snapshots and store hashes. An open snapshot pins compacted history in memory, so it
//! is read at full speed, and released before the upload begins.

use std::time::Duration;

use bytes::Bytes;
use tokio::time::{sleep, timeout};
use tracing::debug;

use crate::archive::base::Snapshot;
use crate::archive::bucket::Bucket;
use crate::archive::catalog::{Catalog, size_bytes};
use crate::archive::error::Error;
use crate::archive::format::name::{History, Kind, Label, Name};

use super::observe::Job;
use super::spool::Spool;
use super::{Member, Uploader};

/// A new base snapshot is due when the total size of the segments since the last snapshot exceeds
/// both this size and twice the size of that snapshot. This bounds the duration of a restore, and
/// keeps snapshots a small share of the uploads.
const CHAIN_BYTES_MIN: u64 = 64 << 20;
const BASE_AGE_MAX: Duration = Duration::from_hours(24);
/// How many upload intervals a base snapshot or store hash waits for the upload of the preceding
/// segments. After that, the uploader gives up if segment uploads are failing.
const SEGMENT_WAIT_INTERVALS: u32 = 6;
/// Maximum upload attempts for one part. If all fail, the whole base snapshot is abandoned.
const PART_ATTEMPTS: u32 = 4;
const ROOM_CHECK_INTERVAL: Duration = Duration::from_millis(250);

fn behind() -> Error {
    Error::Unavailable("cannot write a base snapshot or hash while uploads fail".to_owned())
}

impl<B: Bucket, M: Member> Uploader<B, M> {
    /// Writes a base snapshot if one is due. Otherwise writes a hash if the store has changed.
    pub(super) async fn write_state(&self, catalog: Catalog) -> Result<(), Error> {
        let history = catalog.history;
        let is_base_due = self.is_base_due(&catalog);
        let hashed = catalog.states.last().map(|last| last.label.end);
        drop(catalog);
        if self.health.borrow().is_failing(Job::Upload) {
            return Err(behind());
        }
        if is_base_due {
            return self.write_base(history).await;
        }
        if hashed != Some(self.feed.head().0) {
            let (snapshot, label) = self.snapshot(Kind::Hash).await?;
            let hash = snapshot.hash().await?;
            self.await_segments(label).await?;
            self.archive.write(history, label, hash.to_vec()).await?;
        }
        Ok(())
    }

    /// Whether a new base snapshot is due: the last one is unusable or too old, its segments are
    /// too large, or the encryption key has changed. After a key change, the newest state should be
    /// restorable with the new key alone.
    fn is_base_due(&self, catalog: &Catalog) -> bool {
        let Some(base) = self.health.borrow().base.and(catalog.bases.last()) else { return true };
        let has_other_key = |name: &Name| name.key_id != self.archive.keys.current().0;
        let chain_bytes = size_bytes(catalog.chain(base));
        let now_ms = self.feed.now_ms();
        let age = Duration::from_millis(now_ms.abs_diff(base.label.time_ms));
        // Renew an old base snapshot even in an idle cluster, because a bucket lifecycle rule could
        // delete it. A wrong clock can date a snapshot in the future. Renew such a snapshot only
        // after new entries, because its replacement would otherwise look older.
        let is_renewable = chain_bytes > 0 || base.label.time_ms < now_ms;
        base.parts.iter().chain(catalog.chain(base)).any(has_other_key)
            || chain_bytes > CHAIN_BYTES_MIN.max(2 * size_bytes(&base.parts))
            || (is_renewable && age > BASE_AGE_MAX.min(self.settings.retention / 2))
    }

    async fn snapshot(&self, kind: Kind) -> Result<(Snapshot<'_>, Label), Error> {
        // Catch up with the cluster first. Otherwise a deposed leader could archive stale data
        // under a current timestamp.
        self.confirm().await?;
        let position = || (self.feed.head().0, self.feed.now_ms());
        let (snapshot, (end, time_ms)) = Snapshot::take(&self.machine, position);
        self.feed.upload_due.notify_one();
        Ok((snapshot, Label { end, time_ms, writer: self.settings.writer, count: 0, kind }))
    }

    /// Waits until the log segments up to `label` are uploaded. A base snapshot or hash must never
    /// be ahead of the last archived segment, because the next leader compares only segments with
    /// its own log.
    async fn await_segments(&self, label: Label) -> Result<(), Error> {
        let mut tips = self.tip.subscribe();
        loop {
            let shipped =
                tips.wait_for(|tip| tip.is_some_and(|tip| tip.label.end.index >= label.end.index));
            if timeout(self.settings.interval * SEGMENT_WAIT_INTERVALS, shipped).await.is_ok() {
                return Ok(());
            }
            if self.health.borrow().is_failing(Job::Upload) {
                return Err(behind());
            }
        }
    }

    pub(super) async fn write_base(&self, history: History) -> Result<(), Error> {
        let mut sent = Vec::new();
        if let Err(error) = self.upload_base(history, &mut sent).await {
            // Delete the uploaded parts: in a nearly full archive, they would take space that
            // segments need.
            for name in sent.iter().rev() {
                if self.archive.bucket.delete(&name.path(history)).await.is_err() {
                    break;
                }
            }
            return Err(error);
        }
        self.list_newest_chain(history).await.map(drop)
    }

    /// Uploads a base snapshot, and adds the name of each attempted part to `sent`. The final part
    /// is uploaded last, because it marks the snapshot as complete.
    async fn upload_base(&self, history: History, sent: &mut Vec<Name>) -> Result<(), Error> {
        let mut spool = Spool::new(self.member.spool_file(), self.settings.replay_bytes);
        let (mut snapshot, mut label) = self.snapshot(Kind::Part).await?;
        let last = loop {
            let (content, is_last) = snapshot.next_part(self.feed.object_bytes()).await?;
            label.kind = if is_last { Kind::Base } else { Kind::Part };
            let (name, part) = self.archive.seal(history, label, &content);
            drop(content);
            if is_last {
                break (name, part);
            }
            // If there is no room to buffer the part, upload it now. This keeps the snapshot open
            // for longer. An open snapshot pins old key versions in memory, so the store might
            // abort it.
            if let Some(part) = spool.push(name, part, self.member.disk_room()) {
                self.upload_part(history, (name, part), &spool, sent).await?;
            }
            label.count += 1;
        };
        drop(snapshot);
        let unreadable = |error| {
            Error::Unavailable(format!("cannot read the base snapshot's temporary file: {error}"))
        };
        while let Some(part) = spool.pop().map_err(unreadable)? {
            self.upload_part(history, part, &spool, sent).await?;
        }
        self.upload_part(history, last, &spool, sent).await?;
        debug!(revision = label.end.revision, parts = sent.len(), "base snapshot archived");
        Ok(())
    }

    /// Uploads one part of a base snapshot, with retries. Aborts as soon as the Raft log needs the
    /// disk space that `spool` occupies.
    async fn upload_part(
        &self,
        history: History,
        (name, part): (Name, Bytes),
        spool: &Spool,
        sent: &mut Vec<Name>,
    ) -> Result<(), Error> {
        let upload = async {
            self.await_segments(name.label).await?;
            // Record the name first, because a put that fails may still have stored the object.
            sent.push(name);
            let path = name.path(history);
            for _ in 1..PART_ATTEMPTS {
                if self.archive.bucket.put(&path, part.clone()).await.is_ok() {
                    return Ok(());
                }
                sleep(self.retry_pause()).await;
            }
            self.archive.bucket.put(&path, part).await
        };
        let crowded = async {
            while !spool.crowds_the_log(self.member.disk_room()) {
                sleep(ROOM_CHECK_INTERVAL).await;
            }
            let why = "aborted a base snapshot's upload, because the Raft log needs the disk space";
            Error::Unavailable(why.to_owned())
        };
        tokio::select! {
            biased;
            error = crowded => Err(error),
            outcome = upload => outcome,
        }
    }
}
