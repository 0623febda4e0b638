//! A cluster inside your process, for the tests of programs that use etcd.
//!
//! Its members are real: they listen on TCP ports, write a log, and elect a leader. The functions
//! of [`Cluster`] block, and need no async runtime. [`AsyncCluster`] can inject the same faults
//! from async tests, and several tasks can share it.
//!
//! ```
//! use raft_node::embed::Cluster;
//!
//! let mut cluster = Cluster::start(3)?;
//! let old = cluster.leader()?;
//! cluster.member(old).kill()?;
//! assert_ne!(cluster.leader()?, old);
//! cluster.member(old).restart()?;
//!
//! let cut_off = cluster.leader()?;
//! cluster.isolate(cut_off)?;
//! assert_ne!(cluster.leader()?, cut_off);
//! cluster.heal(cut_off);
//! # Ok::<(), raft_node::embed::Error>(())
//! ```
//!
//! `examples/etcd-client/failover.rs` does the same under a client of the crate `etcd-client`.
//!
//! Members log through `tracing`. They install no subscriber, signal handler or panic hook, and
//! never end the process.

mod async_cluster;
mod control;
mod links;
mod member;

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use tempfile::TempDir;
use tokio::net::TcpSocket;

use crate::config::{Config, Faults};
use crate::start::StartError;

use control::Control;
use links::Links;

pub use async_cluster::AsyncCluster;
pub use member::Member;

const LEADER_TIMEOUT: Duration = Duration::from_secs(30);

/// The default variables of embedded members. Short timeouts speed up the first election, and tests
/// need no disk scrub.
const DEFAULTS: [(&str, &str); 4] = [
    ("RAFT_HEARTBEAT_INTERVAL_MS", "20"),
    ("RAFT_ELECTION_TIMEOUT_MIN_MS", "60"),
    ("RAFT_ELECTION_TIMEOUT_MAX_MS", "120"),
    ("RAFT_SCRUB_INTERVAL_MS", "0"),
];

/// The variables that set a member's id or peer addresses. If the caller sets one, the cluster
/// starts no proxies between members, because the proxies would bypass the caller's addresses.
const ADDRESSING: [&str; 6] = [
    "RAFT_NODE_ID",
    "RAFT_PEERS",
    "RAFT_JOIN",
    "RAFT_PEER_LISTEN",
    "RAFT_PEER_ADVERTISE",
    "RAFT_PEER_OVERRIDES",
];

/// Why a cluster or a member failed, or why a fault could not be injected.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// A variable of [`Builder::env`] is unknown or invalid.
    #[error("{0}")]
    Config(Faults),
    /// A cluster of no members was requested.
    #[error("a cluster needs at least one member")]
    NoMembers,
    /// A temporary directory or a port could not be obtained.
    #[error("could not get a temporary directory or a port for the cluster: {0}")]
    Io(#[from] io::Error),
    /// A member could not open its ports or its data directory.
    #[error(transparent)]
    Start(#[from] StartError),
    /// A member has ended by itself, for example after an error of its disk.
    #[error("{name} has failed: {why}")]
    Failed {
        /// The name of the failed member, such as `node1`.
        name: String,
        /// The cause and the remedy.
        why: String,
    },
    /// The running members have no leader.
    #[error(
        "the cluster elected no leader within {LEADER_TIMEOUT:?}: check that a majority of the \
         members is running"
    )]
    NoLeader,
    /// [`Cluster::isolate`] is unavailable, because the caller has set member ids or peer
    /// addresses.
    #[error("members cannot be isolated if one of {} is set", ADDRESSING.join(", "))]
    NotIsolable,
    /// The lease of [`Cluster::expire_lease`] does not exist, or has ended already.
    #[error("there is no lease {0}")]
    NoLease(i64),
    /// The leader could not carry out a requested action, such as a leadership transfer.
    #[error("the leader could not {what}: {why}")]
    Refused {
        /// The requested action.
        what: String,
        /// The cause.
        why: String,
    },
}

/// The settings of a [`Cluster`].
///
/// ```
/// let cluster = raft_node::embed::Cluster::builder(1).env("RAFT_QUOTA_BYTES", "64MiB").start()?;
/// assert!(cluster.endpoints()[0].starts_with("http://127.0.0.1:"));
/// # Ok::<(), raft_node::embed::Error>(())
/// ```
#[derive(Clone, Debug)]
#[must_use]
pub struct Builder {
    members: usize,
    replicas: usize,
    variables: Vec<(Option<usize>, String, String)>,
}

impl Builder {
    /// Sets a variable of `docs/configuration.md` for all members. The environment of the process
    /// is not read.
    pub fn env(mut self, name: impl Into<String>, value: impl Into<String>) -> Self {
        self.variables.push((None, name.into(), value.into()));
        self
    }

    /// Sets a variable for the member at `index`, such as a fixed `RAFT_CLIENT_LISTEN`.
    pub fn member_env(
        mut self,
        index: usize,
        name: impl Into<String>,
        value: impl Into<String>,
    ) -> Self {
        self.variables.push((Some(index), name.into(), value.into()));
        self
    }

    /// Adds replicas: members that serve clients and never vote. Their indexes follow those of the
    /// voters.
    pub fn replicas(mut self, replicas: usize) -> Self {
        self.replicas = replicas;
        self
    }

    /// Starts the members, and returns when all of them serve.
    pub fn start(self) -> Result<Cluster, Error> {
        if self.members == 0 {
            return Err(Error::NoMembers);
        }
        let data = tempfile::Builder::new().prefix("raft-node-").tempdir()?;
        let count = self.members + self.replicas;
        let ports = (0..2 * count).map(|_| reserve_port());
        let (addresses, ports): (Vec<_>, Vec<_>) = ports.collect::<Result<_, _>>()?;
        let (clients, peers) = addresses.split_at(count);
        let voters = &peers[..self.members];
        let join = voters.iter().map(ToString::to_string).collect::<Vec<_>>().join(",");
        let all = voters.iter().zip(1..).map(|(address, id)| format!("{id}={address}"));
        let all = all.collect::<Vec<_>>().join(",");
        let is_addressed = self.variables.iter().any(|(_, name, _)| ADDRESSING.contains(&&**name));
        let links = (!is_addressed).then(|| Links::start(peers)).transpose()?;
        let mut configs = Vec::new();
        for index in 0..count {
            let directory = data.path().join(format!("node{}", index + 1));
            let mut generated = vec![
                ("RAFT_NODE_ID", (index + 1).to_string()),
                ("RAFT_PEER_LISTEN", peers[index].to_string()),
                ("RAFT_CLIENT_LISTEN", clients[index].to_string()),
                ("RAFT_DATA_DIR", directory.display().to_string()),
            ];
            if index < self.members {
                generated.push(("RAFT_PEERS", all.clone()));
            } else {
                generated
                    .extend([("RAFT_JOIN", join.clone()), ("RAFT_ROLE", "replica".to_owned())]);
            }
            let overrides = links.as_ref().and_then(|links| links.overrides(index));
            generated.extend(overrides.map(|overrides| ("RAFT_PEER_OVERRIDES", overrides)));
            configs.push(self.config(index, &generated)?);
        }
        // Start the members in parallel, since a start mostly waits for the disk. Wait for all of
        // them even after an error, so that no member outlives its directory.
        let launched: Vec<_> = configs.into_iter().map(Member::launch).collect();
        let started: Vec<_> = launched.into_iter().map(|wait| wait()).collect();
        let members: Vec<Member> = started.into_iter().collect::<Result<_, _>>()?;
        let control = Arc::new(Control::new(members.iter().map(Member::presence).collect(), links));
        let mut cluster = Cluster { members, control, _ports: ports, _data: data };
        cluster.leader()?;
        Ok(cluster)
    }

    fn config(&self, index: usize, generated: &[(&str, String)]) -> Result<Config, Error> {
        let mut variables = std::collections::BTreeMap::from(DEFAULTS);
        variables.extend(generated.iter().map(|(name, value)| (*name, value.as_str())));
        let given = self
            .variables
            .iter()
            .filter(|(member, ..)| member.is_none_or(|member| member == index));
        variables.extend(given.map(|(_, name, value)| (name.as_str(), value.as_str())));
        Config::from_pairs(variables).map_err(Error::Config)
    }
}

/// Finds a free port. On Linux, also returns a socket that keeps the port reserved while the member
/// is stopped. The socket does not listen, so the member can still bind the port, and connections
/// are refused while the member is down.
pub(crate) fn reserve_port() -> io::Result<(SocketAddr, Option<TcpSocket>)> {
    let socket = TcpSocket::new_v4()?;
    socket.set_reuseaddr(true)?;
    socket.bind((Ipv4Addr::LOCALHOST, 0).into())?;
    Ok((socket.local_addr()?, cfg!(target_os = "linux").then_some(socket)))
}

/// Members on free ports of `127.0.0.1`, with their data in a temporary directory. Dropping it ends
/// their threads and deletes the directory.
#[derive(Debug)]
pub struct Cluster {
    // Field order matters: the members must be dropped before their ports and their directory.
    members: Vec<Member>,
    control: Arc<Control>,
    _ports: Vec<Option<TcpSocket>>,
    _data: TempDir,
}

impl Cluster {
    /// Starts a cluster with this number of members, and returns when all of them serve.
    pub fn start(members: usize) -> Result<Self, Error> {
        Self::builder(members).start()
    }

    /// The settings for a cluster with this number of members.
    pub fn builder(members: usize) -> Builder {
        Builder { members, replicas: 0, variables: Vec::new() }
    }

    /// The client URLs of all members, running or not.
    pub fn endpoints(&self) -> Vec<String> {
        self.members.iter().map(Member::endpoint).collect()
    }

    /// The member at `index`, counted from zero. Panics if there is none.
    pub fn member(&mut self, index: usize) -> &mut Member {
        &mut self.members[index]
    }

    /// All members.
    pub fn members(&mut self) -> &mut [Member] {
        &mut self.members
    }

    /// Waits until all running members that are not isolated serve under one leader, and returns
    /// its index. Also reports a member that has failed.
    pub fn leader(&mut self) -> Result<usize, Error> {
        self.control.await_leader(|| self.members.iter_mut().try_for_each(Member::check))
    }

    /// The member that leads a quorum at this moment, if any. Never waits.
    pub fn current_leader(&self) -> Option<usize> {
        self.control.current_leader()
    }

    /// Cuts the member at `index` off from the other members. Its clients still reach it.
    pub fn isolate(&self, index: usize) -> Result<(), Error> {
        self.control.isolate(index)
    }

    /// Ends the isolation of the member at `index`.
    pub fn heal(&self, index: usize) {
        self.control.heal(index);
    }

    /// Makes the member at `index` the leader, and waits until all connected members follow it.
    pub fn transfer_leadership(&self, index: usize) -> Result<(), Error> {
        self.control.transfer_leadership(index)
    }

    /// Ends a lease now, as if its time had run out: its keys are deleted, and its next keep-alive
    /// gets a time to live of 0.
    pub fn expire_lease(&self, id: i64) -> Result<(), Error> {
        self.control.expire_lease(id)
    }
}
