//! Tells the operator why a data directory is fenced, and how to go on.

use crate::config::Config;
use crate::storage::{Fence, FenceReason};

/// The reason in one line. Unless the cluster rebuilds the member, it ends with the remedy.
pub(super) fn explain(config: &Config, reason: FenceReason) -> String {
    let (id, directory) = (config.node_id, config.data_dir.display());
    let file = config.data_dir.join(Fence::FILE);
    let file = file.display();
    match reason {
        FenceReason::Emptied => {
            format!(
                "{directory} is empty, and this node has been a member with another data directory"
            )
        }
        FenceReason::RolledBack => format!(
            "{directory} lacks entries that this member acknowledged: its volume was rolled back"
        ),
        FenceReason::Superseded => format!(
            "the cluster knows node {id} with another data directory than {directory}: this one \
             began empty or from a backup, or is out of date, so there are two histories. This \
             side has stopped serving, and nothing was deleted. To keep the other history, move \
             {directory} away and start the member again. To keep this one, stop the members of \
             the other for good, and delete {file}. See \"Two histories\" in docs/recovery.md"
        ),
        FenceReason::Contradicted => format!(
            "the leader's log contradicts entries that are committed in {directory}: the volume \
             of another member was rolled back, and this directory may be the only copy of \
             acknowledged writes. Move it away and start the member again, which rebuilds it. See \
             \"A rolled-back volume\" in docs/recovery.md for how to read those writes"
        ),
        FenceReason::Cloned => format!(
            "{directory} is a clone: another process of node {id} runs with the same data \
             directory, at the member's address. A new member needs an empty directory and an id \
             of its own. If this copy is to replace the original, stop that for good, and empty \
             {directory}. See \"A cloned directory\" in docs/recovery.md"
        ),
        FenceReason::ClusterLeft => format!(
            "another member has declared the majority of this cluster lost, and continues alone as \
             a new cluster (RAFT_FORCE_NEW_CLUSTER). Writes that only {directory} holds are not \
             part of it: keep a copy as long as they may be needed. Then empty the directory, and \
             start node {id} as it was: the new cluster takes it back"
        ),
        FenceReason::Unknown => format!(
            "{file} keeps this member from serving {directory}, and is damaged or of a later \
             release. Move the directory away and start the member again, which rebuilds it"
        ),
    }
}
