//! Detects another cluster that writes to the same archive, such as a copy for staging.
//!
//! A restore cannot know which of two such clusters the operator means. Object timestamps show the
//! overlap only if the clocks are right, and only until those objects expire. So a leader also
//! writes an overlap marker into its own history. Retention never deletes these markers.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use crate::archive::bucket::Bucket;
use crate::archive::error::Error;
use crate::archive::format::name::{History, LOG, Name};

use super::observe::Job;
use super::{HEARTBEAT, Member, Uploader};

/// The initial time between two listings of another cluster's archived history, in upload
/// intervals. It doubles while that history gets no new segment.
const INTERVALS_PER_PROBE_MIN: u32 = 3;
const INTERVALS_PER_PROBE_MAX: u32 = 2880;
/// The number of upload intervals between two searches for other clusters' new histories in the
/// archive. It applies while this cluster has writes.
const INTERVALS_PER_SEARCH: u32 = 24;
/// How often the leader rewrites the marker which records that another cluster writes to this
/// archive. A bucket lifecycle rule may delete old markers.
const NOTE_INTERVAL: Duration = Duration::from_hours(24);

/// The polling state for another history in the same archive.
struct OtherWriter {
    newest: Option<Name>,
    pause: Duration,
    due: Instant,
    /// When a listing last showed a new segment.
    written: Option<Instant>,
    noted: Option<Instant>,
}

#[derive(Default)]
struct OtherWriters {
    known: BTreeMap<History, OtherWriter>,
    /// When the histories were last listed, and this cluster's last log index at that time.
    searched: Option<(Instant, u64)>,
}

impl<B: Bucket, M: Member> Uploader<B, M> {
    pub(super) async fn watch_other_writers(&self, own_history: History) -> ! {
        let mut other_writers = OtherWriters::default();
        let silence = 5 * HEARTBEAT.max(self.settings.interval);
        loop {
            // Do not report a failed listing here: the other jobs already report a bucket that is
            // down.
            let is_listed = self.probe(own_history, &mut other_writers).await.is_ok();
            let is_written =
                |other: &OtherWriter| other.written.is_some_and(|at| at.elapsed() < silence);
            let written = other_writers.known.iter().find(|(_, other)| is_written(other));
            let shared = written.map(|(history, _)| Error::Shared(history.to_string()));
            self.note(Job::OtherWriters, shared.map_or(Ok(()), Err));
            let intervals = if is_listed { INTERVALS_PER_PROBE_MIN } else { INTERVALS_PER_SEARCH };
            sleep(self.settings.interval * intervals).await;
        }
    }

    async fn probe(
        &self,
        own_history: History,
        other_writers: &mut OtherWriters,
    ) -> Result<(), Error> {
        let interval = self.settings.interval;
        let index = self.feed.head().0.index;
        let is_search_due = other_writers.searched.is_none_or(|(at, then)| {
            at.elapsed() >= self.settings.round()
                || (index > then && at.elapsed() >= interval * INTERVALS_PER_SEARCH)
        });
        if is_search_due {
            let histories = self.archive.histories().await?;
            other_writers.known.retain(|history, _| histories.contains(history));
            for history in histories.into_iter().filter(|history| *history != own_history) {
                if let Entry::Vacant(entry) = other_writers.known.entry(history) {
                    let newest = self.archive.newest(history).await?;
                    let pause = interval * INTERVALS_PER_PROBE_MIN;
                    let due = Instant::now() + pause;
                    entry.insert(OtherWriter { newest, pause, due, written: None, noted: None });
                }
            }
            other_writers.searched = Some((Instant::now(), index));
        }
        for (&history, other) in &mut other_writers.known {
            if other.due > Instant::now() {
                continue;
            }
            let from = other.newest.map(|name| name.label);
            let newest = self.archive.list_from(history, LOG, from).await?.pop();
            if newest > other.newest {
                other.written = Some(Instant::now());
                if other.noted.is_none_or(|at| at.elapsed() >= NOTE_INTERVAL) {
                    self.archive.note_overlap(own_history, history, self.feed.now_ms()).await?;
                    other.noted = Some(Instant::now());
                }
                other.newest = newest;
                other.pause = HEARTBEAT / 2;
            }
            other.pause = (other.pause * 2).min(interval * INTERVALS_PER_PROBE_MAX);
            other.due = Instant::now() + other.pause;
        }
        Ok(())
    }
}
