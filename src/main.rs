//! The `raft-node` binary: reads the configuration from the environment and runs a node, or runs a
//! subcommand.

use std::ffi::OsString;
use std::path::Path;
use std::process::ExitCode;

use raft_node::config::Config;
use raft_node::etcd::launcher::{self, Launch};
use raft_node::output::{exit, log};
use raft_node::{app, cli, version};

/// The binary uses mimalloc, which returns free pages to the system within seconds. glibc's
/// allocator retains freed memory, so a member whose data shrank would stay at its peak size.
///
/// mimalloc is built without transparent huge pages. The kernel zeroes each 2 MiB page on first
/// use, which would cost up to a quarter of a put's CPU time.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    version::name_commit(option_env!("SOURCE_COMMIT").unwrap_or_default());
    let mut arguments = std::env::args_os();
    let program = arguments.next().unwrap_or_default();
    let arguments: Vec<OsString> = arguments.collect();
    if Path::new(&program).ends_with("etcd") {
        return launch(&arguments);
    }
    if arguments.first().is_some_and(|command| command == "etcd") {
        return launch(&arguments[1..]);
    }
    if !arguments.is_empty() {
        return cli::run(&arguments);
    }
    match Config::from_env() {
        Ok(config) => run(&config),
        Err(faults) => refuse(exit::CONFIGURATION, &faults.to_string()),
    }
}

/// Interprets `arguments` as etcd's command line, and runs what they ask for.
fn launch(arguments: &[OsString]) -> ExitCode {
    match launcher::launch(arguments, std::env::vars_os()) {
        Ok(Launch::Run(config)) => run(&config),
        Ok(Launch::PrintEnv { variables, warnings }) => {
            for warning in warnings {
                log::print(&mut std::io::stderr(), &warning);
            }
            cli::answer(&variables)
        }
        Ok(Launch::Check(dry_run)) => app::check(&dry_run),
        Ok(Launch::Help(text)) => cli::answer(&text),
        // Print etcd's version first, because scripts parse the first line.
        Ok(Launch::Version) => {
            cli::answer(&format!("etcd Version: {}\n{}", raft_node::api::VERSION, cli::version()))
        }
        Err(faults) => refuse(exit::CONFIGURATION, &faults),
    }
}

fn refuse(code: u8, why: &str) -> ExitCode {
    log::print(&mut std::io::stderr(), why);
    ExitCode::from(code)
}

fn run(config: &Config) -> ExitCode {
    let outputs = match log::Outputs::open(config) {
        Ok(outputs) => outputs,
        Err(why) => return refuse(exit::CONFIGURATION, &why),
    };
    if let Err(error) = log::start(config, outputs) {
        return refuse(exit::BUG, &error.to_string());
    }
    exit::assertions_end_the_process();
    let code = app::run(config);
    log::flush();
    code
}
