//! Remedies: what an operator should do when a member stops or waits. A remedy is a data structure,
//! so that the simulator can carry it out. Its text depends on how the member is deployed.

mod conditions;
mod objects;

use crate::config::Config;
use crate::net::tls::PeerIdentity;
use crate::os::shell;
use crate::raft::NodeId;
use crate::storage::Fence;

use super::identity::is_launched;
use super::import::marker_path;

pub use conditions::When;
pub use objects::{Correction, Party, Variable};

/// The operator's options when a member stops or cannot finish starting. The first option is the
/// usual one.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Remedy {
    pub choices: Vec<Choice>,
    /// The part of the manual that explains more.
    manual: Option<&'static str>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Choice {
    pub when: When,
    pub actions: Vec<Action>,
}

/// One step for the operator. A step applies to this member, unless its variant says otherwise.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// Move the member's data elsewhere, so that it starts as on a new disk.
    MoveDataAway,
    /// Move etcd's files elsewhere, and keep the member's data.
    MoveEtcdFilesAway,
    /// Move the member's data and the import record elsewhere, and keep etcd's files.
    MoveImportAway,
    /// Move everything in etcd's directory elsewhere.
    EmptyEtcdDirectory,
    DeleteFence,
    /// Configure the member to join at these peer addresses, and never to form a cluster.
    JoinOnly(Vec<String>),
    /// Restart the only voter of the cluster at this address, so that it joins this node after the
    /// loss of its disk, and never forms a cluster.
    PrepareFounder(String),
    /// Make new members that were started with another `RAFT_PEERS` join this member's cluster.
    JoinNewMembers,
    /// Unset `RAFT_PEERS` and set this id. `None` means any id that was never used.
    TakeId(Option<NodeId>),
    /// Let the node find the id that `AddMember` has given to it.
    TakeAddedId,
    /// Add a member with this node's peer address, using `etcdctl`.
    AddMember,
    /// Change the peer address of the member with this id to this node's address, using `etcdctl`.
    UpdateAddress(NodeId),
    /// Remove the members with these ids with `etcdctl`.
    RemoveMembers(Vec<u64>),
    /// Let empty members form a cluster.
    AllowBootstrap,
    ForbidBootstrap,
    /// Make the machines that exist now the initial members.
    ListPresentMembers,
    /// Give every member the same settings for a restore.
    AlignRestore,
    /// Name the members' present addresses in `RAFT_PEER_OVERRIDES`.
    OverrideAddresses,
    /// Set the clocks of all machines to the right time.
    SetClocks,
    Unset(Variable),
    /// Set `RAFT_FORCE_NEW_CLUSTER` so that the member prints a confirmation code.
    RequestCode,
    /// Set `RAFT_FORCE_NEW_CLUSTER` to this confirmation code.
    Confirm(String),
    Correct(Correction),
    /// Add the addresses of the members that have data to this member's join targets.
    NameMembersWithData,
    StartAgain,
    /// Start the members that are down.
    StartOthers,
    Stop(Party),
    StopAll,
    StartAll,
    /// Start etcd on the members that have its data.
    RunEtcd,
    /// Start raft-node on the members that run etcd.
    Migrate,
    /// Revert the member at this address to etcd's format, and start it as raft-node again.
    Revert(String),
    RevertAll,
    /// Follow the procedure that imports etcd's stale files, which were moved away after an earlier
    /// import.
    ImportStaleFiles,
    /// Restore etcd's database file like a backup.
    RestoreDatabase,
    /// Follow the procedure for a lost majority.
    Force,
    RestoreBackup,
    OnAllMembers(Vec<Action>),
}

/// How a member is deployed. This selects the settings and commands that a remedy names.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Deployment {
    Variables,
    EtcdFlags,
    Pod,
}

impl Deployment {
    pub(super) fn of(config: &Config) -> Self {
        match config.pod {
            Some(_) => Self::Pod,
            None if is_launched(config) => Self::EtcdFlags,
            None => Self::Variables,
        }
    }
}

impl Remedy {
    pub(crate) fn of(when: When, actions: impl Into<Vec<Action>>) -> Self {
        Self::default().or(when, actions)
    }

    pub(super) fn or(mut self, when: When, actions: impl Into<Vec<Action>>) -> Self {
        self.choices.push(Choice { when, actions: actions.into() });
        self
    }

    pub(super) fn see(self, manual: &'static str) -> Self {
        Self { manual: Some(manual), ..self }
    }

    /// Renders the remedy as sentences, without the final full stop.
    pub fn render(&self, config: &Config) -> String {
        let sentence = |Choice { when, actions }: &Choice| match (*when, series(actions, config)) {
            (When::Always, steps) => steps[..1].to_uppercase() + &steps[1..],
            (when, steps) => format!("{}, {steps}", when.text()),
        };
        let manual = self.manual.map(|manual| format!("See {manual}"));
        self.choices.iter().map(sentence).chain(manual).collect::<Vec<_>>().join(". ")
    }
}

fn series(actions: &[Action], config: &Config) -> String {
    let mut steps: Vec<String> = actions.iter().map(|action| action.render(config)).collect();
    if let [_, .., last] = &mut steps[..] {
        last.insert_str(0, "and ");
    }
    steps.join(", ")
}

impl Action {
    /// The steps that make the cluster at `contacts` rebuild this member.
    ///
    /// The member must be configured to join: otherwise emptied members 1 and 2 could form a new
    /// cluster without member 3. Pods need no such setting, because they ask each other first.
    pub(crate) fn rejoin(config: &Config, contacts: Vec<String>) -> Vec<Self> {
        match Deployment::of(config) {
            Deployment::Pod => vec![Self::MoveDataAway],
            _ => vec![Self::MoveDataAway, Self::JoinOnly(contacts), Self::StartAgain],
        }
    }

    #[allow(clippy::too_many_lines, reason = "a table")]
    fn render(&self, config: &Config) -> String {
        let directory = config.data_dir.display();
        let of_etcd = config.etcd_data_dir.clone().unwrap_or_default();
        let (member, marker) = (of_etcd.join("member"), marker_path(&of_etcd));
        let wal_dir =
            config.etcd_wal_dir.as_ref().map(|path| format!(" and of {}", path.display()));
        let (of_etcd, wal_dir) = (of_etcd.display(), wal_dir.unwrap_or_default());
        if let Some(text) = self.render_for(Deployment::of(config), config) {
            return text;
        }
        match self {
            Self::MoveDataAway if !is_launched(config) => {
                format!("move the contents of {directory} away while the member is stopped")
            }
            Self::MoveDataAway | Self::EmptyEtcdDirectory => {
                format!("move the contents of {of_etcd}{wal_dir} away while the member is stopped")
            }
            Self::MoveEtcdFilesAway => format!("move {} and any --wal-dir away", member.display()),
            Self::MoveImportAway => format!("move {directory} and any {} away", marker.display()),
            Self::DeleteFence => format!("delete {}", config.data_dir.join(Fence::FILE).display()),
            Self::JoinOnly(contacts) if contacts.is_empty() => {
                "set RAFT_BOOTSTRAP=never and a running member's peer address in RAFT_JOIN".into()
            }
            Self::JoinOnly(contacts) => {
                format!("set RAFT_BOOTSTRAP=never and RAFT_JOIN={}", contacts.join(","))
            }
            Self::PrepareFounder(address) => format!(
                "restart the only voter of the cluster at {address} with RAFT_BOOTSTRAP=never and \
                 RAFT_JOIN={}",
                config.peer_advertise
            ),
            Self::JoinNewMembers => format!(
                "stop any new members that were started with a different RAFT_PEERS, because they \
                 may have formed a cluster of their own. Move their data away, and start them with \
                 RAFT_JOIN={} instead of RAFT_PEERS",
                config.peer_advertise
            ),
            Self::TakeId(id) => {
                let is_named =
                    config.peer_tls.as_ref().is_some_and(|tls| tls.identity == PeerIdentity::Id);
                format!(
                    "unset RAFT_PEERS and RAFT_REPLACES, set {}{}",
                    id.map_or("a RAFT_NODE_ID that was never used".into(), |id| format!(
                        "RAFT_NODE_ID={id}"
                    )),
                    if is_named { " with a peer certificate for that id" } else { "" }
                )
            }
            Self::TakeAddedId => {
                format!(
                    "set RAFT_NODE_ID=auto and RAFT_NODE_NAME={}",
                    shell::word(&config.node_name)
                )
            }
            Self::AddMember => format!("run `{}`", member_add(config)),
            Self::UpdateAddress(id) => format!(
                "run `etcdctl member update {:x} --peer-urls={}`",
                id.get(),
                url(config, config.peer_advertise.as_str())
            ),
            Self::RemoveMembers(ids) => {
                let commands = ids.iter().map(|id| format!("`etcdctl member remove {id:x}`"));
                format!("run {}", commands.collect::<Vec<_>>().join(" and "))
            }
            Self::AllowBootstrap => "set RAFT_BOOTSTRAP=all".into(),
            Self::ForbidBootstrap => "set RAFT_BOOTSTRAP=never".into(),
            Self::ListPresentMembers => "set RAFT_PEERS to the machines that exist now (without \
                                         RAFT_JOIN, RAFT_REPLACES or RAFT_ROLE)"
                .into(),
            Self::AlignRestore => "use the same backup in RAFT_RESTORE, the same bump, token and \
                                   initial members"
                .into(),
            Self::OverrideAddresses => {
                "list the peers' new addresses in RAFT_PEER_OVERRIDES (ID=HOST:PORT,...)".into()
            }
            Self::SetClocks => "set the clocks of all machines to the right time".into(),
            Self::Unset(variable) => format!("unset {}", variable.text()),
            Self::RequestCode => "set RAFT_FORCE_NEW_CLUSTER=true".into(),
            Self::Confirm(_) => "set RAFT_FORCE_NEW_CLUSTER to that code".into(),
            Self::Correct(correction) => correction.text().into(),
            Self::Stop(party) => party.text().into(),
            Self::StopAll => "stop all members".into(),
            Self::StartAll => "start them".into(),
            Self::RevertAll => "stop and revert all members".into(),
            Self::ImportStaleFiles => "see docs/from-etcd.md".into(),
            Self::RestoreDatabase => {
                "give every initial member an empty RAFT_DATA_DIR and the file in RAFT_RESTORE, \
                 and for that database also RAFT_RESTORE_SKIP_HASH_CHECK=true"
                    .into()
            }
            Self::NameMembersWithData => "add their peer addresses to RAFT_JOIN".into(),
            Self::StartAgain => "start this member again".into(),
            Self::StartOthers => "start the members that are down, with their own data".into(),
            Self::RunEtcd => "run etcd instead of raft-node on the members with data".into(),
            Self::Migrate => "migrate the members that run etcd".into(),
            Self::Revert(address) => format!(
                "stop the member at {address}, run `raft-node etcd --revert` with its flags, start \
                 it as raft-node"
            ),
            Self::Force => {
                "continue from a survivor (\"Loss of a majority\" in docs/recovery.md)".into()
            }
            Self::RestoreBackup => "restore a backup (RAFT_RESTORE, docs/backup.md)".into(),
            Self::OnAllMembers(actions) => match &actions[..] {
                [only] => format!("{} on all members", only.render(config)),
                several => format!("on each member {}", series(several, config)),
            },
        }
    }

    /// The text that is specific to etcd's flags or to a pod. `None` if the default text applies.
    fn render_for(&self, deployment: Deployment, config: &Config) -> Option<String> {
        let pod = config.pod.as_ref().map(|pod| pod.address.name_of(pod.address.ordinal));
        let pod = pod.unwrap_or_default();
        Some(match (deployment, self) {
            (Deployment::EtcdFlags, Self::JoinOnly(contacts)) => {
                let urls = contacts.iter().map(|at| format!(" and the one at {}", url(config, at)));
                format!(
                    "set --initial-cluster-state=existing with an --initial-cluster that lists the \
                     members, among them this one{}",
                    urls.take(1).collect::<String>()
                )
            }
            (Deployment::EtcdFlags, Self::NameMembersWithData) => {
                "add them to --initial-cluster".into()
            }
            (Deployment::EtcdFlags, Self::Correct(Correction::InitialMembers)) => {
                "correct --initial-cluster".into()
            }
            (Deployment::EtcdFlags, Self::Correct(Correction::OwnCluster)) => {
                "leave that cluster alone, and start this process with an empty --data-dir, its \
                 own --initial-cluster-token and addresses, --initial-cluster-state=new, and only \
                 the drill's machines in --initial-cluster"
                    .into()
            }
            (Deployment::EtcdFlags, Self::Unset(Variable::Force)) => {
                "drop --force-new-cluster and RAFT_FORCE_NEW_CLUSTER".into()
            }
            (Deployment::EtcdFlags, Self::AllowBootstrap) => {
                "set --initial-cluster-state=new".into()
            }
            (Deployment::EtcdFlags, Self::ListPresentMembers) => {
                "set --initial-cluster to the machines that exist now".into()
            }
            (Deployment::Pod, Self::MoveDataAway | Self::EmptyEtcdDirectory) => format!(
                "take a snapshot of the claim data-{pod}, and then run `kubectl delete pvc \
                 data-{pod} --wait=false` and `kubectl delete pod {pod}`"
            ),
            (Deployment::Pod, Self::StartAgain) => format!("run `kubectl delete pod {pod}`"),
            (Deployment::Pod, Self::StartOthers) => "start the pods that are down".into(),
            (Deployment::Pod, Self::RestoreBackup) => {
                "restore a backup into empty claims (\"Restore\" in deploy/helm/README.md)".into()
            }
            _ => return None,
        })
    }
}

fn url(config: &Config, address: &str) -> String {
    format!("{}://{address}", if config.peer_tls.is_some() { "https" } else { "http" })
}

/// The command that adds this member to its cluster.
fn member_add(config: &Config) -> String {
    let name = shell::word(&config.node_name);
    let learner = if config.role.joins_as_replica { " --learner" } else { "" };
    let flags = format!("--peer-urls={}{learner}", url(config, config.peer_advertise.as_str()));
    // etcdctl would read a name that begins with a hyphen as a flag.
    if config.node_name.starts_with('-') {
        format!("etcdctl member add {flags} -- {name}")
    } else {
        format!("etcdctl member add {name} {flags}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn advised_command_passes_any_name_as_one_argument() {
        for (name, arguments) in [
            ("node1", "node1 --peer-urls=http://a:1"),
            ("a b; c", "'a b; c' --peer-urls=http://a:1"),
            ("-a", "--peer-urls=http://a:1 -- -a"),
        ] {
            let pairs = [("RAFT_NODE_NAME", name), ("RAFT_PEER_ADVERTISE", "a:1")];
            let config = Config::from_pairs(pairs).expect("valid settings");
            assert_eq!(member_add(&config), format!("etcdctl member add {arguments}"));
        }
    }
}
