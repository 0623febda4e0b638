//! `raft-drill`: puts a cluster under load, causes faults, and checks what clients lost.
//!
//! It uses only the etcd v3 API, so it measures etcd in the same way. `drill` and `game-day`
//! control containers by the `docker` command, so they run outside of containers; the image
//! contains the tool for its other commands. The feature `drill` builds it, and is on by default.
//!
//! | part | subject |
//! |---|---|
//! | `benchmarks` | how fast a cluster is, and what it costs |
//! | `drills` | what a cluster's failover costs its clients |
//! | `lab` | whether the user's application survives a failover of the cluster, or of itself |
//!
//! No part uses another. `shared` has what several parts need.
//!
//! Exit codes: 0 passed, 1 failed, 2 wrong command line, 75 inconclusive (this host was too busy
//! for a valid result).

mod benchmarks;
mod drills;
mod lab;
mod shared;

use benchmarks::{bulk, echo, idle, leases, lists, load, summary, watch, watchers};
use clap::{ArgMatches, CommandFactory, FromArgMatches, Parser, Subcommand};
use drills::{failover, game_day, probe};
use raft_node::cli::client::{TlsFlags, parse_endpoints, variable};
use shared::cluster::member::Member;
use shared::verdict::{RunError, USAGE};
use shared::{grpc, output};
use std::process::ExitCode;

/// A fast allocator, because the load generator allocates for each request and shares its
/// processors with the servers.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// The exit code of a wrong command line.
const NOTES: &str = "\
For benchmarks, each with --help: echo, fill, idle, lease, list, member, summary, watch, watchers
Exit codes: 0 passed, 1 failed, 2 wrong command line, 75 inconclusive (this host was too busy)";

/// Loads, drills and checks a cluster that speaks the etcd v3 API.
#[derive(Parser)]
#[command(name = "raft-drill", version, max_term_width = 100)]
#[command(after_help = NOTES)]
struct Cli {
    #[command(subcommand)]
    command: Command,
    #[command(flatten)]
    tls: TlsFlags,
}

#[derive(Subcommand)]
enum Command {
    /// Closed-loop load: operations per second, latency percentiles, errors
    Load(load::LoadArgs),
    /// Write and read at every member all the time: gaps, lost writes, stale reads
    Probe(probe::ProbeArgs),
    /// Inject a fault into the leader again and again while the probe runs
    Drill(failover::DrillArgs),
    /// Every fault and every planned change on the running compose cluster, and a report
    GameDay(game_day::GameDayArgs),
    /// A cluster behind a proxy, with faults on demand, and a verdict on your application
    Lab(Box<lab::LabArgs>),
    /// Run one member of a new cluster on loopback, of this project or of etcd
    #[command(hide = true)]
    Member(Member),
    /// Write many keys quickly
    #[command(hide = true)]
    Fill(bulk::FillArgs),
    /// Compare the hash of every member's store at one revision
    Hash(bulk::HashArgs),
    /// Events delivered to watchers: rate, latency, cost
    #[command(hide = true)]
    Watch(watch::WatchArgs),
    /// Watches as a load for other clients: many, unread, or far in the past
    #[command(hide = true)]
    Watchers(watchers::WatchersArgs),
    /// Keep-alives of leases, or the expiry of many at once
    #[command(hide = true)]
    Lease(leases::LeaseArgs),
    /// Lists as Kubernetes makes them: in pages, or in streams
    #[command(hide = true)]
    List(lists::ListArgs),
    /// CPU time and memory of idle members
    #[command(hide = true)]
    Idle(idle::IdleArgs),
    /// Answer each call with its request: with `load put`, the cost of HTTP/2 alone
    #[command(hide = true)]
    Echo(echo::EchoArgs),
    /// Medians and ratios of two systems from the lines of `--json --label`
    #[command(hide = true)]
    Summary(summary::SummaryArgs),
    /// Print the completions for a shell
    Completions {
        /// The shell
        shell: clap_complete::Shell,
    },
}

/// Configures TLS for the load generator's connections. A command that controls its own cluster
/// ignores etcdctl's variables, which may be meant for another cluster.
fn configure_tls(command: &Command, tls: TlsFlags, matches: &ArgMatches) -> Result<(), String> {
    let endpoints = matches.subcommand().and_then(|(_, of)| of.try_get_raw("endpoints").ok()?);
    let dialling = match (command, endpoints) {
        (Command::Lab(_), _) if tls.cacert.is_some() => Err(
            "the lab makes its own certificates: give --tls in place of --cacert, --cert and --key",
        )?,
        (Command::Drill(_) | Command::GameDay(_), _) | (_, None) => tls.dialling(None)?,
        (_, Some(endpoints)) => {
            if variable("USER").is_some() {
                output::progress(
                    "raft-drill: ETCDCTL_USER is ignored, because this command cannot log in. If \
                     logins are on, give a user's certificate with --cert and --key",
                );
            }
            let list: Vec<_> = endpoints.map(|endpoint| endpoint.to_string_lossy()).collect();
            // With `--cacert`, use TLS even if an endpoint begins with `http://`.
            let is_https = parse_endpoints(&list.join(","))?.1.filter(|_| tls.cacert.is_none());
            tls.or_variables()?.dialling(is_https)?
        }
    };
    dialling.into_iter().for_each(grpc::secure);
    Ok(())
}

fn main() -> ExitCode {
    let matches = lab::parse(Cli::command());
    let Cli { command, tls } = Cli::from_arg_matches(&matches).unwrap_or_else(|error| error.exit());
    if let Err(why) = configure_tls(&command, tls, &matches) {
        output::progress(&format!("raft-drill: {why}"));
        return ExitCode::from(USAGE);
    }
    let outcome = match command {
        Command::Load(args) => load::run(&args).map_err(RunError::from),
        Command::Probe(args) => probe::run(&args),
        Command::Drill(args) => failover::run(&args),
        Command::GameDay(args) => game_day::run(&args),
        Command::Lab(args) => return lab::main(*args),
        Command::Member(member) => member.exec().map_err(RunError::from),
        Command::Fill(args) => bulk::run_fill(&args).map_err(RunError::from),
        Command::Hash(args) => bulk::run_hash(&args).map_err(RunError::from),
        Command::Watch(args) => watch::run(&args).map_err(RunError::from),
        Command::Watchers(args) => watchers::run(&args).map_err(RunError::from),
        Command::Echo(args) => echo::run(&args).map_err(RunError::from),
        Command::Lease(args) => leases::run(&args).map_err(RunError::from),
        Command::List(args) => lists::run(&args).map_err(RunError::from),
        Command::Idle(args) => {
            idle::run(&args);
            Ok(())
        }
        Command::Summary(args) => summary::run(&args).map_err(RunError::from),
        Command::Completions { shell } => {
            output::line(&raft_node::cli::completions(shell, Cli::command()));
            Ok(())
        }
    };
    match outcome {
        Ok(()) => output::delivered().map_or_else(
            |why| {
                output::progress(&format!("raft-drill: {why}"));
                ExitCode::FAILURE
            },
            |()| ExitCode::SUCCESS,
        ),
        Err(failure) => {
            output::progress(&format!("raft-drill: {failure}"));
            if let Some(advice) = grpc::tls_advice(&failure.to_string()) {
                output::progress(&format!("raft-drill: {advice}"));
            }
            ExitCode::from(failure.exit_code())
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn idle_command_requires_process_ids() {
        let parses = |words: &[&str]| {
            Cli::try_parse_from(["raft-drill", "idle"].iter().chain(words)).is_ok()
        };
        assert!(parses(&["--pids", "1,2,3"]));
        assert!(!parses(&[]));
    }

    #[test]
    fn path_arguments_refuse_urls() {
        assert!(harness::steps::arguments::assert_paths_refuse_urls(&Cli::command()) > 10);
    }

    #[test]
    fn man_page_is_current() {
        harness::generated::assert_man_page(Cli::command());
    }

    #[test]
    fn every_command_has_default_endpoints() {
        for words in [
            &["load", "put"][..],
            &["probe"],
            &["drill", "stop"],
            &["game-day"],
            &["fill"],
            &["hash"],
            &["watch"],
            &["watchers"],
            &["lease"],
        ] {
            let words = ["raft-drill"].iter().chain(words);
            Cli::try_parse_from(words).unwrap_or_else(|why| panic!("{why}"));
        }
    }
}
