//! Real `raft-node` processes on loopback, the network between them, clients, and the check of
//! their history.
//!
//! Nothing here sleeps to let something happen: a test waits for a condition, with a limit that is
//! generous enough for a busy machine, and its error names the condition. A check that depends on
//! timing belongs to a serial suite, and is repeated if the host stalled ([`despite_stalls`]). When
//! a test fails, the logs of all members are printed.

#![allow(missing_docs, reason = "only the suites use this crate, and many names need no comment")]
#![allow(
    clippy::print_stdout,
    clippy::print_stderr,
    reason = "for whoever reads the test's output"
)]

pub mod bulk;
#[path = "../../src/net/tls/testing.rs"]
pub mod certificates;
pub mod checkers;
pub mod client;
pub mod cluster;
pub mod compose;
#[path = "../../src/bin/raft-drill/shared/docker.rs"]
pub mod docker;
pub mod etcd;
pub mod generated;
pub mod history;
pub mod http;
pub mod lab;
pub mod latency;
#[path = "../../src/bin/raft-drill/shared/launch.rs"]
pub mod launch;
pub mod link;
pub mod load;
pub mod member;
pub mod mount;
mod ports;
pub mod programs;
pub mod silent;
pub mod stalls;
pub mod steps;
pub mod sweep;
pub mod tls;
pub mod trials;
pub mod usage;

use std::time::{Duration, Instant};

pub use client::Client;
pub use cluster::{Cluster, Options};
pub use load::Load;
pub use member::Member;
pub use ports::free_port;
pub use stalls::despite_stalls;

/// The timeout for conditions that should hold almost at once.
pub const TIMEOUT: Duration = Duration::from_secs(30);

/// The shortest and the longest pause between two polls of a condition.
const POLL_INTERVAL: Duration = Duration::from_millis(5);
const POLL_INTERVAL_MAX: Duration = Duration::from_millis(200);

/// The pause before the next poll, after a wait of `waited`. The pause grows with the wait, because
/// a poll costs the test and a member CPU time. A measured wait is at most a tenth too long.
fn poll_interval(waited: Duration) -> Duration {
    (waited / 10).clamp(POLL_INTERVAL, POLL_INTERVAL_MAX)
}

/// Polls `check` until it succeeds, and returns its value. The error of `check` describes what it
/// saw instead, for the failure message.
pub async fn eventually<T>(what: &str, check: impl AsyncFnMut() -> Result<T, String>) -> T {
    within(TIMEOUT, what, check).await
}

/// Like [`eventually`], but with the timeout `limit`.
pub async fn within<T>(
    limit: Duration,
    what: &str,
    check: impl AsyncFnMut() -> Result<T, String>,
) -> T {
    in_time(limit, what, check).await.unwrap_or_else(|late| panic!("{late}"))
}

/// Like [`within`], but returns an error on timeout, so that [`despite_stalls`] can retry.
pub async fn in_time<T>(
    limit: Duration,
    what: &str,
    mut check: impl AsyncFnMut() -> Result<T, String>,
) -> Result<T, String> {
    let start = Instant::now();
    loop {
        let seen = match check().await {
            Ok(found) => return Ok(found),
            Err(seen) => seen,
        };
        if start.elapsed() >= limit {
            return Err(format!("waited {limit:?} for {what}; last seen: {seen}"));
        }
        tokio::time::sleep(poll_interval(start.elapsed())).await;
    }
}
