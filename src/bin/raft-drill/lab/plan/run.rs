//! The options that only `lab run` has.

use crate::lab::faults::Scenario;
use crate::lab::instances::compose::ComposeArgs;
use clap::{ArgGroup, Args};
use raft_node::cli::local_path;
use std::ffi::OsString;
use std::path::PathBuf;

const DURATION_S_MAX: u64 = 30 * 24 * 3600;

#[derive(Args)]
#[command(group = ArgGroup::new("application").args(["command", "compose"]))]
pub struct RunArgs {
    /// Take further options from this YAML file, whose keys are the names of the options
    #[arg(long, value_name = "FILE", value_parser = local_path())]
    options: Option<PathBuf>,
    #[command(flatten)]
    pub compose: ComposeArgs,
    /// The faults to play, separated by commas. Name a set (usual, quick, all, disasters), a group
    /// (members, network, clients, protocol, instances, disks), or a single fault with an optional
    /// target and duration, as in kill:node1:30s. With none, the lab causes no fault by itself
    #[arg(long, default_value = "usual", value_name = "NAME")]
    pub scenario: Scenario,
    /// Play random, overlapping faults of the scenario for this long, or until the run fails. With
    /// 0, the lab plays the scenario once
    #[arg(long, default_value_t = 0, value_name = "SECONDS", requires = "application")]
    #[arg(value_parser = clap::value_parser!(u64).range(..=DURATION_S_MAX))]
    pub duration_s: u64,
    /// The random seed that decides the order, the targets and the durations of the faults
    #[arg(long, default_value_t = 1, value_name = "N")]
    pub seed: u64,
    /// A shell command that must succeed after the faults, while the application still runs
    #[arg(long, value_name = "COMMAND")]
    pub verify: Option<String>,
    /// Keep rewriting the keys that the application watches, so that a broken watch misses events
    #[arg(long)]
    pub change_watched: bool,
    /// Start the application again if it fails, as Kubernetes does
    #[arg(long)]
    pub restart: bool,
    /// After a failure, run again to find the fewest faults that reproduce each finding
    #[arg(long, requires = "application")]
    pub reduce: bool,
    /// Where report.html, junit.xml, verdict.json, history.json and the logs are written
    #[arg(long, default_value = "lab-report", value_name = "DIRECTORY")]
    #[arg(value_parser = local_path())]
    pub report: PathBuf,
    /// The web address of the folder with the manual, so that findings in the report can link to it
    #[arg(long, value_name = "URL")]
    pub manual: Option<String>,
    /// The application, with its arguments. Without a command, the lab waits for clients at the
    /// address of --listen
    #[arg(required_unless_present_any = ["listen", "compose"], last = true)]
    pub command: Vec<OsString>,
}
