//! Three members in one process, to watch elections and failover.
//!
//! `cargo run --release --bin local_cluster` starts a cluster with temporary data, on the same
//! ports as the compose file. It prints each change of role or leader, as the named member sees it.
//! Ctrl-C or SIGTERM stops all three. The example of the same name runs this code too.

#![allow(clippy::print_stdout, clippy::print_stderr, reason = "printing is its purpose")]

use std::error::Error;
use std::io::{Write as _, stdout};
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Instant;

use raft_node::embed::{self, Cluster, Member};
use raft_node::node::Status;
use raft_node::output::exit::CONFIGURATION;
use raft_node::raft::{NodeId, Role};
use raft_node::start::StartError;
use tokio::signal::unix::{SignalKind, signal};

const PEER_PORTS: [u16; 3] = [5001, 5002, 5003];
const CLIENT_PORTS: [u16; 3] = [2379, 22379, 32379];

const HELP: &str = "\
usage: local_cluster [--help | --version]

Runs three members of raft-node in one process, and prints each change of leader.
Clients: 127.0.0.1:2379, :22379 and :32379. Peers: 127.0.0.1:5001 to :5003.
The data is in a temporary directory. Ctrl-C or SIGTERM stops the members and deletes it.";

pub(crate) fn main() -> ExitCode {
    let arguments = std::env::args_os().skip(1);
    let arguments: Vec<_> = arguments.map(|word| word.to_string_lossy().into_owned()).collect();
    let outcome = match arguments.join(" ").as_str() {
        "" => run(),
        "--help" | "-h" | "help" => writeln!(stdout(), "{HELP}").map_err(Into::into),
        "--version" | "-V" | "version" => {
            writeln!(stdout(), "local_cluster {}", env!("CARGO_PKG_VERSION")).map_err(Into::into)
        }
        other => Err(format!("unknown arguments {other:?}\n{HELP}").into()),
    };
    match outcome {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("local_cluster: {error}");
            ExitCode::from(CONFIGURATION)
        }
    }
}

fn run() -> Result<(), Box<dyn Error>> {
    tracing_subscriber::fmt().with_max_level(tracing::Level::ERROR).init();
    // Install the signal handlers first, so that an early signal leaves no temporary data behind.
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let listen = |kind| runtime.block_on(async { signal(kind) });
    let mut interrupt = listen(SignalKind::interrupt())?;
    let mut terminate = listen(SignalKind::terminate())?;
    let mut cluster = start()?;
    let data = cluster.member(0).data_dir().parent().map(std::path::Path::display);
    println!("Three members of one cluster, with their data in {}", data.ok_or("no directory")?);
    println!();
    let endpoints = CLIENT_PORTS.map(|port| format!("127.0.0.1:{port}")).join(",");
    println!("    etcdctl --endpoints={endpoints} put greeting hello");
    println!("    etcdctl --endpoints={endpoints} endpoint status -w table");
    println!("    http://127.0.0.1:{}/", CLIENT_PORTS[0]);
    println!();
    println!("Ctrl-C stops them.");
    println!();

    let start = Instant::now();
    runtime.block_on(async {
        for statuses in cluster.members().iter().filter_map(Member::watch_status) {
            tokio::spawn(report(statuses, start));
        }
        tokio::select! {
            _ = interrupt.recv() => {}
            _ = terminate.recv() => {}
        }
    });

    println!("\nstopping");
    cluster.members().iter_mut().try_for_each(Member::kill)?;
    drop(cluster);
    println!("stopped; the data is gone");
    Ok(())
}

fn start() -> Result<Cluster, Box<dyn Error>> {
    let peers = PEER_PORTS.iter().zip(1..).map(|(port, id)| format!("{id}=127.0.0.1:{port}"));
    let mut builder = Cluster::builder(3).env("RAFT_PEERS", peers.collect::<Vec<_>>().join(","));
    for (index, (peer, client)) in PEER_PORTS.iter().zip(CLIENT_PORTS).enumerate() {
        builder = builder
            .member_env(index, "RAFT_PEER_LISTEN", format!("127.0.0.1:{peer}"))
            .member_env(index, "RAFT_CLIENT_LISTEN", format!("127.0.0.1:{client}"));
    }
    builder.start().map_err(|error| match error {
        embed::Error::Start(StartError::Listen { .. }) => {
            format!("{error} (is another cluster running here, or the compose file's?)").into()
        }
        other => other.into(),
    })
}

/// The part of a member's status that is printed.
#[derive(Clone, Copy, PartialEq, Eq)]
struct View {
    role: Role,
    term: u64,
    leader: Option<NodeId>,
    ready: bool,
}

impl View {
    fn of(status: &Status) -> Self {
        Self {
            role: status.role,
            term: status.term.0,
            leader: status.leader,
            ready: status.is_ready(),
        }
    }

    fn describe(self) -> String {
        let what = match (self.role, self.leader) {
            (Role::Leader, _) => "LEADS".to_owned(),
            (Role::Follower | Role::PreCandidate | Role::Candidate, Some(leader)) => {
                format!("follows node{leader}")
            }
            (Role::PreCandidate, None) => "asks whether it could win an election".to_owned(),
            (Role::Candidate, None) => "stands for election".to_owned(),
            (Role::Follower, None) => "waits for a leader".to_owned(),
        };
        let ready = if self.ready { "ready" } else { "not ready" };
        format!("term {:<3} {what}, {ready}", self.term)
    }
}

/// Prints a line for every change, until the member stops.
async fn report(mut statuses: tokio::sync::watch::Receiver<Arc<Status>>, start: Instant) {
    let mut printed = None;
    loop {
        let status = Arc::clone(&statuses.borrow_and_update());
        let view = View::of(&status);
        if printed != Some(view) {
            let elapsed = start.elapsed().as_secs_f64();
            println!("{elapsed:>8.3} s  {:<6} {}", status.name, view.describe());
            printed = Some(view);
        }
        if statuses.changed().await.is_err() {
            return;
        }
    }
}
