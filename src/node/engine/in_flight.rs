//! The batches in flight to the disk: the actions that wait for them, and the detection of a
//! stalled disk.
//!
//! How long a batch may take depends on the bytes that are written before it: a large write takes
//! long on a healthy disk too, and the next leader would have the same load. Ticks in which this
//! member did not run do not count, since it could not have noticed the write's completion.
//!
//! A disk that is always slow does not count as stalled: the limit rises with the time that recent
//! batches took. Otherwise members with equally slow disks would pass leadership around for ever.

use std::collections::VecDeque;

use crate::node::workers::persister::GROUP_BYTES_MAX;
use crate::raft::{Message, PersistSeq, SnapshotMeta};
use crate::testpoints::mutate;

/// Large writes get more time before the disk counts as stalled: one more base timeout for every
/// `STEP_BYTES` in flight. By default, this requires the disk to write 3.5 MB/s.
const STEP_BYTES: u64 = 2 << 20;

/// A log write may take this many times as long as recent writes before the disk counts as stalled.
/// The margin covers a wait for the previous sync, plus a slower sync of its own.
const RECENT_FACTOR: u64 = 3;

/// The timeout for detecting a disk stall grows if recent writes were slow, but at most by this
/// factor. By default the maximum is 7 s, which is the request timeout.
const SLOW_FACTOR_MAX: u64 = 12;

/// The actions that wait until a batch is durable.
#[derive(Debug, Default)]
pub(crate) struct AfterSync {
    /// The received snapshot that has replaced the log, and that the state machine must now load.
    pub(crate) restore: Option<SnapshotMeta>,
    /// The messages to send.
    pub(crate) messages: Vec<Message>,
}

/// The batches in flight to the disk, in order.
#[derive(Debug, Default)]
pub(crate) struct InFlightBatches {
    batches: VecDeque<Batch>,
    /// The total size of `batches`.
    bytes: u64,
    /// The current time, in ticks.
    now: u64,
    /// A decaying maximum of the ticks that recent batches took. It halves with each batch.
    recent_ticks: u64,
}

#[derive(Debug)]
struct Batch {
    seq: PersistSeq,
    after: AfterSync,
    bytes: u64,
    /// Bytes in flight when this batch was added, including its own.
    bytes_before: u64,
    since: u64,
}

impl InFlightBatches {
    /// Adds a batch that was just handed to the log writer.
    pub(crate) fn push(&mut self, seq: PersistSeq, bytes: u64, after: AfterSync) {
        self.bytes += bytes;
        let (bytes_before, since) = (self.bytes, self.now);
        self.batches.push_back(Batch { seq, after, bytes, bytes_before, since });
    }

    /// Removes the oldest batch if its sequence number is at most `seq`, the last durable one.
    /// Returns the actions that waited for that batch.
    pub(crate) fn take_durable(&mut self, seq: PersistSeq) -> Option<AfterSync> {
        if self.batches.front()?.seq > seq {
            return None;
        }
        let batch = self.batches.pop_front()?;
        self.bytes -= batch.bytes;
        self.recent_ticks = (self.now - batch.since).max(self.recent_ticks / 2);
        Some(batch.after)
    }

    /// Whether no batch is in flight.
    pub(crate) fn is_empty(&self) -> bool {
        self.batches.is_empty()
    }

    /// For how many ticks the oldest batch has been in flight.
    pub(crate) fn longest_wait_ticks(&self) -> u64 {
        self.batches.front().map_or(0, |batch| self.now - batch.since)
    }

    /// A tick has passed.
    pub(crate) fn tick(&mut self) {
        self.now += 1;
    }

    /// Whether the oldest batch has exceeded its stall limit. `small_ticks` is the limit for a
    /// small batch.
    pub(crate) fn is_stalled(&self, small_ticks: u32) -> bool {
        self.batches.front().is_some_and(|batch| {
            // Add the bytes of the next batches, because they may share this batch's sync.
            let behind = (self.bytes - batch.bytes).min(GROUP_BYTES_MAX as u64);
            let bytes = batch.bytes_before + behind;
            let small_ticks = u64::from(small_ticks);
            let slow_ticks = RECENT_FACTOR * self.recent_ticks;
            mutate!(SlowTakenForHung => let slow_ticks = 0);
            let slow_ticks = slow_ticks.min(SLOW_FACTOR_MAX * small_ticks);
            self.now - batch.since > slow_ticks.max(small_ticks * (1 + bytes / STEP_BYTES))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn push(batches: &mut InFlightBatches, seq: u64, bytes: u64) {
        batches.push(PersistSeq(seq), bytes, AfterSync::default());
    }

    fn become_durable(batches: &mut InFlightBatches, seq: u64) {
        while batches.take_durable(PersistSeq(seq)).is_some() {}
    }

    fn stalls_after(batches: &mut InFlightBatches, ticks: u32) -> bool {
        (0..ticks).for_each(|_| batches.tick());
        batches.is_stalled(100)
    }

    #[test]
    fn disk_counts_as_stalled_until_an_overdue_write_is_durable() {
        let mut batches = InFlightBatches::default();
        assert!(!stalls_after(&mut batches, 1000), "an idle disk is not stalled");
        push(&mut batches, 1, 300);
        assert!(!stalls_after(&mut batches, 60));
        push(&mut batches, 2, 300);
        assert!(stalls_after(&mut batches, 41));
        become_durable(&mut batches, 1);
        assert!(!stalls_after(&mut batches, 262), "batch 1 took 101 ticks, so the limit is 303");
        assert!(stalls_after(&mut batches, 1));
        become_durable(&mut batches, 2);
        assert!(!batches.is_stalled(100) && batches.is_empty());
    }

    #[test]
    fn disk_stall_timeout_grows_up_to_a_maximum_after_slow_writes() {
        let mut batches = InFlightBatches::default();
        push(&mut batches, 1, 300);
        assert!(stalls_after(&mut batches, 5000));
        become_durable(&mut batches, 1);
        push(&mut batches, 2, 300);
        assert!(!stalls_after(&mut batches, 1200) && stalls_after(&mut batches, 1));
        for seq in 3..12 {
            push(&mut batches, seq, 300);
            become_durable(&mut batches, seq);
        }
        push(&mut batches, 12, 300);
        assert!(stalls_after(&mut batches, 101));
    }

    #[test]
    fn disk_stall_timeout_is_longer_for_larger_writes() {
        let mut batches = InFlightBatches::default();
        for seq in 1..=8 {
            push(&mut batches, seq, 1 << 20);
        }
        assert!(
            !stalls_after(&mut batches, 300),
            "the limit of batch 1 includes the 4 MiB that share its sync"
        );
        assert!(stalls_after(&mut batches, 1), "301 ticks exceed the limit");
        become_durable(&mut batches, 5);
        assert!(!batches.is_stalled(100), "the limit of batch 6 includes the five before it");
        assert!(stalls_after(&mut batches, 700));
    }
}
