//! Benchmarks an ordinary client's latency during each flood, for any raft-node binaries and for
//! etcd. Each row uses a new cluster of three with the server's default settings. The flood and the
//! client both go to its leader.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use clap::Parser;
use harness::etcd::Etcd;
use harness::latency::{Asks, LatencyProbe, Seen};
use harness::{Client, Cluster, Options, eventually, usage};
use rustix::process::Pid;
use tokio::sync::oneshot;

use crate::attacks::{self, AT_CLIENT_PORT, AT_PEER_PORT};
use crate::frames::Attack;

/// A flood ends early if the server's memory grows by this much, to protect the host.
const GROWTH_BYTES_MAX: u64 = 2 << 30;

const SAMPLE_INTERVAL: Duration = Duration::from_millis(20);

/// Measures puts and linearizable gets beside floods, and prints a Markdown table.
#[derive(Debug, Parser)]
pub struct Arguments {
    /// A raft-node binary to measure; may be repeated [default: the one built with the tests]
    #[arg(long)]
    node: Vec<PathBuf>,
    /// Measure etcd too, whose binary the variable ETCD names
    #[arg(long)]
    etcd: bool,
    /// Only the floods with this text in their names; may be repeated
    #[arg(long)]
    only: Vec<String>,
    /// The duration of each flood
    #[arg(long, default_value_t = 5)]
    seconds: u64,
}

/// The leader of a raft-node or etcd cluster.
struct Leader {
    client_addr: String,
    peer_addr: String,
    pid: Pid,
}

pub async fn print(arguments: &Arguments) {
    let mut nodes = arguments.node.clone();
    if nodes.is_empty() {
        nodes.push(env!("CARGO_BIN_EXE_raft-node").into());
    }
    let wanted = |attack: &&Attack| {
        arguments.only.is_empty() || arguments.only.iter().any(|text| attack.name.contains(text))
    };
    let none = [attacks::NONE];
    let attacks = none.iter().chain(&AT_CLIENT_PORT).chain(&AT_PEER_PORT);
    let attacks: Vec<&Attack> = attacks.filter(wanted).collect();
    assert!(!attacks.is_empty(), "no flood has any of {:?} in its name", arguments.only);
    let duration = Duration::from_secs(arguments.seconds);
    println!("| flood | server | put p50, p99, ms | get p50, p99, ms | errors | elections | MiB |");
    println!("|---|---|--:|--:|--:|--:|--:|");
    for attack in attacks {
        for node in &nodes {
            let (_cluster, leader) = start_nodes(node.clone()).await;
            let figures = measure(&leader, *attack, duration).await;
            let name = if nodes.len() == 1 { "raft-node".into() } else { node.to_string_lossy() };
            println!("| {} | {name} | {figures} |", attack.name);
        }
        if arguments.etcd {
            let (_cluster, leader) = start_etcd().await;
            println!("| {} | etcd | {} |", attack.name, measure(&leader, *attack, duration).await);
        }
    }
}

async fn start_nodes(program: PathBuf) -> (Cluster, Leader) {
    let mut cluster = Cluster::prepare(Options::default()).await;
    for id in cluster.ids() {
        cluster.member(id).program.clone_from(&program);
        cluster.member(id).start();
    }
    let lead = cluster.settled().await;
    let member = cluster.member(lead.id);
    let (client_addr, peer_addr) = (member.client_addr.clone(), member.peer_addr.clone());
    let leader = Leader { client_addr, peer_addr, pid: member.process() };
    (cluster, leader)
}

async fn start_etcd() -> (Vec<Etcd>, Leader) {
    let members = Etcd::cluster(3).await;
    let leader = eventually("etcd to have a leader", async || {
        for member in &members {
            let (client_addr, peer_addr) = (member.client_addr.clone(), member.peer_addr.clone());
            let status = Client::new(0, &client_addr, &peer_addr).status().await;
            let status = status.map_err(|status| status.to_string())?;
            if status.header.is_some_and(|header| header.member_id == status.leader) {
                return Ok(Leader { client_addr, peer_addr, pid: member.process.pid() });
            }
        }
        Err("none leads".to_owned())
    })
    .await;
    (members, leader)
}

/// Runs one flood, and returns the cells of its row that hold measurements.
async fn measure(leader: &Leader, attack: Attack, duration: Duration) -> String {
    let client = Client::new(0, &leader.client_addr, &leader.peer_addr);
    attacks::prepare(&client).await;
    let term = async || {
        let status = async || client.status().await.map_err(|status| status.to_string());
        eventually("the server's status", status).await.raft_term
    };
    let term_before = term().await;
    let memory_before = usage::memory_bytes(leader.pid);
    let puts = LatencyProbe::start(&client, Asks::Put).await;
    let gets = LatencyProbe::start(&client, Asks::Get).await;
    let (end, ended) = oneshot::channel();
    let addr = if attack.at_peer_port { &leader.peer_addr } else { &leader.client_addr };
    let sample = async {
        let _end = end;
        let (start, mut growth) = (Instant::now(), 0);
        while start.elapsed() < duration && growth < GROWTH_BYTES_MAX {
            tokio::time::sleep(SAMPLE_INTERVAL).await;
            growth = growth.max(usage::memory_bytes(leader.pid).saturating_sub(memory_before));
        }
        growth
    };
    let ((), growth) = tokio::join!(attack.flood(addr.clone(), Arc::default(), ended), sample);
    let (puts, gets) = tokio::join!(puts.stop(), gets.stop());
    let errors = puts.failures.len() + gets.failures.len();
    let elections = term().await - term_before;
    let cut_short = if growth < GROWTH_BYTES_MAX { "" } else { ", cut short" };
    let (puts, gets) = (percentiles(&puts), percentiles(&gets));
    format!("{puts} | {gets} | {errors} | {elections} | +{}{cut_short}", growth >> 20)
}

fn percentiles(seen: &Seen) -> String {
    let cell = |percent| {
        let latency = seen.percentile(percent);
        latency.map_or("none".to_owned(), |latency| format!("{:.1}", latency.as_secs_f64() * 1e3))
    };
    format!("{}, {}", cell(50), cell(99))
}
