//! Creates a command's Tokio runtime and its connections to the members.

use super::grpc::{Endpoint, Link};
use std::sync::Arc;
use std::time::Duration;

/// How long the first connection may take.
pub const CONNECT_DEADLINE: Duration = Duration::from_secs(10);

/// Creates a single-threaded runtime, which leaves more CPU time to the measured servers.
pub fn runtime() -> tokio::runtime::Runtime {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    runtime.expect("a runtime needs nothing but memory and a few descriptors")
}

/// Opens `count` links, round-robin over `endpoints`, and waits until all are connected.
pub async fn connect(endpoints: &[Endpoint], count: usize) -> Result<Vec<Arc<Link>>, String> {
    let links: Vec<Arc<Link>> = (0..count)
        .map(|index| Arc::new(Link::open(endpoints[index % endpoints.len()].clone())))
        .collect();
    for link in &links {
        let outcome = link.connected(CONNECT_DEADLINE).await;
        outcome.map_err(|_| format!("{} does not answer", link.endpoint()))?;
    }
    Ok(links)
}
