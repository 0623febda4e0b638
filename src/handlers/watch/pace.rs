//! Throttles the history reads of watches while clients write.
//!
//! Reading history blocks writes to the store. Also, a client on the same machine that receives a
//! long history can use more CPU time than the members. So while clients write, a watch reads in
//! smaller steps, and its stream pauses regularly.
//!
//! To be sure of catching up, a watch must still read at least twice as fast as clients write, with
//! full steps and no pauses if necessary. Without writes, it reads as fast as its client.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use super::SharedEvent;

/// Throttling of a watch ends once it has read this many steps of history with no client write.
const IDLE_STEPS: u8 = 16;

/// How many times throttling may halve the amount of history that a watch reads in one step.
const HALVINGS_MAX: u8 = 2;

/// A throttled watch stream pauses after sending `PAUSE_EVENTS` events from history. Every
/// `PAUSE_EVENT_BYTES` of an event's size count as one extra event.
const PAUSE_EVENTS: usize = 64;
const PAUSE_EVENT_BYTES: usize = 512;

/// The throttling state of one watch.
#[derive(Debug, Default)]
pub(super) struct Pace {
    /// The store's revision at the watch's last history read. 0 before the first read.
    revision: i64,
    /// Throttling ends after at most this many more history reads. A client write restarts the
    /// countdown.
    busy_steps: u8,
    /// The throttling level. Each level halves the size of the watch's next history read.
    halvings: u8,
}

impl Pace {
    /// How much history the watch may read in its next step. `full` is the unthrottled amount.
    pub(super) fn step(&self, full: usize) -> usize {
        (full >> self.halvings).max(1)
    }

    /// Whether this watch is throttled, so that its stream pauses between history reads.
    pub(super) fn has_pauses(&self) -> bool {
        self.halvings > 0
    }

    /// Adjusts the throttling after the watch has read `read` revisions of history. `revision` is
    /// the store's current revision.
    pub(super) fn note(&mut self, read: i64, revision: i64) {
        let before = std::mem::replace(&mut self.revision, revision);
        let written = if before == 0 { 0 } else { revision - before };
        self.busy_steps = if written > 0 { IDLE_STEPS } else { self.busy_steps.saturating_sub(1) };
        // Choose the step size so that the next step reads at least twice as many revisions as
        // clients write.
        self.halvings = if self.busy_steps == 0 {
            0
        } else if read >= 4 * written {
            (self.halvings + 1).min(HALVINGS_MAX)
        } else if read >= 2 * written {
            self.halvings
        } else {
            self.halvings.saturating_sub(1)
        };
    }
}

/// Schedules the pauses in which a watch stream reads no history. New events are still delivered
/// during a pause.
#[derive(Debug, Default)]
pub(super) struct HistoryPauses {
    /// The events sent from history since the last pause, weighted by size.
    received: usize,
    until: Option<Instant>,
}

impl HistoryPauses {
    /// Counts events sent from history, and starts a pause once there are enough.
    pub(super) fn note(&mut self, events: &[Arc<SharedEvent>], pause: Duration) {
        let size = |event: &Arc<SharedEvent>| 1 + event.size_bytes() / PAUSE_EVENT_BYTES;
        self.received += events.iter().map(size).sum::<usize>();
        if self.received >= PAUSE_EVENTS && !pause.is_zero() {
            self.received = 0;
            self.until = Some(Instant::now() + pause);
        }
    }

    /// When the current pause in reading history ends. None if the stream is not paused.
    pub(super) fn until(&mut self) -> Option<Instant> {
        self.until.take_if(|until| *until <= Instant::now());
        self.until
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lagging_watch_reads_history_in_smaller_steps_while_clients_write() {
        let mut pace = Pace::default();
        let mut steps = Vec::new();
        // The first step cannot detect writes, because it has no earlier revision to compare with.
        for revision in [1000, 1000, 1001, 1009, 1010].into_iter().chain([1010; 16]) {
            pace.note(100, revision);
            steps.push((pace.step(1024), pace.has_pauses()));
        }
        let full = (1024, false);
        assert_eq!(steps[..5], [full, full, (512, true), (256, true), (256, true)]);
        assert_eq!((steps[19], steps[20]), ((256, true), full));
    }

    #[test]
    fn throttled_watch_reads_history_at_least_twice_as_fast_as_clients_write() {
        const FULL: usize = 1024;
        for written in 1..=512 {
            let (mut pace, mut revision) = (Pace::default(), 1_000_000);
            for _ in 0..100 {
                let read = i64::try_from(pace.step(FULL)).expect("the step fits in i64");
                assert!(read >= 2 * written, "read {read} revisions while {written} were written");
                revision += written;
                pace.note(read, revision);
            }
        }
    }

    #[test]
    fn throttled_watch_catches_up_despite_continuous_writes() {
        let mut pace = Pace::default();
        let (mut next, mut revision) = (1, 1_000_000);
        for _ in 0..10_000 {
            let step = i64::try_from(pace.step(1024)).expect("the step fits in i64");
            let read = step.min(revision + 1 - next);
            next += read;
            pace.note(read, revision);
            if next > revision {
                return;
            }
            revision += 400;
        }
        panic!("the watch never caught up: it is at {next}, and the store at {revision}");
    }
}
