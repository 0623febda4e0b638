//! The settings of a host, as its operator sees them, and as the production parser reads them.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;

use raft_node::config::NodeConfig;
use raft_node::node::survey::Formation;
use raft_node::raft::NodeId;
use raft_node::start::Identity;

use super::volume::{DATA_DIR, ETCD_DIR, ROOT};

/// Addresses by member.
pub type Addresses = BTreeMap<NodeId, String>;

type Variables = Vec<(&'static str, String)>;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Deployment {
    Variables,
    /// `raft-node etcd`. A member's name is the host of its address, and `Formation::Never` stands
    /// for `--initial-cluster-state=existing`.
    Flags,
    Pod {
        initial_replicas: u64,
        uid: u64,
    },
}

/// `RAFT_RESTORE_BUMP_REVISION`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Bump {
    None,
    Number,
    Auto,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Env {
    pub deployment: Deployment,
    pub token: u64,
    pub advertise: String,
    pub peers: Addresses,
    pub join: Vec<String>,
    pub overrides: Addresses,
    pub replaces: Option<NodeId>,
    pub is_replica: bool,
    /// In place of the world's.
    pub formation: Option<Formation>,
    /// The number of the backup to begin with.
    pub restore: Option<u64>,
    pub bump: Bump,
    /// Whether a pod continues on the claim of Bitnami's chart.
    pub takes_over: bool,
    /// `RAFT_FORCE_NEW_CLUSTER`.
    pub force: Option<String>,
}

impl Env {
    pub fn new(token: u64, advertise: &str, peers: Addresses, join: Vec<String>) -> Self {
        Self {
            deployment: Deployment::Variables,
            token,
            advertise: advertise.to_owned(),
            peers,
            join,
            replaces: None,
            is_replica: false,
            formation: None,
            restore: None,
            overrides: Addresses::new(),
            bump: Bump::None,
            takes_over: false,
            force: None,
        }
    }

    pub fn is_pod(&self) -> bool {
        matches!(self.deployment, Deployment::Pod { .. })
    }

    /// `--initial-cluster`.
    pub fn listed(&self) -> Addresses {
        let all = self.peers.values().chain(&self.join).chain([&self.advertise]);
        all.map(|address| (id_of(address), address.clone())).collect()
    }

    /// The error is the parser's.
    pub fn config(&self, id: NodeId, formation: Formation) -> Result<Rc<NodeConfig>, String> {
        let formation =
            if self.takes_over { Formation::Never } else { self.formation.unwrap_or(formation) };
        let bump = match self.bump {
            Bump::None => "",
            Bump::Number => "1000000000",
            Bump::Auto => "auto",
        };
        let list = |peers: &Addresses| {
            peers.iter().map(|(id, at)| format!("{id}={at}")).collect::<Vec<_>>().join(",")
        };
        let text = |value: Option<String>| value.unwrap_or_default();
        let mut variables: Variables = vec![
            ("RAFT_CLUSTER_TOKEN", format!("token{}", self.token)),
            ("RAFT_PEER_ADVERTISE", self.advertise.clone()),
            ("RAFT_DATA_DIR", DATA_DIR.into()),
            ("RAFT_PEER_OVERRIDES", list(&self.overrides)),
            ("RAFT_RESTORE_BUMP_REVISION", bump.into()),
            ("RAFT_BOOTSTRAP", format!("{formation:?}")),
            ("RAFT_ROLE", if self.is_replica { "replica" } else { "voter" }.into()),
            ("RAFT_REPLACES", text(self.replaces.map(|id| id.to_string()))),
            ("RAFT_RESTORE", text(self.restore.map(|number| format!("/backup{number}")))),
            ("RAFT_FORCE_NEW_CLUSTER", text(self.force.clone())),
        ];
        let auto =
            [("RAFT_NODE_ID", "auto".into()), ("RAFT_NODE_NAME", name(&self.advertise).into())];
        match self.deployment {
            Deployment::Variables => variables.extend([
                ("RAFT_NODE_ID", id.to_string()),
                ("RAFT_PEERS", list(&self.peers)),
                ("RAFT_JOIN", self.join.join(",")),
            ]),
            Deployment::Flags => {
                let listed = self.listed();
                let joins = |one: &&str| formation == Formation::Never && *one != self.advertise;
                let join: Vec<_> = listed.values().map(String::as_str).filter(joins).collect();
                variables.extend(auto);
                variables.extend([
                    ("RAFT_ETCD_DATA_DIR", ETCD_DIR.into()),
                    ("RAFT_PEERS", list(&listed)),
                    ("RAFT_JOIN", join.join(",")),
                ]);
            }
            Deployment::Pod { initial_replicas, uid } => {
                variables.extend(auto);
                variables.extend([
                    ("RAFT_JOIN", self.join.join(",")),
                    ("RAFT_POD_VOLUME", ROOT.into()),
                    ("RAFT_ETCD_DATA_DIR", if self.takes_over { ETCD_DIR } else { "" }.into()),
                    ("RAFT_POD_UID", uid.to_string()),
                    ("RAFT_POD_INITIAL_REPLICAS", initial_replicas.to_string()),
                ]);
            }
        }
        parse(variables)
    }
}

/// Seeds repeat the same settings, and parsing them would take much of a sweep.
fn parse(variables: Variables) -> Result<Rc<NodeConfig>, String> {
    const CACHED_MAX: usize = 10_000;
    thread_local! {
        static PARSED: RefCell<BTreeMap<Variables, Rc<NodeConfig>>> = RefCell::default();
    }
    PARSED.with_borrow_mut(|parsed| {
        if let Some(config) = parsed.get(&variables) {
            return Ok(Rc::clone(config));
        }
        if parsed.len() > CACHED_MAX {
            parsed.clear();
        }
        let config = NodeConfig::from_pairs(variables.clone()).map_err(|why| why.to_string())?;
        Ok(Rc::clone(parsed.entry(variables).or_insert(Rc::new(config))))
    })
}

pub fn name(address: &str) -> &str {
    address.split([':', '.']).next().expect("a host")
}

/// The id that `RAFT_NODE_ID=auto` derives from the name of the member at `address`.
pub fn id_of(address: &str) -> NodeId {
    let variables = vec![("RAFT_NODE_ID", "auto".into()), ("RAFT_NODE_NAME", name(address).into())];
    Identity::configured(&parse(variables).expect("a valid name")).node_id()
}
