//! Recovery after the loss of a majority (etcd: `--force-new-cluster`). One member continues alone
//! with its data, and accepts the others again with empty directories.
//!
//! Unlike in etcd, it continues as a *new cluster* with a new id. The members that it leaves behind
//! may still run, or return, and form a quorum of the old cluster. With the same id, both sides
//! would accept each other's messages although their logs contradict each other.

use std::time::Duration;

use tracing::warn;

use crate::node::replay::Replayed;
use crate::raft::{DirectoryId, NodeId};
use crate::storage::{self, Ancestry, Disk, NewCluster, PeerDirectories};

use super::directory::Log;
use super::error::list;

/// Turns member `own` into a new single-member cluster, or completes an interrupted attempt. `now`
/// is the time since 1970. The caller must replay the directory again afterwards.
pub(super) fn continue_alone<D: Disk>(
    disk: &D,
    replayed: &mut Replayed<D>,
    log: &Log,
    own: NodeId,
    random: u64,
    now: Duration,
) -> Result<(), storage::Error> {
    let new = match &log.forced {
        Some(new) if log.is_half_forced() => new.clone(),
        earlier => {
            let new = NewCluster::after(
                earlier.as_ref(),
                log.cluster_id,
                random.max(1),
                replayed.next_alone(),
            );
            storage::record_new_cluster(disk, &new)?;
            new
        }
    };
    Ancestry::of_forced(disk, &new, own, now.as_millis() as u64)?.write(disk, new.cluster_id)?;
    for spent in [storage::FORCE_NONCE, storage::FORCE_REFUSALS] {
        spent.write(disk, 0)?;
    }
    let commit = replayed.wal.hard_state().commit;
    let directory = PeerDirectories::open(disk, DirectoryId::new(0, random))?.own();
    replayed.continue_alone(own, directory, now)?;
    let left: Vec<NodeId> = log.members.members().into_iter().filter(|id| *id != own).collect();
    warn!(
        cluster = format!("{:016x}", new.cluster_id),
        left_members = list(&left),
        last_entry = %log.last,
        not_known_committed = log.last.index.0.saturating_sub(commit.0),
        "this member continues alone, as a new cluster. Writes that only the others had are lost, \
         so the revision jumps ahead, and clients must read their data again. Start the other \
         members, and follow the advice in the last line of their logs"
    );
    Ok(())
}

/// Invalidates the current confirmation code by counting a refusal.
///
/// Example: member 1 refuses the code because members 2 and 3 answer, and the variable stays set.
/// If the code stayed valid, member 1 would leave the cluster when it next boots before the others.
pub(super) fn invalidate_confirmation<D: Disk>(disk: &D) -> Result<(), storage::Error> {
    storage::FORCE_REFUSALS.write(disk, storage::FORCE_REFUSALS.read(disk)? + 1)
}
