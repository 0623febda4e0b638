//! `drill`: causes the same fault at the leader again and again, and measures each failover.
//!
//! Meanwhile the probe writes and reads at every member. A round ends when the member is healthy
//! again and has caught up. Its return must cause no election, except for one leadership transfer
//! to a preferred leader.

pub mod docker;
mod kernel;
mod report;
pub mod round;

use crate::drills::probe::{PaceArgs, Probe};
use crate::shared::cluster::control::{Cluster, Fault};
use crate::shared::cluster::member::System;
use crate::shared::cluster::processes::Processes;
use crate::shared::cluster::survey;
use crate::shared::grpc::Endpoint;
use crate::shared::output;
use crate::shared::runtime;
use crate::shared::verdict::RunError;
use clap::Args;
use docker::Docker;
use raft_node::cli::local_path;
use report::{DrillReport, GapLimits};
use round::{ELECTION_WAIT_MAX, Injection};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

/// `drill`'s arguments.
#[derive(Args)]
pub struct DrillArgs {
    /// The fault to inject into the leader
    #[arg(value_enum)]
    fault: Fault,
    /// Number of rounds
    #[arg(long, default_value_t = 20, value_parser = clap::value_parser!(u32).range(1..))]
    rounds: u32,
    /// The containers' names, in the order of the endpoints
    #[arg(long, value_delimiter = ',', default_value = "node1,node2,node3")]
    containers: Vec<String>,
    /// Client endpoints of the containers
    #[arg(
        long,
        value_delimiter = ',',
        default_value = "127.0.0.1:2379,127.0.0.1:22379,127.0.0.1:32379",
        value_name = "HOST:PORT,…"
    )]
    endpoints: Vec<Endpoint>,
    /// The network between the members [default: the one whose name ends in _peers]
    #[arg(long)]
    network: Option<String>,
    /// Instead of containers: start three processes of --binary on loopback
    #[arg(long, requires = "binary", conflicts_with_all = ["containers", "endpoints", "network"])]
    processes: bool,
    /// The program to start
    #[arg(long, requires = "processes", value_parser = local_path())]
    binary: Option<PathBuf>,
    /// The system whose command line the program takes
    #[arg(long, value_enum, default_value_t = System::RaftNode)]
    system: System,
    #[command(flatten)]
    pace: PaceArgs,
    /// How long the fault lasts once another member leads
    #[arg(long, default_value_t = 1500)]
    hold_ms: u64,
    /// How long to watch for an election after the member's return
    #[arg(long, default_value_t = 1500)]
    settle_ms: u64,
    /// Fail if, during the fault, no member acknowledges a write for longer than this
    #[arg(long)]
    max_gap_ms: Option<u64>,
    /// Like --max-gap-ms, from the end of the fault to the end of the round
    #[arg(long)]
    max_return_gap_ms: Option<u64>,
    /// Print one line of JSON
    #[arg(long)]
    json: bool,
}

/// `raft-drill drill`.
pub fn run(args: &DrillArgs) -> Result<(), RunError> {
    let cluster: Arc<dyn Cluster> = match &args.binary {
        Some(binary) => Arc::new(Processes::start_three(binary, args.system)?),
        None => Arc::new(Docker::find(&args.containers, &args.endpoints, args.network.as_deref())?),
    };
    let outcome = runtime::runtime().block_on(drill(args, &cluster));
    let report = outcome.inspect_err(|_| show_log_tails(cluster.as_ref()))?;
    if args.json {
        output::line(&serde_json::to_string(&report).expect("a report is plain data"));
    } else {
        report.print();
    }
    report.verdict(GapLimits { fault_ms: args.max_gap_ms, return_ms: args.max_return_gap_ms })
}

fn show_log_tails(cluster: &dyn Cluster) {
    for member in 0..cluster.endpoints().len() {
        output::progress(&format!("the end of the log of {}:", cluster.name(member)));
        output::progress(cluster.log_tail(member).trim_end());
    }
}

async fn drill(args: &DrillArgs, cluster: &Arc<dyn Cluster>) -> Result<DrillReport, String> {
    let mut probe = Probe::start(&cluster.endpoints(), &args.pace);
    let everyone = probe.members();
    let first = survey::until_steady(probe.links(), &everyone, ELECTION_WAIT_MAX).await?;
    if let Some(obstacle) = cluster.obstacle(first.leader, args.fault) {
        return Err(format!("{} cannot be injected here: {obstacle}", args.fault.name()));
    }
    let injection = Injection {
        fault: args.fault,
        hold: Duration::from_millis(args.hold_ms),
        settle: Duration::from_millis(args.settle_ms),
    };
    let mut rounds = Vec::new();
    for number in 1..=args.rounds {
        let round = injection.run(cluster, &probe, number, async |_| ()).await;
        let (round, _) = round.map_err(|failure| format!("round {number}: {failure}"))?;
        output::progress(&round.describe(args.rounds));
        rounds.push(round);
    }
    probe.stop().await;
    output::progress("reading everything back from every member");
    let read_back = probe.read_all_back().await?;
    probe.clean_up().await?;
    Ok(DrillReport { fault: args.fault, rounds, read_back, stale: probe.stale() })
}
