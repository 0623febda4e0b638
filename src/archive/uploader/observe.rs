//! Tracks the archive's health, for the log, the metrics and the console.

use std::collections::BTreeMap;

use tokio::time::{Instant, sleep};
use tracing::{info, warn};

use crate::archive::bucket::Bucket;
use crate::archive::catalog::{Catalog, Range};
use crate::archive::error::Error;
use crate::archive::format::name::{History, LOG, Label, Name};
use crate::telemetry::metrics::ArchiveReport;

use super::{CONFIRM_INTERVAL, Member, Settings, Tip, Uploader};

/// The time between two listings by a follower, in upload intervals. The first listings come
/// sooner.
const INTERVALS_PER_LISTING: u32 = 12;

/// The jobs whose failures are tracked separately, ordered from most to least severe.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Job {
    /// The upload of segments or, on a follower, the listing of the archive.
    Upload,
    Verification,
    /// A follower's check that it has the leader's encryption key.
    Keys,
    Upkeep,
    /// The search for other clusters that write to the same archive.
    OtherWriters,
}

/// A successful verification.
#[derive(Clone, Copy, Debug)]
pub(super) struct Verified {
    pub(super) at: Instant,
    pub(super) time_ms: u64,
    /// Whether the verification replayed the archived objects. False if only their checksums were
    /// compared.
    pub(super) is_replayed: bool,
}

#[derive(Debug, Default)]
pub(super) struct Health {
    /// The first part of the newest base snapshot. It is set only if the segments after that
    /// snapshot have no gap.
    pub(super) base: Option<Label>,
    pub(super) verified: Option<Verified>,
    pub(super) ranges: Vec<Range>,
    errors: BTreeMap<Job, Error>,
    /// The archive has every write before this time.
    covered_ms: Option<u64>,
    started_ms: u64,
}

impl Health {
    pub(super) fn new(started_ms: u64) -> Self {
        Self { started_ms, ..Self::default() }
    }

    pub(super) fn is_failing(&self, job: Job) -> bool {
        self.errors.contains_key(&job)
    }

    /// Called when the member gains or loses leadership. Clears the errors of the jobs that run
    /// only in the previous role, because those jobs will not be retried.
    pub(super) fn change_role(&mut self) {
        self.errors.retain(|job, _| *job == Job::Upload);
    }
}

impl<B: Bucket, M: Member> Uploader<B, M> {
    /// Records the outcome of `job`, and logs failures and the recovery. A repeated failure is
    /// logged only once, unless it is a failed verification.
    pub(super) fn note<T>(&self, job: Job, outcome: Result<T, Error>) -> Option<T> {
        let errors = &mut self.health.borrow_mut().errors;
        let error = match outcome {
            Ok(value) => {
                if errors.remove(&job).is_some() && errors.is_empty() {
                    info!("the archive works again");
                }
                return Some(value);
            }
            Err(error) => error,
        };
        self.metrics.failures.inc();
        let is_unavailable = errors.values().any(|known| matches!(known, Error::Unavailable(_)));
        match &error {
            _ if job == Job::Verification => {
                warn!(%error, "the archive failed its verification; writing a new base snapshot");
            }
            Error::Unavailable(_) if is_unavailable => {}
            Error::Unavailable(_) => {
                warn!(%error, "the archive is unavailable; retrying. Clients are not affected");
            }
            _ if errors.get(&job) == Some(&error) => {}
            _ => warn!(%error, "the archive needs attention. Clients are not affected"),
        }
        if matches!(error, Error::OtherKey(_) | Error::Shared(_)) {
            // Count these errors as failed verifications: they cause no archive lag, so no other
            // alert would fire.
            self.metrics.verification_failures.inc();
        }
        errors.insert(job, error);
        None
    }

    /// Lists a whole history, and records its restorable ranges.
    pub(super) async fn list_history(&self, history: History) -> Result<Catalog, Error> {
        let (catalog, base) = self.listed(history, None).await?;
        let mut health = self.health.borrow_mut();
        let had_base = std::mem::replace(&mut health.base, base).is_some();
        health.ranges = catalog.ranges();
        if base.is_none() {
            health.covered_ms = health.ranges.last().map(|range| range.to.time_ms);
            if had_base && self.shipping_term().is_some() {
                warn!(%history, "objects are missing from the archive; writing a base snapshot");
                self.metrics.verification_failures.inc();
                self.base_needed.notify_one();
            }
        }
        Ok(catalog)
    }

    /// Lists the objects needed to restore the latest state of `history`: the newest known base
    /// snapshot and all later objects. Falls back to listing the whole history if no base snapshot
    /// is known, or if those objects have a gap.
    pub(super) async fn list_newest_chain(&self, history: History) -> Result<Catalog, Error> {
        let from = self.health.borrow().base;
        if from.is_some()
            && let (catalog, Some(newest)) = self.listed(history, from).await?
            // Read `health.base` again: it is cleared if the archive got a new gap during the
            // listing.
            && let Some(base) = &mut self.health.borrow_mut().base
        {
            *base = newest;
            return Ok(catalog);
        }
        self.list_history(history).await
    }

    /// Lists the objects of `history`, starting at `from`. Returns the catalog, and the new value
    /// for [`Health::base`].
    async fn listed(
        &self,
        history: History,
        from: Option<Label>,
    ) -> Result<(Catalog, Option<Label>), Error> {
        // Read the last upload's position before listing, so that a concurrent upload does not look
        // like a lost object.
        let uploaded = self.tip().map(|tip| tip.label.end);
        let catalog = self.archive.catalog(history, from).await?;
        let is_whole = catalog.restores_its_end() && catalog.end().map(|last| last.end) >= uploaded;
        let base = catalog.bases.last().filter(|_| is_whole).map(|base| base.parts[0].label);
        Ok((catalog, base))
    }

    /// A follower's loop: lists the archive periodically to track what is restorable.
    pub(super) async fn observe(&self) -> ! {
        let Settings { interval, .. } = self.settings;
        let whole_interval = self.settings.whole_listing_interval().max(self.settings.round());
        let mut whole_due = Instant::now();
        let mut pause = interval;
        loop {
            let is_due = Instant::now() >= whole_due;
            let is_failing = self.health.borrow().is_failing(Job::Upload);
            if is_due || is_failing || self.follow_tip().await != Ok(true) {
                let found = self.note(Job::Upload, self.find_tip(is_due).await);
                if is_due && found.is_some() {
                    whole_due = Instant::now() + whole_interval;
                }
            }
            sleep(pause).await;
            pause = (pause * 2).min(interval * INTERVALS_PER_LISTING);
        }
    }

    /// Lists the leader's new segments, and records the last of them as the end of the archive.
    /// Returns false if they do not continue the known restorable range.
    async fn follow_tip(&self) -> Result<bool, Error> {
        let Some(tip) = self.tip().filter(|_| self.health.borrow().base.is_some()) else {
            return Ok(false);
        };
        let head = self.feed.head().0;
        let mut end = tip.label.end;
        if end.index >= head.index {
            return Ok(end == head);
        }
        let names = self.archive.list(tip.history, LOG, end.index + 1).await?;
        for name in &names {
            if name.label.previous_index() > end.index {
                return Ok(false);
            }
            end = name.label.end;
        }
        let Some(last) = names.last() else {
            // No new segment has appeared. After three upload intervals of lag, search the whole
            // archive again: the leader may have begun another history.
            return Ok(self.report().lag_ms < 3 * self.settings.interval.as_millis() as u64);
        };
        self.see_upload(tip.history, *last);
        Ok(true)
    }

    /// Finds the archived history that the leader writes to. Lists all objects of that history if
    /// `is_due`, or if its last segment has changed.
    async fn find_tip(&self, is_due: bool) -> Result<(), Error> {
        for history in self.archive.histories().await?.into_iter().rev() {
            let Some(last) = self.own_tail(history).await?.pop() else { continue };
            let is_known = |tip: Tip| tip.history == history && tip.label.end == last.label.end;
            if !self.tip().is_some_and(is_known) {
                self.health.borrow_mut().base = None;
            }
            self.see_upload(history, last);
            if is_due || self.health.borrow().base.is_none() {
                self.list_history(history).await?;
            }
            return Ok(());
        }
        let mut health = self.health.borrow_mut();
        health.base = None;
        health.ranges = Vec::new();
        Ok(())
    }

    /// Records the leader's newest segment, and reports an error if this member lacks that
    /// segment's encryption key. Without the key, a failover to this member would change the
    /// archive's key, or stop the uploads.
    fn see_upload(&self, history: History, Name { label, key_id, .. }: Name) {
        self.set_tip(history, label);
        let has_key = self.archive.has_key(key_id);
        self.note(Job::Keys, if has_key { Ok(()) } else { Err(Error::OtherKey(key_id)) });
    }

    pub(super) async fn report_regularly(&self) -> ! {
        loop {
            self.metrics.publish(self.report());
            sleep(CONFIRM_INTERVAL).await;
        }
    }

    fn report(&self) -> ArchiveReport {
        let mut health = self.health.borrow_mut();
        let (head, confirmed_ms) = self.feed.head();
        // Until a base snapshot exists, count even the uploaded segments as archive lag, because
        // they cannot be restored.
        let tip = self.tip().filter(|_| health.base.is_some()).map(|tip| tip.label);
        let is_complete = tip.is_some_and(|tip| tip.end == head);
        let now_ms = self.feed.now_ms();
        let bounds = [tip.map(|tip| tip.time_ms), is_complete.then_some(confirmed_ms)];
        let covered_ms = bounds.into_iter().fold(health.covered_ms, Option::max);
        health.covered_ms = covered_ms.map(|covered_ms| covered_ms.min(now_ms));
        let behind_since_ms = covered_ms.unwrap_or(0).max(health.started_ms);
        let from_ms = health.ranges.last().map(|range| range.from.time_ms);
        let to_ms = from_ms.and(from_ms.max(health.covered_ms));
        // On a follower, limit the reported range to the retention period, because a follower sees
        // the leader's deletions late.
        let retained_ms = now_ms.saturating_sub(self.settings.retention.as_millis() as u64);
        let retained_ms = self.shipping_term().is_none().then_some(retained_ms);
        ArchiveReport {
            restorable_from_ms: from_ms.max(retained_ms).min(to_ms),
            restorable_to_ms: to_ms,
            lag_ms: if is_complete { 0 } else { now_ms.saturating_sub(behind_since_ms) },
            interval_ms: self.settings.interval.as_millis() as u64,
            gaps: health.ranges.len().saturating_sub(1) as u64,
            error: health.errors.values().next().map(ToString::to_string),
            verified_ms: health.verified.map(|verified| verified.time_ms),
            is_replayed: health.verified.is_some_and(|verified| verified.is_replayed),
            verify_interval_ms: self.settings.verify_interval.as_millis() as u64,
        }
    }
}
