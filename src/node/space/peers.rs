//! Tracks the other members' quotas. They limit this member's writes, and decide whether a new
//! voter is large enough.

use std::collections::{BTreeMap, BTreeSet};

use bytesize::ByteSize;
use serde::{Deserialize, Serialize};

use crate::kv::Sizes;
use crate::raft::{Configuration, NodeId};

use super::quota::Quota;
use super::rules::Limit;

/// Quotas that differ by less than `quota / EQUAL_PART` count as equal, because machines of the
/// same type have slightly different amounts of memory.
const EQUAL_PART: u64 = 32;

/// The peers' quotas that this member has learned since its start. The quota of a peer that is down
/// still applies, because the peer has to hold the data when it returns.
#[derive(Debug, Default)]
pub(super) struct Peers {
    quotas: BTreeMap<NodeId, Quota>,
    voters: BTreeSet<NodeId>,
    pub(super) is_replica: bool,
}

/// How much data a member can hold. A node sends this with its request to join.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct Capacity {
    pub(crate) quota: Quota,
    pub(crate) memory_bytes: Option<u64>,
}

/// Why a node is too small for the cluster's data: it would stop all writes, or run out of memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum TooSmall {
    #[error(
        "the cluster holds {data}, and the quota of this node is {quota}, so it would stop all \
         writes. Set its RAFT_QUOTA_BYTES (or --quota-backend-bytes) to the cluster's quota, \
         {limit_bytes}"
    )]
    Quota { data: ByteSize, quota: ByteSize, limit_bytes: u64 },
    #[error(
        "the cluster holds {data}, and the memory limit of this node, {memory}, is too small for \
         that. Give it as much memory as the other members have (the limit of its container, or \
         RAFT_MEMORY_LIMIT_BYTES)"
    )]
    Memory { data: ByteSize, memory: ByteSize },
}

impl Peers {
    pub(super) fn follow(&mut self, own: NodeId, config: &Configuration) {
        self.quotas.retain(|id, _| config.is_member(*id));
        self.voters = config.members().into_iter().filter(|id| config.is_voter(*id)).collect();
        self.is_replica = config.is_replica(own);
    }

    pub(super) fn learn(&mut self, id: NodeId, quota: Quota) {
        self.quotas.insert(id, quota);
    }

    pub(super) fn quota(&self, id: NodeId) -> Option<Quota> {
        self.quotas.get(&id).copied()
    }

    /// The write limit: the smallest known quota among the voters and this member. A replica
    /// ignores its `own` quota once it knows a voter's, because it must store the voters' writes
    /// anyway.
    pub(super) fn limit(&self, own: Quota, sizes: &Sizes) -> Limit {
        let voters = self.quotas.iter().filter(|(id, _)| self.voters.contains(id));
        let voters = voters.map(|(id, quota)| (Some(*id), *quota));
        let quotas = (!self.is_replica).then_some((None, own)).into_iter().chain(voters);
        let (peer, quota) =
            quotas.min_by_key(|(_, quota)| quota.bytes(sizes)).unwrap_or((None, own));
        Limit::of(peer, quota, sizes)
    }
}

impl Capacity {
    /// Checks that a node of this capacity can hold the data. `votes` says whether it will be a
    /// voter. A cluster that is over its quota still accepts a node as large as its voters.
    pub(super) fn check(self, votes: bool, sizes: &Sizes, limit: Limit) -> Result<(), TooSmall> {
        let data = ByteSize(sizes.used);
        let quota_bytes = self.quota.bytes(sizes);
        let stops_writes = votes
            && sizes.used > quota_bytes
            && quota_bytes < limit.bytes - limit.bytes / EQUAL_PART;
        match self.memory_bytes {
            Some(memory_bytes)
                if sizes.used > memory_bytes
                    || (stops_writes && self.quota.follows_memory(sizes)) =>
            {
                Err(TooSmall::Memory { data, memory: ByteSize(memory_bytes) })
            }
            _ if stops_writes => {
                let quota = ByteSize(quota_bytes);
                Err(TooSmall::Quota { data, quota, limit_bytes: limit.bytes })
            }
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::Change;

    fn id(raw: u64) -> NodeId {
        NodeId::new(raw).expect("positive")
    }

    #[test]
    fn cluster_quota_is_the_smallest_quota_among_the_voters() {
        let replica = Change::add_replica(id(3), "node3:5001".to_owned());
        let config = Configuration::of_voters([id(1), id(2)]).changed(&replica).expect("room");
        // This member's own quota is 100.
        for (own, known, expected, case) in [
            (1, &[(2, 99)][..], (99, Some(2)), "a smaller voter"),
            (1, &[(2, 100)], (100, None), "an equal voter"),
            (1, &[(2, 101), (3, 1)], (100, None), "a small replica limits nobody"),
            (1, &[(4, 1)], (100, None), "a removed member's quota is ignored"),
            (3, &[(1, 300), (2, 200)], (200, Some(2)), "a replica has the voters' limit"),
            (3, &[], (100, None), "a replica that knows no voter's quota uses its own"),
        ] {
            let mut peers = Peers::default();
            for (peer, bytes) in known {
                peers.learn(id(*peer), Quota::fixed(*bytes));
            }
            peers.follow(id(own), &config);
            let limit = peers.limit(Quota::fixed(100), &Sizes::default());
            assert_eq!((limit.bytes, limit.peer.map(NodeId::get)), expected, "{case}");
        }
    }

    #[test]
    fn joining_node_is_refused_when_the_data_exceed_its_quota_or_memory() {
        let by_memory = Quota { bytes_min: 10, ..Quota::fixed(100) };
        let capped = Quota { fitting_bytes: 5000, ..by_memory };
        // The voters' quota is 640.
        for (quota, memory_bytes, votes, used, expected, case) in [
            (Quota::fixed(100), None, true, 100, "", "the data just fit"),
            (Quota::fixed(100), None, true, 101, "RAFT_QUOTA_BYTES", "the data exceed the quota"),
            (Quota::fixed(100), Some(400), true, 101, "RAFT_QUOTA_BYTES", "the quota is set"),
            (by_memory, Some(400), true, 101, "memory limit", "the quota follows the memory"),
            (capped, Some(9000), true, 101, "RAFT_QUOTA_BYTES", "more memory would not help"),
            (Quota::fixed(620), None, true, 650, "", "a full cluster, and an equal node"),
            (Quota::fixed(619), None, true, 650, "RAFT_QUOTA_BYTES", "full cluster, smaller node"),
            (by_memory, Some(400), false, 400, "", "a replica beyond its quota"),
            (Quota::fixed(640), Some(400), false, 401, "memory limit", "a replica out of memory"),
        ] {
            let sizes = Sizes { used, ..Sizes::default() };
            let limit = Limit::of(None, Quota::fixed(640), &sizes);
            let why = Capacity { quota, memory_bytes }.check(votes, &sizes, limit).err();
            let why = why.map(|why| why.to_string());
            assert_eq!(why.is_some(), !expected.is_empty(), "{case}");
            assert!(why.is_none_or(|why| why.contains(expected)), "{case}");
        }
    }
}
