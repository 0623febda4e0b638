//! Tells the operator why a data directory is fenced, and how to go on.

use crate::config::NodeConfig;
use crate::raft::NodeId;
use crate::storage::{Fence, FenceReason, Newer};

/// The reason in one line. Unless the cluster rebuilds the member, it ends with the remedy.
pub(crate) fn explain(config: &NodeConfig, id: NodeId, fence: &Fence) -> String {
    let directory = config.data_dir.display();
    let file = config.data_dir.join(Fence::FILE);
    let file = file.display();
    let (witness, newer) = (witness(fence), newer(fence));
    match fence.reason {
        FenceReason::Emptied => format!(
            "{directory} is empty, and {witness} shows that this node has to get its data from \
             the cluster. If that member belongs to another cluster, correct RAFT_PEERS and empty \
             {directory}"
        ),
        FenceReason::RolledBack => format!(
            "{directory} lacks entries that this member acknowledged to {witness}: its volume was \
             rolled back"
        ),
        FenceReason::Superseded if side(fence) == Some(Newer::There) => format!(
            "{witness} shows that the cluster has rebuilt node {id} since it used {directory}, so \
             this directory is out of date and there are two histories of the member. {newer}. \
             Nothing was deleted. Start the member with its present directory, or move the \
             contents of {directory} away and start it again. See \"Two histories\" in \
             docs/recovery.md"
        ),
        FenceReason::Superseded => format!(
            "{witness} shows that the cluster knows node {id} with another data directory than \
             {directory}: this one began empty or from a backup, or is out of date, so there are \
             two histories. {newer}, and each side may have writes that the other lacks. Nothing \
             was deleted. To keep the other history, move the contents of {directory} away and \
             start the member again. To keep this one, stop the members of the other for good, and \
             delete {file}. See \"Two histories\" in docs/recovery.md"
        ),
        FenceReason::Contradicted => format!(
            "the leader's log contradicts entries that are committed in {directory}: the volume of \
             another member was rolled back. The leader is {witness}. {newer}, but this directory \
             may be the only copy of acknowledged writes. Move its contents away and start the \
             member again, which rebuilds it. See \"A rolled-back volume\" in docs/recovery.md for \
             how to read those writes"
        ),
        FenceReason::Cloned => format!(
            "{directory} is a clone: {witness} shows that another process of node {id} runs with \
             the same data directory at the member's address, or that the cluster has removed the \
             original. {newer}. For a new member, move the contents of {directory} away, and give \
             the node an id of its own. To use this copy, stop the original for good or cut the \
             copy off from the cluster, and delete {file}. See \"A cloned directory\" in \
             docs/recovery.md"
        ),
        FenceReason::ClusterLeft => format!(
            "{witness} has declared the majority of this cluster lost, and continues alone as a \
             new cluster (RAFT_FORCE_NEW_CLUSTER). {newer}. Writes that only {directory} holds are \
             not part of the new cluster. To join it, move the contents of {directory} away and \
             start node {id} as it was; if the new cluster has removed node {id}, start it with a \
             new RAFT_NODE_ID and with RAFT_JOIN instead of RAFT_PEERS. To keep the old cluster, \
             stop the new one for good, and delete {file}. See \"Loss of a majority\" in \
             docs/recovery.md"
        ),
        FenceReason::Replaced => format!(
            "{witness} is in a cluster that was restored from a backup, and has replaced the one \
             of {directory}. {newer}, and this directory may be the only copy of the writes after \
             the backup. To join the restored cluster, move the contents of {directory} away and \
             start the member again. To undo the restore, stop that cluster for good, and delete \
             {file}. See \"An old machine after a restore\" in docs/recovery.md"
        ),
        FenceReason::Unknown => format!(
            "{file} keeps this member from serving {directory}, and is damaged or of a later \
             release. Move the directory's contents away and start the member again, which \
             rebuilds it"
        ),
    }
}

fn witness(fence: &Fence) -> String {
    let named = fence.witness.as_ref().map(|one| format!("member {} at {}", one.id, one.address));
    named.unwrap_or_else(|| "a peer".to_owned())
}

/// Release 0.2.0 recorded `Here` for a superseded directory without evidence.
fn side(fence: &Fence) -> Option<Newer> {
    fence.witness.as_ref().map(|witness| match (fence.reason, witness.newer) {
        (FenceReason::Superseded, Newer::Here) => Newer::Unknown,
        (_, newer) => newer,
    })
}

fn newer(fence: &Fence) -> &'static str {
    match side(fence) {
        Some(Newer::Here) => "This side has the newer data",
        Some(Newer::There) => "The other side has the newer data",
        Some(Newer::Unknown) => {
            "It is not known which side has the newer data (`raft-node inspect` shows each \
             directory's revision and keys)"
        }
        None => {
            "An earlier release wrote this fence, perhaps because of another cluster (see \
             \"Another cluster\" in docs/recovery.md). `raft-node inspect` shows which side has \
             the newer data"
        }
    }
}
