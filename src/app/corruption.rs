//! Stops a member whose data differs from the majority's, because its responses cannot be trusted.

use std::io;
use std::time::Duration;

use tokio::runtime::Runtime;
use tokio::time::timeout;
use tracing::error;

use crate::config::NodeConfig;
use crate::handlers::{Divergence, Server};
use crate::node::Handle;
use crate::os::threads::off_loop;
use crate::output::exit;
use crate::start::{Identity, StartError};
use crate::storage::{Fence, FenceReason, RealDisk};

use super::host::Host;
use super::remedies::Remedies;

/// How long writing the fence may delay the exit. A hung disk must not keep the member serving.
const FENCE_TIMEOUT: Duration = Duration::from_secs(5);

/// The last message of a member that exits for [`Divergence::AlarmOnly`].
const ALARM_MESSAGE: &str = "this member's data differs from the majority's (alarm CORRUPT), so it \
    serves nothing. Keep its data directory for analysis, remove the member, and let a new one \
    with an empty directory join under a new id (RAFT_JOIN, RAFT_REPLACES)";

/// Starts the task that compares this member's data with the other members' data.
pub(super) fn start(
    runtime: &Runtime,
    config: &NodeConfig,
    identity: &Identity,
    server: Server,
    disk: RealDisk,
    host: Host,
) {
    let interval_ms = config.corrupt_check_interval_ms;
    let interval = (interval_ms > 0).then(|| Duration::from_millis(interval_ms));
    let remedies = Remedies::new(config, identity);
    runtime.spawn(async move {
        let message = match server.wait_for_divergence(interval).await {
            Divergence::HashDiffers => {
                let contacts = other_voters(server.handle());
                let fence = Fence { reason: FenceReason::Diverged, contacts, reporter: None };
                write_fence(fence.clone(), disk).await;
                remedies.on_start(&StartError::Fenced(fence))
            }
            Divergence::AlarmOnly => ALARM_MESSAGE.to_owned(),
        };
        host.fail(exit::DISK, message);
    });
}

/// The peer addresses at which a replacement for this member can join.
fn other_voters(handle: &Handle) -> Vec<String> {
    let local_id = handle.status().node_id;
    let members = handle.members();
    let voters = members.iter().filter(|member| !member.learner && member.id != local_id);
    voters.map(|member| member.peer_addr.clone()).collect()
}

async fn write_fence(fence: Fence, disk: RealDisk) {
    let write = off_loop(move || fence.write(&disk).map_err(io::Error::other));
    let written = timeout(FENCE_TIMEOUT, write).await.unwrap_or_else(|elapsed| Err(elapsed.into()));
    if let Err(error) = written {
        error!(
            %error,
            "could not write the fence file. Do not start this member again with this data \
             directory, because it could serve wrong data"
        );
    }
}
