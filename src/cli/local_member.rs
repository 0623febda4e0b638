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

use crate::config::{ArchiveUrl, ForeignVariables, NodeConfig, PREFIX};
use crate::etcd::launcher::{self, Launch};
use crate::net::dial::Dialer;
use crate::net::tls::Dialling;
use crate::output::exit;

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
    let found = LocalMember::find(&own).ok().and_then(|member| member.config(&own));
    match found.map_or_else(|| NodeConfig::for_command(&own, &uses.variables()), Ok) {
        Ok(config) => command(&config),
        Err(faults) => complain(exit::CONFIGURATION, &faults.to_string()),
    }
}

/// Whether the command's own variables describe a member. `RAFT_ARCHIVE_URL` or `RAFT_LOG` alone do
/// not, because people set them in a shell that is far from any member.
pub(super) fn has_own_settings() -> bool {
    let beginnings = Uses::ClientPort.variables();
    let describes_member =
        |name: &OsStr| beginnings.iter().any(|one| name.as_bytes().starts_with(one.as_bytes()));
    std::env::vars_os().any(|(name, _)| describes_member(&name))
}

pub(super) fn runs_here() -> bool {
    LocalMember::find(&std::env::vars_os().collect()).is_ok()
}

/// The command `raft-node stop`. An image without a shell has no `kill`.
pub(super) fn stop() -> ExitCode {
    let stopped = LocalMember::find(&std::env::vars_os().collect()).and_then(
        |LocalMember { pid, .. }| {
            // First, because this process ends with the member's container.
            say(&format!("stopping the member with process id {}", pid.as_raw_nonzero()));
            kill_process(pid, Signal::TERM).map_err(|error| format!("it is not stopped: {error}"))
        },
    );
    stopped.map_or_else(|why| complain(exit::UNHEALTHY, &why), |()| ExitCode::from(exit::CLEAN))
}

/// Dials the client port of the member with these settings, from its own machine.
pub(super) fn own_dialer(config: &NodeConfig) -> Dialer {
    config.client_tls.as_ref().map(Dialling::itself).map_or_else(Dialer::plain, Dialer::secured)
}

/// The standard error of the member beside this command.
pub(super) fn log_of_member() -> Option<PathBuf> {
    Some(LocalMember::find(&std::env::vars_os().collect()).ok()?.directory.join("fd/2"))
}

fn is_ours(name: &OsStr) -> bool {
    name.as_bytes().starts_with(PREFIX.as_bytes())
}

/// A running member.
struct LocalMember {
    pid: Pid,
    /// Its directory in `/proc`.
    directory: PathBuf,
    /// etcd's flags, under the launcher.
    flags: Option<Vec<OsString>>,
    variables: Variables,
}

impl LocalMember {
    /// The only member that runs this executable in this network namespace, and that has all
    /// `RAFT_*` variables of the command, with the same values. Among several, the only one in the
    /// command's working directory.
    fn find(own: &Variables) -> Result<Self, String> {
        let place = place_of(Path::new("/proc/self"));
        let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
        let same = entries
            .map(|entry| entry.path())
            .filter(|one| place.is_some() && place_of(one) == place);
        let mut members: Vec<Self> = same.filter_map(Self::read).collect();
        let ours = || own.iter().filter(|(name, _)| is_ours(name));
        members.retain(|member| ours().all(|pair| member.variables.contains(pair)));
        if members.iter().filter(|member| member.shares_working_directory()).count() == 1 {
            members.retain(Self::shares_working_directory);
        }
        match members.len() {
            0 => {
                Err("no member runs here with this executable, user and RAFT_* variables"
                    .to_owned())
            }
            1 => Ok(members.remove(0)),
            count => Err(format!("{count} members run here: choose one by its RAFT_NODE_ID")),
        }
    }

    fn shares_working_directory(&self) -> bool {
        let theirs = fs::read_link(self.directory.join("cwd"));
        theirs.is_ok_and(|theirs| std::env::current_dir().is_ok_and(|here| here == theirs))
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
        let variables = self.variables.iter().cloned();
        let mut full = match &self.flags {
            None => NodeConfig::for_this_process(variables).ok()?,
            Some(flags) => match launcher::launch(flags, variables).ok()? {
                Launch::Run(config) => *config,
                _ => return None,
            },
        };
        full.archive_access.environment =
            Some(ForeignVariables(bucket_variables(&self.variables, own)));
        if self.shares_working_directory() {
            return Some(full);
        }
        let base = fs::read_link(self.directory.join("cwd")).ok()?;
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

/// The member's bucket needs the member's endpoint and credentials. The command's `own` variables
/// may be meant for another bucket, so they count only beside an own `RAFT_ARCHIVE_URL`.
fn bucket_variables(of_member: &Variables, own: &Variables) -> Variables {
    let has = |wanted: &str| own.iter().any(|(name, _)| name == wanted);
    if !has("RAFT_ARCHIVE_URL") {
        return of_member.clone();
    }
    // A session token belongs to its keys.
    let is_replaced = |name: &OsString| name == "AWS_SESSION_TOKEN" && has("AWS_ACCESS_KEY_ID");
    of_member.iter().filter(|(name, _)| !is_replaced(name)).chain(own).cloned().collect()
}

/// The executable and the network namespace of a process. An upgrade may have replaced the file.
fn place_of(directory: &Path) -> Option<(Vec<u8>, PathBuf)> {
    let executable = fs::read_link(directory.join("exe")).ok()?;
    let executable = executable.as_os_str().as_bytes();
    let executable = executable.strip_suffix(b" (deleted)").unwrap_or(executable);
    Some((executable.to_vec(), fs::read_link(directory.join("ns/net")).ok()?))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    #[test]
    fn bucket_of_the_member_is_reached_as_the_member_reaches_it() {
        let variables = |list: &str| -> Variables {
            let pairs = list.split(' ').filter_map(|pair| pair.split_once('='));
            pairs.map(|(name, value)| (name.into(), value.into())).collect()
        };
        let member =
            "RAFT_ARCHIVE_URL=u AWS_ENDPOINT=minio AWS_ACCESS_KEY_ID=m AWS_SESSION_TOKEN=t";
        for (own, expected) in [
            ("AWS_ACCESS_KEY_ID=own AWS_ENDPOINT=other", member),
            ("RAFT_ARCHIVE_URL=u", member),
            (
                "RAFT_ARCHIVE_URL=u AWS_ACCESS_KEY_ID=own",
                "RAFT_ARCHIVE_URL=u AWS_ENDPOINT=minio AWS_ACCESS_KEY_ID=own",
            ),
        ] {
            let found = bucket_variables(&variables(member), &variables(own));
            assert_eq!(
                BTreeMap::from_iter(found),
                BTreeMap::from_iter(variables(expected)),
                "{own}"
            );
        }
    }
}
