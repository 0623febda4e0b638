//! What a member knows of the archive's health, for the log, the metrics and the console.

use std::collections::BTreeMap;
use std::convert::Infallible;

use tokio::time::{Instant, sleep};
use tracing::{info, warn};

use crate::archive::bucket::Bucket;
use crate::archive::catalog::{Catalog, Range};
use crate::archive::error::Error;
use crate::archive::format::name::{History, LOG};
use crate::telemetry::metrics::ArchiveReport;

use super::{CONFIRM_INTERVAL, INTERVALS_PER_ROUND, Member, Tip, Uploader};

/// A follower spends at most about a hundredth of its time on listings.
const PAUSE_PER_LISTING: u32 = 100;
/// Maximum upload intervals between two listings of a follower.
const INTERVALS_PER_LISTING_MAX: u32 = 12;

/// Work that fails on its own, the gravest first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Job {
    /// At a follower: the listing.
    Upload,
    Verification,
    Upkeep,
}

#[derive(Debug, Default)]
pub(super) struct Health {
    /// Whether the newest range extends to the tip.
    pub(super) has_base: bool,
    /// The time of the last verification, and whether it was a replay.
    pub(super) verified: Option<(u64, bool)>,
    ranges: Vec<Range>,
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

    /// Forgets the errors of the jobs that only a leader repeats.
    pub(super) fn step_down(&mut self) {
        self.errors.retain(|job, _| *job == Job::Upload);
    }
}

impl<B: Bucket, M: Member> Uploader<B, M> {
    /// Records the outcome of `job`. Logs only the first failure and the recovery.
    pub(super) fn note<T>(&self, job: Job, outcome: Result<T, Error>) -> Option<T> {
        let errors = &mut self.health.borrow_mut().errors;
        match &outcome {
            Ok(_) if errors.remove(&job).is_some() && errors.is_empty() => {
                info!("the archive works again");
            }
            Ok(_) => {}
            Err(error) => {
                self.metrics.failures.inc();
                if job == Job::Verification {
                    warn!(%error, "the archive failed its verification. A new base follows");
                } else if errors.is_empty() {
                    warn!(%error, "the archive is unavailable; retrying. Clients are not affected");
                }
                errors.insert(job, error.clone());
            }
        }
        outcome.ok()
    }

    /// Lists a whole history, and notes what it restores.
    pub(super) async fn look(&self, history: History) -> Result<Catalog, Error> {
        let uploaded = self.tip().map(|tip| tip.label.end);
        let catalog = self.archive.catalog(history).await?;
        let mut health = self.health.borrow_mut();
        health.has_base =
            catalog.restores_its_end() && catalog.end().map(|last| last.end) >= uploaded;
        health.ranges = catalog.ranges();
        if !health.has_base {
            health.covered_ms = health.ranges.last().map(|range| range.to.time_ms);
        }
        Ok(catalog)
    }

    /// A follower's work.
    pub(super) async fn observe(&self) -> Infallible {
        let interval = self.settings.interval;
        let mut next_round = Instant::now();
        loop {
            let began = Instant::now();
            let is_round = began >= next_round || self.health.borrow().is_failing(Job::Upload);
            if is_round || self.follow_tip().await != Ok(true) {
                self.note(Job::Upload, self.find_tip().await);
                next_round = began + interval * INTERVALS_PER_ROUND;
            }
            let pause = began.elapsed() * PAUSE_PER_LISTING;
            sleep(pause.clamp(interval, interval * INTERVALS_PER_LISTING_MAX)).await;
        }
    }

    /// Moves the tip over the leader's new segments. False if they do not continue the known range.
    async fn follow_tip(&self) -> Result<bool, Error> {
        let Some(mut tip) = self.tip().filter(|_| self.health.borrow().has_base) else {
            return Ok(false);
        };
        let head = self.feed.head().0;
        if tip.label.end.index >= head.index {
            return Ok(tip.label.end == head);
        }
        let names = self.archive.list(tip.history, LOG, tip.label.end.index + 1).await?;
        for name in &names {
            if name.label.previous_index() > tip.label.end.index {
                return Ok(false);
            }
            tip.label = name.label;
        }
        self.tip.send_replace(Some(tip));
        // The leader may have begun another history.
        let overdue_ms = 3 * self.settings.interval.as_millis() as u64;
        Ok(!names.is_empty() || self.report().lag_ms < overdue_ms)
    }

    async fn find_tip(&self) -> Result<(), Error> {
        for history in self.archive.histories().await?.into_iter().rev() {
            if let Some(last) = self.own_tail(history).await?.last() {
                self.health.borrow_mut().has_base = false;
                self.tip.send_replace(Some(Tip { history, label: last.label }));
                return self.look(history).await.map(drop);
            }
        }
        let mut health = self.health.borrow_mut();
        (health.has_base, health.ranges) = (false, Vec::new());
        Ok(())
    }

    pub(super) async fn report_regularly(&self) -> Infallible {
        loop {
            self.metrics.publish(self.report());
            sleep(CONFIRM_INTERVAL).await;
        }
    }

    fn report(&self) -> ArchiveReport {
        let mut health = self.health.borrow_mut();
        let (head, confirmed_ms) = self.feed.head();
        let tip = self.tip().filter(|_| health.has_base).map(|tip| tip.label);
        let is_complete = tip.is_some_and(|tip| tip.end == head);
        let now_ms = self.feed.now_ms();
        let bounds = [tip.map(|tip| tip.time_ms), is_complete.then_some(confirmed_ms)];
        let covered_ms = bounds.into_iter().fold(health.covered_ms, Option::max);
        health.covered_ms = covered_ms.map(|covered_ms| covered_ms.min(now_ms));
        let behind_since_ms = covered_ms.unwrap_or(0).max(health.started_ms);
        let from_ms = health.ranges.last().map(|range| range.from.time_ms);
        ArchiveReport {
            restorable_from_ms: from_ms,
            restorable_to_ms: from_ms.and(from_ms.max(health.covered_ms)),
            lag_ms: if is_complete { 0 } else { now_ms.saturating_sub(behind_since_ms) },
            interval_ms: self.settings.interval.as_millis() as u64,
            gaps: health.ranges.len().saturating_sub(1) as u64,
            error: health.errors.values().next().map(ToString::to_string),
            verified_ms: health.verified.map(|(time_ms, _)| time_ms),
            is_replayed: health.verified.is_some_and(|(_, is_replayed)| is_replayed),
            verify_interval_ms: self.settings.verify_interval.as_millis() as u64,
        }
    }
}
