//! `raft-drill lab`: a cluster behind a proxy, in which to test an application's failover.
//!
//! The `members` are processes, and every connection to them passes the `proxy`. The `testbed`
//! begins and ends each `fault`, for the `server` or for the `schedule` of a `run`. The `wire` and
//! the `monitor` fill the `record`, in which the `judge` finds mistakes. The `verdict` weighs them,
//! and the `report` shows it.

mod application;
mod changer;
mod fault;
mod judge;
mod load;
mod members;
mod monitor;
mod proxy;
mod ready;
mod record;
mod report;
mod run;
mod schedule;
mod server;
mod testbed;
mod verdict;
mod wire;

use crate::drill::member::{System, variable};
use crate::{bulk, output};
use clap::builder::{PossibleValuesParser, TypedValueParser as _};
use clap::{Args, Subcommand, ValueEnum};
use load::Load;
use members::Members;
use proxy::Port;
use record::Stage;
use server::Site;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::Arc;
use testbed::Testbed;
use tokio::signal::unix::{SignalKind, signal};
use verdict::Outcome;

/// The page's port, and the members' client ports as in the compose file.
const USUAL_PORTS: [u16; 6] = [2378, 2379, 22379, 32379, 42379, 52379];
const USUAL_URL: &str = "http://127.0.0.1:2378";

#[derive(Args)]
#[command(args_conflicts_with_subcommands = true)]
pub struct LabArgs {
    #[command(subcommand)]
    command: Option<Command>,
    #[command(flatten)]
    setup: Setup,
    /// Start with the background load
    #[arg(long)]
    load: bool,
}

#[derive(Subcommand)]
enum Command {
    /// Cause a fault in the lab that runs
    Fault {
        #[command(flatten)]
        request: fault::Request,
        /// The lab's address
        #[arg(long, default_value = USUAL_URL)]
        url: String,
    },
    /// End all faults, and wait until all members are ready
    Heal {
        /// The lab's address
        #[arg(long, default_value = USUAL_URL)]
        url: String,
    },
    /// Run a command under a schedule of faults, and judge what its clients did
    Run {
        #[command(flatten)]
        setup: Setup,
        #[command(flatten)]
        run: Box<run::RunArgs>,
    },
}

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Ports {
    /// 2379, 22379, 32379, … for clients, and 2378 for the page
    Usual,
    /// Any that are free
    Free,
}

#[derive(Args)]
struct Setup {
    /// The number of members
    #[arg(long, default_value = "3")]
    #[arg(value_parser = PossibleValuesParser::new(["3", "5"]).try_map(|n| n.parse::<usize>()))]
    members: usize,
    /// Further members that serve clients, and never vote
    #[arg(long, default_value_t = 0, value_name = "N", conflicts_with = "etcd")]
    #[arg(value_parser = clap::value_parser!(u8).range(..=4))]
    replicas: u8,
    /// Which ports to use [default: the usual ones if they are free; for `run` free ones]
    #[arg(long, value_enum)]
    ports: Option<Ports>,
    /// The address to listen on; whoever reaches it can cause faults
    #[arg(long, default_value = "127.0.0.1", value_name = "IP")]
    listen: IpAddr,
    /// The host under which clients reach the lab [default: the listen address, or loopback]
    #[arg(long, value_name = "HOST")]
    advertise: Option<String>,
    /// The members' binary [default: raft-node beside this program]
    #[arg(long, value_name = "FILE")]
    binary: Option<PathBuf>,
    /// Run this binary of etcd as the members
    #[arg(long, value_name = "FILE", conflicts_with = "binary")]
    etcd: Option<PathBuf>,
    /// A variable for all members
    #[arg(long = "set", value_parser = variable, value_name = "NAME=VALUE")]
    variables: Vec<(String, String)>,
}

pub fn main(LabArgs { command, setup, load }: LabArgs) -> ExitCode {
    let outcome = match command {
        None => serve(&setup, load).map(|()| Outcome::Passed),
        Some(Command::Run { setup, run }) => judge(&setup, &run),
        Some(Command::Fault { request, url }) => {
            let body = serde_json::to_string(&request).expect("plain fields");
            server::call(&url, "POST", &body).map(|fault| {
                let target = fault["target"].as_str().unwrap_or_default();
                output::line(&format!("{} {target}", request.kind.name()));
                Outcome::Passed
            })
        }
        Some(Command::Heal { url }) => server::call(&url, "DELETE", "").map(|_| Outcome::Passed),
    };
    match outcome {
        Ok(Outcome::Passed) => ExitCode::SUCCESS,
        Ok(Outcome::Failed) => ExitCode::FAILURE,
        Ok(Outcome::Void) => ExitCode::from(crate::verdict::VOID),
        Err(why) => {
            output::progress(&format!("raft-drill: {why}"));
            ExitCode::FAILURE
        }
    }
}

fn serve(setup: &Setup, has_load: bool) -> Result<(), String> {
    bulk::runtime().block_on(async {
        let interrupted = interruption()?;
        let (site, url) =
            setup.start(Arc::new(Stage::new(setup.members, setup.replicas.into(), false))).await?;
        site.load.figures().running = has_load;
        output::line(&format!("export ETCDCTL_ENDPOINTS={}", site.endpoints.join(",")));
        output::line(&format!("The lab is ready at {url}"));
        interrupted.await;
        Ok(())
    })
}

fn judge(setup: &Setup, args: &run::RunArgs) -> Result<Outcome, String> {
    let stage = Arc::new(Stage::new(setup.members, setup.replicas.into(), true));
    let runtime = bulk::runtime();
    runtime.block_on(async {
        let interrupted = interruption()?;
        let (site, url) = setup.start(stage.clone()).await?;
        output::progress(&format!("The lab is ready at {url}"));
        args.run(&site.testbed, &site.endpoints.join(","), interrupted).await
    })?;
    // Ends the members, and the connections, which record what is still open.
    drop(runtime);
    args.conclude(&stage.record(), setup.system())
}

/// Ends with the first signal that asks the lab to stop.
fn interruption() -> Result<impl Future<Output = ()>, String> {
    let listen = |kind| signal(kind).map_err(|why| why.to_string());
    let mut interrupt = listen(SignalKind::interrupt())?;
    let mut terminate = listen(SignalKind::terminate())?;
    let mut hangup = listen(SignalKind::hangup())?;
    Ok(async move {
        tokio::select! {
            _ = interrupt.recv() => {}
            _ = terminate.recv() => {}
            _ = hangup.recv() => {}
        }
    })
}

impl Setup {
    fn system(&self) -> System {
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
        let beside = || std::env::current_exe().map(|own| own.with_file_name("raft-node"));
        let binary = self.binary.clone().map_or_else(beside, Ok).map_err(|why| why.to_string())?;
        if !binary.is_file() {
            return Err(format!("{} is missing: build it, or give --binary", binary.display()));
        }
        Ok(binary)
    }

    /// The page's port, then those of the members.
    fn reserve(&self, is_judged: bool) -> Result<Vec<Port>, String> {
        let reserve = |ports: Ports| -> Result<Vec<Port>, String> {
            let port = |usual: &u16| {
                let port = if ports == Ports::Usual { *usual } else { 0 };
                let address = SocketAddr::new(self.listen, port);
                Port::reserve(address).map_err(|why| format!("cannot listen on {address}: {why}"))
            };
            // Beyond the usual ports, any will do.
            let all = USUAL_PORTS.iter().chain(std::iter::repeat(&0));
            all.take(1 + self.members + usize::from(self.replicas)).map(port).collect()
        };
        match self.ports {
            Some(ports) => reserve(ports),
            None if is_judged => reserve(Ports::Free),
            None => reserve(Ports::Usual).or_else(|why| {
                output::progress(&format!("{why}; the lab takes free ports"));
                reserve(Ports::Free)
            }),
        }
    }

    /// Returns the page's URL too.
    async fn start(&self, stage: Arc<Stage>) -> Result<(Site, String), String> {
        let binary = self.binary()?;
        let is_judged = stage.record().is_judged;
        let mut ports = self.reserve(is_judged)?;
        let page = ports.remove(0);
        let listener = page.listen().map_err(|why| format!("{}: {why}", page.address))?;
        let near = match self.listen {
            IpAddr::V4(Ipv4Addr::UNSPECIFIED) | IpAddr::V6(Ipv6Addr::UNSPECIFIED) => {
                Ipv4Addr::LOCALHOST.into()
            }
            address => address,
        };
        let local = |port: &Port| SocketAddr::new(near, port.address.port()).to_string();
        let advertised = |port: &Port| match &self.advertise {
            Some(host) => format!("{host}:{}", port.address.port()),
            None => local(port),
        };
        let endpoints: Vec<String> = ports.iter().map(advertised).collect();
        let targets = ports.iter().map(|port| local(port).parse()).collect::<Result<_, _>>()?;
        let public = ports.into_iter().zip(endpoints.clone()).collect();
        let members = Members::prepare(&stage, self.system(), binary, public, &self.variables)?;
        let testbed = Testbed::start(stage.clone(), members).await?;
        let host = self.advertise.clone().unwrap_or_default();
        let site = Site { testbed, load: Load::default(), endpoints, host };
        tokio::spawn(site.load.clone().run(stage, targets));
        tokio::spawn(axum::serve(listener, site.clone().router()).into_future());
        Ok((site, format!("http://{}/", advertised(&page))))
    }
}
