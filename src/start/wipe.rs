//! Whether a member may give up its data directory, and be rebuilt by the others. Nothing is
//! removed here: that happens in `join`, once the cluster has agreed.

use crate::config::NodeConfig;
use crate::net::address::HostPort;
use crate::storage::{Fence, FenceReason, RealDisk};

use super::error::StartError;
use super::fence;
use super::identity::Identity;

/// A directory that cannot be served.
#[derive(Clone, Copy, Debug)]
pub struct Facts {
    /// Why it is fenced. `None` if it is damaged or missing instead.
    pub fence: Option<FenceReason>,
    /// Whether its store was written to. A client may do so between a verdict and the stop.
    pub has_writes: bool,
    /// Whether the settings or the fence name another member.
    pub knows_members: bool,
}

/// What becomes of such a directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Decision {
    /// The member asks the cluster to accept an empty directory in its place.
    Rebuild,
    /// It has a history of its own after all, and is fenced as [`FenceReason::Superseded`].
    Supersede,
    /// It stays as it is, and the member stops.
    Keep,
}

/// Whether the directory may be wiped.
pub fn decide(Facts { fence, has_writes, knows_members }: Facts) -> Decision {
    match fence {
        Some(FenceReason::Emptied) if has_writes => Decision::Supersede,
        Some(reason) if !reason.is_rebuilt() => Decision::Keep,
        _ if knows_members => Decision::Rebuild,
        _ => Decision::Keep,
    }
}

/// A data directory that is lost or damaged.
#[derive(Debug)]
pub(crate) struct Lost {
    /// The cause.
    pub(crate) why: String,
    /// It is known to contain no data of the cluster.
    pub(crate) is_empty: bool,
    /// Peer addresses of the cluster, besides the configured ones.
    pub(crate) contacts: Vec<HostPort>,
}

/// The directory to rebuild after a failed start. The error is the one that ends the member.
pub(crate) fn after_error(
    config: &NodeConfig,
    identity: &Identity,
    error: StartError,
) -> Result<Lost, StartError> {
    let facts =
        Facts { fence: None, has_writes: false, knows_members: !identity.others.is_empty() };
    match error {
        StartError::Fenced(fence) => after_fence(config, identity, fence, false),
        error if error.is_loss() && decide(facts) == Decision::Rebuild => {
            Ok(Lost { why: error.to_string(), is_empty: false, contacts: Vec::new() })
        }
        error => Err(error),
    }
}

/// Like [`after_error`], for a fenced directory that no member has open.
pub(crate) fn after_fence(
    config: &NodeConfig,
    identity: &Identity,
    fence: Fence,
    has_writes: bool,
) -> Result<Lost, StartError> {
    let contacts: Vec<_> = fence.contacts.iter().filter_map(|text| text.parse().ok()).collect();
    let knows_members = !contacts.is_empty() || !identity.others.is_empty();
    match decide(Facts { fence: Some(fence.reason), has_writes, knows_members }) {
        Decision::Rebuild => {
            let why = fence::explain(config, identity.node_id(), &fence);
            Ok(Lost { why, is_empty: fence.reason == FenceReason::Emptied, contacts })
        }
        Decision::Supersede => {
            let fence = Fence { reason: FenceReason::Superseded, ..fence };
            fence.write(&RealDisk::open(&config.data_dir)?)?;
            Err(StartError::Fenced(fence))
        }
        Decision::Keep => Err(StartError::Fenced(fence)),
    }
}

#[cfg(test)]
mod tests {
    use super::Decision::{Keep, Rebuild, Supersede};
    use super::*;

    #[test]
    fn only_a_directory_that_the_cluster_can_replace_is_wiped() {
        // Without and with writes, for a member that knows others; then for one that does not.
        for (fence, expected) in [
            (None, [Rebuild, Rebuild, Keep, Keep]),
            (Some(FenceReason::Emptied), [Rebuild, Supersede, Keep, Supersede]),
            (Some(FenceReason::RolledBack), [Rebuild, Rebuild, Keep, Keep]),
            (Some(FenceReason::Superseded), [Keep; 4]),
            (Some(FenceReason::Contradicted), [Keep; 4]),
            (Some(FenceReason::Cloned), [Keep; 4]),
            (Some(FenceReason::ClusterLeft), [Keep; 4]),
            (Some(FenceReason::Unknown), [Keep; 4]),
        ] {
            let found = [(false, true), (true, true), (false, false), (true, false)].map(
                |(has_writes, knows_members)| decide(Facts { fence, has_writes, knows_members }),
            );
            assert_eq!(found, expected, "{fence:?}");
        }
    }

    #[test]
    fn superseding_fence_is_durable() {
        let directory = tempfile::tempdir().unwrap();
        let config = NodeConfig::from_pairs([("RAFT_DATA_DIR", directory.path())]).unwrap();
        let fence = Fence {
            reason: FenceReason::Emptied,
            contacts: vec!["b:5001".to_owned()],
            witness: None,
        };
        let after = |has_writes| {
            after_fence(&config, &Identity::configured(&config), fence.clone(), has_writes)
        };
        let stored = || Fence::read(&RealDisk::open(directory.path()).unwrap()).unwrap();
        assert!(after(false).unwrap().is_empty);
        assert_eq!(stored(), None);
        after(true).unwrap_err();
        assert_eq!(stored().unwrap().reason, FenceReason::Superseded);
    }
}
