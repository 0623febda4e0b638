//! Decides where a probe runs, and with which words.

use super::containers::Containers;
use super::inspection::{Inspection, Status};
use super::relays::Post;
use crate::lab::faults::Action;
use crate::lab::history::InstanceId;
use crate::lab::instances::command::expand;
use crate::lab::instances::runner::{Job, Outcome, Program, Task};
use crate::shared::docker;
use futures_util::future::join_all;
use std::collections::BTreeSet;
use std::process::Stdio;
use std::sync::Arc;

const SHELL: &str = "/bin/sh";
/// The host of a URL that is meant for the instance itself.
const OWN_HOSTS: [&str; 3] = ["localhost", "127.0.0.1", "[::1]"];

/// Variables with their values.
type Variables<'v> = &'v [(&'v str, String)];

/// The way into the containers.
pub struct Entrance {
    pub containers: Arc<Containers>,
    /// The services that run commands, and whose image has no [`SHELL`].
    lack_shell: BTreeSet<String>,
}

impl Entrance {
    /// Looks into the containers that will run commands, which need not run yet.
    pub(super) async fn new(containers: Arc<Containers>, hosts: Vec<Inspection>) -> Self {
        let inspect = |container: Inspection| {
            let shell = format!("{}:{SHELL}", container.id);
            let mut copy = docker::for_task(docker::command(&["cp", "--follow-link", &shell, "-"]));
            copy.stdout(Stdio::null()).stderr(Stdio::null());
            async move {
                let has_shell = copy.status().await.is_ok_and(|status| status.success());
                (!has_shell).then_some(container.replica.service)
            }
        };
        let lack_shell = join_all(hosts.into_iter().map(inspect)).await;
        Self { lack_shell: lack_shell.into_iter().flatten().collect(), containers }
    }

    /// The container that runs the commands for `id`.
    fn host(&self, id: InstanceId) -> Inspection {
        self.containers.client().unwrap_or_else(|| self.containers.of(id))
    }

    /// The program that runs `script` for `id`, with these `variables`. A script that needs a shell
    /// is an error if the container has none.
    pub fn program(&self, id: InstanceId, script: &str, set: Variables) -> Result<Program, String> {
        let host = self.host(id);
        if !self.lack_shell.contains(&host.replica.service) {
            return Ok(Program::new([SHELL, "-c", script].map(str::to_owned).into(), set));
        }
        split(script, set).map(|words| Program::new(words, set)).ok_or_else(|| {
            format!(
                "the image of {} has no {SHELL}, so a command there is one program with its \
                 arguments, and names no variable but the lab's: change {script:?}, or name \
                 another image with --client",
                host.name()
            )
        })
    }

    /// A frozen container gets no command, because its runner is not frozen, and a probe might
    /// answer from a file.
    pub async fn run(&self, id: InstanceId, mut job: Job) -> Result<Outcome, String> {
        let own = self.containers.of(id);
        let (container, post) = match &mut job.task {
            Task::Command(_) | Task::Write { .. } => (self.host(id), Post::Inside),
            Task::HealthCheck(_) => (own.clone(), Post::Inside),
            Task::Request(request) => {
                let url = request.url.parse::<http::Uri>().map_err(|why| why.to_string())?;
                let host = url.host().unwrap_or_default();
                if host == OWN_HOSTS[0] {
                    // A service may listen only on its container's own addresses.
                    let addresses = own.links.iter().map(|link| link.address.to_string());
                    request.hosts = ["127.0.0.1".to_owned()].into_iter().chain(addresses).collect();
                    request.hosts.push("::1".to_owned());
                }
                (if OWN_HOSTS.contains(&host) { own.clone() } else { self.host(id) }, Post::Network)
            }
        };
        let is_own = container.id == own.id;
        if is_own && post == Post::Inside && self.containers.suffers(id, Action::Freeze) {
            return Err("the container is frozen".to_owned());
        } else if !is_own && container.status != Status::Alive {
            return Err(format!("the client {} does not run", container.name()));
        }
        self.containers.tunnel(&container, post).await?.run(job).await
    }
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
}
