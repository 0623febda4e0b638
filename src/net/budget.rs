//! A memory budget that connections share fairly.
//!
//! The budget has two parts. Any connection may use `common_bytes`. When those are used up, each
//! connection may still use an equal share of `shared_bytes`, so a new connection always gets
//! memory.
//!
//! Memory that is already taken is not reclaimed when more connections arrive. So if `n`
//! connections fill their shares one after another, they hold about `(1 + ln n) * shared_bytes`.

use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::gauge::Gauge;

#[derive(Debug, Default)]
pub(crate) struct FairBudget {
    common_bytes: usize,
    shared_bytes: usize,
    used_bytes: Gauge,
    refused: Counter,
    /// The number of connections that currently hold memory from this budget.
    connections: AtomicUsize,
}

/// The memory that one connection currently holds from a budget.
#[derive(Debug, Default)]
pub(crate) struct Share {
    bytes: AtomicUsize,
}

impl Share {
    pub(crate) fn bytes(&self) -> u64 {
        self.bytes.load(Relaxed) as u64
    }
}

/// The budget is used up, and so is the connection's share.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Exhausted;

impl FairBudget {
    pub(crate) fn new(common_bytes: usize, shared_bytes: usize) -> Self {
        Self { common_bytes, shared_bytes, ..Self::default() }
    }

    pub(crate) fn counted_in(self, used_bytes: Gauge, refused: Counter) -> Self {
        Self { used_bytes, refused, ..self }
    }

    pub(crate) fn used_bytes(&self) -> usize {
        self.used_bytes.get().cast_unsigned() as usize
    }

    pub(crate) fn refused(&self) -> &Counter {
        &self.refused
    }

    pub(crate) fn has_room(&self, share: &Share, bytes: usize) -> bool {
        let equal_share = || self.shared_bytes / self.connections.load(Relaxed).max(1);
        self.used_bytes() + bytes <= self.common_bytes
            || share.bytes.load(Relaxed) + bytes <= equal_share()
    }

    /// Takes `bytes` for a connection if there is room. The check is not atomic, so concurrent
    /// callers may overshoot the budget by the amounts that they take.
    pub(crate) fn take(&self, share: &Share, bytes: usize) -> Result<(), Exhausted> {
        if !self.has_room(share, bytes) {
            self.refused.inc();
            return Err(Exhausted);
        }
        self.take_unchecked(share, bytes);
        Ok(())
    }

    pub(crate) fn take_unchecked(&self, share: &Share, bytes: usize) {
        if bytes > 0 && share.bytes.fetch_add(bytes, Relaxed) == 0 {
            self.connections.fetch_add(1, Relaxed);
        }
        self.used_bytes.inc_by(bytes.cast_signed() as i64);
    }

    pub(crate) fn release(&self, share: &Share, bytes: usize) {
        if bytes > 0 && share.bytes.fetch_sub(bytes, Relaxed) == bytes {
            self.connections.fetch_sub(1, Relaxed);
        }
        self.used_bytes.dec_by(bytes.cast_signed() as i64);
    }
}

/// A reservation, which is released when it is dropped.
#[derive(Debug)]
pub(crate) struct Held {
    budget: Arc<FairBudget>,
    share: Arc<Share>,
    bytes: usize,
}

impl Held {
    pub(crate) fn empty(budget: &Arc<FairBudget>, share: &Arc<Share>) -> Self {
        Self { budget: Arc::clone(budget), share: Arc::clone(share), bytes: 0 }
    }

    pub(crate) fn resize(&mut self, bytes: usize) -> Result<(), Exhausted> {
        if bytes > self.bytes {
            self.budget.take(&self.share, bytes - self.bytes)?;
        } else if bytes < self.bytes {
            self.budget.release(&self.share, self.bytes - bytes);
        }
        self.bytes = bytes;
        Ok(())
    }

    /// Moves all of the memory to a new reservation.
    pub(crate) fn split_off(&mut self) -> Self {
        let empty = Self::empty(&self.budget, &self.share);
        std::mem::replace(self, empty)
    }
}

impl Drop for Held {
    fn drop(&mut self) {
        if self.bytes > 0 {
            self.budget.release(&self.share, self.bytes);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const COMMON_BYTES: usize = 1 << 20;

    /// Reserves 1 KiB at a time for one connection, until the budget refuses.
    fn fill(budget: &Arc<FairBudget>) -> Vec<Held> {
        let share = Arc::default();
        let take = || {
            let mut held = Held::empty(budget, &share);
            held.resize(1 << 10).ok().map(|()| held)
        };
        std::iter::from_fn(take).collect()
    }

    #[test]
    fn lone_connection_may_reserve_all_of_the_common_memory_pool() {
        let budget = Arc::new(FairBudget::new(COMMON_BYTES, COMMON_BYTES / 2));
        let held = fill(&budget);
        assert_eq!((held.len(), budget.refused().get()), (1024, 1));
        drop(held);
        assert_eq!((budget.used_bytes(), budget.connections.load(Relaxed)), (0, 0));
    }

    #[test]
    fn new_connection_still_gets_memory_after_others_have_taken_all_they_can() {
        let budget = Arc::new(FairBudget::new(COMMON_BYTES, COMMON_BYTES / 2));
        let held: Vec<_> = (0..100).map(|_| fill(&budget)).collect();
        assert!(budget.used_bytes() < 4 * COMMON_BYTES, "{}", budget.used_bytes());
        assert_eq!(fill(&budget).len(), 5);
        drop(held);
        assert_eq!(budget.used_bytes(), 0);
    }

    #[test]
    fn memory_reservation_keeps_its_size_when_the_budget_refuses_an_increase() {
        let budget = Arc::new(FairBudget::new(10, 5));
        let mut held = Held::empty(&budget, &Arc::default());
        assert_eq!([8, 11].map(|bytes| held.resize(bytes)), [Ok(()), Err(Exhausted)]);
        assert_eq!(budget.used_bytes(), 8);
        assert_eq!((held.resize(3), budget.used_bytes()), (Ok(()), 3));
    }
}
