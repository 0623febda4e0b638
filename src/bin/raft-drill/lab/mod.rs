//! `raft-drill lab`: causes faults in a replicated service, and judges what its clients lose.
//!
//! Data flows one way, and `run` drives it:
//!
//! ```text
//! options -> plan -> instances, faults, workload -> history -> check -> report
//! ```
//!
//! `etcd` is the optional part for a service that uses etcd.

mod check;
mod etcd;
mod faults;
mod history;
mod instances;
mod plan;
#[cfg(test)]
mod reference;
mod report;
mod run;
mod workload;

use crate::lab::check::Outcome;
use crate::lab::instances::{compose, keeper, relay};
use crate::lab::plan::Setup;
use crate::lab::report::secrets::output;
use crate::lab::report::{secrets, server, shell};
use crate::lab::run::setup;
use crate::shared::runtime;
use crate::shared::verdict::{INCONCLUSIVE, USAGE};
use clap::{Arg, ArgMatches, Args, Subcommand};
use plan::file::Arguments;
use plan::{Plan, RunArgs};
use raft_node::cli::client::TlsFlags;
use raft_node::cli::local_path;
use std::path::PathBuf;
use std::process::ExitCode;

const USUAL_URL: &str = "http://127.0.0.1:2378";

/// The program's global TLS flags, hidden from the help because the lab rejects them.
fn hidden_flags() -> Vec<Arg> {
    let flags = TlsFlags::augment_args(clap::Command::new("tls"));
    flags.get_arguments().map(|flag| flag.clone().hide(true)).collect()
}

#[derive(Args)]
#[command(args_conflicts_with_subcommands = true, args = hidden_flags())]
pub struct LabArgs {
    #[command(subcommand)]
    command: Option<Command>,
    #[command(flatten)]
    setup: Setup,
    /// Start with the lab's own writer, whose pauses the lab's web page shows
    #[arg(long)]
    load: bool,
}

#[derive(Args)]
struct Address {
    #[arg(long, help = "The lab's address [default: $LAB_URL, or http://127.0.0.1:2378]")]
    url: Option<String>,
}

impl Address {
    fn url(self) -> String {
        let exported = || std::env::var(setup::URL_VARIABLE).ok().filter(|url| !url.is_empty());
        self.url.or_else(exported).unwrap_or_else(|| USUAL_URL.to_owned())
    }
}

#[derive(Subcommand)]
enum Command {
    /// Cause a fault in the lab that runs
    Fault {
        #[command(flatten)]
        request: faults::Request,
        #[command(flatten)]
        lab: Address,
    },
    /// End all faults, and wait until all members are ready
    Heal {
        #[command(flatten)]
        lab: Address,
    },
    /// Run a command under a schedule of faults, and judge what its clients did
    Run {
        #[command(flatten)]
        setup: Box<Setup>,
        #[command(flatten)]
        run: Box<RunArgs>,
    },
    /// Carry the lab's connections into a container's network, over standard input and output
    #[command(hide = true)]
    Relay { ports: Vec<u16> },
    /// Run a command, and adopt the orphans among its descendants
    #[command(hide = true)]
    Reap {
        #[arg(required = true, last = true)]
        command: Vec<String>,
    },
    /// Fill the volumes of a run
    #[command(hide = true)]
    Provision { order: String },
    /// Thaw the disks whose names begin with the prefix
    #[command(hide = true)]
    Rescue { prefix: String },
    /// Print what a mount holds, as JSON
    #[command(hide = true)]
    Examine {
        #[arg(value_parser = local_path())]
        path: PathBuf,
    },
}

/// The application inherits the lab's variables, and a report quotes the command line.
fn search_own_secrets() {
    for (name, value) in std::env::vars_os() {
        secrets::search_variable(&name.to_string_lossy(), &value.to_string_lossy());
    }
    secrets::search_text(&shell::own_words().join(" "));
}

/// Parses the command line of `program`, with the options of a lab's file. An error ends the
/// process as clap does, but shows no secret of the argument that it quotes.
pub fn parse(program: clap::Command) -> ArgMatches {
    let refuse = |complaint: &str| -> ! {
        search_own_secrets();
        output::progress(complaint.trim_end());
        std::process::exit(USAGE.into())
    };
    let arguments = plan::file::complete(&program, std::env::args_os().collect());
    let Arguments { words, file } =
        arguments.unwrap_or_else(|why| refuse(&format!("raft-drill: {why}")));
    program.try_get_matches_from(words).unwrap_or_else(|error| {
        search_own_secrets();
        let complaint = error.to_string();
        match file {
            _ if !error.use_stderr() => error.exit(),
            Some(file) => {
                refuse(&format!("{complaint}The options include those of {}.", file.display()))
            }
            None if secrets::redact(&complaint) == complaint => error.exit(),
            None => refuse(&complaint),
        }
    })
}

pub fn main(LabArgs { command, setup, load }: LabArgs) -> ExitCode {
    search_own_secrets();
    let refuse = |why: String| {
        output::progress(&format!("raft-drill: {why}"));
        ExitCode::from(USAGE)
    };
    let outcome = match command {
        None => match Plan::new(setup, None) {
            Ok(plan) => run::by_hand(&plan, load).map(|()| Outcome::Passed),
            Err(why) => return refuse(why),
        },
        Some(Command::Run { setup, run }) => match Plan::new(*setup, Some(&run)) {
            Ok(plan) => Ok(run::Run { plan: &plan, options: &run }.report()),
            Err(why) => return refuse(why),
        },
        Some(Command::Relay { ports }) => {
            let runtime = runtime::runtime();
            let served = runtime.block_on(relay::main(&ports));
            // A lookup of a name would block the runtime's shutdown.
            runtime.shutdown_background();
            served.map(|()| Outcome::Passed)
        }
        Some(Command::Reap { command }) => relay::reap_for(&command).map(|()| Outcome::Passed),
        Some(Command::Provision { order }) => compose::provision(&order).map(|answer| {
            output::line(&answer);
            Outcome::Passed
        }),
        Some(Command::Rescue { prefix }) => keeper::rescue(&prefix).map(|()| Outcome::Passed),
        Some(Command::Examine { path }) => {
            // The lab needs the content of a secret file as it is, in order to redact it.
            crate::shared::output::line(&serde_json::json!(compose::examine(&path)).to_string());
            Ok(Outcome::Passed)
        }
        Some(Command::Fault { request, lab }) => {
            let body = serde_json::to_string(&request).expect("a request always serializes");
            server::call(&lab.url(), http::Method::POST, body).map(|fault| {
                let target = fault["target"].as_str().unwrap_or_default();
                output::line(&format!("{} {target}", request.kind.name()));
                Outcome::Passed
            })
        }
        Some(Command::Heal { lab }) => {
            server::call(&lab.url(), http::Method::DELETE, String::new()).map(|_| Outcome::Passed)
        }
    };
    match outcome {
        Ok(Outcome::Passed) => ExitCode::SUCCESS,
        Ok(Outcome::Failed) => ExitCode::FAILURE,
        Ok(Outcome::Inconclusive) => ExitCode::from(INCONCLUSIVE),
        Err(why) => {
            output::progress(&format!("raft-drill: {why}"));
            ExitCode::FAILURE
        }
    }
}
