//! Stops a member whose data differs from the majority's, because its responses cannot be trusted.

use std::time::Duration;

use tokio::runtime::Runtime;
use tokio::sync::watch;

use crate::config::Config;
use crate::handlers::{Divergence, Server};
use crate::node::survey::Participation;
use crate::node::{Event, Handle};
use crate::output::exit;
use crate::raft::EntryId;
use crate::start::{Identity, StartError};
use crate::storage::{Fence, FenceReason, RealDisk};

use super::host::Host;
use super::remedies::Remedies;
use super::tasks::fencing::{self, StopReason};

/// The last message of a member that exits for [`Divergence::AlarmOnly`].
const ALARM_MESSAGE: &str = "this member's data differs from the majority's (alarm CORRUPT), so it \
    serves nothing. Keep its data directory for analysis, remove the member, and let a new one \
    with an empty directory join under a new id (RAFT_JOIN, RAFT_REPLACES)";

/// Starts the task that compares this member's data with the other members' data.
pub(super) fn start(
    runtime: &Runtime,
    config: &Config,
    identity: &Identity,
    server: Server,
    disk: RealDisk,
    host: Host,
    stop_reason: watch::Sender<Option<StopReason>>,
) {
    let interval_ms = config.corrupt_check_interval_ms;
    let interval = (interval_ms > 0).then(|| Duration::from_millis(interval_ms));
    let remedies = Remedies::new(config, identity);
    runtime.spawn(async move {
        let message = match server.wait_for_divergence(interval).await {
            Divergence::HashDiffers => {
                stop_serving(server.handle()).await;
                let contacts = other_voters(server.handle());
                let fence = Fence { reason: FenceReason::Diverged, contacts, reporter: None };
                if let Err(unwritten) = fencing::write(&fence, &disk).await {
                    stop_reason.send_replace(Some(StopReason::FenceUnwritten(unwritten)));
                    return;
                }
                remedies.on_start(&StartError::Fenced(fence))
            }
            Divergence::AlarmOnly => ALARM_MESSAGE.to_owned(),
        };
        host.fail(exit::DISK, message);
    });
}

/// Takes the engine out of Raft, so that the member serves no reads while it writes the fence.
async fn stop_serving(handle: &Handle) {
    let stop = Event::Participate {
        extent: Participation::Stopped,
        floor: EntryId::default(),
        newcomers: Vec::new(),
    };
    // The send fails only if the driver has ended.
    let _ = handle.requests().send(stop).await;
}

/// The peer addresses at which a replacement for this member can join.
fn other_voters(handle: &Handle) -> Vec<String> {
    let local_id = handle.status().node_id;
    let members = handle.members();
    let voters = members.iter().filter(|member| !member.learner && member.id != local_id);
    voters.map(|member| member.peer_addr.clone()).collect()
}
