//! The list of members, with the names and addresses that clients and operators see.
//!
//! Each member sends its name and its client address to its peers when it connects. These are shown
//! until the log contains attributes of that member, which then take precedence.

use std::collections::BTreeMap;
use std::sync::{Arc, RwLock};

use tokio::sync::watch;

use crate::os::sync::RwLockExt;
use crate::raft::{Attributes, Configuration, NodeId};

/// A member of the cluster, as clients and operators know it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Member {
    /// The member's id.
    pub id: NodeId,
    /// The member's name.
    pub name: String,
    /// The member's address for peers, `host:port`.
    pub peer_addr: String,
    /// The member's addresses for clients, `host:port`; empty while unknown.
    pub client_addrs: Vec<String>,
    /// Whether it is a learner.
    pub learner: bool,
    /// Whether the member is a replica: a learner that serves clients.
    pub replica: bool,
}

/// Maximum number of unknown ids whose attributes are kept, since attributes can arrive before the
/// configuration that adds the member. Bounds the memory that callers of the peer port can use.
const UNKNOWN_MAX: usize = 64;

/// The members with their names and addresses. Clones share one list.
#[derive(Clone, Debug)]
pub(crate) struct Members {
    registry: Arc<RwLock<Registry>>,
    changed: watch::Sender<()>,
}

#[derive(Debug)]
struct Registry {
    members: Vec<Member>,
    configuration: Configuration,
    /// Names and client addresses of ids that are in no configuration yet.
    unknown: BTreeMap<NodeId, (String, String)>,
}

impl Members {
    /// Creates the list with `members`, which count as voters until a configuration is set.
    pub(crate) fn new(members: Vec<Member>) -> Self {
        let voters = members.iter().map(|member| member.id);
        let configuration = Configuration::of_voters(voters);
        let unknown = BTreeMap::new();
        let registry = Arc::new(RwLock::new(Registry { members, configuration, unknown }));
        Self { registry, changed: watch::Sender::new(()) }
    }

    /// Subscribes to configuration changes. A new connection to a member also counts as a change,
    /// because the member may have restarted with other settings.
    pub(crate) fn changes(&self) -> watch::Receiver<()> {
        self.changed.subscribe()
    }

    pub(crate) fn note_change(&self) {
        self.changed.send_replace(());
    }

    /// All members, in order of id.
    pub(crate) fn list(&self) -> Vec<Member> {
        self.registry.read_locked().members.clone()
    }

    /// The name of member `id` for log messages. It is escaped, because peers choose their own
    /// names.
    pub(crate) fn name(&self, id: NodeId) -> String {
        let registry = self.registry.read_locked();
        let named =
            registry.members.iter().find(|member| member.id == id && !member.name.is_empty());
        named
            .map_or_else(|| format!("member {id}"), |member| member.name.escape_debug().to_string())
    }

    pub(crate) fn is_voter(&self, id: NodeId) -> bool {
        self.registry.read_locked().configuration.is_voter(id)
    }

    /// The configuration in force here.
    pub(crate) fn configuration(&self) -> Configuration {
        self.registry.read_locked().configuration.clone()
    }

    /// Sets the configuration in force. Attributes of members are kept.
    pub(crate) fn set(&self, config: &Configuration) {
        let mut registry = self.registry.write_locked();
        let mut next = Vec::new();
        for id in config.members() {
            let known = registry.members.iter().find(|member| member.id == id).cloned();
            let introduced = registry.unknown.remove(&id);
            let mut member = known.unwrap_or_else(|| {
                let (name, client_addr) = introduced.unzip();
                Member {
                    id,
                    name: name.unwrap_or_default(),
                    peer_addr: String::new(),
                    client_addrs: client_addr.as_deref().map_or_default(client_addrs),
                    learner: false,
                    replica: false,
                }
            });
            if let Some(address) = config.addresses.get(&id) {
                member.peer_addr.clone_from(address);
            }
            if let Some(Attributes { name, client_addr }) = config.published(id) {
                member.name = name;
                member.client_addrs = client_addrs(&client_addr);
            }
            member.learner = !config.is_voter(id);
            member.replica = config.is_replica(id);
            next.push(member);
        }
        registry.members = next;
        registry.configuration = config.clone();
        self.note_change();
    }

    /// Sets the name and the client address that a member gave itself, unless the log has them.
    pub(crate) fn introduce(&self, id: NodeId, name: String, client_addr: String) {
        let mut registry = self.registry.write_locked();
        if registry.configuration.published(id).is_some() {
            return;
        }
        if let Some(member) = registry.members.iter_mut().find(|member| member.id == id) {
            member.name = name;
            member.client_addrs = client_addrs(&client_addr);
        } else if registry.unknown.len() < UNKNOWN_MAX
            && !registry.configuration.removed.contains(&id)
        {
            registry.unknown.insert(id, (name, client_addr));
        }
    }
}

/// Splits the comma-separated list of addresses that a member publishes.
fn client_addrs(list: &str) -> Vec<String> {
    list.split(',').map(str::to_owned).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(raw: u64) -> NodeId {
        NodeId::new(raw).expect("positive")
    }

    #[test]
    fn member_list_shows_the_names_and_addresses_from_the_latest_configuration() {
        let members = Members::new(Vec::new());
        members.introduce(id(2), "two".to_owned(), "two:2379".to_owned());
        let mut config = Configuration::of_voters([id(1)]);
        config.learners.insert(id(2));
        config.addresses.insert(id(2), "two:5001".to_owned());
        members.set(&config);
        members.introduce(id(1), "one".to_owned(), "one:2379".to_owned());
        let list = members.list();
        assert_eq!((list[0].name.as_str(), list[0].learner), ("one", false));
        assert_eq!((list[1].name.as_str(), list[1].learner), ("two", true));
        assert_eq!(
            (list[1].peer_addr.as_str(), &*list[1].client_addrs[0]),
            ("two:5001", "two:2379")
        );
        let said = Attributes { name: "zwei".to_owned(), client_addr: "zwei:2379,b:80".to_owned() };
        config.attributes.insert(id(2), said);
        config.addresses.insert(id(2), "elsewhere:5001".to_owned());
        config.removed.insert(id(1));
        config.voters = [id(2)].into();
        config.learners.clear();
        members.set(&config);
        let list = members.list();
        assert_eq!((list.len(), list[0].name.as_str(), list[0].learner), (1, "zwei", false));
        assert_eq!(list[0].client_addrs, ["zwei:2379", "b:80"]);
        members.introduce(id(2), "two".to_owned(), "two:2379".to_owned());
        assert_eq!(members.list()[0].name, "zwei", "the name in the log takes precedence");
        assert_eq!(list[0].peer_addr, "elsewhere:5001");
    }

    #[test]
    fn member_list_keeps_a_limited_number_of_names_for_unknown_member_ids() {
        let members = Members::new(Vec::new());
        for raw in 1..1000 {
            members.introduce(id(raw), "x".to_owned(), "x:1".to_owned());
        }
        let registry = members.registry.read().expect("nobody panicked");
        assert_eq!((registry.members.len(), registry.unknown.len()), (0, UNKNOWN_MAX));
    }
}
