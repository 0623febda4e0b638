//! Decides when the client of a large response or a snapshot has stopped reading.
//!
//! A waiting chunk alone does not prove a stall: hyper takes the next chunk only when its buffers
//! and windows have room, and those drain in steps of up to megabytes. So the progress of the whole
//! connection is checked too.

use std::time::Duration;

use tokio::time::Instant;

use crate::handlers::{STALL_MAX, STALL_TIMEOUT};
use crate::net::listener::{Direction, Progress, Traffic};

/// The minimum time between two checks of the connection's progress.
pub(super) const CHECK_INTERVAL: Duration = Duration::from_secs(2);

#[derive(Debug)]
pub(crate) struct Stall {
    traffic: Traffic,
    progress: Progress,
    checked_at: Option<Instant>,
    /// When a check last found that the connection had made progress.
    progressed_at: Option<Instant>,
}

impl Stall {
    pub(crate) fn new(traffic: &Traffic) -> Self {
        let progress = traffic.progress(Direction::ToClient);
        Self { traffic: traffic.clone(), progress, checked_at: None, progressed_at: None }
    }

    /// Whether to cancel a response, given how long its next chunk has `waited` for the client.
    /// Also counts and logs the stall if it returns true.
    pub(crate) fn is_over_limit(&mut self, waited: Duration) -> bool {
        let checked_recently =
            self.checked_at.is_some_and(|checked_at| checked_at.elapsed() < CHECK_INTERVAL);
        if waited < CHECK_INTERVAL || checked_recently {
            return false;
        }
        self.checked_at = Some(Instant::now());
        if self.progress.has_advanced() {
            self.progressed_at = self.checked_at;
        }
        let quiet =
            self.progressed_at.map_or(waited, |progressed_at| progressed_at.elapsed().min(waited));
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
    use crate::net::listener::{Connections, ForwardedClient};
    use crate::telemetry::metrics::PortMetrics;

    /// How long a stalled response survives while its connection delivers `bytes_per_s`.
    async fn time_until_cancel(bytes_per_s: usize) -> Duration {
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
    async fn voter_leaves_the_short_timeout_of_a_forwarded_response_to_the_forwarding_member() {
        let port = Connections::new("clients", 1, PortMetrics::default());
        let connection = port.forwarded.of(&ForwardedClient::default());
        let mut stall = Stall::new(&connection.client.traffic);
        assert!(!stall.is_over_limit(STALL_TIMEOUT));
        tokio::time::advance(STALL_MAX).await;
        assert!(stall.is_over_limit(STALL_MAX));
    }

    #[tokio::test(start_paused = true)]
    async fn stalled_response_gets_a_longer_timeout_while_its_connection_makes_progress() {
        assert_eq!(time_until_cancel(0).await, STALL_TIMEOUT);
        assert_eq!(time_until_cancel(2).await, STALL_TIMEOUT, "replies to pings are no progress");
        assert_eq!(time_until_cancel(100).await, STALL_MAX);
    }
}
