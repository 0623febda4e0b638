//! Keeps the data within reach of the members that may form a cluster (`RAFT_BOOTSTRAP_SHARED`).
//!
//! Empty initial members wait only for each other. If the data is left only on added members that
//! are down, the initial members form an empty cluster. An added member that has their settings can
//! see this danger before it takes any data.

use tracing::warn;

use crate::config::{BootstrapPolicy, NodeConfig};

use super::error::StartError;

const DANGER: &str = "the members in RAFT_PEERS would form a new cluster after a loss of their \
                      volumes, without asking this member for its data. Set RAFT_BOOTSTRAP=never \
                      on all members: see \"Scaling\" in deploy/README.md";

#[derive(Clone, Copy, Debug)]
struct Facts {
    is_shared: bool,
    is_initial: bool,
    policy: BootstrapPolicy,
    /// Whether a cluster has accepted the data directory.
    is_member: bool,
}

#[derive(Debug, PartialEq, Eq)]
enum Decision {
    Start,
    /// A stop would protect no data, and could cost the quorum.
    Warn,
    Refuse,
}

fn decide(Facts { is_shared, is_initial, policy, is_member }: Facts) -> Decision {
    if !is_shared || is_initial || policy == BootstrapPolicy::Never {
        Decision::Start
    } else if is_member {
        Decision::Warn
    } else {
        Decision::Refuse
    }
}

pub(super) fn check(
    config: &NodeConfig,
    is_initial: bool,
    is_member: bool,
) -> Result<(), StartError> {
    // A pod that finds its own id has the list of all pods, and its own rule.
    let is_shared = config.is_bootstrap_shared && config.pod.is_none();
    match decide(Facts { is_shared, is_initial, policy: config.bootstrap, is_member }) {
        Decision::Start => {}
        Decision::Warn => warn!("{DANGER}"),
        Decision::Refuse => {
            return Err(StartError::File { variable: "RAFT_BOOTSTRAP", why: DANGER.to_owned() });
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::BootstrapPolicy::{All, Majority, Never};

    #[test]
    fn node_joins_only_if_no_initial_member_may_form_a_cluster() {
        for (is_shared, is_initial, policy, is_member, expected) in [
            (true, false, All, false, Decision::Refuse),
            (true, false, Majority, false, Decision::Refuse),
            (true, false, Never, false, Decision::Start),
            (true, false, All, true, Decision::Warn),
            (true, true, All, false, Decision::Start),
            (false, false, All, false, Decision::Start),
        ] {
            let facts = Facts { is_shared, is_initial, policy, is_member };
            assert_eq!(decide(facts), expected, "{facts:?}");
        }
    }
}
