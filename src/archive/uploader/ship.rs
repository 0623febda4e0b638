//! Uploads the buffered log entries to the archive as segments (log shipping).

use tokio::time::{Instant, sleep, timeout_at};
use tracing::warn;

use crate::archive::bucket::Bucket;
use crate::archive::error::Error;
use crate::archive::format::name::{History, Kind, Label};
use crate::archive::format::segment::{ArchivedEntry, EXACT_MS, Link, Segment};
use crate::testpoints::mutate;

use super::observe::Job;
use super::{Member, State, Tip, Uploader};

/// The outcome of uploading all applied entries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Shipped {
    All,
    /// A copy of the cluster has continued the history, so this cluster must stop writing to it.
    TakenOver,
}

impl<B: Bucket, M: Member> Uploader<B, M> {
    pub(super) async fn ship_until_taken_over(&self) {
        loop {
            let next = Instant::now() + self.settings.interval;
            match self.note(Job::Upload, self.ship_applied().await) {
                Some(Shipped::TakenOver) => return,
                Some(Shipped::All) => drop(timeout_at(next, self.feed.upload_due.notified()).await),
                None => sleep(self.retry_pause()).await,
            }
        }
    }

    /// Uploads all entries that are applied by now, if this member leads or has just led.
    pub async fn flush(&self) -> Result<(), Error> {
        self.ship_applied().await.map(drop)
    }

    /// Uploads the entries that were applied before this call. It does not wait for later entries,
    /// so it finishes under any write rate.
    pub(super) async fn ship_applied(&self) -> Result<Shipped, Error> {
        let (head, confirmed_ms) = self.feed.head();
        let heartbeat_ms = self.settings.heartbeat().as_millis() as u64;
        let is_fresh = self.feed.now_ms().abs_diff(confirmed_ms) <= EXACT_MS;
        while let Some((Tip { history, label: tip, .. }, term)) =
            self.tip().zip(self.shipping_term())
        {
            // Use the absolute time difference, because a wrong clock may have given the last
            // segment a future timestamp.
            let is_heartbeat_due = confirmed_ms.abs_diff(tip.time_ms) >= heartbeat_ms
                && (confirmed_ms > tip.time_ms || is_fresh);
            if tip.end.index > head.index || (tip.end == head && !is_heartbeat_due) {
                break;
            }
            if self.is_taken_over(history, tip, tip.end != head).await? {
                warn!(
                    %history,
                    "a copy of this cluster writes to the same archive, so this cluster begins a \
                     new history. Give the copy another RAFT_ARCHIVE_URL"
                );
                self.metrics.verification_failures.inc();
                return Ok(Shipped::TakenOver);
            }
            let Some(mut segment) = self.feed.read(tip.end.index) else {
                self.skip_to_head(history).await?;
                warn!(
                    after_revision = tip.end.revision,
                    "the archive has a gap: the entries after this revision were dropped from the \
                     upload buffer before they could be uploaded. A new base snapshot will be \
                     written"
                );
                self.base_needed.notify_one();
                break;
            };
            for record in &mut segment.records {
                narrow_time(record, term, tip.time_ms);
            }
            let last_ms = segment.records.last().map_or(0, ArchivedEntry::earliest_ms);
            let is_last = segment.end().index >= head.index;
            // A segment's timestamp guarantees that the archive has every earlier write. So only
            // the segment with the newest entry may use `confirmed_ms`, the time of the last
            // linearizable read.
            let time_ms = if is_last { last_ms.max(confirmed_ms) } else { last_ms };
            self.upload(history, segment, time_ms).await?;
            if is_last {
                break;
            }
        }
        Ok(Shipped::All)
    }

    /// Makes `history` skip ahead to this member's newest entry, by uploading an empty segment at
    /// that position. Later entries cannot be restored until a base snapshot is written.
    pub(super) async fn skip_to_head(&self, history: History) -> Result<(), Error> {
        // Get a fresh timestamp for the segment with a linearizable read, because a stale timestamp
        // would look like a clock that was set back.
        self.confirm().await?;
        let (head, confirmed_ms) = self.feed.head();
        let segment = Segment { previous: Link::of_snapshot(head), records: Vec::new() };
        self.upload(history, segment, confirmed_ms).await?;
        self.health.borrow_mut().base = None;
        Ok(())
    }

    /// Uploads a segment, and records it as the end of the archive only after the bucket has
    /// acknowledged it. So after a failure, the next segment begins at the same entry and leaves no
    /// gap.
    async fn upload(&self, history: History, segment: Segment, time_ms: u64) -> Result<(), Error> {
        let writer = self.settings.writer;
        let count = segment.records.len() as u32;
        let label = Label { end: segment.end(), time_ms, writer, count, kind: Kind::Segment };
        let content = segment.encode();
        drop(segment);
        let written = self.archive.write(history, label, content).await;
        mutate!(FailedSegmentSkipped => let written = Ok(()));
        written?;
        if let State::Shipping { inspection, .. } = &mut *self.state.borrow_mut() {
            inspection.note_upload(label);
        }
        self.set_tip(history, label);
        Ok(())
    }
}

/// Reduces the uncertainty of the commit time in `record`. The entry is known to have been
/// committed after `archived_ms`.
///
/// An entry of `leader_term` gets an exact time: this member led in that term, so it applied the
/// entry right after the commit.
fn narrow_time(record: &mut ArchivedEntry, leader_term: u64, archived_ms: u64) {
    let uncertainty_ms = record.uncertainty_ms.min(record.applied_ms.abs_diff(archived_ms));
    let is_exact = record.term == leader_term || uncertainty_ms <= EXACT_MS;
    mutate!(LateTimeTrusted => let is_exact = true);
    record.uncertainty_ms = if is_exact { 0 } else { uncertainty_ms };
}
