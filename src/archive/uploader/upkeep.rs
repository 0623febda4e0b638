//! The leader's periodic maintenance of the archive: base snapshots, hashes, verification and
//! retention. Each round starts from a listing, so it also repairs the effects of a crash or a
//! deletion. `archive::catalog` decides which objects have expired.

use futures_util::{StreamExt, stream};
use tokio::time::{Instant, sleep, timeout_at};
use tracing::warn;

use crate::archive::bucket::Bucket;
use crate::archive::catalog::{Base, Catalog, Retention};
use crate::archive::error::Error;
use crate::archive::format::name::History;
use crate::archive::restore::replay::{Limits, restore};
use crate::archive::restore::target::Target;
use crate::os::sync::RwLockExt;

use super::observe::{Job, Verified};
use super::{Member, Uploader};

/// The delay before a new leader's first verification, in upload intervals. It avoids extra load
/// right after a failover.
const INTERVALS_BEFORE_VERIFYING: u32 = 12;
/// While uploads fail, expired objects are deleted at least once in this many maintenance rounds,
/// because the archive may be full.
const ROUNDS_PER_EARLY_CLEANUP: u32 = 6;
/// If two consecutive segment timestamps are more than this many heartbeat intervals apart,
/// retention does not count the difference as elapsed time.
const HEARTBEATS_PER_STEP_MAX: u32 = 3;
const CONCURRENT_DELETIONS: usize = 16;

/// The due times of the archive's maintenance jobs that do not run in every round.
struct Schedule {
    /// Whether this leader has listed the whole history yet.
    has_listed: bool,
    verification: Instant,
    /// If uploads fail, the archive is verified and its expired objects are deleted no later than
    /// this time.
    early_cleanup: Instant,
    /// The first verification of the archive after this time also deletes the expired objects.
    expiry: Instant,
}

impl<B: Bucket, M: Member> Uploader<B, M> {
    pub(super) async fn run_upkeep(&self, history: History) -> ! {
        let round = self.settings.round();
        let first = Instant::now() + self.settings.interval * INTERVALS_BEFORE_VERIFYING;
        let verified = self.health.borrow().verified;
        let verification =
            verified.map_or(first, |last| first.max(last.at + self.settings.verify_interval));
        let mut schedule =
            Schedule { has_listed: false, verification, early_cleanup: first, expiry: first };
        let mut backoff = self.retry_pause();
        loop {
            let is_done =
                self.note(Job::Upkeep, self.round(history, &mut schedule).await).is_some();
            let now = Instant::now();
            let is_overdue = schedule.verification <= now && !is_done;
            let next =
                if is_overdue { now + round } else { schedule.verification.min(now + round) };
            if is_done {
                backoff = self.retry_pause();
                drop(timeout_at(next, self.base_needed.notified()).await);
            } else if self.health.borrow().is_failing(Job::Upload) {
                // Uploads are failing, so the bucket is down. Retry the maintenance round as soon
                // as a segment upload succeeds, because a base snapshot may be needed after the
                // outage.
                drop(timeout_at(next, self.tip.subscribe().changed()).await);
            } else {
                sleep(backoff.min(next - now)).await;
                backoff = (backoff * 2).min(round);
            }
        }
    }

    async fn round(&self, history: History, schedule: &mut Schedule) -> Result<(), Error> {
        let catalog = if schedule.has_listed {
            self.list_newest_chain(history).await?
        } else {
            self.list_history(history).await?
        };
        schedule.has_listed = true;
        // Continue even if this write fails. The archive may be full, and then only the deletion of
        // expired objects below makes room.
        let written = self.write_state(catalog).await;
        if written.is_err() {
            schedule.verification = schedule.verification.min(schedule.early_cleanup);
            schedule.expiry = schedule.expiry.min(schedule.early_cleanup);
        }
        if schedule.verification > Instant::now() {
            return written;
        }
        self.verify_and_expire(history, schedule).await.and(written)
    }

    /// Verifies the newest base snapshot and its segments, and then deletes expired objects if that
    /// is due. Deleting only after a successful verification ensures that a restorable state
    /// remains.
    async fn verify_and_expire(
        &self,
        history: History,
        schedule: &mut Schedule,
    ) -> Result<(), Error> {
        let expires = schedule.expiry <= Instant::now();
        let catalog = if expires {
            self.list_history(history).await?
        } else {
            self.list_newest_chain(history).await?
        };
        let reaches_tip = self.health.borrow().base.is_some();
        let verified = match catalog.bases.last() {
            Some(base) => Some(self.verify(&catalog, base).await),
            None => None,
        };
        // An unreachable bucket is not a failed verification, so write no new base snapshot for it.
        if let Some(Err(error @ Error::Unavailable(_))) = verified {
            return Err(error);
        }
        let at = Instant::now();
        let interval = self.settings.verify_interval;
        schedule.verification = at + interval.min(self.settings.round());
        schedule.early_cleanup = at + self.settings.round() * ROUNDS_PER_EARLY_CLEANUP;
        let Some(verified) = verified else { return Ok(()) };
        let Some(is_replayed) = self.note(Job::Verification, verified) else {
            self.metrics.verification_failures.inc();
            return self.write_base(history).await;
        };
        if reaches_tip {
            let time_ms = self.feed.now_ms();
            self.health.borrow_mut().verified = Some(Verified { at, time_ms, is_replayed });
            schedule.verification = at + interval;
        }
        if expires {
            self.expire(&catalog).await;
            schedule.expiry = at + self.settings.whole_listing_interval();
        }
        Ok(())
    }

    /// Replays `base` and the segments after it, or only reads them if a second store does not fit
    /// into memory. Returns whether they were replayed.
    async fn verify(&self, catalog: &Catalog, base: &Base) -> Result<bool, Error> {
        let limits = Limits { store_bytes: self.settings.replay_bytes, downloads: 1 };
        if self.machine.read_locked().store().size_bytes() <= limits.store_bytes {
            let end = catalog.reach(base).end;
            let target = Target::Entry { revision: end.revision, index: end.index };
            match restore(&self.archive, catalog, target, limits, &mut |_, _| {}).await {
                Ok(restored) => return restored.warnings.into_iter().next().map_or(Ok(true), Err),
                Err(failure) if matches!(failure.error, Error::TooLarge(_)) => {}
                Err(failure) => return Err(failure.error),
            }
        }
        for name in base.parts.iter().chain(catalog.chain(base)) {
            self.archive.read(catalog.history, *name).await?;
        }
        Ok(false)
    }

    async fn expire(&self, catalog: &Catalog) {
        let last = catalog.segments.last().map(|name| name.label.end);
        let tip = self.tip().filter(|tip| Some(tip.label.end) >= last);
        let step = self.settings.heartbeat().max(self.settings.interval);
        let expired = catalog.expired(catalog.horizon(Retention {
            period_ms: self.settings.retention.as_millis() as u64,
            step_max_ms: (step * HEARTBEATS_PER_STEP_MAX).as_millis() as u64,
            newest_age_ms: tip.map_or(0, |tip| tip.seen.elapsed().as_millis() as u64),
        }));
        let mut deletions = stream::iter(&expired)
            .map(
                |name| async move { self.archive.bucket.delete(&name.path(catalog.history)).await },
            )
            .buffered(CONCURRENT_DELETIONS);
        let mut deleted = 0;
        while let Some(outcome) = deletions.next().await {
            if let Err(error) = outcome {
                self.metrics.deletion_failures.inc();
                warn!(%error, "could not delete expired objects in the archive; uploads continue");
                break;
            }
            deleted += 1;
        }
        self.health.borrow_mut().ranges = catalog.without(&expired[..deleted]).ranges();
    }
}
