//! The options that `lab` and `lab run` share, and the start of a lab.

use super::stage::Stage;
use crate::lab::etcd::load::Load;
use crate::lab::etcd::login::Passwords;
use crate::lab::etcd::members::Members;
use crate::lab::etcd::proxy::tls::Tls;
use crate::lab::etcd::proxy::{Caller, Route, balancer};
use crate::lab::etcd::{login, proxy};
use crate::lab::faults::testbed::Testbed;
use crate::lab::history::instance::{Instance, InstanceId, Question, Roster};
use crate::lab::instances::command::{Environment, Launcher, variables};
use crate::lab::instances::compose;
use crate::lab::instances::compose::exec::Entrance;
use crate::lab::instances::compose::{
    BALANCER_PORT, Created, LAB_HOST, PAGE_PORT, Project, Target,
};
use crate::lab::plan::application::ApplicationArgs;
use crate::lab::report::secrets::output;
use crate::lab::report::server::Site;
use crate::lab::report::{secrets, shell};
use crate::lab::workload::Workload;
use crate::lab::workload::probe::Probe;
use crate::shared::cluster::member::{Member, System, variable};
use crate::shared::cluster::port::Port;
use crate::shared::cluster::processes::{Processes, temporary_directory};
use clap::builder::{PossibleValuesParser, TypedValueParser as _};
use clap::{Args, ValueEnum};
use futures_util::future::OptionFuture;
use raft_node::cli::local_path;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The default ports: first the lab's web page, then the members' client ports as in the compose
/// file.
const USUAL_PORTS: [u16; 6] = [PAGE_PORT, 2379, 22379, 32379, 42379, 52379];

/// The environment variable with the URL of the lab's API.
pub const URL_VARIABLE: &str = "LAB_URL";

/// How a lab is used.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Mode {
    ByHand,
    Run { has_command: bool, has_schedule: bool },
}

pub struct Lab {
    pub site: Site,
    /// The page's address.
    pub url: String,
    pub environment: Environment,
    pub entrance: Option<Arc<Entrance>>,
}

impl Lab {
    /// Prints the variables, for an application that the user starts.
    pub fn print_exports(&self) {
        for (name, value) in &self.environment {
            output::export(name, &shell::quoted(value));
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Ports {
    /// 2379, 22379, 32379, … for clients, and 2378 for the page
    Usual,
    /// Any that are free
    Free,
}

#[derive(Args)]
pub struct Setup {
    /// The number of members
    #[arg(long, default_value = "3")]
    #[arg(value_parser = PossibleValuesParser::new(["3", "5"]).try_map(|n| n.parse::<usize>()))]
    members: usize,
    /// Further members that serve clients, and never vote
    #[arg(long, default_value_t = 0, value_name = "N", conflicts_with = "etcd")]
    #[arg(value_parser = clap::value_parser!(u8).range(..=4))]
    replicas: u8,
    /// Demand TLS of clients, with a CA and certificates that the lab makes
    #[arg(long)]
    tls: bool,
    /// Demand a login of clients, as a user that the lab creates
    #[arg(long)]
    login: bool,
    /// Which ports to use [default: the usual ones if they are free; for a command, free ones]
    #[arg(long, value_enum)]
    ports: Option<Ports>,
    /// The address to listen on; whoever reaches it can cause faults
    #[arg(long, default_value = "127.0.0.1", value_name = "IP")]
    listen: IpAddr,
    /// The host under which clients reach the lab [default: the listen address, or loopback]
    #[arg(long, value_name = "HOST")]
    advertise: Option<String>,
    /// The members' binary [default: raft-node beside this program]
    #[arg(long, value_name = "FILE", value_parser = local_path())]
    binary: Option<PathBuf>,
    /// Run this binary of etcd as the members
    #[arg(long, value_name = "FILE", conflicts_with = "binary", value_parser = local_path())]
    etcd: Option<PathBuf>,
    /// A variable for all members
    #[arg(long = "set", value_parser = variable, value_name = "NAME=VALUE")]
    variables: Vec<(String, String)>,
    #[command(flatten)]
    pub application: ApplicationArgs,
}

impl Setup {
    pub fn stage(&self, mode: Mode) -> Arc<Stage> {
        let application = &self.application;
        let mut stage = Stage::new(self.members, self.replicas.into(), mode != Mode::ByHand);
        stage.hosts = application.hosts();
        let mut history = stage.history();
        history.roster = match (application.instances, mode) {
            (Some(_), Mode::Run { has_command: true, .. }) => Roster::Started,
            (Some(_), _) => Roster::Declared,
            (None, Mode::Run { has_schedule: true, .. }) => Roster::Whole,
            (None, _) if application.has_probes() => Roster::Whole,
            (None, _) => Roster::Discovered,
        };
        history.instances = vec![Instance::default(); application.instances.unwrap_or_default()];
        if history.roster == Roster::Whole && application.has_probes() {
            history.instances.push(Instance::default());
        }
        history.course.has_containers = application.has_containers;
        history.course.asks_ready = application.ready.is_some();
        history.course.asks_leads = application.leads.is_some();
        history.course.asks_write = application.write.is_some();
        history.course.asks_read = application.read.is_some();
        drop(history);
        Arc::new(stage)
    }

    pub fn cluster(&self) -> compose::Cluster {
        compose::Cluster { size: self.members + usize::from(self.replicas), has_tls: self.tls }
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

    /// Reserves the ports of the lab's web page, the members and the load balancer.
    fn reserve(&self, stage: &Stage, mode: Mode) -> Result<(Port, Vec<Port>, Port), String> {
        let reserve = |ports: Ports| -> Result<_, String> {
            let port = |usual: u16| {
                Port::reserve((self.listen, if ports == Ports::Usual { usual } else { 0 }).into())
            };
            // Members beyond `USUAL_PORTS` get any free port.
            let members = USUAL_PORTS.into_iter().skip(1).chain(std::iter::repeat(0));
            let members = members.take(stage.size).map(port).collect::<Result<_, _>>()?;
            Ok((port(USUAL_PORTS[0])?, members, port(BALANCER_PORT).or_else(|_| port(0))?))
        };
        match self.ports {
            Some(ports) => reserve(ports),
            None if matches!(mode, Mode::Run { has_command: true, .. }) => reserve(Ports::Free),
            None => reserve(Ports::Usual).or_else(|why| {
                output::progress(&format!("{why}; the lab uses other, free ports instead"));
                reserve(Ports::Free)
            }),
        }
    }

    /// The address at which a process on this host can connect to `port`.
    fn local(&self, port: &Port) -> SocketAddr {
        let ip =
            if self.listen.is_unspecified() { Ipv4Addr::LOCALHOST.into() } else { self.listen };
        (ip, port.number()).into()
    }

    fn advertised(&self, port: &Port) -> String {
        match &self.advertise {
            Some(host) => format!("{host}:{}", port.number()),
            None => self.local(port).to_string(),
        }
    }

    fn tls(&self, dir: &Path, project: Option<&Project>) -> Result<Tls, String> {
        let hosts = ["localhost", "127.0.0.1", "::1"].map(str::to_owned).into_iter();
        let advertised = self.advertise.iter().map(|host| host.trim_matches(['[', ']']).to_owned());
        let gateways = project.into_iter().flat_map(|project| project.plan.gateway_hosts());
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
            && stage.is_scheduled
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

    /// `--ready`, or else the health check of the containers.
    fn ready_probe(&self, entrance: Option<&Entrance>) -> Option<Probe> {
        let has_health_checks = entrance.is_some_and(Entrance::has_health_checks);
        self.application.ready.clone().or(has_health_checks.then_some(Probe::HealthCheck))
    }

    /// Creates the containers of `project`, and checks that the probes can run in them.
    async fn create(
        &self,
        stage: &Arc<Stage>,
        project: &Project<'_>,
        access: Access<'_>,
    ) -> Result<Created, String> {
        let endpoints: Vec<_> =
            (0..stage.size).filter_map(|at| project.plan.endpoint(at)).collect();
        let lab_url = format!("http://{LAB_HOST}:{PAGE_PORT}");
        let all = environment(&lab_url, &endpoints, format!("{LAB_HOST}:{BALANCER_PORT}"), access);
        let created = project.create(stage, all, self.application.standard().limit).await?;
        for script in self.application.scripts() {
            created.entrance.check(script, &variables(InstanceId::FIRST, Some(1)))?;
        }
        let ready = self.ready_probe(Some(&created.entrance));
        self.application.check_downtime(ready.as_ref())?;
        if matches!(ready, Some(Probe::HealthCheck)) {
            output::progress("The containers' health check stands in for --ready.");
        }
        Ok(created)
    }

    /// Starts the probes and the writes. They get a separate load balancer, which client faults do
    /// not affect.
    fn probe(
        &self,
        stage: &Arc<Stage>,
        routes: Vec<Route>,
        entrance: Option<Arc<Entrance>>,
        environment: impl FnOnce(&[String], String) -> Environment,
    ) -> Result<Option<Arc<Workload>>, String> {
        let ready = &self.ready_probe(entrance.as_deref());
        if !self.application.has_probes() && ready.is_none() {
            return Ok(None);
        }
        stage.history().course.asks_ready = ready.is_some();
        if stage.history().roster == Roster::Whole {
            stage.history().instances[0].begin_life(stage.now());
        }
        let port = Port::reserve((self.listen, 0).into())?;
        let address = self.local(&port).to_string();
        let environment = environment(&vec![address.clone(); stage.size], address);
        tokio::spawn(balancer::serve(port, routes, stage.clone()));
        let launcher =
            Arc::new(Launcher { stage: stage.clone(), environment, entrance, is_quiet: true });
        let ApplicationArgs { leads, write, read, .. } = &self.application;
        for id in (0..stage.history().instances.len()).map(InstanceId::from_index) {
            for (probe, question) in [(ready, Question::Ready), (leads, Question::Leads)] {
                if let Some(probe) = probe.clone() {
                    tokio::spawn(probe.follow(question, id, launcher.clone()));
                }
            }
        }
        let limit = self.application.standard().limit;
        Ok(write.clone().map(|write| Workload::start(launcher, write, read.clone(), limit)))
    }

    /// Starts the cluster behind its proxy, and the containers of `project`.
    pub async fn start(
        &self,
        stage: Arc<Stage>,
        mode: Mode,
        project: Option<&Project<'_>>,
    ) -> Result<Lab, String> {
        let (binary, dir) = (self.binary()?, temporary_directory()?);
        let (page, ports, balancer) = self.reserve(&stage, mode)?;
        let listener = page.listen().map_err(|why| format!("{}: {why}", page.address))?;
        let tls = self.tls.then(|| self.tls(dir.path(), project)).transpose()?;
        let passwords = self.passwords(&stage);
        let access = Access { tls: tls.as_ref(), passwords: passwords.as_ref() };
        let endpoints: Vec<String> = ports.iter().map(|port| self.advertised(port)).collect();
        let lab_url = format!("http://{}", self.advertised(&page));
        let variables =
            |endpoints: &[String], balancer| environment(&lab_url, endpoints, balancer, access);
        let environment = variables(&endpoints, self.advertised(&balancer));
        let creation = project.map(|project| self.create(&stage, project, access));
        let created = OptionFuture::from(creation).await.transpose()?;
        let entrance = created.as_ref().map(|created| created.entrance.clone());

        let mut processes = Processes::new(&binary, self.system(), stage.size, dir)?;
        for (member, endpoint) in processes.members.iter_mut().zip(&endpoints) {
            let in_project = project.and_then(|project| project.plan.endpoint(member.index));
            member.advertise = Some(url(in_project.as_ref().unwrap_or(endpoint), tls.as_ref()));
            self.configure(member, &stage, tls.as_ref());
        }
        let members = Members::connect(&stage, processes)?;
        let fronts: Vec<SocketAddr> = ports.iter().map(|port| self.local(port)).collect();
        let (to_balancer, to_page) = (self.local(&balancer), self.local(&page));
        let probe_routes = serve_clients(&stage, &members, ports, balancer, tls.as_ref());
        let standard = self.application.standard();
        let containers = entrance.as_ref().map(|entrance| entrance.containers.clone());
        let testbed =
            Testbed::start(stage.clone(), members, containers, passwords.clone(), standard.limit);
        let testbed = testbed.await?;
        if let Some((project, created)) = project.zip(created.as_ref()) {
            let address = |target| match target {
                Target::Member(member) => fronts[member],
                Target::Balancer => to_balancer,
                Target::Page => to_page,
            };
            project.start(&stage, created, address).await?;
        }
        let workload = self.probe(&stage, probe_routes, entrance.clone(), variables)?;

        let dialling = tls.map(|tls| tls.dialling()).transpose()?;
        let (host, load) = (self.advertise.clone().unwrap_or_default(), Load::default());
        let targets = fronts.iter().map(|front| front.to_string().parse());
        let targets = targets.collect::<Result<_, _>>()?;
        tokio::spawn(load.clone().run(stage, targets, dialling, passwords));
        let has_schedule = matches!(mode, Mode::Run { has_schedule: true, .. });
        if !has_schedule {
            tokio::spawn(testbed.clone().adopt_outside_faults());
        }
        let application = Arc::default();
        let site =
            Site { testbed, workload, load, endpoints, host, has_schedule, standard, application };
        tokio::spawn(axum::serve(listener, site.clone().router()).into_future());
        Ok(Lab { site, url: format!("{lab_url}/"), environment, entrance })
    }

    /// With `--login`, makes the passwords, which no report may show.
    fn passwords(&self, stage: &Stage) -> Option<Passwords> {
        let passwords = self.login.then(Passwords::random)?;
        stage.history().course.needs_login = true;
        secrets::add(&passwords.user);
        secrets::add(&passwords.root);
        Some(passwords)
    }
}

/// Starts the proxy on the members' `ports` and on the `balancer`. Returns the routes for probes.
fn serve_clients(
    stage: &Arc<Stage>,
    members: &Members,
    ports: Vec<Port>,
    balancer: Port,
    tls: Option<&Tls>,
) -> Vec<Route> {
    let routes = |from: Caller| -> Vec<Route> {
        let route = |to| Route { from: from.clone(), to, target: members.address(to) };
        (0..stage.size).map(route).collect()
    };
    let acceptor = || tls.map(|tls| tls.acceptor.clone());
    let of_clients = routes(Caller::Client(acceptor()));
    for (port, route) in ports.into_iter().zip(&of_clients) {
        tokio::spawn(proxy::serve(port, route.clone(), stage.clone()));
    }
    tokio::spawn(balancer::serve(balancer, of_clients, stage.clone()));
    routes(Caller::Probe(acceptor()))
}

/// What a client needs besides an address.
#[derive(Clone, Copy)]
struct Access<'a> {
    tls: Option<&'a Tls>,
    passwords: Option<&'a Passwords>,
}

fn url(endpoint: &str, tls: Option<&Tls>) -> String {
    format!("{}{endpoint}", if tls.is_some() { "https://" } else { "" })
}

fn environment(
    lab_url: &str,
    endpoints: &[String],
    balancer: String,
    Access { tls, passwords }: Access,
) -> Environment {
    let urls: Vec<String> = endpoints.iter().map(|endpoint| url(endpoint, tls)).collect();
    let mut all = vec![
        ("ETCDCTL_ENDPOINTS", urls.join(",")),
        ("ETCD_ENDPOINTS", endpoints.join(",")),
        ("ETCD_BALANCER", balancer),
    ];
    if let Some(Tls { ca, client: [cert, key], .. }) = tls {
        let files = [("ETCDCTL_CACERT", ca), ("ETCDCTL_CERT", cert), ("ETCDCTL_KEY", key)];
        all.extend(files.map(|(name, file)| (name, file.display().to_string())));
    }
    if let Some(Passwords { user, .. }) = passwords {
        all.extend([("ETCDCTL_USER", login::USER.to_owned()), ("ETCDCTL_PASSWORD", user.clone())]);
    }
    all.push((URL_VARIABLE, lab_url.to_owned()));
    all
}
