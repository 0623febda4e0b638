//! Writes bases and hashes. A snapshot pins compacted history in memory, so it is read at the speed
//! of the CPU, and released before anything waits for the bucket.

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

/// The segments after a base may grow to twice its size, and at least to this. That bounds the time
/// of a restore, and keeps the bases a small part of the uploads.
const CHAIN_BYTES_MIN: u64 = 64 << 20;
const BASE_AGE_MAX: Duration = Duration::from_hours(24);
/// Upload intervals for which a base or a hash waits for failing uploads of segments.
const INTERVALS_OF_WAITING: u32 = 6;
/// Attempts for one part. After them, the next base begins from the start.
const PART_ATTEMPTS: u32 = 4;
const ROOM_CHECK_INTERVAL: Duration = Duration::from_millis(250);

fn behind() -> Error {
    Error::Unavailable("the upload of segments is behind".to_owned())
}

impl<B: Bucket, M: Member> Uploader<B, M> {
    /// Writes a base if one is due, or else a hash if the store has changed.
    pub(super) async fn write_state(&self, catalog: Catalog) -> Result<(), Error> {
        let (history, is_base_due) = (catalog.history, self.is_base_due(&catalog));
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

    /// A change of the key makes a base due too, so that the newest range needs only the new key.
    fn is_base_due(&self, catalog: &Catalog) -> bool {
        let Some(base) = self.health.borrow().base.and(catalog.bases.last()) else { return true };
        let has_other_key = |name: &Name| name.key_id != self.archive.keys.current().0;
        let (chain_bytes, now_ms) = (size_bytes(catalog.chain(base)), self.feed.now_ms());
        let age = Duration::from_millis(now_ms.abs_diff(base.label.time_ms));
        // Even an idle cluster renews its base, or a lifecycle rule would delete the only one. But
        // a base that is stamped in the future stays the newest until an entry follows.
        let is_renewable = chain_bytes > 0 || base.label.time_ms < now_ms;
        base.parts.iter().chain(catalog.chain(base)).any(has_other_key)
            || chain_bytes > CHAIN_BYTES_MIN.max(2 * size_bytes(&base.parts))
            || (is_renewable && age > BASE_AGE_MAX.min(self.settings.retention / 2))
    }

    async fn snapshot(&self, kind: Kind) -> Result<(Snapshot<'_>, Label), Error> {
        // A leader that was deposed unawares would stamp an old state with the present time.
        self.confirm().await?;
        let position = || (self.feed.head().0, self.feed.now_ms());
        let (snapshot, (end, time_ms)) = Snapshot::take(&self.machine, position);
        self.feed.upload_due.notify_one();
        Ok((snapshot, Label { end, time_ms, writer: self.settings.writer, count: 0, kind }))
    }

    /// Waits until the segments up to `label` are uploaded. So the end of a history is always a
    /// segment, which the next leader can compare with its log.
    async fn await_segments(&self, label: Label) -> Result<(), Error> {
        let mut tips = self.tip.subscribe();
        loop {
            let shipped =
                tips.wait_for(|tip| tip.is_some_and(|tip| tip.label.end.index >= label.end.index));
            if timeout(self.settings.interval * INTERVALS_OF_WAITING, shipped).await.is_ok() {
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
            // In an archive that is nearly full, the parts would take the room of the segments.
            for name in sent.iter().rev() {
                if self.archive.bucket.delete(&name.path(history)).await.is_err() {
                    break;
                }
            }
            return Err(error);
        }
        self.look_at_chain(history).await.map(drop)
    }

    /// The last part goes last, because the catalog takes it for the proof of a complete base.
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
            // Without room, the snapshot waits for the bucket, and the store may revoke its pin.
            if let Some(part) = spool.push(name, part, self.member.disk_room()) {
                self.upload_part(history, (name, part), &spool, sent).await?;
            }
            label.count += 1;
        };
        drop(snapshot);
        let unreadable = |error| Error::Unavailable(format!("cannot read a spooled base: {error}"));
        while let Some(part) = spool.pop().map_err(unreadable)? {
            self.upload_part(history, part, &spool, sent).await?;
        }
        self.upload_part(history, last, &spool, sent).await?;
        debug!(revision = label.end.revision, parts = sent.len(), "base archived");
        Ok(())
    }

    /// Fails as soon as the log needs the space of `spool`, however long the bucket takes.
    async fn upload_part(
        &self,
        history: History,
        (name, part): (Name, Bytes),
        spool: &Spool,
        sent: &mut Vec<Name>,
    ) -> Result<(), Error> {
        let upload = async {
            self.await_segments(name.label).await?;
            // Before the upload, because a put that fails may still have stored the object.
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
            Error::Unavailable("the log needs the disk space of the base being uploaded".to_owned())
        };
        tokio::select! {
            biased;
            error = crowded => Err(error),
            outcome = upload => outcome,
        }
    }
}
