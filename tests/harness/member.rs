//! Starts, signals and waits for one `raft-node` process, and keeps its log.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus, Stdio};
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, WaitOptions, waitpid};

use super::launch::{self, Process};
use super::usage;

/// The number of log lines that a failed test prints per member.
const LOG_LINES_SHOWN: usize = 120;

/// A member's addresses and network namespace.
#[derive(Clone, Debug)]
pub struct Site {
    /// `RAFT_PEER_LISTEN`.
    pub peer_addr: String,
    /// `RAFT_CLIENT_LISTEN`.
    pub client_addr: String,
    /// The file of the network namespace to run in; `None` for that of this process.
    pub namespace: Option<PathBuf>,
}

impl Site {
    /// Free ports on loopback.
    pub fn loopback() -> Self {
        let port = || format!("127.0.0.1:{}", super::free_port());
        Self { peer_addr: port(), client_addr: port(), namespace: None }
    }
}

/// The binary that was built with the tests. `TESTED_NODE` overrides it, to show that a regression
/// test fails with an earlier binary.
fn program_under_test() -> PathBuf {
    let other = std::env::var_os("TESTED_NODE").map(PathBuf::from);
    other.unwrap_or_else(crate::programs::node)
}

/// A member's process, with its addresses, files and environment.
pub struct Member {
    /// `RAFT_NODE_ID`.
    pub id: u64,
    /// The address at which the member's peer port listens, not that of a proxy.
    pub peer_addr: String,
    /// The address of its client port.
    pub client_addr: String,
    /// `RAFT_DATA_DIR`.
    pub data_dir: PathBuf,
    /// The binary for the member's next start. It is the binary under test, unless a test sets
    /// another.
    pub program: PathBuf,
    log: PathBuf,
    namespace: Option<PathBuf>,
    env: Vec<(String, String)>,
    child: Option<Process>,
}

impl Member {
    /// A member that is yet to be started, with its files below `root`.
    pub fn new(id: u64, root: &Path, env: Vec<(String, String)>) -> Self {
        Self::at(Site::loopback(), id, root, env)
    }

    /// Like `new`, at `site`.
    pub fn at(site: Site, id: u64, root: &Path, env: Vec<(String, String)>) -> Self {
        let Site { peer_addr, client_addr, namespace } = site;
        let data_dir = root.join(format!("node{id}"));
        let log = root.join(format!("node{id}.log"));
        let mut member = Self {
            id,
            peer_addr,
            client_addr,
            data_dir,
            program: program_under_test(),
            log,
            namespace,
            env,
            child: None,
        };
        member.set("RAFT_NODE_ID", &id.to_string());
        member.set("RAFT_PEER_LISTEN", &member.peer_addr.clone());
        member.set("RAFT_CLIENT_LISTEN", &member.client_addr.clone());
        member.set("RAFT_DATA_DIR", &member.data_dir.display().to_string());
        member
    }

    /// Another machine with this member's settings and its files below `root`. It listens at its
    /// own ports, and still advertises this member's peer address.
    #[must_use]
    pub fn with_copied_settings(&self, root: &Path) -> Self {
        let mut copy = Self::new(self.id, root, self.env.clone());
        copy.set("RAFT_PEER_ADVERTISE", &self.peer_addr);
        copy
    }

    /// Sets a variable for the next start.
    pub fn set(&mut self, name: &str, value: &str) {
        self.unset(name);
        self.env.push((name.to_owned(), value.to_owned()));
    }

    /// Removes a variable for the next start.
    pub fn unset(&mut self, name: &str) {
        self.env.retain(|(known, _)| known != name);
    }

    /// A command that runs the member's binary with only the member's environment variables.
    pub fn command(&self) -> Command {
        let mut command = match &self.namespace {
            None => Command::new(&self.program),
            Some(namespace) => {
                // `nsenter` execs the node, so signals reach the node itself.
                let mut enter = Command::new("/usr/bin/nsenter");
                enter.arg(format!("--net={}", namespace.display())).arg(&self.program);
                enter
            }
        };
        command.env_clear().envs(self.env.iter().cloned()).env("RUST_BACKTRACE", "1");
        command.stdin(Stdio::null());
        command
    }

    /// Starts the process; its output goes to the end of its log.
    pub fn start(&mut self) {
        self.start_logged(self.command());
    }

    /// Starts the process with a hard limit of `limit` file descriptors.
    pub fn start_with_descriptors(&mut self, limit: u32) {
        self.start_after(&format!("ulimit -n {limit}"));
    }

    /// Starts the process from a shell, after the command `prepare`.
    pub fn start_after(&mut self, prepare: &str) {
        let node = self.command();
        let mut command = Command::new("/bin/sh");
        command
            .arg("-c")
            // The shell execs the node, so signals reach the node itself.
            .arg(format!("{prepare} && exec \"$0\" \"$@\""))
            .arg(node.get_program())
            .args(node.get_args())
            .env_clear();
        command.envs(node.get_envs().filter_map(|(name, value)| Some((name, value?))));
        self.start_logged(command);
    }

    /// Starts the process with its standard error redirected to `stderr` instead of the log file.
    pub fn start_logging_to(&mut self, stderr: impl Into<Stdio>) {
        let mut command = self.command();
        command.stdout(Stdio::null()).stderr(stderr);
        assert!(self.child.is_none(), "member {} runs already", self.id);
        self.child = Some(Process::spawn(&mut command).expect("start raft-node"));
    }

    fn start_logged(&mut self, mut command: Command) {
        assert!(self.child.is_none(), "member {} runs already", self.id);
        self.child = Some(Process::spawn_logged(&mut command, &self.log).expect("start raft-node"));
    }

    /// Whether the process was started and has not been seen to end.
    pub fn runs(&self) -> bool {
        self.child.is_some()
    }

    /// Fails if the process has ended by itself.
    pub fn assert_runs(&mut self) {
        let child = self.child.as_mut().expect("the member was started");
        let ended = child.try_wait().expect("poll raft-node's exit status");
        assert!(ended.is_none(), "member {} ended by itself: {ended:?}", self.id);
    }

    /// The process id, as a number.
    pub fn pid(&self) -> u32 {
        self.process().as_raw_pid().cast_unsigned()
    }

    /// The process id.
    pub fn process(&self) -> Pid {
        self.child.as_ref().expect("the member runs").pid()
    }

    fn signal(&self, signal: Signal) {
        self.child.as_ref().expect("the member runs").signal(signal).expect("signal raft-node");
    }

    /// Kills the process with SIGKILL, as `docker kill` does.
    pub fn kill(&mut self) {
        drop(self.child.take().expect("the member runs"));
    }

    /// Sends SIGTERM, as `docker stop` does.
    pub fn terminate(&self) {
        self.signal(Signal::TERM);
    }

    /// Sends SIGINT, as Ctrl-C does.
    pub fn interrupt(&self) {
        self.signal(Signal::INT);
    }

    /// Suspends the process with SIGSTOP, like `docker pause`. Its connections stay open.
    pub fn freeze(&self) {
        self.signal(Signal::STOP);
        // Wait until all of its threads have stopped, which can take a while on a busy machine.
        let waited =
            waitpid(Some(self.process()), WaitOptions::UNTRACED).expect("wait for raft-node");
        assert!(waited.is_some_and(|(_, status)| status.stopped()), "{waited:?}");
    }

    /// Resumes a frozen process with SIGCONT.
    pub fn thaw(&self) {
        self.signal(Signal::CONT);
    }

    /// The peak memory of the process.
    pub fn memory_peak_bytes(&self) -> u64 {
        usage::memory_peak_bytes(self.process())
    }

    /// The memory that the process has now.
    pub fn memory_bytes(&self) -> u64 {
        usage::memory_bytes(self.process())
    }

    /// How many files and sockets the process has open.
    pub fn descriptors(&self) -> usize {
        usage::descriptors(self.process())
    }

    /// Waits up to `limit` for the process to exit, and returns its status.
    pub async fn exit(&mut self, limit: Duration) -> ExitStatus {
        let id = self.id;
        let child = self.child.as_mut().expect("the member runs");
        let start = Instant::now();
        let status = loop {
            if let Some(status) = child.try_wait().expect("wait for raft-node") {
                break status;
            }
            assert!(start.elapsed() < limit, "member {id} did not end within {limit:?}");
            tokio::time::sleep(super::POLL_INTERVAL).await;
        };
        self.child = None;
        status
    }

    /// The output of the process, across all restarts.
    pub fn log(&self) -> String {
        String::from_utf8_lossy(&fs::read(&self.log).unwrap_or_default()).into_owned()
    }

    /// Waits until the process has printed `text`.
    pub async fn logged(&self, text: &str) {
        super::eventually(&format!("member {} to log {text:?}", self.id), async || {
            let log = self.log();
            if log.contains(text) { Ok(()) } else { Err(log) }
        })
        .await;
    }

    /// Clears the log.
    pub fn clear_log(&self) {
        File::options().write(true).open(&self.log).and_then(|log| log.set_len(0)).ok();
    }

    /// Prints the end of its log.
    pub fn print_log(&self) {
        let tail = launch::log_tail(&self.log, LOG_LINES_SHOWN);
        eprintln!("---- the last {LOG_LINES_SHOWN} lines of member {}\n{tail}", self.id);
    }
}

impl Drop for Member {
    fn drop(&mut self) {
        // Kill the process first, so that the printed log is complete.
        self.child = None;
        if std::thread::panicking() {
            self.print_log();
        }
    }
}
