//! `idle`: the CPU time and memory of the members while no client sends requests.

use super::measured::Measuring;
use clap::{ArgGroup, Args};
use std::time::Duration;

/// `idle`'s arguments.
#[derive(Args)]
#[command(group(ArgGroup::new("processes").args(["pids"]).required(true)))]
pub struct IdleArgs {
    /// How long to measure
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u64).range(1..))]
    duration_s: u64,
    /// What preceded the idle period, for the report
    #[arg(long, default_value = "a start")]
    after: String,
    #[command(flatten)]
    measuring: Measuring,
}

/// `raft-drill idle`.
pub fn run(args: &IdleArgs) {
    let before_s = args.measuring.cpu_s();
    std::thread::sleep(Duration::from_secs(args.duration_s));
    let cpu_s = args.measuring.cpu_s() - before_s;
    let figures = [
        ("ms of the servers' processors per second", cpu_s * 1e3 / args.duration_s as f64),
        ("MB of memory, all members", args.measuring.memory_bytes() / 1e6),
    ];
    args.measuring.report(format!("idle after {}", args.after), &figures);
}
