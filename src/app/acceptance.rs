//! Keeps the connections of clients in the kernel's queue while a member meets its cluster.
//!
//! If the peers know the member with other data, its first node ends within milliseconds, and a
//! second node is rebuilt. The first could forward no call, and would close its connections.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{sleep, timeout};

use crate::api::Tunnels;
use crate::node::Handle;

/// Probes wait too, and their usual time-out is one second.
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
