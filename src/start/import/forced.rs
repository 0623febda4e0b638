//! `--force-new-cluster` on etcd's data: one member imports its copy without the others.
//!
//! As everywhere, the operator confirms that with a value that names the member and its log. etcd's
//! flag names nobody, and on several members it would make several clusters.

use crate::backup::data_dir::{DataDir, Position};
use crate::config::{ForceNewCluster, LastMember, NodeConfig};
use crate::start::error::StartError;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Decision {
    Together,
    AskConfirmation,
    Alone,
}

/// `own` is the value that confirms for this copy, and `members` is how many etcd has.
fn decide(asked: Option<ForceNewCluster>, own: ForceNewCluster, members: usize) -> Decision {
    match asked.filter(|_| members > 1) {
        Some(asked) if asked == own => Decision::Alone,
        Some(asked) if asked.member().is_none() || asked.member() == own.member() => {
            Decision::AskConfirmation
        }
        Some(_) | None => Decision::Together,
    }
}

/// Whether this member leaves the others behind.
pub(super) fn is_alone(config: &NodeConfig, etcd: &DataDir) -> Result<bool, StartError> {
    let offer = etcd.offer();
    let Position { term, index } = offer.last;
    let this = LastMember { node_id: config.node_id, cluster_id: offer.cluster_id };
    let state = crc32c::crc32c([term, index].map(u64::to_le_bytes).as_flattened());
    let own = ForceNewCluster::ConfirmedFor(this, state);
    match decide(config.force_new_cluster, own, etcd.members().len()) {
        Decision::Together => Ok(false),
        Decision::Alone => Ok(true),
        Decision::AskConfirmation => Err(StartError::File {
            variable: "RAFT_FORCE_NEW_CLUSTER",
            why: format!(
                "this member has etcd's log up to entry {index} of term {term}. If other members \
                 are lost for good, and none that is left has a later entry (the higher term \
                 counts, then the higher index), it continues alone with \
                 RAFT_FORCE_NEW_CLUSTER={this}-{state:08x}. Writes that only the others had are \
                 then lost. To swap all members instead, drop --force-new-cluster"
            ),
        }),
    }
}

#[cfg(test)]
mod tests {
    use super::ForceNewCluster::{Confirmed, ConfirmedFor, Unconfirmed};
    use super::*;

    #[test]
    fn only_the_confirmed_member_leaves_the_others() {
        let [this, other] =
            [1, 2].map(|id: u64| LastMember { node_id: id.try_into().unwrap(), cluster_id: 7 });
        for (asked, members, expected) in [
            (None, 3, Decision::Together),
            (Some(Unconfirmed), 1, Decision::Together),
            (Some(Unconfirmed), 3, Decision::AskConfirmation),
            (Some(Confirmed(this)), 3, Decision::AskConfirmation),
            (Some(ConfirmedFor(this, 4)), 3, Decision::AskConfirmation),
            (Some(ConfirmedFor(other, 5)), 3, Decision::Together),
            (Some(ConfirmedFor(this, 5)), 3, Decision::Alone),
        ] {
            assert_eq!(decide(asked, ConfirmedFor(this, 5), members), expected, "{asked:?}");
        }
    }
}
