//! Real `raft-node` processes on loopback, the network between them, clients, and the check of
//! their history.
//!
//! Nothing here sleeps to let something happen: a test waits for a condition, with a limit that is
//! generous enough for a busy machine, and its error names the condition. A check that depends on
//! timing is repeated if the host stalled ([`despite_stalls`]). When a test fails, the logs of all
//! members are printed.

#![allow(dead_code, unused_imports, reason = "each test binary uses its part of the harness")]
#![allow(
    clippy::print_stdout,
    clippy::print_stderr,
    reason = "for whoever reads the test's output"
)]

pub mod bulk;
#[path = "../../src/net/tls/testing.rs"]
pub mod certificates;
#[path = "../checkers/mod.rs"]
pub mod checkers;
pub mod client;
pub mod cluster;
pub mod etcd;
pub mod history;
pub mod http;
pub mod latency;
#[path = "../../src/bin/raft-drill/launch.rs"]
pub mod launch;
pub mod link;
pub mod load;
pub mod member;
pub mod mount;
pub mod silent;
mod stalls;
pub mod tls;
pub mod trials;
pub mod usage;

use std::fs::File;
use std::net::TcpListener;
use std::sync::LazyLock;
use std::sync::atomic::{AtomicU16, Ordering};
use std::time::{Duration, Instant};

pub use client::Client;
pub use cluster::{Cluster, Options};
pub use load::Load;
pub use member::Member;
pub use stalls::despite_stalls;

/// The timeout for conditions that should hold almost at once.
pub const PATIENCE: Duration = Duration::from_secs(30);

/// The polling interval for conditions.
const LOOK_EVERY: Duration = Duration::from_millis(5);

/// Polls `look` until it succeeds, and returns its value. The error of `look` describes what it saw
/// instead, for the failure message.
pub async fn eventually<T>(what: &str, look: impl AsyncFnMut() -> Result<T, String>) -> T {
    within(PATIENCE, what, look).await
}

/// [`eventually`], with another limit.
pub async fn within<T>(
    limit: Duration,
    what: &str,
    look: impl AsyncFnMut() -> Result<T, String>,
) -> T {
    in_time(limit, what, look).await.unwrap_or_else(|late| panic!("{late}"))
}

/// [`within`], for an attempt of [`despite_stalls`]: an error says what took longer.
pub async fn in_time<T>(
    limit: Duration,
    what: &str,
    mut look: impl AsyncFnMut() -> Result<T, String>,
) -> Result<T, String> {
    let start = Instant::now();
    loop {
        let seen = match look().await {
            Ok(found) => return Ok(found),
            Err(seen) => seen,
        };
        if start.elapsed() >= limit {
            return Err(format!("waited {limit:?} for {what}; last seen: {seen}"));
        }
        tokio::time::sleep(LOOK_EVERY).await;
    }
}

/// A loopback port that is free now. It is below the ephemeral range, so that no outgoing
/// connection takes it while a member is down.
pub fn free_port() -> u16 {
    static BLOCK: LazyLock<(u16, File)> = LazyLock::new(claim_block);
    static NEXT: AtomicU16 = AtomicU16::new(0);
    for _ in 0..BLOCK_PORTS {
        let port = BLOCK.0 + NEXT.fetch_add(1, Ordering::Relaxed) % BLOCK_PORTS;
        if TcpListener::bind(("127.0.0.1", port)).is_ok() {
            return port;
        }
    }
    panic!("no free port on loopback");
}

/// The number of ports reserved for one test process.
const BLOCK_PORTS: u16 = 1000;
const FIRST_PORT: u16 = 10_000;
const BLOCKS: u16 = 22;

/// Reserves a block of ports for this test process. Returns its first port and its lock file.
fn claim_block() -> (u16, File) {
    for block in 0..BLOCKS {
        let path = std::env::temp_dir().join(format!("raft-node-tests-ports-{block}.lock"));
        let lock = File::options().create(true).append(true).open(path);
        if let Ok(lock) = lock.and_then(|lock| Ok(lock.try_lock().map(|()| lock)?)) {
            return (FIRST_PORT + block * BLOCK_PORTS, lock);
        }
    }
    panic!("{BLOCKS} processes run these tests at once");
}
