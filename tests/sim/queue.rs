//! The event queue of a run, ordered by time. Simultaneous events keep their insertion order.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

/// A priority queue of future events. The heap holds small keys; the events stay in their slots.
pub struct Queue<T> {
    heap: BinaryHeap<Reverse<(u64, u64, u32)>>,
    slots: Vec<Option<T>>,
    free: Vec<u32>,
    planned: u64,
}

impl<T> Queue<T> {
    /// An empty queue.
    pub fn new() -> Self {
        Self { heap: BinaryHeap::new(), slots: Vec::new(), free: Vec::new(), planned: 0 }
    }

    /// Schedules `event` for `at_us`.
    pub fn push(&mut self, at_us: u64, event: T) {
        let slot = if let Some(slot) = self.free.pop() {
            self.slots[slot as usize] = Some(event);
            slot
        } else {
            self.slots.push(Some(event));
            (self.slots.len() - 1) as u32
        };
        self.planned += 1;
        self.heap.push(Reverse((at_us, self.planned, slot)));
    }

    /// The time of the next event.
    pub fn next_us(&self) -> Option<u64> {
        self.heap.peek().map(|Reverse((at_us, _, _))| *at_us)
    }

    /// Removes the next event.
    pub fn pop(&mut self) -> Option<(u64, T)> {
        let Reverse((at_us, _, slot)) = self.heap.pop()?;
        let event = self.slots[slot as usize].take().expect("a scheduled event is in its slot");
        self.free.push(slot);
        Some((at_us, event))
    }
}
