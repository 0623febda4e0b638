//! The batches in flight to the disk: the actions that wait for them, and the detection of a hung
//! disk.
//!
//! How long a batch may take depends on the bytes that are written before it: a large write takes
//! long on a healthy disk too, and the next leader would have the same load. Ticks in which this
//! member did not run do not count, since it could not receive the report.
//!
//! A disk that is always slow does not hang: the limit rises with the time that recent batches
//! took. Otherwise members with equally slow disks would pass leadership around without end.

use std::collections::VecDeque;

use crate::node::workers::persister::GROUP_BYTES_MAX;
use crate::raft::{Message, PersistSeq, SnapshotMeta};
use crate::testpoints::mutate;

/// Each multiple of this size adds a small batch's stall limit: by default 3.5 MB/s.
const STEP_BYTES: u64 = 2 << 20;

/// A batch may wait for the sync before it, and then for its own, which may be slower.
const RECENT_FACTOR: u64 = 3;

/// Recent batches raise the limit at most by this factor: by default to 7 s, a request's timeout.
const SLOW_FACTOR_MAX: u64 = 12;

/// The actions that wait until a batch is durable.
#[derive(Debug, Default)]
pub struct AfterSync {
    /// The state machine restores this snapshot, at which the log restarts.
    pub restore: Option<SnapshotMeta>,
    /// The messages to send.
    pub messages: Vec<Message>,
}

/// The batches in flight to the disk, in order.
#[derive(Debug, Default)]
pub struct InFlightBatches {
    batches: VecDeque<Batch>,
    /// Their bytes.
    bytes: u64,
    /// Counts ticks.
    now: u64,
    /// The ticks that the latest batch took, or half of the previous value if that is more.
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
    pub fn push(&mut self, seq: PersistSeq, bytes: u64, after: AfterSync) {
        self.bytes += bytes;
        let (bytes_before, since) = (self.bytes, self.now);
        self.batches.push_back(Batch { seq, after, bytes, bytes_before, since });
    }

    /// Removes the oldest batch if it is durable, given that every batch up to `seq` is. Returns
    /// its actions.
    pub fn take_durable(&mut self, seq: PersistSeq) -> Option<AfterSync> {
        if self.batches.front()?.seq > seq {
            return None;
        }
        let batch = self.batches.pop_front()?;
        self.bytes -= batch.bytes;
        self.recent_ticks = (self.now - batch.since).max(self.recent_ticks / 2);
        Some(batch.after)
    }

    /// Whether no batch is in flight.
    pub fn is_empty(&self) -> bool {
        self.batches.is_empty()
    }

    /// A tick has passed.
    pub fn tick(&mut self) {
        self.now += 1;
    }

    /// Whether a batch has waited for too long, if a small one may wait for `small_ticks`.
    pub fn is_stalled(&self, small_ticks: u32) -> bool {
        self.batches.front().is_some_and(|batch| {
            // It becomes durable together with the batches that directly follow it.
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
    fn unsynced_small_batch_is_a_stall_until_progress() {
        let mut batches = InFlightBatches::default();
        assert!(!stalls_after(&mut batches, 1000), "nothing is asked of the disk");
        push(&mut batches, 1, 300);
        assert!(!stalls_after(&mut batches, 60));
        push(&mut batches, 2, 300);
        assert!(stalls_after(&mut batches, 41));
        become_durable(&mut batches, 1);
        assert!(!stalls_after(&mut batches, 262), "the first took 101, the second has waited 303");
        assert!(stalls_after(&mut batches, 1));
        become_durable(&mut batches, 2);
        assert!(!batches.is_stalled(100) && batches.is_empty());
    }

    #[test]
    fn stall_limit_is_bounded_and_follows_disk_speed() {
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
    fn stall_limit_grows_with_write_size() {
        let mut batches = InFlightBatches::default();
        for seq in 1..=8 {
            push(&mut batches, seq, 1 << 20);
        }
        assert!(
            !stalls_after(&mut batches, 300),
            "the first is written with four megabytes after it"
        );
        assert!(stalls_after(&mut batches, 1), "which is too long");
        become_durable(&mut batches, 5);
        assert!(!batches.is_stalled(100), "the sixth had to wait for five");
        assert!(stalls_after(&mut batches, 700));
    }
}
