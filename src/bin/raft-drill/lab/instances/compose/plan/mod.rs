//! Decides what a run makes of the user's project: its instances, the gateways that take the place
//! of its etcd, and the model that Compose starts.
//!
//! `etcd` recognises the members, `client` adds the service of `--client`, `refusals` stops what
//! could do harm, `separation` makes the copy, `confinement` closes its networks, `copies`
//! replaces its writable mounts, and `disks` finds those that the faults of disks can hit.

pub mod client;
mod confinement;
pub mod copies;
pub mod disks;
mod etcd;
pub mod refusals;
pub mod separation;

use crate::lab::history::InstanceId;
use crate::lab::instances::compose::model::{entries, entries_mut, items, remove, replicas, text};
use crate::lab::instances::compose::mounts::Examinations;
use serde_json::{Value, json};

/// The name of the gateway in a project without etcd.
pub const LAB_SERVICE: &str = "raft-lab";
pub const PAGE_PORT: u16 = 2378;
/// The load balancer's port, which is also the default port of etcd's gateway.
pub const BALANCER_PORT: u16 = 23790;
/// The client ports of the members at [`LAB_SERVICE`].
const MEMBER_PORTS: [u16; 9] = [2379, 22379, 32379, 42379, 52379, 12379, 12380, 12381, 12382];

/// The user's options, and the facts of the host, from which a plan follows.
#[derive(Default)]
#[expect(clippy::struct_excessive_bools, reason = "independent options")]
pub struct Wishes {
    pub services: Vec<String>,
    /// The services to replace. If there are none, the members of etcd are recognised.
    pub etcd_services: Vec<String>,
    pub client: Option<client::Choice>,
    pub allows_mounts: bool,
    pub allows_network: bool,
    pub restarts_instances: bool,
    pub has_tls: bool,
    /// Whether the scenario has faults of disks, for which one instance is enough.
    pub has_disks: bool,
    /// The number of members of the lab's cluster.
    pub size: usize,
    /// The image with `/raft-drill`.
    pub image: String,
    pub taken_subnets: Vec<ipnet::IpNet>,
}

/// One container of a service.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Replica {
    pub service: String,
    /// Compose's number of the container, from 1.
    pub number: usize,
}

/// Where a port of a gateway leads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Target {
    Member(usize),
    Balancer,
    Page,
}

/// A service whose container is a relay, which hands its connections to the lab.
#[derive(Debug, PartialEq, Eq)]
pub struct Gateway {
    pub service: String,
    pub ports: Vec<(u16, Target)>,
}

impl Gateway {
    /// The gateway of a project without etcd.
    pub fn of_lab(size: usize) -> Self {
        let members = MEMBER_PORTS.into_iter().zip((0..size).map(Target::Member));
        let others = [(BALANCER_PORT, Target::Balancer), (PAGE_PORT, Target::Page)];
        Self { service: LAB_SERVICE.to_owned(), ports: members.chain(others).collect() }
    }

    /// The `host:port` at which this gateway leads to `member`, or else its first port.
    pub fn endpoint(&self, member: usize) -> String {
        let own = self.ports.iter().find(|(_, target)| *target == Target::Member(member));
        format!("{}:{}", self.service, own.unwrap_or(&self.ports[0]).0)
    }
}

#[derive(Debug)]
pub struct Plan {
    /// The copy of the project, without a name yet.
    pub model: Value,
    pub instances: Vec<Replica>,
    /// Empty if the instances are members themselves, because the lab's variables would send their
    /// own tools to the lab's cluster.
    pub gateways: Vec<Gateway>,
    /// The services that may run the commands, in the order of preference. Without any, each
    /// instance runs its own.
    pub clients: Vec<String>,
    pub image: String,
    /// Whether the containers reach only each other.
    pub is_closed: bool,
    /// What the plan has changed in the project, as sentences.
    pub notes: Vec<String>,
}

impl Plan {
    pub fn new(mut model: Value, wishes: &Wishes) -> Result<Self, String> {
        let instances = instances(&model, wishes)?;
        let replaced = replaced(&model, wishes)?;
        let (tests_members, replaced) = (replaced.is_none(), replaced.unwrap_or_default());
        let mut gateways: Vec<_> = replaced
            .iter()
            .enumerate()
            .map(|(index, name)| {
                let is_alone = replaced.len() == 1;
                let to =
                    if is_alone { Target::Balancer } else { Target::Member(index % wishes.size) };
                let ports = etcd::client_ports(&model["services"][name]).into_iter();
                Gateway { service: name.clone(), ports: ports.map(|port| (port, to)).collect() }
            })
            .collect();
        let taken = [&wishes.services[..], &replaced].concat();
        let clients = wishes.client.as_ref().map(|choice| client::add(&mut model, choice, &taken));
        let clients = clients.transpose()?.unwrap_or_default();
        let mut notes = Vec::new();
        if !gateways.is_empty() {
            let names: Vec<_> = gateways.iter().map(|gateway| gateway.endpoint(0)).collect();
            notes.push(format!("The lab's cluster replaces {}.", names.join(", ")));
        } else if !tests_members {
            add_lab_service(&mut model)?;
            gateways.push(Gateway::of_lab(wishes.size));
        }
        if let Some(name) =
            replaced.iter().find(|name| etcd::has_password(&model["services"][name]))
        {
            notes.push(format!(
                "Not honoured: the password of the service {name}. If your clients log in, give \
                 --login, and let them use ETCDCTL_USER and ETCDCTL_PASSWORD."
            ));
        }
        for gateway in &gateways {
            install(&mut model, gateway, &wishes.image);
        }
        separation::prune(&mut model);
        refusals::check_features(&model, &wishes.services)?;
        if !wishes.allows_mounts {
            refusals::check_mounts(&model, &Examinations::new())?;
        }
        notes.extend(separation::separate(&mut model, &wishes.taken_subnets)?);
        let is_closed = !wishes.allows_network;
        if is_closed {
            notes.extend(confinement::close(&mut model));
            notes.push(confinement::CLOSED.to_owned());
        }
        for name in wishes.services.iter().filter(|_| wishes.restarts_instances) {
            let service = &mut model["services"][name];
            service["restart"] = json!("always");
            service.get_mut("deploy").and_then(|deploy| remove(deploy, "restart_policy"));
        }
        Ok(Self {
            model,
            instances,
            gateways,
            clients,
            image: wishes.image.clone(),
            is_closed,
            notes,
        })
    }

    /// The name of each instance: that of its service, with a number if the service has replicas.
    pub fn names(&self) -> Vec<String> {
        let name = |Replica { service, number }: &Replica| {
            let is_alone = replicas(&self.model["services"][service]) == 1;
            if is_alone { service.clone() } else { format!("{service}-{number}") }
        };
        self.instances.iter().map(name).collect()
    }

    /// The name by which the other containers of `project` reach the instance `id`.
    pub fn host_name(&self, project: &str, id: InstanceId) -> String {
        let Replica { service, number } = &self.instances[id.index()];
        let is_alone = replicas(&self.model["services"][service]) == 1;
        if is_alone { service.clone() } else { format!("{project}-{service}-{number}") }
    }

    pub fn is_gateway(&self, service: &str) -> bool {
        self.gateways.iter().any(|gateway| gateway.service == service)
    }

    /// Whether the lab has added its own gateway, because the project has no etcd.
    pub fn has_lab_service(&self) -> bool {
        self.is_gateway(LAB_SERVICE)
    }

    /// The names and fixed addresses under which the containers may call the gateways.
    pub fn gateway_hosts(&self) -> Vec<String> {
        let mut hosts = Vec::new();
        for gateway in &self.gateways {
            let service = &self.model["services"][&gateway.service];
            let networks = entries(&service["networks"]).map(|(_, joined)| joined);
            let names = networks.flat_map(|on| items(&on["aliases"]).chain([&on["ipv4_address"]]));
            let names = names.chain([&service["hostname"]]).filter_map(Value::as_str);
            hosts.extend(names.chain([&*gateway.service]).map(str::to_owned));
        }
        hosts
    }

    /// The `host:port` that `member` advertises to the containers.
    pub fn endpoint(&self, member: usize) -> Option<String> {
        Some(self.gateways[member.checked_rem(self.gateways.len())?].endpoint(member))
    }
}

fn service<'m>(model: &'m Value, option: &str, name: &str) -> Result<&'m Value, String> {
    model["services"].get(name).ok_or_else(|| {
        let known: Vec<&str> = entries(&model["services"]).map(|(name, _)| &**name).collect();
        format!("{option}: the project has no service {name:?}; it has {}", known.join(", "))
    })
}

fn instances(model: &Value, wishes: &Wishes) -> Result<Vec<Replica>, String> {
    let mut all = Vec::new();
    for (at, name) in wishes.services.iter().enumerate() {
        let count = replicas(service(model, "--service", name)?);
        if wishes.services[..at].contains(name) || wishes.etcd_services.contains(name) {
            return Err(format!("the options name the service {name} twice"));
        }
        let numbers = 1..=count.min(InstanceId::MAX + 1);
        all.extend(numbers.map(|number| Replica { service: name.clone(), number }));
    }
    match all.len() {
        1 if wishes.has_disks => Ok(all),
        count @ ..2 => Err(format!(
            "a failover needs at least two containers, but --service {} has {count}: give the \
             service `deploy: {{replicas: 2}}`, perhaps in a second --compose file, or name \
             several services, as in --service app1,app2. One container is enough only for the \
             faults of disks, such as --scenario power-cut",
            wishes.services.join(",")
        )),
        2..=InstanceId::MAX => Ok(all),
        _ => {
            Err(format!("the lab tests at most {} containers: lower the replicas", InstanceId::MAX))
        }
    }
}

/// The services whose place the lab's cluster takes. `None` if an instance is itself a member.
fn replaced(model: &Value, wishes: &Wishes) -> Result<Option<Vec<String>>, String> {
    let names = match &wishes.etcd_services[..] {
        [] => etcd::members(model, &wishes.services)?,
        named => named.to_vec(),
    };
    if names.iter().any(|name| wishes.services.contains(name)) {
        return Ok(None);
    }
    for (at, name) in names.iter().enumerate() {
        if names[..at].contains(name) {
            return Err(format!("the options name the service {name} twice"));
        }
        if etcd::needs_tls(service(model, "--etcd-service", name)?) && !wishes.has_tls {
            return Err(format!(
                "the lab cannot honour the certificates of the service {name}: give --tls, and \
                 let its clients trust the lab's CA in /raft-lab/ca.pem"
            ));
        }
    }
    Ok(Some(names))
}

/// Adds the service [`LAB_SERVICE`], on all networks.
fn add_lab_service(model: &mut Value) -> Result<(), String> {
    if model["services"].get(LAB_SERVICE).is_some() {
        return Err(format!(
            "the lab needs the name {LAB_SERVICE} for itself: rename that service"
        ));
    }
    let networks = separation::spare_places(model, entries(&model["networks"]).map(|it| it.0));
    model["services"][LAB_SERVICE] = json!({"networks": networks});
    Ok(())
}

/// Makes the service of `gateway` a relay, which keeps only the service's names and addresses.
fn install(model: &mut Value, gateway: &Gateway, image: &str) {
    let ports: Vec<String> = gateway.ports.iter().map(|(port, _)| port.to_string()).collect();
    let mut relay = json!({
        "image": image, "pull_policy": "never", "entrypoint": ["/raft-drill", "lab", "relay"],
        "command": ports, "stdin_open": true, "healthcheck": {"disable": true},
    });
    let built = separation::built_images(model, &gateway.service);
    let mut former = model["services"][&gateway.service].take();
    for key in ["networks", "network_mode", "hostname", "domainname", "container_name"] {
        if let Some(value) = remove(&mut former, key) {
            relay[key] = value;
        }
    }
    model["services"][&gateway.service] = relay;
    for (name, service) in entries_mut(&mut model["services"]) {
        // The lab starts a gateway before all other services.
        if let Some(need) =
            service.get_mut("depends_on").and_then(|all| all.get_mut(&gateway.service))
        {
            need["condition"] = json!("service_started");
        }
        let shares_image = built.contains(&separation::short_name(text(&service["image"])).into());
        let needs_build = shares_image && service["build"].is_null() && *name != gateway.service;
        if needs_build && let Some(build) = remove(&mut former, "build") {
            service["build"] = build;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn project(services: Value) -> Value {
        let mut model = json!({"name": "shop", "networks": {"default": {"name": "shop_default"}}});
        model["services"] = services;
        for (_, service) in entries_mut(&mut model["services"]) {
            service["networks"] = json!({"default": null});
        }
        model
    }

    fn wishes(services: &str) -> Wishes {
        let services = services.split(',').map(str::to_owned).collect();
        Wishes { services, size: 3, image: "ours".to_owned(), ..Wishes::default() }
    }

    fn endpoints(plan: &Plan) -> Vec<String> {
        (0..3).filter_map(|member| plan.endpoint(member)).collect()
    }

    #[test]
    fn single_etcd_becomes_the_load_balancer_and_loses_its_mounts() {
        let data = json!([{"type": "bind", "source": "/srv/etcd"}]);
        let model = project(json!({
            "store": {"image": "bitnami/etcd", "container_name": "kv", "volumes": data},
            "app": {"scale": 2, "depends_on": {"store": {"condition": "service_healthy"}}},
        }));
        let plan = Plan::new(model, &wishes("app")).unwrap();
        assert_eq!(plan.gateways[0].ports, [(2379, Target::Balancer)]);
        assert_eq!(endpoints(&plan), ["store:2379"; 3]);
        let Value::Object(services) = &plan.model["services"] else { unreachable!() };
        assert_eq!(services["store"]["image"], "ours");
        assert_eq!(services["store"]["networks"]["default"]["aliases"][0], "kv");
        assert_eq!(services["app"]["depends_on"]["store"]["condition"], "service_started");
        assert!(!plan.has_lab_service());
        assert_eq!(plan.notes, ["The lab's cluster replaces store:2379.", confinement::CLOSED]);
    }

    #[test]
    fn password_of_a_replaced_service_gets_a_note() {
        let etcd = json!({"image": "bitnami/etcd", "environment": {"ETCD_ROOT_PASSWORD": "x"}});
        let plan = Plan::new(project(json!({"etcd": etcd, "app": {"scale": 2}})), &wishes("app"));
        assert!(plan.unwrap().notes[1].contains("give --login"));
    }

    #[test]
    fn three_etcds_become_one_member_each_and_pass_their_build_on() {
        let etcd = json!({"image": "patroni", "command": ["etcd"]});
        let mut model = project(json!({
            "etcd1": etcd, "etcd2": etcd, "etcd3": etcd,
            "db1": {"image": "patroni"}, "db2": {"image": "patroni"},
        }));
        model["services"]["etcd1"]["build"] = json!({"context": "/here"});
        let plan = Plan::new(model, &wishes("db2,db1")).unwrap();
        assert_eq!(endpoints(&plan), ["etcd1:2379", "etcd2:2379", "etcd3:2379"]);
        assert_eq!(plan.gateways[2].ports, [(2379, Target::Member(2))]);
        assert_eq!(plan.instances[0], Replica { service: "db2".to_owned(), number: 1 });
        assert_eq!(plan.model["services"]["db1"]["build"]["context"], "/here");
    }

    #[test]
    fn project_without_etcd_gets_the_labs_host_unless_the_option_names_a_service() {
        let model = project(json!({"app": {"deploy": {"replicas": 3}}, "kv": {"image": "mine"}}));
        let plan = Plan::new(model.clone(), &wishes("app")).unwrap();
        assert_eq!(endpoints(&plan), ["raft-lab:2379", "raft-lab:22379", "raft-lab:32379"]);
        assert_eq!(plan.instances.len(), 3);
        let named = Wishes { etcd_services: vec!["kv".to_owned()], ..wishes("app") };
        assert_eq!(endpoints(&Plan::new(model, &named).unwrap()), ["kv:2379"; 3]);
    }

    #[test]
    fn members_under_test_keep_their_peers_and_get_no_gateway() {
        let node = json!({"image": "raft-node"});
        let model = project(json!({"node1": node, "node2": node, "node3": node}));
        let plan = Plan::new(model, &wishes("node1,node2")).unwrap();
        assert_eq!(plan.gateways, []);
        assert_eq!(plan.model["services"]["node3"]["image"], "raft-node");
    }

    #[test]
    fn options_allow_a_mount_a_restart_and_an_etcd_with_tls() {
        let model = project(json!({
            "etcd": {"command": ["etcd", "--listen-client-urls", "https://0.0.0.0:2379"]},
            "app": {"scale": 2, "volumes": [{"type": "bind", "source": "/run/db.sock"}]},
        }));
        let refusal = |wishes: &Wishes| Plan::new(model.clone(), wishes).unwrap_err();
        assert!(refusal(&wishes("app")).contains("--tls"));
        let secured = Wishes { has_tls: true, ..wishes("app") };
        assert!(refusal(&secured).contains("--allow-mounts"));
        let all = Wishes { allows_mounts: true, restarts_instances: true, ..secured };
        assert_eq!(Plan::new(model, &all).unwrap().model["services"]["app"]["restart"], "always");
    }

    #[test]
    fn networks_are_closed_unless_the_option_opens_them() {
        let mut model = project(json!({"app": {"scale": 2}}));
        model["networks"]["default"] = json!({"driver": "macvlan"});
        for allows_network in [false, true] {
            let plan = Plan::new(model.clone(), &Wishes { allows_network, ..wishes("app") });
            let Plan { model, notes, .. } = plan.unwrap();
            assert_ne!(model["networks"]["default"]["driver"], "macvlan");
            assert_eq!(model["networks"]["default"]["internal"].is_null(), allows_network);
            assert_eq!(model["services"][LAB_SERVICE]["dns"].is_null(), allows_network);
            assert_eq!(notes.concat().contains("--allow-network"), !allows_network);
        }
    }

    #[test]
    fn wrong_choice_of_instances_is_refused_with_its_remedy() {
        let model = project(json!({"one": {}, "none": {"scale": 0}, "many": {"scale": 33}}));
        for (services, part) in [
            ("ap\u{1b}p", r#"no service "ap\u{1b}p"; it has many, none, one"#),
            ("one", "replicas: 2"),
            ("one,none", "has 1"),
            ("one,one", "twice"),
            ("many", "at most 32"),
        ] {
            let why = Plan::new(model.clone(), &wishes(services)).unwrap_err();
            assert!(why.contains(part), "{why}");
        }
        let with_disks =
            |name| Plan::new(model.clone(), &Wishes { has_disks: true, ..wishes(name) });
        assert!(with_disks("one").is_ok() && with_disks("none").is_err());
    }
}
