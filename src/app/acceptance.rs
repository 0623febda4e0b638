//! Delays accepting client connections until a peer has accepted this member. Meanwhile the
//! connections wait in the kernel's accept queue.
//!
//! The delay matters if the peers know this member by another data directory. The member then stops
//! its node within milliseconds, and starts a new node for the rebuild. The stopped node would have
//! closed any connections that it had accepted.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{sleep, timeout};

use crate::api::Tunnels;
use crate::node::Handle;

/// The longest time that client connections are held back at startup. It is short because health
/// probes are held back too, and their usual timeout is one second.
const WAIT_MAX: Duration = Duration::from_millis(500);

const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Waits until a peer has accepted this member, for at most `WAIT_MAX`. Returns at once if the
/// member serves data or has no peer.
pub(super) async fn wait(handle: Handle, tunnels: Arc<dyn Tunnels>) {
    let accepted = async {
        while handle.status().lacks_data && handle.members().len() > 1 && tunnels.peers().is_empty()
        {
            sleep(POLL_INTERVAL).await;
        }
    };
    drop(timeout(WAIT_MAX, accepted).await);
}
