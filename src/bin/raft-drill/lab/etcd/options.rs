//! The options of the lab's cluster, and its start behind the proxy.

use super::access::Access;
use super::cluster::Cluster;
use super::login::Passwords;
use super::members::Members;
use super::proxy;
use super::proxy::tls::Tls;
use super::proxy::{Caller, Route, balancer};
use crate::lab::history::Ms;
use crate::lab::instances::Front;
use crate::lab::instances::compose::{BALANCER_PORT, PAGE_PORT};
use crate::lab::report::secrets;
use crate::lab::report::secrets::output;
use crate::lab::run::Stage;
use crate::shared::cluster::member::{Member, System, variable};
use crate::shared::cluster::port::Port;
use crate::shared::cluster::processes::{Processes, temporary_directory};
use clap::builder::{PossibleValuesParser, TypedValueParser as _};
use clap::{Args, ValueEnum};
use raft_node::cli::local_path;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The default ports: first the lab's web page, then the members' client ports as in the compose
/// file.
const USUAL_PORTS: [u16; 6] = [PAGE_PORT, 2379, 22379, 32379, 42379, 52379];

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Ports {
    /// 2379, 22379, 32379, … for clients, and 2378 for the page
    Usual,
    /// Any that are free
    Free,
}

pub struct ClientPorts {
    members: Vec<Port>,
    balancer: Port,
}

#[derive(Args)]
pub struct ClusterArgs {
    /// The number of voting members in the lab's cluster
    #[arg(long, default_value = "3")]
    #[arg(value_parser = PossibleValuesParser::new(["3", "5"]).try_map(|n| n.parse::<usize>()))]
    members: usize,
    /// The number of further members, which serve clients and never vote
    #[arg(long, default_value_t = 0, value_name = "N", conflicts_with = "etcd")]
    #[arg(value_parser = clap::value_parser!(u8).range(..=4))]
    replicas: u8,
    /// Require clients to use TLS; the lab makes the CA and the certificates
    #[arg(long)]
    tls: bool,
    /// Require clients to log in, as a user that the lab creates
    #[arg(long)]
    login: bool,
    /// Whether the lab uses its usual ports, or any free ones [default: the usual ports, unless
    /// they are taken or the lab starts the application itself]
    #[arg(long, value_enum)]
    ports: Option<Ports>,
    /// The address to listen on; whoever reaches it can cause faults
    #[arg(long, default_value = "127.0.0.1", value_name = "IP")]
    listen: IpAddr,
    /// The host name under which clients reach the lab [default: the listen address, or loopback]
    #[arg(long, value_name = "HOST")]
    pub advertise: Option<String>,
    /// The members' binary [default: raft-node beside this program]
    #[arg(long, value_name = "FILE", value_parser = local_path())]
    binary: Option<PathBuf>,
    /// Run this binary of etcd as the members
    #[arg(long, value_name = "FILE", conflicts_with = "binary", value_parser = local_path())]
    etcd: Option<PathBuf>,
    /// Set this environment variable for all members
    #[arg(long = "set", value_parser = variable, value_name = "NAME=VALUE")]
    variables: Vec<(String, String)>,
}

impl ClusterArgs {
    pub fn voters(&self) -> usize {
        self.members
    }

    pub fn size(&self) -> usize {
        self.members + usize::from(self.replicas)
    }

    pub fn has_tls(&self) -> bool {
        self.tls
    }

    /// Whether an option shows that the application is meant to call the cluster.
    pub fn is_wanted(&self) -> bool {
        self.tls || self.login || self.etcd.is_some()
    }

    pub fn system(&self) -> System {
        if self.etcd.is_some() { System::Etcd } else { System::RaftNode }
    }

    fn binary(&self) -> Result<PathBuf, String> {
        if let Some(etcd) = &self.etcd {
            let path = std::env::var_os("PATH").unwrap_or_default();
            let installed = std::env::split_paths(&path).map(|folder| folder.join(etcd));
            let found = [etcd.clone()].into_iter().chain(installed).find(|file| file.is_file());
            let missing = || format!("--etcd {}: there is no such program", etcd.display());
            return found.and_then(|file| std::path::absolute(file).ok()).ok_or_else(missing);
        }
        let beside = || std::env::current_exe().map(|exe| exe.with_file_name("raft-node"));
        let binary = self.binary.clone().map_or_else(beside, Ok).map_err(|why| why.to_string())?;
        if !binary.is_file() {
            return Err(format!(
                "the server binary {} is missing: build it, or give --binary",
                binary.display()
            ));
        }
        Ok(binary)
    }

    /// Reserves the ports of the lab's web page, the members and the load balancer. A user who
    /// starts the application `needs_usual` ports.
    pub fn reserve(&self, needs_usual: bool) -> Result<(Port, ClientPorts), String> {
        let reserve = |ports: Ports| -> Result<_, String> {
            let port = |usual: u16| {
                Port::reserve((self.listen, if ports == Ports::Usual { usual } else { 0 }).into())
            };
            // Members beyond `USUAL_PORTS` get any free port.
            let members = USUAL_PORTS.into_iter().skip(1).chain(std::iter::repeat(0));
            let members = members.take(self.size()).map(port).collect::<Result<_, _>>()?;
            let balancer = port(BALANCER_PORT).or_else(|_| port(0))?;
            Ok((port(USUAL_PORTS[0])?, ClientPorts { members, balancer }))
        };
        match self.ports {
            Some(ports) => reserve(ports),
            None if !needs_usual => reserve(Ports::Free),
            None => reserve(Ports::Usual).or_else(|why| {
                output::progress(&format!("{why}; the lab uses other, free ports instead"));
                reserve(Ports::Free)
            }),
        }
    }

    /// The address at which a process on this host can connect to `port`.
    pub fn local(&self, port: &Port) -> SocketAddr {
        let ip =
            if self.listen.is_unspecified() { Ipv4Addr::LOCALHOST.into() } else { self.listen };
        (ip, port.number()).into()
    }

    pub fn advertised(&self, port: &Port) -> String {
        match &self.advertise {
            Some(host) => format!("{host}:{}", port.number()),
            None => self.local(port).to_string(),
        }
    }

    fn tls(&self, dir: &Path, front: Option<&Front>) -> Result<Tls, String> {
        let hosts = ["localhost", "127.0.0.1", "::1"].map(str::to_owned).into_iter();
        let advertised = self.advertise.iter().map(|host| host.trim_matches(['[', ']']).to_owned());
        let gateways = front.into_iter().flat_map(|front| front.hosts.clone());
        let hosts =
            hosts.chain([self.listen.to_string()]).chain(advertised).chain(gateways).collect();
        Tls::create(dir, hosts, self.system()).map_err(|why| format!("--tls: {why}"))
    }

    /// Sets a member's environment. The user's `--set` variables come last, and so override the
    /// lab's.
    fn configure(&self, member: &mut Member, stage: &Stage, tls: Option<&Tls>) {
        let mut set = |name: &str, value: &str| member.variables.push((name.into(), value.into()));
        let is_raft_node = self.system() == System::RaftNode;
        let is_timed =
            |name: &str| name.starts_with("RAFT_ELECTION_") || name.contains("HEARTBEAT");
        // Default to etcd's timeouts: a busy CI runner can meet them, and elections take as long as
        // users expect.
        if is_raft_node
            && stage.is_unattended
            && !self.variables.iter().any(|(name, _)| is_timed(name))
        {
            set("RAFT_HEARTBEAT_INTERVAL_MS", "100");
            set("RAFT_ELECTION_TIMEOUT_MIN_MS", "1000");
        }
        if self.login {
            // Use the lowest bcrypt cost, so that logins do not exhaust a small host's CPU.
            set(if is_raft_node { "RAFT_BCRYPT_COST" } else { "ETCD_BCRYPT_COST" }, "4");
        }
        // Enable TLS on the member so that it advertises https:// URLs. The proxy still connects to
        // it in plain text.
        if let Some(Tls { server: [cert, key], .. }) = tls.filter(|_| is_raft_node) {
            let address = format!("127.0.0.1:{}", member.client_port);
            set("RAFT_CLIENT_LISTEN", &format!("http://{address},https://{address}"));
            set("RAFT_TLS_CERT_FILE", &cert.to_string_lossy());
            set("RAFT_TLS_KEY_FILE", &key.to_string_lossy());
        }
        member.variables.extend(self.variables.iter().cloned());
    }

    /// Starts the cluster behind its proxy. `limit` is the recovery timeout.
    pub async fn start(
        &self,
        stage: &Arc<Stage>,
        ports: ClientPorts,
        front: Option<&Front>,
        limit: Ms,
    ) -> Result<Cluster, String> {
        let (binary, dir) = (self.binary()?, temporary_directory()?);
        let of_probes = Port::reserve((self.listen, 0).into())?;
        let access = Access {
            endpoints: ports.members.iter().map(|port| self.advertised(port)).collect(),
            balancer: self.advertised(&ports.balancer),
            local_members: ports.members.iter().map(|port| self.local(port)).collect(),
            local_balancer: self.local(&ports.balancer),
            of_probes: self.local(&of_probes),
            tls: self.tls.then(|| self.tls(dir.path(), front)).transpose()?,
            passwords: self.login.then(Passwords::random),
        };
        if let Some(Passwords { user, root }) = &access.passwords {
            stage.history().course.needs_login = true;
            secrets::add(user);
            secrets::add(root);
        }
        let mut processes = Processes::new(&binary, self.system(), stage.size, dir)?;
        let endpoints = front.map_or(&access.endpoints, |front| &front.endpoints);
        for (member, endpoint) in processes.members.iter_mut().zip(endpoints) {
            member.advertise = Some(access.url(endpoint));
            self.configure(member, stage, access.tls.as_ref());
        }
        let members = Members::connect(stage, processes)?;
        let acceptor = || access.tls.as_ref().map(|tls| tls.acceptor.clone());
        let routes = |from: Caller| -> Vec<Route> {
            let route = |to| Route { from: from.clone(), to, target: members.address(to) };
            (0..stage.size).map(route).collect()
        };
        for (port, route) in ports.members.into_iter().zip(routes(Caller::Client(acceptor()))) {
            tokio::spawn(proxy::serve(port, route, stage.clone()));
        }
        tokio::spawn(balancer::serve(
            ports.balancer,
            routes(Caller::Client(acceptor())),
            stage.clone(),
        ));
        tokio::spawn(balancer::serve(of_probes, routes(Caller::Probe(acceptor())), stage.clone()));
        Cluster::start(stage.clone(), members, access, limit).await
    }
}
