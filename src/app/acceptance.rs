//! Delays accepting client connections until a peer has accepted this member. Meanwhile the
//! connections wait in the kernel's accept queue.
//!
//! If the peers know this member by another data directory, its first node stops within
//! milliseconds, and the cluster rebuilds a second node. The first node could not forward any call,
//! and would close the connections that it had accepted.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{sleep, timeout};

use crate::api::Tunnels;
use crate::node::Handle;

/// The maximum delay. It is short because it also delays health probes, whose usual timeout is one
/// second.
const WAIT_MAX: Duration = Duration::from_millis(500);

const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Waits until a peer has accepted this member, unless the member serves data or has no peer.
pub(super) async fn wait(handle: Handle, tunnels: Arc<dyn Tunnels>) {
    let accepted = async {
        while handle.status().lacks_data && handle.members().len() > 1 && tunnels.peers().is_empty()
        {
            sleep(POLL_INTERVAL).await;
        }
    };
    drop(timeout(WAIT_MAX, accepted).await);
}
