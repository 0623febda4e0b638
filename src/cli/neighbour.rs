//! Finds the member beside which a command runs, as by `kubectl exec`, and that member's settings.
//!
//! The command's own environment is not enough: under the launcher the settings are flags, and
//! under systemd only the member has the variables. Linux shows both in `/proc`, to the member's
//! user and to root.

use std::ffi::{OsStr, OsString};
use std::fs;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use rustix::process::{Pid, Signal, kill_process};

use crate::compat::{self, Launch};
use crate::config::{ArchiveUrl, NodeConfig, PREFIX};
use crate::net::dial::Dialer;
use crate::net::tls::Dialling;
use crate::process::exit;

use super::outcome::{complain, say};

type Variables = Vec<(OsString, OsString)>;

/// The settings that a command needs.
#[derive(Clone, Copy, Debug)]
pub(super) enum Uses {
    /// The addresses for clients with their TLS, and the data directory.
    ClientPort,
    /// The data directory.
    DataDirectory,
    /// The archive, the memory for its replay, and the addresses for clients.
    Archive,
}

impl Uses {
    /// The beginnings of the variables' names.
    fn variables(self) -> Vec<&'static str> {
        let directory = &["RAFT_DATA_DIR", "RAFT_NODE_"][..];
        let port = &["RAFT_CLIENT_LISTEN", "RAFT_METRICS_LISTEN", "RAFT_TLS_"][..];
        let archive = &["RAFT_ARCHIVE_", "RAFT_MEMORY_LIMIT_BYTES", "RAFT_CLUSTER_TOKEN"][..];
        match self {
            Self::ClientPort => [port, directory].concat(),
            Self::DataDirectory => directory.to_vec(),
            Self::Archive => [archive, port].concat(),
        }
    }
}

/// Runs `command` with the settings of the member beside it, or else with those of its own
/// environment.
pub(super) fn beside(uses: Uses, command: impl FnOnce(&NodeConfig) -> ExitCode) -> ExitCode {
    let own: Variables = std::env::vars_os().collect();
    let configured = NodeConfig::for_command(&own, &uses.variables());
    // Without any variable, a data directory at the default path shows which member is meant.
    let is_default = !own.iter().any(|(name, _)| is_ours(name))
        && configured.as_ref().is_ok_and(|config| config.data_dir.exists());
    let found = (!is_default).then(|| Neighbour::find(&own).ok()?.config(&own)).flatten();
    match found.map_or(configured, Ok) {
        Ok(config) => command(&config),
        Err(faults) => complain(exit::CONFIGURATION, &faults.to_string()),
    }
}

/// The command `raft-node stop`. An image without a shell has no `kill`.
pub(super) fn stop() -> ExitCode {
    let stopped =
        Neighbour::find(&std::env::vars_os().collect()).and_then(|Neighbour { pid, .. }| {
            // First, because this process ends with the member's container.
            say(&format!("stopping the member with process id {}", pid.as_raw_nonzero()));
            kill_process(pid, Signal::TERM).map_err(|error| format!("it is not stopped: {error}"))
        });
    stopped.map_or_else(|why| complain(exit::UNHEALTHY, &why), |()| ExitCode::from(exit::CLEAN))
}

/// Dials the client port of the member with these settings, from its own machine.
pub(super) fn own_dialer(config: &NodeConfig) -> Dialer {
    config.client_tls.as_ref().map(Dialling::itself).map_or_else(Dialer::plain, Dialer::secured)
}

/// The standard error of the member beside this command.
pub(super) fn log_of_member() -> Option<PathBuf> {
    Some(Neighbour::find(&std::env::vars_os().collect()).ok()?.directory.join("fd/2"))
}

fn is_ours(name: &OsStr) -> bool {
    name.as_bytes().starts_with(PREFIX.as_bytes())
}

/// A running member.
struct Neighbour {
    pid: Pid,
    /// Its directory in `/proc`.
    directory: PathBuf,
    /// etcd's flags, under the launcher.
    flags: Option<Vec<OsString>>,
    variables: Variables,
}

impl Neighbour {
    /// The only member that runs this executable in this network namespace, and that has all
    /// `RAFT_*` variables of the command, with the same values.
    fn find(own: &Variables) -> Result<Self, String> {
        let place = place_of(Path::new("/proc/self"));
        let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
        let same = entries
            .map(|entry| entry.path())
            .filter(|one| place.is_some() && place_of(one) == place);
        let mut members: Vec<Self> = same.filter_map(Self::read).collect();
        let ours = || own.iter().filter(|(name, _)| is_ours(name));
        members.retain(|member| ours().all(|pair| member.variables.contains(pair)));
        match members.len() {
            0 => {
                Err("no member runs here with this executable, user and RAFT_* variables"
                    .to_owned())
            }
            1 => Ok(members.remove(0)),
            count => Err(format!("{count} members run here: choose one by its RAFT_NODE_ID")),
        }
    }

    /// `None` if the process is no member.
    fn read(directory: PathBuf) -> Option<Self> {
        let pid = Pid::from_raw(directory.file_name()?.to_str()?.parse().ok()?)?;
        let words = |name| {
            let bytes = fs::read(directory.join(name)).ok()?;
            let words = bytes.strip_suffix(&[0]).unwrap_or(&bytes).split(|byte| *byte == 0);
            Some(words.map(|word| OsStr::from_bytes(word).to_owned()).collect::<Vec<_>>())
        };
        let flags = match &words("cmdline")?[..] {
            [program, flags @ ..] if Path::new(program).ends_with("etcd") => Some(flags.to_vec()),
            [_, command, flags @ ..] if command == "etcd" => Some(flags.to_vec()),
            [_] => None,
            _ => return None,
        };
        let variable = |word: &OsString| {
            let at = word.as_bytes().iter().position(|byte| *byte == b'=')?;
            let [name, value] = [&word.as_bytes()[..at], &word.as_bytes()[at + 1..]];
            Some((OsStr::from_bytes(name).to_owned(), OsStr::from_bytes(value).to_owned()))
        };
        let variables = words("environ")?.iter().filter_map(variable).collect();
        Some(Self { pid, directory, flags, variables })
    }

    /// A relative path begins at the member's working directory, unless the command has that
    /// variable among its `own`.
    fn config(self, own: &Variables) -> Option<NodeConfig> {
        let mut full = match &self.flags {
            None => NodeConfig::for_this_process(self.variables.into_iter()).ok()?,
            Some(flags) => match compat::launch(flags, self.variables).ok()? {
                Launch::Run(config) => *config,
                _ => return None,
            },
        };
        let base = fs::read_link(self.directory.join("cwd")).ok()?;
        if std::env::current_dir().is_ok_and(|here| here == base) {
            return Some(full);
        }
        let archive = full.archiving.as_mut().and_then(|archiving| match &mut archiving.url {
            ArchiveUrl::Directory(path) => Some(path),
            ArchiveUrl::Bucket { .. } => None,
        });
        for (variable, path) in [
            ("RAFT_DATA_DIR", Some(&mut full.data_dir)),
            ("RAFT_ARCHIVE_URL", archive),
            ("RAFT_ARCHIVE_KEY_FILE", full.archive_access.key_file.as_mut()),
        ] {
            if let Some(path) = path.filter(|_| own.iter().all(|(name, _)| name != variable)) {
                *path = base.join(&path);
            }
        }
        Some(full)
    }
}

/// The executable and the network namespace of a process. An upgrade may have replaced the file.
fn place_of(directory: &Path) -> Option<(Vec<u8>, PathBuf)> {
    let executable = fs::read_link(directory.join("exe")).ok()?;
    let executable = executable.as_os_str().as_bytes();
    let executable = executable.strip_suffix(b" (deleted)").unwrap_or(executable);
    Some((executable.to_vec(), fs::read_link(directory.join("ns/net")).ok()?))
}
