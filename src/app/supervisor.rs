//! Runs an embedded member on a supervisor thread, which starts, rebuilds and stops it as the main
//! thread does for a standalone member.

use std::fmt;
use std::sync::{Arc, Mutex, mpsc as thread_channel};
use std::thread::JoinHandle;
use std::time::Duration;

use tokio::runtime::{Builder, Runtime};
use tokio::sync::{mpsc, oneshot};

use crate::config::Config;
use crate::node::Handle;
use crate::os::sync::MutexExt;
use crate::os::threads::{runtime, start_thread};
use crate::start::StartError;

use super::host::Host;
use super::node::Node;
use super::remedies::Remedies;
use super::starter::{Abort, Starter, Wait};
use super::stop::Shutdown;
use super::tasks::fencing::StopReason;

/// An embedded member's stop waits this long for the transfer of leadership and for the requests in
/// progress.
pub(crate) const GRACEFUL: Shutdown = Shutdown::Graceful(Duration::from_secs(1));

#[derive(Clone, Default)]
pub(crate) enum State {
    #[default]
    Down,
    /// The member is stopping, or is waiting to rejoin the cluster with an empty directory.
    Changing,
    Up(Box<Handle>),
}

/// The state of a member across its restarts. Clones share it.
#[derive(Clone, Default)]
pub(crate) struct Presence(Arc<Mutex<State>>);

impl Presence {
    pub(crate) fn get(&self) -> State {
        self.0.locked().clone()
    }

    pub(crate) fn handle(&self) -> Option<Handle> {
        match self.get() {
            State::Up(handle) => Some(*handle),
            State::Down | State::Changing => None,
        }
    }

    fn set(&self, state: State) {
        *self.0.locked() = state;
    }
}

impl fmt::Debug for Presence {
    fn fmt(&self, out: &mut fmt::Formatter) -> fmt::Result {
        out.debug_struct("Presence").finish_non_exhaustive()
    }
}

#[derive(Debug)]
pub(crate) struct Supervisor {
    shutdown: oneshot::Sender<Shutdown>,
    thread: JoinHandle<()>,
    failure: thread_channel::Receiver<String>,
}

impl Supervisor {
    /// Starts a member in the background. The returned function waits until the member serves its
    /// ports.
    pub(crate) fn launch(
        config: Config,
        presence: Presence,
    ) -> impl FnOnce() -> Result<Self, StartError> {
        let (report_start, start_result) = thread_channel::sync_channel(1);
        let (report_failure, failure) = thread_channel::sync_channel(1);
        let (shutdown, asked) = oneshot::channel();
        let thread = start_thread("supervisor", move || {
            let (fail, failures) = mpsc::channel(1);
            let (runtime, mut starter, node) = match start(&config, Host::Embedded(fail)) {
                Ok(parts) => parts,
                Err(error) => return drop(report_start.send(Err(error))),
            };
            presence.set(State::Up(Box::new(node.handle().clone())));
            drop(report_start.send(Ok(())));
            let mut run = Run { runtime, asked, failures, presence };
            let ended = run.member(&mut starter, node);
            if let Some(why) = ended.err().or_else(|| run.failures.try_recv().ok()) {
                drop(report_failure.send(why));
            }
        });
        move || {
            let thread = thread?;
            start_result.recv().expect("the member's start has panicked")?;
            Ok(Self { shutdown, thread, failure })
        }
    }

    pub(crate) fn is_running(&self) -> bool {
        !self.thread.is_finished()
    }

    /// Stops the member, and waits until it has released its ports and its data directory. If the
    /// member had failed, returns the reason as the error.
    pub(crate) fn end(self, shutdown: Shutdown) -> Result<(), String> {
        // The send fails only if the member has stopped already.
        let _ = self.shutdown.send(shutdown);
        self.thread.join().map_err(|_| "the member's supervisor thread panicked")?;
        self.failure.try_recv().map_or(Ok(()), Err)
    }
}

fn start(config: &Config, host: Host) -> Result<(Runtime, Starter<'_>, Node), StartError> {
    let mut runtime = runtime(Builder::new_current_thread())?;
    let mut starter = Starter::new(config, host, &mut runtime)?;
    let may_rebuild = false;
    let node = starter.start(may_rebuild, &mut runtime)?;
    Ok((runtime, starter, node))
}

/// The state of the supervisor's thread after the member has started.
struct Run {
    runtime: Runtime,
    asked: oneshot::Receiver<Shutdown>,
    failures: mpsc::Receiver<String>,
    presence: Presence,
}

impl Wait for Run {
    /// `Ok` is a requested shutdown, and `Err` is a failure of the member.
    type Signal = Result<Shutdown, String>;

    fn wait<T>(&mut self, work: impl Future<Output = T>) -> Result<T, Self::Signal> {
        self.runtime.block_on(async {
            tokio::select! {
                biased;
                Some(why) = self.failures.recv() => Err(Err(why)),
                done = work => Ok(done),
                asked = &mut self.asked => Err(Ok(asked.unwrap_or(Shutdown::Abrupt))),
            }
        })
    }
}

impl Run {
    /// Runs the member until it stops, with a new node after each rebuild of its data directory. If
    /// the member fails, returns the reason as the error.
    fn member(&mut self, starter: &mut Starter, mut node: Node) -> Result<(), String> {
        let remedies = Remedies::new(starter.config, &starter.identity);
        loop {
            let end = match self.wait(node.stop_reason()) {
                Ok(StopReason::Rebuild(fence)) => {
                    self.presence.set(State::Changing);
                    let abandoned = starter.abandon(node, fence).map_err(Abort::Failed);
                    let may_rebuild = true;
                    node = match abandoned.and_then(|()| starter.start(may_rebuild, self)) {
                        Ok(node) => node,
                        Err(Abort::Signalled(end)) => return end.map(drop),
                        Err(Abort::Failed(error)) => return Err(remedies.on_start(&error)),
                    };
                    self.presence.set(State::Up(Box::new(node.handle().clone())));
                    continue;
                }
                Ok(StopReason::Fenced(fence)) => Err(remedies.on_start(&StartError::Fenced(fence))),
                // An embedded member fails without a retry, because nothing restarts it
                // automatically.
                Ok(StopReason::FenceUnwritten(unwritten)) => {
                    Err(remedies.on_unwritten_fence(&unwritten))
                }
                Ok(StopReason::Removed) => Ok(GRACEFUL),
                Err(end) => end,
            };
            self.presence.set(State::Changing);
            node.end(*end.as_ref().unwrap_or(&Shutdown::Abrupt));
            return end.map(drop);
        }
    }
}

impl Drop for Run {
    fn drop(&mut self) {
        self.presence.set(State::Down);
    }
}
