//! The leader's work besides segments: bases, hashes, verification and retention. Each round starts
//! from a listing, so it also repairs what a crash or a deletion has left.

use std::convert::Infallible;
use std::time::Duration;

use futures_util::{StreamExt, stream};
use tokio::time::{Instant, sleep, timeout_at};
use tracing::{debug, warn};

use crate::archive::base::Snapshot;
use crate::archive::bucket::Bucket;
use crate::archive::catalog::{Catalog, size_bytes};
use crate::archive::error::Error;
use crate::archive::format::name::{History, Kind, Label, Name};
use crate::archive::restore::replay::{Limits, restore};
use crate::archive::restore::target::Target;
use crate::sync::RwLockExt;

use super::observe::Job;
use super::{INTERVALS_PER_ROUND, Member, Uploader};

/// The segments after a base may grow to twice its size, and at least to this. That bounds the time
/// of a restore, and keeps the bases a small part of the uploads.
const CHAIN_BYTES_MIN: u64 = 64 << 20;
const BASE_AGE_MAX: Duration = Duration::from_hours(24);
/// Upload intervals before a process first verifies, so that a failover adds no load at once.
const INTERVALS_BEFORE_VERIFYING: u32 = 12;
/// Maximum wait of a snapshot for the segments before it. A snapshot keeps compacted history in
/// memory.
const PIN_TIMEOUT: Duration = Duration::from_secs(30);
const CONCURRENT_DELETIONS: usize = 16;

impl<B: Bucket, M: Member> Uploader<B, M> {
    pub(super) async fn keep_up(&self, history: History) -> Infallible {
        let round = self.settings.interval * INTERVALS_PER_ROUND;
        let first = Instant::now() + self.settings.interval * INTERVALS_BEFORE_VERIFYING;
        self.verify_due.set(self.verify_due.get().max(Some(first)));
        let mut backoff = self.retry_pause();
        loop {
            if self.note(Job::Upkeep, self.round(history).await).is_some() {
                backoff = self.retry_pause();
                let next = (Instant::now() + round).min(self.verify_due.get().unwrap_or(first));
                drop(timeout_at(next, self.base_needed.notified()).await);
            } else if self.health.borrow().is_failing(Job::Upload) {
                // The bucket is down. A base may be needed as soon as a segment gets through.
                drop(timeout_at(Instant::now() + round, self.tip.subscribe().changed()).await);
            } else {
                sleep(backoff).await;
                backoff = (backoff * 2).min(round);
            }
        }
    }

    async fn round(&self, history: History) -> Result<(), Error> {
        let had_base = self.health.borrow().has_base;
        let catalog = self.look(history).await?;
        if had_base && !self.health.borrow().has_base {
            warn!(%history, "objects are missing from the archive. A new base follows");
            self.metrics.verification_failures.inc();
        }
        if self.is_base_due(&catalog) {
            self.write_base(history).await?;
            self.look(history).await?;
        } else if catalog.states.last().is_none_or(|last| last.label.end != self.feed.head().0) {
            let (snapshot, label) = self.snapshot(Kind::Hash).await?;
            self.archive.write(history, label, snapshot.hash().await?.to_vec()).await?;
        }
        if self.verify_due.get() > Some(Instant::now()) {
            return Ok(());
        }
        drop(catalog);
        self.verify_and_expire(&self.look(history).await?).await
    }

    fn is_base_due(&self, catalog: &Catalog) -> bool {
        let Some(base) = catalog.bases.last().filter(|_| self.health.borrow().has_base) else {
            return true;
        };
        let has_other_key = |name: &Name| name.key_id != self.archive.keys.current().0;
        let chain_bytes = size_bytes(catalog.chain(base));
        let age = Duration::from_millis(self.feed.now_ms().abs_diff(base.label.time_ms));
        base.parts.iter().chain(catalog.chain(base)).any(has_other_key)
            || chain_bytes > CHAIN_BYTES_MIN.max(2 * size_bytes(&base.parts))
            || (chain_bytes > 0 && age > BASE_AGE_MAX.min(self.settings.retention / 2))
    }

    /// The present state, once the segments up to it are uploaded. So the end of a history is
    /// always a segment, which the next leader can compare with its log.
    async fn snapshot(&self, kind: Kind) -> Result<(Snapshot<'_>, Label), Error> {
        let position = || (self.feed.head().0, self.feed.now_ms());
        let (snapshot, (end, time_ms)) = Snapshot::take(&self.machine, position);
        self.feed.upload_due.notify_one();
        let mut tips = self.tip.subscribe();
        let shipped = tips.wait_for(|tip| tip.is_some_and(|tip| tip.label.end.index >= end.index));
        if timeout_at(Instant::now() + PIN_TIMEOUT, shipped).await.is_err() {
            return Err(Error::Unavailable("the upload of segments is behind".to_owned()));
        }
        Ok((snapshot, Label { end, time_ms, writer: self.settings.writer, count: 0, kind }))
    }

    async fn write_base(&self, history: History) -> Result<(), Error> {
        let (mut snapshot, mut label) = self.snapshot(Kind::Part).await?;
        while label.kind == Kind::Part {
            let (part, is_last) = snapshot.next_part(self.feed.object_bytes()).await?;
            label.kind = if is_last { Kind::Base } else { Kind::Part };
            self.archive.write(history, label, part).await?;
            label.count += 1;
        }
        debug!(revision = label.end.revision, parts = label.count, "base archived");
        Ok(())
    }

    /// Deletes only right after a verification, so that a chain that restores always remains.
    async fn verify_and_expire(&self, catalog: &Catalog) -> Result<(), Error> {
        let verified = match self.verify(catalog).await {
            Err(error @ Error::Unavailable(_)) => return Err(error),
            verified => verified,
        };
        let mut pause = self.settings.verify_interval;
        if let Some(is_replayed) = self.note(Job::Verification, verified) {
            self.health.borrow_mut().verified = Some((self.feed.now_ms(), is_replayed));
            self.expire(catalog).await;
        } else {
            self.metrics.verification_failures.inc();
            self.write_base(catalog.history).await?;
            pause = pause.min(self.settings.interval * INTERVALS_PER_ROUND);
        }
        self.verify_due.set(Some(Instant::now() + pause));
        self.look(catalog.history).await.map(drop)
    }

    /// Replays the newest chain, or only reads it if a second store does not fit into memory.
    /// Returns whether it was replayed.
    async fn verify(&self, catalog: &Catalog) -> Result<bool, Error> {
        let limits = Limits { store_bytes: self.settings.replay_bytes, downloads: 1 };
        if self.machine.read_locked().store().size_bytes() <= limits.store_bytes {
            match restore(&self.archive, catalog, Target::Latest, limits, &mut |_, _| {}).await {
                Ok(restored) => return restored.warnings.into_iter().next().map_or(Ok(true), Err),
                Err(failure) if matches!(failure.error, Error::TooLarge(_)) => {}
                Err(failure) => return Err(failure.error),
            }
        }
        let base =
            catalog.bases.last().ok_or_else(|| Error::NoBase(catalog.history.to_string()))?;
        if !catalog.restores_its_end() {
            return Err(Error::Gap(catalog.reach(base).end.index.saturating_add(1)));
        }
        for name in base.parts.iter().chain(catalog.chain(base)) {
            self.archive.read(catalog.history, *name).await?;
        }
        Ok(false)
    }

    async fn expire(&self, catalog: &Catalog) {
        let retention_ms = self.settings.retention.as_millis() as u64;
        let expired = catalog.expired(self.feed.now_ms().saturating_sub(retention_ms));
        let mut deletions = stream::iter(expired)
            .map(
                |name| async move { self.archive.bucket.delete(&name.path(catalog.history)).await },
            )
            .buffered(CONCURRENT_DELETIONS);
        while let Some(deleted) = deletions.next().await {
            if let Err(error) = deleted {
                self.metrics.deletion_failures.inc();
                return warn!(%error, "expired objects stay in the archive; uploads continue");
            }
        }
    }
}
