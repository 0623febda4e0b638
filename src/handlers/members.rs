//! Changes of the membership, requested by clients and by nodes that join.
//!
//! The checks are etcd's, with two differences. A new voter starts as a learner, and is promoted
//! automatically once it has caught up. And an id is not a hash but one more than the highest id so
//! far, since an operator has to enter it as `RAFT_NODE_ID`.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use crate::net::address::HostPort;
use crate::node::{Handle, Member, RequestError, SharedStore, clock};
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

/// Maximum number of attempts to register a member. The caller that loses a race retries once, and
/// then finds that the member is already registered, or that the replica limit is reached.
const REGISTER_TRIES: usize = 2;

/// How long a membership change waits for the previous change to finish, and how often it polls.
const CHANGE_WAIT_MAX: Duration = Duration::from_secs(2);
const CHANGE_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Looks up the data directory id that this node has recorded for a member, itself included.
pub(crate) type KnownDirectory = Arc<dyn Fn(NodeId) -> Option<DirectoryId> + Send + Sync>;

/// Reads and changes the cluster's membership through the local node.
#[derive(Clone)]
pub(crate) struct Membership<S = SharedStore> {
    handle: Handle<S>,
    known_directory: KnownDirectory,
    token_hash: Option<u64>,
}

/// The metadata that a rejoining member could still read from its unusable data directory. Both
/// fields are empty if the directory had no data.
#[derive(Clone, Debug, Default)]
pub(crate) struct LostDirectory {
    /// The id of the cluster that the data belonged to.
    pub(crate) cluster: Option<u64>,
    /// The [fingerprint](DirectoryId::fingerprint) of each member's data directory, as recorded in
    /// the lost directory.
    pub(crate) met: BTreeMap<NodeId, DirectoryId>,
}

/// The result of a registration.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Registered {
    /// The member was registered already.
    Already,
    /// The member was added.
    Added,
}

/// Whether a node that is no member yet may become one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum NewMember {
    /// The node may add itself.
    Admitted,
    /// The node joins only if it has been added.
    Refused,
}

/// Why a node was not registered.
#[derive(Debug)]
pub(crate) enum NotRegistered {
    /// The node is no member, and may not add itself.
    NotAdded,
    /// The node's id belongs to a member at another address.
    IdInUse {
        /// The requested id.
        id: NodeId,
        /// The address of the member that has the id.
        address: String,
    },
    /// The node's address already belongs to the given member.
    AddressInUse(NodeId),
    /// The node's id was removed, or lies in the range of old ids that count as removed. The value
    /// is a free id to use instead.
    IdSpent(NodeId),
    /// The node has data of another cluster, and this may be the only copy.
    OtherCluster,
    /// The listed members have lost their data since the rejoining node last saw them, and the
    /// cluster has not noticed. The rejoining node might therefore hold the only copy.
    MembersEmptied(Vec<NodeId>),
    /// The only voter could form a new cluster alone.
    FounderFormsAlone,
    /// The cluster already has the maximum number of replicas.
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
    /// Creates the membership operations for the node behind `handle`.
    pub(crate) fn new(handle: Handle<S>) -> Self {
        Self { handle, known_directory: Arc::new(|_| None), token_hash: None }
    }

    /// Enables the detection of members that have lost their data.
    #[must_use]
    pub(crate) fn with_known_directory(self, known_directory: KnownDirectory) -> Self {
        Self { known_directory, ..self }
    }

    /// Sets the hash of the cluster's token, which a node compares before it joins.
    pub(crate) fn with_token_hash(self, token_hash: Option<u64>) -> Self {
        Self { token_hash, ..self }
    }

    pub(crate) fn token_hash(&self) -> Option<u64> {
        self.token_hash
    }

    /// The handle of the local node.
    pub(crate) fn handle(&self) -> &Handle<S> {
        &self.handle
    }

    /// The members, as this node knows them.
    pub(crate) fn list(&self) -> Vec<Member> {
        self.handle.members()
    }

    /// Lists the members with a linearizable read.
    pub(crate) async fn list_linearizable(&self) -> Result<Vec<Member>, Error> {
        self.handle.read_index().await?;
        Ok(self.list())
    }

    /// Adds a member at `address`, and returns its new id.
    pub(crate) async fn add(&self, address: &HostPort, role: TargetRole) -> Result<NodeId, Error> {
        let mut tries = 0;
        loop {
            tries += 1;
            self.handle.read_index().await?;
            let config = self.handle.membership();
            if self.list().iter().any(|member| member.peer_addr == *address) {
                return Err(Error::PeerUrlsExist);
            }
            if role != TargetRole::Learner && self.refuses_second_voter(&config) {
                return Err(Error::FounderFormsAlone);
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

    /// Whether the cluster has only one voter, whose settings are unsafe beside other voters.
    /// Replicas and learners are harmless, because they cannot take writes without that voter.
    fn refuses_second_voter(&self, config: &Configuration) -> bool {
        let Some(voter) = config.voters.first().filter(|_| config.voters.len() == 1) else {
            return false;
        };
        let is_own = *voter == self.handle.status().node_id;
        let conditions = self.handle.conditions();
        (is_own && conditions.refuses_growth)
            || conditions.peers_refusing_growth.contains(&voter.get())
    }

    /// Removes a member.
    pub(crate) async fn remove(&self, id: NodeId) -> Result<(), Error> {
        self.change(Change::Remove(id)).await
    }

    /// Changes the address of a member.
    pub(crate) async fn update_address(&self, id: NodeId, address: &HostPort) -> Result<(), Error> {
        self.change(Change::UpdateAddress { id, address: address.to_string() }).await
    }

    /// Promotes a caught-up learner to a voter. Fails if the data do not fit the learner's quota,
    /// which would block all writes.
    pub(crate) async fn promote(&self, id: NodeId) -> Result<(), Error> {
        if self.handle.space().is_too_small(id, self.handle.status().node_id) {
            return Err(Error::QuotaTooSmall);
        }
        let config = self.handle.membership();
        if config.learners.contains(&id) && self.refuses_second_voter(&config) {
            return Err(Error::FounderFormsAlone);
        }
        self.change(Change::Promote(id)).await
    }

    /// Ensures that `id` is a member at `address`. A new member replaces the member `replaces`. The
    /// call is idempotent.
    ///
    /// The request is rejected if `id` is a member at another address. The caller cannot prove that
    /// it is that member, and changing the address could disconnect a healthy member.
    pub(crate) async fn register(
        &self,
        id: NodeId,
        address: &HostPort,
        replaces: Option<NodeId>,
        new_member: NewMember,
    ) -> Result<Registered, NotRegistered> {
        let changes = |config: &Configuration| {
            if self.refuses_second_voter(config) {
                return Err(NotRegistered::FounderFormsAlone);
            }
            // If the member to replace was removed already, the new one is only added.
            let replaces = replaces.filter(|replaced| !config.was_removed(*replaced));
            let (address, role) = (address.to_string(), TargetRole::Voter { replaces });
            Ok(vec![Change::Add { id, address, role }])
        };
        self.register_by(id, address, new_member, changes).await
    }

    /// Like [`register`](Self::register), but adds a replica. An existing member keeps its role.
    pub(crate) async fn register_replica(
        &self,
        id: NodeId,
        address: &HostPort,
        new_member: NewMember,
    ) -> Result<Registered, NotRegistered> {
        let changes = |config: &Configuration| {
            // Check the replica limit here too, because the leader's refusal does not say which
            // limit is reached.
            if config.replicas().count() >= REPLICAS_MAX {
                return Err(NotRegistered::TooManyReplicas);
            }
            Ok(Change::add_replica(id, address.to_string()))
        };
        self.register_by(id, address, new_member, changes).await
    }

    async fn register_by(
        &self,
        id: NodeId,
        address: &HostPort,
        new_member: NewMember,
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
            if new_member == NewMember::Refused {
                return Err(NotRegistered::NotAdded);
            }
            match self.change_when_ready(changes(&config)?).await {
                Err(RequestError::Change(ChangeError::Exists | ChangeError::TooMany))
                    if tries < REGISTER_TRIES => {}
                Err(error) => return Err(error.into()),
                Ok(()) => return Ok(Registered::Added),
            }
        }
    }

    /// Records that member `id` is waiting for a rebuild. Its peer port refuses all calls
    /// meanwhile, so its rejoin requests are the only sign that it is running.
    pub(crate) fn note_rejoin_request(&self, id: NodeId, address: &HostPort) {
        if self.list().iter().any(|member| member.id == id && member.peer_addr == *address) {
            self.handle.conditions().rejoining_peers.insert(id.get(), clock::unix_ms());
        }
    }

    /// Checks that `id` is a member whose peer address is `address`.
    pub(crate) async fn check_address(
        &self,
        id: NodeId,
        address: &HostPort,
    ) -> Result<(), NotRegistered> {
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

    /// Lets member `id`, which has `lost` its data directory, rejoin with the new `directory`.
    /// Returns the directory id as recorded in the configuration, and the term in which the member
    /// starts.
    ///
    /// A request from another address is rejected, since the caller probably uses another member's
    /// id by mistake. A member that may have the only copy of the data is rejected too, because a
    /// member deletes its remaining data when it rejoins.
    pub(crate) async fn rejoin(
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
        // The local term is safe to return: this member has applied the change, so its term is at
        // least the entry's term.
        let configuration = self.handle.membership();
        let named = configuration.directories.get(&id).copied();
        match named.filter(|named| named.random() == directory.random()) {
            Some(named) => Ok((named, self.handle.status().term)),
            None => Err(NotRegistered::IdInUse { id, address: address.to_string() }),
        }
    }

    /// Changes the membership, retrying briefly while another change is in progress. This hides
    /// internal changes from clients: a member publishes its name when it starts, and a new leader
    /// has to finish its predecessor's change.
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

/// Whether the voters that have ever been started are too few for a quorum after `change`.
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
    // Count a learner that is being promoted as started, since it has replied to the leader.
    let is_there = |id: &&NodeId| promoted == Some(**id) || is_started(**id);
    voters.iter().filter(is_there).count() < voters.len() / 2 + 1
}

/// The members of `config` that have lost their data without the cluster noticing.
///
/// `met` holds each member's earlier data directory id. A member is listed if that id has changed
/// without a rejoin. Rejoins are recognisable, because each raises a counter within the id.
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

/// The id for a new member: the highest id ever used, plus one. If that would overflow, returns the
/// lowest unused id.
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
    fn membership_check_detects_a_change_that_leaves_too_few_started_voters() {
        let id = |raw| NodeId::new(raw).expect("positive");
        let config = |voters: &[u64]| Configuration::of_voters(voters.iter().copied().map(id));
        let table: [(&[u64], Change, &[u64], bool); 6] = [
            // Removing the last voter leaves no quorum.
            (&[1], Change::Remove(id(1)), &[1], true),
            (&[1, 2, 3], Change::Remove(id(2)), &[1, 2, 3], false),
            (&[1, 2, 3], Change::Remove(id(1)), &[1, 2], true),
            (&[1, 2, 3], Change::Remove(id(3)), &[1, 2], false),
            (&[1], Change::Promote(id(2)), &[1], false),
            (&[1, 2], Change::Promote(id(3)), &[1], false),
        ];
        for (voters, change, started, expected) in table {
            let is_started = |id: NodeId| started.contains(&id.get());
            let actual = too_few_started(&config(voters), &change, is_started);
            assert_eq!(actual, expected, "{change:?} of {voters:?}, started {started:?}");
        }
    }

    #[test]
    fn member_whose_data_directory_changed_without_a_rejoin_counts_as_emptied() {
        let id = |raw| NodeId::new(raw).expect("positive");
        let removed = [id(5)].into();
        let config = Configuration { removed, ..Configuration::of_voters([1, 2, 3, 4].map(id)) };
        let first = DirectoryId::new(0, 7);
        let met = (1..=5).map(|raw| (id(raw), first.fingerprint())).collect();
        let present = |member: NodeId| match member.get() {
            1 => Some(first),
            2 | 5 => Some(DirectoryId::new(0, 8)),
            // Member 3 lost its data, but has rejoined properly.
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
