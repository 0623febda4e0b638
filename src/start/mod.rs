//! Determines the cluster of a node at its start: it forms a new one with the other first members,
//! joins a running one, or is a member already (etcd: `etcdserver/bootstrap.go`).
//!
//! A joining node sends a join request to one configured member after the other until one accepts
//! it. The response contains the id of the cluster and its members. The node begins with an empty
//! configuration, so it can neither vote nor campaign. The leader connects to it and sends it the
//! log. Once it has data, later starts need no request.
//!
//! A member whose directory is damaged, or fenced to be rebuilt, sends the same request with the id
//! of a new directory (`raft::rejoin`). If it is restarted after that was accepted, but before it
//! has data, it repeats the request. [`route`] decides which of these a start is.

pub(crate) mod error;
pub(crate) mod fence;
pub(crate) mod force;
pub(crate) mod identify;
pub(crate) mod import;
pub(crate) mod listeners;
pub(crate) mod open;
pub(crate) mod restore;
pub mod route;
pub(crate) mod security;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tonic::{Code, Request, Status};
use tracing::{info, warn};

use crate::backup::data_dir::Outcome;
use crate::config::{Config, Peer};
use crate::net::address::HostPort;
use crate::net::backoff::Backoff;
use crate::proto::raft as wire;
use crate::proto::raft::membership_client::MembershipClient;
use crate::raft::{Configuration, DirectoryId, NodeId, Term};
use crate::storage::{self, PeerDirectories, RealDisk, Rejoined};

use crate::start::error::StartError;
use crate::start::listeners::Listeners;
use crate::start::security::Security;

use restore::{Restore, etcd_directory};
use route::{Directory, Route, route};

/// The time limit for the response of one member. It needs a leader and a quorum for that.
const ASK_TIMEOUT: Duration = Duration::from_secs(10);
const DIAL_TIMEOUT: Duration = Duration::from_secs(2);
/// The backoff after no member has accepted the node.
const BACKOFF_MIN: Duration = Duration::from_millis(100);
const BACKOFF_MAX: Duration = Duration::from_secs(5);

/// The cluster of a node, and what is known of its members before the log says more.
#[derive(Clone, Debug)]
pub(crate) struct Bootstrap {
    /// The id of the cluster.
    pub(crate) cluster_id: u64,
    /// The configuration that the log begins with.
    pub(crate) first: Configuration,
    /// The addresses of members. Those in the log take precedence.
    pub(crate) peers: Vec<(NodeId, String)>,
    /// The data that the cluster begins with, if any.
    pub(crate) restore: Option<Restore>,
}

impl Bootstrap {
    /// A new cluster of this node and the other first members.
    fn formed(config: &Config) -> Result<Self, StartError> {
        let peers = configured(&config.peers);
        let first = Configuration::of_voters(peers.iter().map(|(id, _)| *id));
        let restore = Restore::find(config, &disk(config)?)?;
        let plain = config.cluster_id();
        let cluster_id = restore.map_or(plain, |restore| restore.cluster_id(plain));
        // etcd ignores its list of initial members once it has data, so operators change it.
        let recorded = storage::identity(&disk(config)?)?.filter(|_| config.node_id_is_auto);
        let cluster_id = recorded.map_or(cluster_id, |identity| identity.cluster_id);
        Ok(Self { cluster_id, first, peers, restore })
    }

    /// The successor of an etcd cluster.
    fn imported(outcome: &Outcome) -> Self {
        let first = import::first_members(outcome);
        let peers = first.addresses.clone().into_iter().collect();
        Self { cluster_id: outcome.cluster_id, first, peers, restore: None }
    }

    /// A cluster that has accepted this node.
    fn joined(cluster_id: u64, peers: Vec<(NodeId, String)>) -> Self {
        Self { cluster_id, first: Configuration::default(), peers, restore: None }
    }

    /// The cluster. Joins it first, if necessary.
    pub(crate) async fn find(config: &Config, security: &Security) -> Result<Self, StartError> {
        etcd_directory::check(config)?;
        let disk = disk(config)?;
        let directory = Directory::read(&disk)?;
        if directory.fence.is_none() && !directory.is_rejoined {
            force::check(config)?;
        }
        let accepted = if directory.fence.is_none() { accepted_by(&disk)? } else { None };
        let may_ask = match accepted {
            Some(cluster_id) => may_ask_again(config, &disk, cluster_id)?,
            None => false,
        };
        let imported = import::outcome(config);
        match route(directory, !config.peers.is_empty() || imported.is_some(), may_ask) {
            Route::Refuse(fence) | Route::Rejoin(fence) => Err(StartError::Fenced(fence)),
            Route::OpenInitial => match imported {
                Some(outcome) => Ok(Self::imported(&outcome)),
                None => Self::formed(config),
            },
            Route::OpenAccepted => {
                let cluster_id = accepted.expect("such a directory names its cluster");
                Ok(Self::joined(cluster_id, configured(&config.peers)))
            }
            Route::RepeatRejoin => {
                drop(Listeners::bind(config)?);
                let own = PeerDirectories::open(&disk, DirectoryId::new(0, rand::random()))?.own();
                let new_directory = NewDirectory::without_data(own);
                Self::begin_again(config, security, &config.other_members(), &new_directory).await
            }
            Route::Join => Self::join(config, security, &disk).await,
        }
    }

    async fn join(
        config: &Config,
        security: &Security,
        disk: &RealDisk,
    ) -> Result<Self, StartError> {
        // Checks the addresses before the node joins: if it could not listen, it would be a member
        // that never starts. The ports are closed again, since nothing is served yet.
        drop(Listeners::bind(config)?);
        let (addr, reply) = ask_in_turn(config, security, &config.join, None).await?;
        let bootstrap = joined(config, addr, reply)?;
        // The directory may have been made before the cluster got another id. The members then
        // tell this one that it has to begin again.
        let made_for = storage::identity(disk)?.map(|identity| identity.cluster_id);
        Ok(Self { cluster_id: made_for.unwrap_or(bootstrap.cluster_id), ..bootstrap })
    }

    /// Asks the cluster to accept this member with an empty data directory, since its own is lost
    /// or damaged. Removes the old data only after the cluster has agreed. A cluster does not agree
    /// if the old data do not belong to it, or if it has begun again without them.
    pub(crate) async fn rejoin(
        config: &Config,
        security: &Security,
        lost: &Lost,
    ) -> Result<Self, StartError> {
        let mut new_directory = NewDirectory::without_data(DirectoryId::new(0, rand::random()));
        if !lost.is_empty {
            let disk = disk(config)?;
            new_directory.cluster = storage::cluster(&disk)?;
            new_directory.met = storage::recorded_directories(&disk);
        }
        let mut others = config.other_members();
        others.retain(|other| !lost.contacts.contains(other));
        // Recently seen addresses come first: the configured ones may be gone.
        let others = [lost.contacts.clone(), others].concat();
        Self::begin_again(config, security, &others, &new_directory).await
    }

    async fn begin_again(
        config: &Config,
        security: &Security,
        others: &[HostPort],
        new_directory: &NewDirectory,
    ) -> Result<Self, StartError> {
        let (addr, reply) = ask_in_turn(config, security, others, Some(new_directory)).await?;
        if reply.cluster == 0 || reply.term == 0 || reply.directory_id == 0 {
            let why = "its release does not support rejoining after a disk loss".to_owned();
            return Err(StartError::JoinRefused { addr, why });
        }
        // If the cluster has accepted this directory before, its votes count already.
        if new_directory.id != DirectoryId(reply.directory_id) {
            let rejoined = Rejoined { cluster_id: reply.cluster, term: Term(reply.term) };
            storage::begin_again(&disk(config)?, DirectoryId(reply.directory_id), rejoined)?;
            info!(
                by = %addr,
                term = reply.term,
                "this member begins again with an empty directory"
            );
        }
        joined(config, addr, reply)
    }

    /// This member's current cluster, which may differ from the one that its data directory began
    /// with, and the clusters that it has left.
    pub(crate) fn in_force(&self, disk: &RealDisk) -> Result<(Self, Vec<u64>), StartError> {
        let present = self.clone();
        Ok(match storage::new_cluster(disk)? {
            Some(new) => (Self { cluster_id: new.cluster_id, ..present }, new.left),
            None => (present, Vec::new()),
        })
    }
}

/// `config`, with the id that etcd's data, the data directory or the cluster has for this member.
/// Imports etcd's data first, if that is due.
pub(crate) async fn identify(config: &Config, security: &Security) -> Result<Config, StartError> {
    Ok(match import::prepare(config, security).await? {
        Some(imported) => imported,
        None => identify::resolve(config, security).await,
    })
}

/// The member addresses in the configuration.
fn configured(peers: &[Peer]) -> Vec<(NodeId, String)> {
    peers.iter().map(|peer| (NodeId::from(peer.id), peer.addr.to_string())).collect()
}

fn disk(config: &Config) -> Result<RealDisk, StartError> {
    Ok(RealDisk::open(&config.data_dir)?)
}

/// The cluster that accepted this directory as a replacement, or else its original cluster.
fn accepted_by(disk: &RealDisk) -> Result<Option<u64>, StartError> {
    Ok(match storage::rejoined(disk)? {
        Some(rejoined) => Some(rejoined.cluster_id),
        None => storage::identity(disk)?.map(|identity| identity.cluster_id),
    })
}

/// Whether a node may ask for the present members, although its directory belongs to `cluster_id`.
fn may_ask_again(config: &Config, disk: &RealDisk, cluster_id: u64) -> Result<bool, StartError> {
    // The directory of another member is refused when it is opened.
    let owner = storage::identity(disk)?.map(|identity| identity.node_id);
    let is_own = owner.is_none_or(|owner| owner == NodeId::from(config.node_id));
    Ok(is_own && !config.other_members().is_empty() && !force::is_asked_of(config, cluster_id))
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

/// The new data directory of a member that has lost one.
#[derive(Clone, Debug)]
struct NewDirectory {
    id: DirectoryId,
    /// The cluster to which the old data belong, if that can be read.
    cluster: Option<u64>,
    /// The members' directory ids that the lost directory had recorded.
    met: BTreeMap<NodeId, DirectoryId>,
}

impl NewDirectory {
    /// There is no old data.
    fn without_data(id: DirectoryId) -> Self {
        Self { id, cluster: None, met: BTreeMap::new() }
    }
}

/// Sends the join request to the members at `addrs`, one after the other, until one accepts it.
/// Returns its address and its response.
async fn ask_in_turn(
    config: &Config,
    security: &Security,
    addrs: &[HostPort],
    new_directory: Option<&NewDirectory>,
) -> Result<(HostPort, wire::JoinReply), StartError> {
    let mut backoff = Backoff::new(BACKOFF_MIN, BACKOFF_MAX);
    let mut said = BTreeSet::new();
    loop {
        for addr in addrs {
            match ask(config, security, addr, new_directory).await {
                Ok(reply) => return Ok((addr.clone(), reply)),
                Err(status) if is_final(&status) => {
                    let why = status.message().to_owned();
                    return Err(StartError::JoinRefused { addr: addr.clone(), why });
                }
                Err(status) => {
                    let why = status.message();
                    // Each reason is logged once, not at each attempt.
                    if said.insert(format!("{addr}: {why}")) {
                        warn!(%addr, why, "not accepted yet; retrying");
                    }
                }
            }
        }
        tokio::time::sleep(backoff.wait()).await;
    }
}

fn joined(
    config: &Config,
    addr: HostPort,
    reply: wire::JoinReply,
) -> Result<Bootstrap, StartError> {
    if reply.cluster == 0 {
        let why = "the response has no cluster id".to_owned();
        return Err(StartError::JoinRefused { addr, why });
    }
    let own = NodeId::from(config.node_id);
    let peers: Vec<_> = reply
        .members
        .into_iter()
        .filter_map(|member| Some((NodeId::new(member.id)?, member.address)))
        .filter(|(id, address)| *id != own && !address.is_empty())
        .collect();
    info!(by = %addr, cluster = format!("{:016x}", reply.cluster), members = peers.len(), "joined");
    Ok(Bootstrap::joined(reply.cluster, peers))
}

/// Whether no member would accept the request, now or later.
fn is_final(status: &Status) -> bool {
    matches!(
        status.code(),
        Code::InvalidArgument | Code::AlreadyExists | Code::NotFound | Code::FailedPrecondition
    )
}

async fn ask(
    config: &Config,
    security: &Security,
    addr: &HostPort,
    new_directory: Option<&NewDirectory>,
) -> Result<wire::JoinReply, Status> {
    let dialer = security.dialer();
    let endpoint = dialer.endpoint(addr, DIAL_TIMEOUT).timeout(ASK_TIMEOUT);
    let connected = dialer.connect(&endpoint, DIAL_TIMEOUT).await;
    let channel = connected.map_err(|error| Status::unavailable(error.to_string()))?;
    let met = new_directory.into_iter().flat_map(|new| &new.met);
    let met = met.map(|(id, directory)| wire::Directory {
        id: id.get(),
        directory_id: directory.fingerprint().0,
    });
    let mut request = Request::new(wire::JoinRequest {
        id: config.node_id.get(),
        address: config.peer_advertise.to_string(),
        replaces: config.replaces.map_or(0, std::num::NonZeroU64::get),
        directory_id: new_directory.map_or(0, |new| new.id.0),
        cluster: new_directory.and_then(|new| new.cluster).unwrap_or_default(),
        met: met.collect(),
    });
    if let Some(secret) = &security.secret {
        secret.sign(request.metadata_mut());
    }
    Ok(MembershipClient::new(channel).join(request).await?.into_inner())
}
