//! Runs the user's commands inside the container of an instance, as docker runs a health check.

use super::containers::Containers;
use crate::lab::faults::Action;
use crate::lab::history::InstanceId;
use crate::lab::instances::Launcher;
use crate::lab::instances::command::expand;
use crate::lab::run::stage::printable;
use crate::shared::docker;
use futures_util::future::join_all;
use std::process::{Command, Output, Stdio};
use std::sync::Arc;

const SHELL: &str = "/bin/sh";
/// The beginnings of docker's own messages, which come with an exit code as if from the command.
const DOCKER_ERRORS: [&str; 7] = [
    "Error response from daemon",
    "Error: No such",
    "Cannot connect to the Docker daemon",
    "failed to connect to the docker API",
    "permission denied while trying to connect to the docker API",
    "error during connect",
    "OCI runtime exec failed",
];

/// Variables with their values.
type Variables<'v> = &'v [(&'v str, String)];

/// The way into the instances' containers.
pub struct Entrance {
    pub containers: Arc<Containers>,
    /// For each instance, whether its container has [`SHELL`].
    has_shell: Vec<bool>,
}

impl Entrance {
    /// Looks into the containers of the instances, which need not run yet.
    pub(super) async fn new(containers: Arc<Containers>, instances: usize) -> Self {
        let has_shell = |index| {
            let shell = format!("{}:{SHELL}", containers.of(InstanceId::from_index(index)).id);
            let mut copy = docker::for_task(docker::command(&["cp", "--follow-link", &shell, "-"]));
            copy.stdout(Stdio::null()).stderr(Stdio::null());
            async move { copy.status().await.is_ok_and(|status| status.success()) }
        };
        Self { has_shell: join_all((0..instances).map(has_shell)).await, containers }
    }

    fn instances(&self) -> impl Iterator<Item = InstanceId> {
        (0..self.has_shell.len()).map(InstanceId::from_index)
    }

    pub fn has_health_checks(&self) -> bool {
        self.instances().all(|id| self.containers.of(id).health_check.is_some())
    }

    /// Rejects a `script` that needs a shell, if a container has none.
    pub fn check(&self, script: &str, variables: Variables) -> Result<(), String> {
        self.instances().try_for_each(|id| self.words(id, script, variables).map(drop))
    }

    fn words(&self, id: InstanceId, script: &str, set: Variables) -> Result<Vec<String>, String> {
        if self.has_shell[id.index()] {
            return Ok([SHELL, "-c", script].map(str::to_owned).into());
        }
        split(script, set).ok_or_else(|| {
            format!(
                "the image of {} has no {SHELL}, so a command there is one program with its \
                 arguments, and names no variable but the lab's: change {script:?}",
                self.containers.of(id).name()
            )
        })
    }

    /// The command that runs `script` in the container of `id`, with these `variables`.
    pub fn script(&self, id: InstanceId, script: &str, set: Variables) -> Result<Command, String> {
        self.exec(id, &self.words(id, script, set)?, set)
    }

    pub fn health_check(&self, id: InstanceId) -> Result<Command, String> {
        self.exec(id, &self.containers.of(id).health_check.unwrap_or_default(), &[])
    }

    /// A frozen container gets no command, because hanging commands would pile up there.
    fn exec(&self, id: InstanceId, words: &[String], set: Variables) -> Result<Command, String> {
        if self.containers.suffers(id, Action::Freeze) {
            return Err("the container is frozen".to_owned());
        }
        let mut command = docker::command(&["exec"]);
        command.args(set.iter().map(|(name, value)| format!("--env={name}={value}")));
        command.arg(self.containers.running(id)?.id).args(words);
        Ok(command)
    }
}

/// Runs a `command` of an [`Entrance`].
pub async fn run(launcher: &Launcher, command: Result<Command, String>) -> Result<Output, String> {
    let output = launcher.execute(command.map_err(|why| format!("did not run: {why}"))?).await?;
    docker_error(&output).map_or(Ok(output), |why| Err(format!("did not run: {}", printable(&why))))
}

/// Docker's message, if docker could not run the command at all. Such a failure is not the
/// application's answer.
fn docker_error(output: &Output) -> Option<String> {
    let mut texts =
        [&output.stderr, &output.stdout].map(|text| docker::complaint(text)).into_iter();
    let message = texts.find(|text| DOCKER_ERRORS.iter().any(|start| text.starts_with(start)));
    message.filter(|_| !output.status.success())
}

/// Expands the `variables` in `script`, and splits it into words as a shell does. Returns `None` if
/// the script needs more of a shell than that.
fn split(script: &str, variables: Variables) -> Option<Vec<String>> {
    let words = shlex::split(&expand(script, variables))?;
    let needs_shell = |word: &String| {
        ["|", "||", "&", "&&"].contains(&&**word)
            || word.ends_with(';') && !word.contains(' ')
            || word.trim_start_matches('2').starts_with(['<', '>'])
            || word.split('$').skip(1).any(|rest| rest.starts_with(|c: char| c != ' '))
    };
    (!words.is_empty() && !words.iter().any(needs_shell)).then_some(words)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::process::ExitStatusExt as _;
    use std::process::ExitStatus;

    #[test]
    fn command_without_a_shell_is_one_program_with_its_arguments() {
        for (script, expected) in [
            ("etcdctl put n/$LAB_NUMBER ${LAB_NUMBER}", Some("etcdctl|put|n/7|7")),
            (r#"/app health "" 'a b' "x|y$""#, Some("/app|health||a b|x|y$")),
            ("sql 'select 1;'", Some("sql|select 1;")),
            ("role | grep master", None),
            ("a && b", None),
            ("a; b", None),
            ("a 2>/dev/null", None),
            ("a $HOME", None),
            ("a $(b)", None),
            ("a 'b", None),
        ] {
            let words = split(script, &[("LAB_NUMBER", "7".to_owned())]);
            assert_eq!(words.map(|words| words.join("|")).as_deref(), expected, "{script}");
        }
    }

    #[test]
    fn dockers_own_failure_is_told_from_the_commands() {
        for (code, stdout, stderr, is_dockers) in [
            (1, "", "Error response from daemon: Container 0a is paused", true),
            (126, "OCI runtime exec failed: executable file not found in $PATH", "", true),
            (1, "", "failed to connect to the docker API at unix:///run/docker.sock", true),
            (1, "", "failed to connect to the database", false),
            (1, "", "Error: not the leader", false),
            (0, "Error response from daemon", "", false),
        ] {
            let status = ExitStatus::from_raw(code << 8);
            let output = Output { status, stdout: stdout.into(), stderr: stderr.into() };
            assert_eq!(docker_error(&output).is_some(), is_dockers, "{output:?}");
        }
    }
}
