//! Decides when the client of a large response or a snapshot has stopped reading.
//!
//! hyper takes the next chunk only when buffers and windows have room, and those are freed in steps
//! of up to megabytes. So a response has stalled only if its connection delivers nothing either.

use std::time::Duration;

use tokio::time::Instant;

use crate::handlers::{STALL_MAX, STALL_TIMEOUT};
use crate::net::listener::{Direction, Progress, Traffic};

/// The least time between two looks at the connection.
const LOOK_INTERVAL: Duration = Duration::from_secs(2);

#[derive(Debug)]
pub(crate) struct Stall {
    traffic: Traffic,
    progress: Progress,
    looked: Option<Instant>,
    /// The last look that found progress.
    moved: Option<Instant>,
}

impl Stall {
    pub(crate) fn new(traffic: &Traffic) -> Self {
        let progress = traffic.progress(Direction::ToClient);
        Self { traffic: traffic.clone(), progress, looked: None, moved: None }
    }

    /// Whether a response must be cancelled whose next chunk has `waited` for the client. If so,
    /// that is counted and logged.
    pub(crate) fn is_over_limit(&mut self, waited: Duration) -> bool {
        let has_looked = self.looked.is_some_and(|looked| looked.elapsed() < LOOK_INTERVAL);
        if waited < LOOK_INTERVAL || has_looked {
            return false;
        }
        self.looked = Some(Instant::now());
        if self.progress.has_advanced() {
            self.moved = self.looked;
        }
        let quiet = self.moved.map_or(waited, |moved| moved.elapsed().min(waited));
        let is_over = quiet >= STALL_TIMEOUT || waited >= STALL_MAX;
        if is_over {
            self.traffic.report_stalled_call("the client does not read the response");
        }
        is_over
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::telemetry::metrics::PortMetrics;

    /// How long a chunk may wait on a connection that delivers `bytes_per_s`.
    async fn patience(bytes_per_s: usize) -> Duration {
        let counts = PortMetrics::default();
        let traffic = Traffic::for_tests(&counts);
        let (mut stall, start) = (Stall::new(&traffic), Instant::now());
        while !stall.is_over_limit(start.elapsed()) {
            tokio::time::advance(Duration::from_secs(1)).await;
            traffic.pretend(Direction::ToClient, bytes_per_s);
        }
        assert_eq!(counts.calls_timed_out.get(), 1);
        start.elapsed()
    }

    #[tokio::test(start_paused = true)]
    async fn response_waits_while_its_connection_delivers() {
        assert_eq!(patience(0).await, STALL_TIMEOUT);
        assert_eq!(patience(2).await, STALL_TIMEOUT, "replies to pings are no progress");
        assert_eq!(patience(100).await, STALL_MAX);
    }
}
