//! The settings of a host, and their conversion to variables for the production parser.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;

use raft_node::config::Config;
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
    /// Runs `raft-node etcd` with etcd's flags. A member's name is the host part of its address,
    /// and `Formation::Never` stands for `--initial-cluster-state=existing`.
    Flags,
    Pod {
        initial_replicas: u64,
        uid: u64,
    },
}

/// The value of `RAFT_RESTORE_BUMP_REVISION`.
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
    /// Overrides `World::formation` for this host.
    pub formation: Option<Formation>,
    /// The number of the backup that `RAFT_RESTORE` names.
    pub restore: Option<u64>,
    pub bump: Bump,
    /// Whether the pod has a volume claim from Bitnami's etcd chart.
    pub has_bitnami_claim: bool,
    /// The value of `RAFT_FORCE_NEW_CLUSTER`.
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
            has_bitnami_claim: false,
            force: None,
        }
    }

    pub fn is_pod(&self) -> bool {
        matches!(self.deployment, Deployment::Pod { .. })
    }

    /// All members that the settings name, as `--initial-cluster` would list them.
    pub fn listed(&self) -> Addresses {
        let all = self.peers.values().chain(&self.join).chain([&self.advertise]);
        all.map(|address| (id_of(address), address.clone())).collect()
    }

    /// Parses these settings with the production parser. On failure, returns its error message.
    pub fn config(&self, id: NodeId, formation: Formation) -> Result<Rc<Config>, String> {
        let formation = if self.has_bitnami_claim {
            Formation::Never
        } else {
            self.formation.unwrap_or(formation)
        };
        let bump = match self.bump {
            Bump::None => "0",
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
                let joins =
                    |address: &&str| formation == Formation::Never && *address != self.advertise;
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
                    (
                        "RAFT_ETCD_DATA_DIR",
                        if self.has_bitnami_claim { ETCD_DIR } else { "" }.into(),
                    ),
                    ("RAFT_POD_UID", uid.to_string()),
                    ("RAFT_POD_INITIAL_REPLICAS", initial_replicas.to_string()),
                ]);
            }
        }
        parse(variables)
    }
}

/// Parses `variables`, with a cache. Seeds repeat the same settings, and parsing them each time
/// would take much of the test's run time.
fn parse(variables: Variables) -> Result<Rc<Config>, String> {
    const CACHED_MAX: usize = 10_000;
    thread_local! {
        static PARSED: RefCell<BTreeMap<Variables, Rc<Config>>> = RefCell::default();
    }
    PARSED.with_borrow_mut(|parsed| {
        if let Some(config) = parsed.get(&variables) {
            return Ok(Rc::clone(config));
        }
        if parsed.len() > CACHED_MAX {
            parsed.clear();
        }
        let config = Config::from_pairs(variables.clone()).map_err(|why| why.to_string())?;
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
