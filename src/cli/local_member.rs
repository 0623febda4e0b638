//! Finds the local member and its settings, for a command that runs on the member's machine or in
//! its container (`kubectl exec`).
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

use crate::config::{ArchiveUrl, Config, ForeignVariables, PREFIX};
use crate::etcd::launcher::{self, Launch};
use crate::net::dial::Dialer;
use crate::net::tls::Dialling;
use crate::output::exit;

use super::outcome::{complain, say};

type Variables = Vec<(OsString, OsString)>;

/// The settings that a command needs.
#[derive(Clone, Copy, Debug)]
pub(super) enum Uses {
    /// The client listen addresses, their TLS settings, and the data directory.
    ClientPort,
    /// The data directory.
    DataDirectory,
    /// The archive settings, the memory limit for a replay, and the client listen addresses.
    Archive,
}

impl Uses {
    /// The name prefixes of the variables that hold these settings.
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

/// Runs `command` with the local member's settings. If no member is found, uses the settings in
/// this process's environment.
pub(super) fn with_local_config(uses: Uses, command: impl FnOnce(&Config) -> ExitCode) -> ExitCode {
    let command_env: Variables = std::env::vars_os().collect();
    let found = LocalMember::find(&command_env).ok().and_then(|member| member.config(&command_env));
    match found.map_or_else(|| Config::for_command(&command_env, &uses.variables()), Ok) {
        Ok(config) => command(&config),
        Err(faults) => complain(exit::CONFIGURATION, &faults.to_string()),
    }
}

/// Whether this process's variables describe a member. `RAFT_ARCHIVE_URL` or `RAFT_LOG` alone do
/// not count, because users also set them on machines without a member.
pub(super) fn has_own_settings() -> bool {
    let prefixes = Uses::ClientPort.variables();
    let describes_member =
        |name: &OsStr| prefixes.iter().any(|prefix| name.as_bytes().starts_with(prefix.as_bytes()));
    std::env::vars_os().any(|(name, _)| describes_member(&name))
}

pub(super) fn runs_here() -> bool {
    LocalMember::find(&std::env::vars_os().collect()).is_ok()
}

/// The command `raft-node stop`: sends SIGTERM to the local member. It exists because the image has
/// no shell and no `kill`.
pub(super) fn stop() -> ExitCode {
    let stopped = LocalMember::find(&std::env::vars_os().collect()).and_then(
        |LocalMember { pid, .. }| {
            // Print before signalling, because this process dies with the member's container.
            say(&format!("stopping the member with process id {}", pid.as_raw_nonzero()));
            kill_process(pid, Signal::TERM)
                .map_err(|error| format!("could not stop the member: {error}"))
        },
    );
    stopped.map_or_else(|why| complain(exit::UNHEALTHY, &why), |()| ExitCode::from(exit::CLEAN))
}

/// Returns a dialer for the local member's client port, with TLS if `config` enables it.
pub(super) fn own_dialer(config: &Config) -> Dialer {
    config.client_tls.as_ref().map(Dialling::itself).map_or_else(Dialer::plain, Dialer::secured)
}

/// The path of the local member's standard error in `/proc`.
pub(super) fn log_of_member() -> Option<PathBuf> {
    Some(LocalMember::find(&std::env::vars_os().collect()).ok()?.directory.join("fd/2"))
}

fn is_raft_variable(name: &OsStr) -> bool {
    name.as_bytes().starts_with(PREFIX.as_bytes())
}

/// A running member.
struct LocalMember {
    pid: Pid,
    /// The process's directory in `/proc`.
    directory: PathBuf,
    /// The member's etcd flags, if the launcher started it.
    flags: Option<Vec<OsString>>,
    variables: Variables,
}

impl LocalMember {
    /// Finds the local member. It must run this executable in this network namespace, and have all
    /// of the command's `RAFT_*` variables with the same values. If several members match, exactly
    /// one must share the command's working directory.
    fn find(command_env: &Variables) -> Result<Self, String> {
        let place = exe_and_netns(Path::new("/proc/self"));
        let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
        let same = entries
            .map(|entry| entry.path())
            .filter(|process| place.is_some() && exe_and_netns(process) == place);
        let mut members: Vec<Self> = same.filter_map(Self::read).collect();
        let raft_variables = || command_env.iter().filter(|(name, _)| is_raft_variable(name));
        members.retain(|member| raft_variables().all(|pair| member.variables.contains(pair)));
        if members.iter().filter(|member| member.shares_working_directory()).count() == 1 {
            members.retain(Self::shares_working_directory);
        }
        match members.len() {
            0 => {
                Err("no member runs here with this executable, user and RAFT_* variables"
                    .to_owned())
            }
            1 => Ok(members.remove(0)),
            count => Err(format!("{count} members run here: set RAFT_NODE_ID to choose one")),
        }
    }

    fn shares_working_directory(&self) -> bool {
        let member_cwd = fs::read_link(self.directory.join("cwd"));
        member_cwd
            .is_ok_and(|member_cwd| std::env::current_dir().is_ok_and(|here| here == member_cwd))
    }

    /// Reads a process's arguments and environment from `/proc`. Returns `None` if the process is
    /// not a member.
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

    /// Reconstructs the member's configuration. Relative paths are resolved against the member's
    /// working directory, unless the command sets the same variable itself.
    fn config(self, command_env: &Variables) -> Option<Config> {
        let variables = self.variables.iter().cloned();
        let mut full = match &self.flags {
            None => Config::for_this_process(variables).ok()?,
            Some(flags) => match launcher::launch(flags, variables).ok()? {
                Launch::Run(config) => *config,
                _ => return None,
            },
        };
        full.archive_access.environment =
            Some(ForeignVariables(bucket_variables(&self.variables, command_env)));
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
            if let Some(path) =
                path.filter(|_| command_env.iter().all(|(name, _)| name != variable))
            {
                *path = base.join(&path);
            }
        }
        Some(full)
    }
}

/// Returns the variables with the endpoint and credentials of the archive bucket. The command's
/// variables override the member's only if it also sets `RAFT_ARCHIVE_URL`, because otherwise they
/// may be meant for another bucket.
fn bucket_variables(of_member: &Variables, command_env: &Variables) -> Variables {
    let has = |wanted: &str| command_env.iter().any(|(name, _)| name == wanted);
    if !has("RAFT_ARCHIVE_URL") {
        return of_member.clone();
    }
    // Drop the member's session token if the command has its own access key, which the token would
    // not match.
    let is_replaced = |name: &OsString| name == "AWS_SESSION_TOKEN" && has("AWS_ACCESS_KEY_ID");
    of_member.iter().filter(|(name, _)| !is_replaced(name)).chain(command_env).cloned().collect()
}

/// The executable's path and the network namespace of a process. Strips the " (deleted)" that Linux
/// appends after an upgrade has replaced the file.
fn exe_and_netns(directory: &Path) -> Option<(Vec<u8>, PathBuf)> {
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
    fn cli_prefers_its_own_aws_credentials_only_when_its_environment_has_the_archive_url() {
        let variables = |list: &str| -> Variables {
            let pairs = list.split(' ').filter_map(|pair| pair.split_once('='));
            pairs.map(|(name, value)| (name.into(), value.into())).collect()
        };
        let member =
            "RAFT_ARCHIVE_URL=u AWS_ENDPOINT=minio AWS_ACCESS_KEY_ID=m AWS_SESSION_TOKEN=t";
        for (command_env, expected) in [
            ("AWS_ACCESS_KEY_ID=own AWS_ENDPOINT=other", member),
            ("RAFT_ARCHIVE_URL=u", member),
            (
                "RAFT_ARCHIVE_URL=u AWS_ACCESS_KEY_ID=own",
                "RAFT_ARCHIVE_URL=u AWS_ENDPOINT=minio AWS_ACCESS_KEY_ID=own",
            ),
        ] {
            let found = bucket_variables(&variables(member), &variables(command_env));
            assert_eq!(
                BTreeMap::from_iter(found),
                BTreeMap::from_iter(variables(expected)),
                "{command_env}"
            );
        }
    }
}
