//! A fair queue for expensive work that any client may request: round robin over the clients'
//! addresses.
//!
//! A host that sends many requests mostly delays itself. When the queue is full, the job that would
//! run last is rejected.

use std::net::IpAddr;

/// A round-robin queue of clients' work.
pub(super) struct Turns<W> {
    /// The round number of the job that was dequeued last.
    now: u64,
    /// The queued jobs, in order of arrival.
    waiting: Vec<Waiting<W>>,
}

struct Waiting<W> {
    client: Option<IpAddr>,
    turn: u64,
    work: W,
}

impl<W> Turns<W> {
    /// An empty queue.
    pub(super) const fn new() -> Self {
        Self { now: 0, waiting: Vec::new() }
    }

    /// Adds work of `client`, behind all of its earlier work.
    pub(super) fn add(&mut self, client: Option<IpAddr>, work: W) {
        let same_client = self.waiting.iter().filter(|waiting| waiting.client == client);
        let last = same_client.map(|waiting| waiting.turn).max().unwrap_or(self.now);
        self.waiting.push(Waiting { client, turn: last + 1, work });
    }

    /// Evicts the job that would run last. This may be the job that was just added.
    pub(super) fn evict_last(&mut self) {
        let places = 0..self.waiting.len();
        if let Some(last) = places.max_by_key(|place| self.waiting[*place].turn) {
            self.waiting.remove(last);
        }
    }

    /// Dequeues the next job.
    pub(super) fn take(&mut self) -> Option<W> {
        let next = (0..self.waiting.len()).min_by_key(|place| self.waiting[*place].turn)?;
        let Waiting { turn, work, .. } = self.waiting.remove(next);
        self.now = turn;
        Some(work)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn turns(work: &[(u8, &'static str)]) -> Turns<&'static str> {
        let mut turns = Turns::new();
        for (client, work) in work {
            turns.add(Some(address(*client)), *work);
        }
        turns
    }

    fn address(client: u8) -> IpAddr {
        [10, 0, 0, client].into()
    }

    fn rest(mut turns: Turns<&'static str>) -> Vec<&'static str> {
        std::iter::from_fn(|| turns.take()).collect()
    }

    #[test]
    fn client_with_many_queued_jobs_does_not_starve_other_clients() {
        let mut turns = turns(&[(1, "a1"), (1, "a2"), (1, "a3"), (2, "b1")]);
        assert_eq!(turns.take(), Some("a1"));
        turns.add(Some(address(3)), "c1");
        assert_eq!(rest(turns), ["b1", "a2", "c1", "a3"]);
    }

    #[test]
    fn full_password_hashing_queue_drops_the_newest_job_of_the_busiest_client() {
        let mut turns = turns(&[(1, "a1"), (1, "a2"), (1, "a3"), (2, "b1")]);
        turns.evict_last();
        turns.add(Some(address(3)), "c1");
        turns.evict_last();
        turns.add(Some(address(4)), "d1");
        turns.evict_last();
        assert_eq!(rest(turns), ["a1", "b1", "c1"], "a tie evicts the newest job");
    }
}
