//! Administration of one member.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex};

use futures_util::future::BoxFuture;

use crate::kv::{HashScan, StoreHash};
use crate::node::RequestError;
use crate::os::sync::MutexExt;
use crate::raft::{Index, NodeId, Term};

use super::read::STEP_KEYS;
use super::{Error, Server};

/// The status of one member.
#[derive(Clone, Debug)]
pub struct MemberStatus {
    /// The leader, if this member knows it.
    pub leader: Option<NodeId>,
    /// The member's current term.
    pub term: Term,
    /// The member's commit index.
    pub committed: Index,
    /// The last applied index.
    pub applied: Index,
    /// The revision of its store.
    pub revision: i64,
    /// The size of the member's store in memory, in bytes.
    pub(crate) size_bytes: u64,
    /// The size that counts towards the quota, in bytes. It includes history that is not compacted.
    pub(crate) size_in_use_bytes: u64,
    /// The quota, in bytes.
    pub quota_bytes: u64,
    /// Whether it is a learner.
    pub is_learner: bool,
}

/// Peer calls that ask another member to drain its clients or to transfer its leadership.
pub(crate) trait TransferCalls: Send + Sync {
    fn drain(&self, member: NodeId) -> BoxFuture<'_, ()>;

    fn transfer(&self, leader: NodeId, target: NodeId) -> BoxFuture<'_, Result<(), RequestError>>;
}

/// Maximum number of cached hashes, as in etcd.
const HASHES_KEPT_MAX: usize = 10;

/// A cache of the latest hashes that clients requested for a specific revision.
///
/// Clients expect the same hash after a compaction to that revision, although the compaction
/// discards history that the hash covers. etcd achieves this by hashing all data at each
/// compaction. With this cache, the cost of a compaction stays proportional to what it discards.
#[derive(Clone, Debug, Default)]
pub(super) struct KeptHashes(Arc<Mutex<VecDeque<StoreHash>>>);

impl KeptHashes {
    /// Chooses the hash to send to the client, and caches it. This is normally `computed`. If the
    /// store has since been compacted to exactly the hashed revision, it is the earlier cached
    /// hash.
    fn answer(&self, computed: StoreHash) -> StoreHash {
        let mut kept = self.0.locked();
        let at = kept.iter().position(|hash| hash.hash_revision == computed.hash_revision);
        let answer = match at.and_then(|at| kept.remove(at)) {
            Some(earlier)
                if earlier.compact_revision < computed.compact_revision
                    && computed.compact_revision == computed.hash_revision =>
            {
                StoreHash { revision: computed.revision, ..earlier }
            }
            Some(_) | None => computed,
        };
        kept.push_front(answer);
        kept.truncate(HASHES_KEPT_MAX);
        answer
    }
}

impl Server {
    /// The status of this member.
    pub fn status(&self) -> MemberStatus {
        let (status, applied) = (self.handle.status(), self.handle.applied_index());
        let store = self.handle.figures().summary();
        let this = self.handle.members().into_iter().find(|member| member.id == status.node_id);
        MemberStatus {
            leader: status.leader,
            term: status.term,
            committed: status.commit.max(applied),
            applied,
            revision: store.revision,
            size_bytes: store.size_bytes,
            size_in_use_bytes: store.sizes.used,
            quota_bytes: self.handle.space().level().quota_bytes,
            is_learner: this.is_some_and(|member| member.learner),
        }
    }

    /// The revision of this member's store.
    pub fn revision(&self) -> i64 {
        self.handle.figures().revision()
    }

    /// Hashes the history up to `revision`, or all of it if `revision` is 0.
    ///
    /// # Errors
    ///
    /// [`Error::Kv`] if the revision is compacted or does not exist yet.
    pub async fn hash_kv(&self, revision: i64) -> Result<StoreHash, Error> {
        self.refuse_without_data()?;
        let mut scan = self.handle.read_store(|store| HashScan::new(revision, store)).await?;
        while !self.handle.read_store(|store| scan.step(store, STEP_KEYS)).await? {
            tokio::task::yield_now().await;
        }
        let mut hash = scan.finish();
        // Return 1 in place of 0, which is the hash of an empty store. Clients would treat 0 as a
        // missing field.
        hash.hash = hash.hash.max(1);
        Ok(if revision > 0 { self.hashes.answer(hash) } else { hash })
    }

    /// Sets the peer calls that [`Self::forward_move_leader`] and [`Self::drain`] use.
    pub(crate) fn with_transfers(self, calls: Arc<dyn TransferCalls>) -> Self {
        Self { transfers: Some(calls), ..self }
    }

    /// Transfers leadership to `target` from whichever member leads.
    pub(crate) async fn forward_move_leader(&self, target: Option<NodeId>) -> Result<(), Error> {
        let status = self.handle.status();
        let leader = status.leader.ok_or(RequestError::NoLeader)?;
        let Some(calls) = self.transfers.as_ref().filter(|_| leader != status.node_id) else {
            return self.move_leader(target).await;
        };
        let target = target.filter(|id| self.handle.membership().voters.contains(id));
        let target = target.ok_or(RequestError::BadTransferee)?;
        let _pending = self.handle.leadership().forward(target);
        let transfer = async {
            calls.transfer(leader, target).await?;
            let mut changes = self.handle.watch_status();
            let known = changes.wait_for(|status| status.leader == Some(target)).await;
            known.map(drop).map_err(|_| RequestError::Stopped)
        };
        let outcome = tokio::time::timeout(self.handle.limits().request_timeout, transfer).await;
        Ok(outcome.unwrap_or(Err(RequestError::Timeout))?)
    }

    /// Transfers leadership from this member to `target`.
    ///
    /// # Errors
    ///
    /// [`Error::Request`] if this member does not lead, or if `target` cannot take over.
    pub async fn move_leader(&self, target: Option<NodeId>) -> Result<(), Error> {
        let status = self.handle.status();
        if status.leader != Some(status.node_id) {
            return Err(Error::Request(RequestError::NotLeader));
        }
        let target = target.ok_or(RequestError::BadTransferee)?;
        Ok(self.handle.transfer_leadership(Some(target)).await?)
    }
}
