//! Changes of the membership, requested by clients and by nodes that join.
//!
//! The checks are etcd's, with two differences. A new voter starts as a learner, and is promoted
//! automatically once it has caught up. And an id is not a hash but one more than the highest id so
//! far, since an operator has to enter it as `RAFT_NODE_ID`.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use crate::net::address::HostPort;
use crate::node::{Handle, Member, NoStore, RequestError, SharedStore, clock};
use crate::raft::{
    Change, ChangeError, Configuration, DirectoryId, NodeId, REPLICAS_MAX, TargetRole, Term,
    is_current,
};

use super::Error;

/// The maximum number of learners that are not promoted automatically, as in etcd. Replicas do
/// not count.
const LEARNERS_MAX: usize = 1;

/// Maximum number of attempts to choose an id: another member may assign the same one concurrently.
const ID_TRIES: usize = 4;

/// If two callers register the same member at once, the second one finds it registered on its next
/// try. If two replicas ask for the last place, the second one finds it taken.
const REGISTER_TRIES: usize = 2;

/// How long a change waits for another one to finish, and how often it checks.
const CHANGE_WAIT_MAX: Duration = Duration::from_secs(2);
const CHANGE_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Returns the data directory that a node has recorded for a member, which may be the node itself.
pub type KnownDirectory = Arc<dyn Fn(NodeId) -> Option<DirectoryId> + Send + Sync>;

/// The membership of one node's cluster.
#[derive(Clone)]
pub struct Membership<S = SharedStore> {
    handle: Handle<S>,
    known_directory: KnownDirectory,
    token_hash: Option<u64>,
}

/// The data that can still be read from a lost directory. Both fields are empty if it had no data.
#[derive(Clone, Debug, Default)]
pub struct LostDirectory {
    /// The cluster of its data.
    pub cluster: Option<u64>,
    /// The data directories of the members that it had recorded, as
    /// [fingerprints](DirectoryId::fingerprint).
    pub met: BTreeMap<NodeId, DirectoryId>,
}

/// The result of a registration.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Registered {
    /// The member was registered already.
    Already,
    /// The member was added.
    Added,
}

/// Why a node was not registered.
#[derive(Debug)]
pub enum NotRegistered {
    /// Its id belongs to a member at another address.
    IdInUse {
        /// The id.
        id: NodeId,
        /// The address of that member.
        address: String,
    },
    /// Its address belongs to this member.
    AddressInUse(NodeId),
    /// Its id was removed, or is below many that were. This one is free.
    IdSpent(NodeId),
    /// The node has data of another cluster, and this may be the only copy.
    OtherCluster,
    /// These members have lost their data since the node met them, and the cluster did not notice
    /// it. So the node may have the only copy of the data.
    MembersEmptied(Vec<NodeId>),
    /// The cluster has as many replicas as it may have.
    TooManyReplicas,
    /// The membership could not be read or changed.
    Request(RequestError),
}

impl From<RequestError> for NotRegistered {
    fn from(error: RequestError) -> Self {
        Self::Request(error)
    }
}

impl<S> Membership<S> {
    /// The membership of the cluster of `handle`'s node.
    pub fn new(handle: Handle<S>) -> Self {
        Self { handle, known_directory: Arc::new(|_| None), token_hash: None }
    }

    /// Enables the detection of members that have lost their data.
    #[must_use]
    pub fn with_known_directory(self, known_directory: KnownDirectory) -> Self {
        Self { known_directory, ..self }
    }

    /// Sets the hash of the cluster's token, which a node compares before it joins.
    pub(crate) fn with_token_hash(self, token_hash: Option<u64>) -> Self {
        Self { token_hash, ..self }
    }

    pub(crate) fn token_hash(&self) -> Option<u64> {
        self.token_hash
    }

    /// The same membership, for the consensus thread.
    pub(crate) fn without_store(self) -> Membership<NoStore> {
        let Self { handle, known_directory, token_hash } = self;
        Membership { handle: handle.without_store(), known_directory, token_hash }
    }

    /// The node.
    pub fn handle(&self) -> &Handle<S> {
        &self.handle
    }

    /// The members, as this node knows them.
    pub fn list(&self) -> Vec<Member> {
        self.handle.members()
    }

    /// The members, after a read index.
    pub async fn list_linearizable(&self) -> Result<Vec<Member>, Error> {
        self.handle.read_index().await?;
        Ok(self.list())
    }

    /// Adds a member at `address`, and returns its new id.
    pub async fn add(&self, address: &HostPort, role: TargetRole) -> Result<NodeId, Error> {
        let mut tries = 0;
        loop {
            tries += 1;
            self.handle.read_index().await?;
            let config = self.handle.membership();
            if self.list().iter().any(|member| member.peer_addr == *address) {
                return Err(Error::PeerUrlsExist);
            }
            let staying =
                config.learners.len() - config.promoting.len() - config.replicas().count();
            if role == TargetRole::Learner && staying >= LEARNERS_MAX {
                return Err(Error::TooManyLearners);
            }
            let id = next_id(&config).ok_or(ChangeError::TooMany)?;
            match self.change(Change::Add { id, address: address.to_string(), role }).await {
                Err(Error::Request(RequestError::Change(ChangeError::Exists)))
                    if tries < ID_TRIES => {}
                outcome => return outcome.map(|()| id),
            }
        }
    }

    /// Removes a member.
    pub async fn remove(&self, id: NodeId) -> Result<(), Error> {
        self.change(Change::Remove(id)).await
    }

    /// Changes the address of a member.
    pub async fn update_address(&self, id: NodeId, address: &HostPort) -> Result<(), Error> {
        self.change(Change::UpdateAddress { id, address: address.to_string() }).await
    }

    /// Promotes a learner that has caught up to a voter, unless its quota would stop all writes.
    pub async fn promote(&self, id: NodeId) -> Result<(), Error> {
        if self.handle.space().is_too_small(id, self.handle.status().node_id) {
            return Err(Error::QuotaTooSmall);
        }
        self.change(Change::Promote(id)).await
    }

    /// Ensures that `id` is a member at `address`. If it is new, it replaces the member `replaces`.
    /// A caller that did not receive the response can repeat the request. If `id` is a member at
    /// another address, the request is rejected: the caller cannot prove that it is that member,
    /// and changing the address would disconnect a healthy one.
    pub async fn register(
        &self,
        id: NodeId,
        address: &HostPort,
        replaces: Option<NodeId>,
    ) -> Result<Registered, NotRegistered> {
        let changes = |config: &Configuration| {
            // If the member to replace was removed already, the new one is only added.
            let replaces = replaces.filter(|replaced| !config.was_removed(*replaced));
            let (address, role) = (address.to_string(), TargetRole::Voter { replaces });
            Ok(vec![Change::Add { id, address, role }])
        };
        self.register_by(id, address, changes).await
    }

    /// Like [`register`](Self::register), for a replica. A member keeps the role that it has.
    pub(crate) async fn register_replica(
        &self,
        id: NodeId,
        address: &HostPort,
    ) -> Result<Registered, NotRegistered> {
        let changes = |config: &Configuration| {
            // A leader of an earlier release does not count them.
            if config.replicas().count() >= REPLICAS_MAX {
                return Err(NotRegistered::TooManyReplicas);
            }
            Ok(Change::add_replica(id, address.to_string()))
        };
        self.register_by(id, address, changes).await
    }

    async fn register_by(
        &self,
        id: NodeId,
        address: &HostPort,
        changes: impl Fn(&Configuration) -> Result<Vec<Change>, NotRegistered>,
    ) -> Result<Registered, NotRegistered> {
        let mut tries = 0;
        loop {
            tries += 1;
            self.handle.read_index().await?;
            if let Some(member) = self.list().into_iter().find(|member| member.id == id) {
                if member.peer_addr == *address {
                    return Ok(Registered::Already);
                }
                return Err(NotRegistered::IdInUse { id, address: member.peer_addr });
            }
            let config = self.handle.membership();
            if config.was_removed(id) {
                return Err(spent(&config));
            }
            if let Some(member) = self.list().iter().find(|member| member.peer_addr == *address) {
                return Err(NotRegistered::AddressInUse(member.id));
            }
            match self.change_when_ready(changes(&config)?).await {
                Err(RequestError::Change(ChangeError::Exists | ChangeError::TooMany))
                    if tries < REGISTER_TRIES => {}
                Err(error) => return Err(error.into()),
                Ok(()) => return Ok(Registered::Added),
            }
        }
    }

    /// Records that member `id` waits for a rebuild. Its peer port is closed meanwhile, so only its
    /// requests show that it runs.
    pub(crate) fn note_rejoin_request(&self, id: NodeId, address: &HostPort) {
        if self.list().iter().any(|member| member.id == id && member.peer_addr == *address) {
            self.handle.conditions().rejoining_peers.insert(id.get(), clock::unix_ms());
        }
    }

    /// Checks that `id` is a member, and at `address`.
    pub async fn check_address(&self, id: NodeId, address: &HostPort) -> Result<(), NotRegistered> {
        self.handle.read_index().await?;
        match self.list().into_iter().find(|member| member.id == id) {
            Some(member) if member.peer_addr == *address => Ok(()),
            Some(member) => Err(NotRegistered::IdInUse { id, address: member.peer_addr }),
            None if self.handle.membership().was_removed(id) => {
                Err(spent(&self.handle.membership()))
            }
            None => Err(RequestError::Change(ChangeError::Unknown).into()),
        }
    }

    /// Lets member `id`, which has `lost` its data directory, start again with the new directory
    /// `directory`. Returns the directory in the configuration, and the term in which the member
    /// starts. A request from another address is rejected, since the caller probably has the id of
    /// another member by mistake. The member then removes what is left of its data, so this also
    /// rejects a member that may have the only copy.
    pub async fn rejoin(
        &self,
        id: NodeId,
        address: &HostPort,
        directory: DirectoryId,
        lost: &LostDirectory,
    ) -> Result<(DirectoryId, Term), NotRegistered> {
        if lost.cluster.is_some_and(|cluster| cluster != self.handle.status().cluster_id) {
            return Err(NotRegistered::OtherCluster);
        }
        self.check_address(id, address).await?;
        let emptied = emptied_since(&lost.met, &self.handle.membership(), &*self.known_directory);
        if !emptied.is_empty() {
            return Err(NotRegistered::MembersEmptied(emptied));
        }
        self.change_when_ready(vec![Change::Rejoin { id, directory }]).await?;
        self.handle.conditions().rejoining_peers.remove(&id.get());
        // This member has applied the change, so its term is not lower than that of the entry.
        let configuration = self.handle.membership();
        let named = configuration.directories.get(&id).copied();
        match named.filter(|named| named.random() == directory.random()) {
            Some(named) => Ok((named, self.handle.status().term)),
            None => Err(NotRegistered::IdInUse { id, address: address.to_string() }),
        }
    }

    /// Makes a change once other changes in progress are finished. A member publishes its name when
    /// it starts, and a new leader has to finish the change of its predecessor. Clients need not
    /// know about that.
    async fn change_when_ready(&self, changes: Vec<Change>) -> Result<(), RequestError> {
        let asked = Instant::now();
        loop {
            match self.handle.change_membership(changes.clone()).await {
                Err(RequestError::Change(
                    ChangeError::InProgress | ChangeError::LeaderNotReady,
                )) if asked.elapsed() < CHANGE_WAIT_MAX => {
                    tokio::time::sleep(CHANGE_POLL_INTERVAL).await;
                }
                outcome => return outcome,
            }
        }
    }

    async fn change(&self, change: Change) -> Result<(), Error> {
        match (self.change_when_ready(vec![change.clone()]).await, &change) {
            (Err(RequestError::Change(ChangeError::Exists)), Change::UpdateAddress { .. }) => {
                Err(Error::PeerUrlsExist)
            }
            (Err(RequestError::Change(ChangeError::NoQuorum)), _) => Err(self.no_quorum(&change)),
            (outcome, _) => outcome.map_err(Error::from),
        }
    }

    /// The error for a change that would leave no quorum. As in etcd, there is one error if too few
    /// members were ever started, and another if members are not reachable, which may be temporary.
    fn no_quorum(&self, change: &Change) -> Error {
        let config = self.handle.membership();
        let members = self.list();
        let is_started = |id: NodeId| {
            members.iter().any(|member| member.id == id && !member.client_addrs.is_empty())
        };
        if too_few_started(&config, change, is_started) {
            Error::NotEnoughStarted
        } else {
            Error::from(ChangeError::NoQuorum)
        }
    }
}

/// Whether the voters after `change` have no quorum even if all members that were ever started are
/// reachable.
fn too_few_started(
    config: &Configuration,
    change: &Change,
    is_started: impl Fn(NodeId) -> bool,
) -> bool {
    let mut voters = config.voters.clone();
    let mut promoted = None;
    match change {
        Change::Remove(id) => {
            voters.remove(id);
        }
        Change::Promote(id) => {
            voters.insert(*id);
            promoted = Some(*id);
        }
        Change::Add { .. }
        | Change::UpdateAddress { .. }
        | Change::Rejoin { .. }
        | Change::Publish { .. } => {}
    }
    // A learner that is being promoted has replied to the leader, so it was started.
    let is_there = |id: &&NodeId| promoted == Some(**id) || is_started(**id);
    voters.iter().filter(is_there).count() < voters.len() / 2 + 1
}

/// The members of `config` whose data directory differs from that in `met`, although they never
/// rejoined: the cluster counts the directories that each member has lost.
fn emptied_since(
    met: &BTreeMap<NodeId, DirectoryId>,
    config: &Configuration,
    known_directory: impl Fn(NodeId) -> Option<DirectoryId>,
) -> Vec<NodeId> {
    let is_emptied = |id: NodeId| {
        let present = known_directory(id).map(DirectoryId::fingerprint);
        present.is_some() && !is_current(met, None, id, present)
    };
    met.keys().copied().filter(|id| config.is_member(*id) && is_emptied(*id)).collect()
}

fn spent(config: &Configuration) -> NotRegistered {
    let without_advice = || RequestError::Change(ChangeError::WasRemoved).into();
    next_id(config).map_or_else(without_advice, NotRegistered::IdSpent)
}

/// The next id, above all that were ever used. If an operator has chosen the highest possible id,
/// it is the lowest unused one.
fn next_id(config: &Configuration) -> Option<NodeId> {
    let last = config.members().last().max(config.removed.last()).map_or(0, |id| id.get());
    let next = last.max(config.removed_upto).checked_add(1).and_then(NodeId::new);
    let free = |id: &NodeId| !config.is_member(*id) && !config.was_removed(*id);
    let taken = (config.members().len() + config.removed.len()) as u64;
    let lowest = || {
        let first = config.removed_upto.saturating_add(1);
        (first..=first.saturating_add(taken)).filter_map(NodeId::new).find(free)
    };
    next.or_else(lowest)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unstarted_members_are_distinguished_from_unreachable_ones() {
        let id = |raw| NodeId::new(raw).expect("positive");
        let config = |voters: &[u64]| Configuration::of_voters(voters.iter().copied().map(id));
        let table: [(&[u64], Change, &[u64], bool); 6] = [
            // The last voter.
            (&[1], Change::Remove(id(1)), &[1], true),
            (&[1, 2, 3], Change::Remove(id(2)), &[1, 2, 3], false),
            (&[1, 2, 3], Change::Remove(id(1)), &[1, 2], true),
            (&[1, 2, 3], Change::Remove(id(3)), &[1, 2], false),
            (&[1], Change::Promote(id(2)), &[1], false),
            (&[1, 2], Change::Promote(id(3)), &[1], false),
        ];
        for (voters, change, started, expected) in table {
            let is_started = |id: NodeId| started.contains(&id.get());
            let told = too_few_started(&config(voters), &change, is_started);
            assert_eq!(told, expected, "{change:?} of {voters:?}, started {started:?}");
        }
    }

    #[test]
    fn only_unnoticed_data_loss_counts_as_emptied() {
        let id = |raw| NodeId::new(raw).expect("positive");
        let removed = [id(5)].into();
        let config = Configuration { removed, ..Configuration::of_voters([1, 2, 3, 4].map(id)) };
        let first = DirectoryId::new(0, 7);
        let met = (1..=5).map(|raw| (id(raw), first.fingerprint())).collect();
        let present = |member: NodeId| match member.get() {
            1 => Some(first),
            2 | 5 => Some(DirectoryId::new(0, 8)),
            // The cluster has accepted it again.
            3 => Some(DirectoryId::new(1, 9)),
            _ => None,
        };
        assert_eq!(emptied_since(&met, &config, present), [id(2)]);
    }

    #[test]
    fn member_id_is_never_reused() {
        let id = |raw| NodeId::new(raw).expect("positive");
        let mut config = Configuration::of_voters([id(1), id(3)]);
        assert_eq!(next_id(&config), Some(id(4)));
        config.removed.insert(id(8));
        assert_eq!(next_id(&config), Some(id(9)));
        config.learners.insert(id(u64::MAX));
        assert_eq!(next_id(&config), Some(id(2)), "ids do not run out");
        config.removed_upto = 7;
        assert_eq!(next_id(&config), Some(id(9)), "8 and all below were removed");
    }
}
