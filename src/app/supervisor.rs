//! Runs an embedded member on a thread of its own, which stands in for the process.

use std::sync::{Arc, mpsc as thread_channel};
use std::thread::JoinHandle;
use std::time::Duration;

use tokio::runtime::Builder;
use tokio::sync::{mpsc, oneshot, watch};

use crate::config::Config;
use crate::node::Status;
use crate::node::survey::Verdict;
use crate::platform::threads::{runtime, start_thread};
use crate::start::StartError;
use crate::start::fence;

use super::host::Host;
use super::node::Node;
use super::stop::Shutdown;

/// An embedded member's stop waits this long for the transfer of leadership and for the requests in
/// progress.
pub(crate) const GRACEFUL: Shutdown = Shutdown::Graceful(Duration::from_secs(1));

#[derive(Debug)]
pub(crate) struct Supervisor {
    pub(crate) status: watch::Receiver<Arc<Status>>,
    shutdown: oneshot::Sender<Shutdown>,
    failure: thread_channel::Receiver<String>,
    thread: JoinHandle<()>,
}

impl Supervisor {
    /// Begins to start a member. The returned function waits until it serves its ports.
    pub(crate) fn launch(config: Config) -> impl FnOnce() -> Result<Self, StartError> {
        let (report_start, started) = thread_channel::sync_channel(1);
        let (report_failure, failure) = thread_channel::sync_channel(1);
        let (shutdown, asked) = oneshot::channel();
        let thread = start_thread("supervisor", move || {
            let (fail, mut failures) = mpsc::channel(1);
            let started = runtime(Builder::new_current_thread()).map_err(StartError::from);
            let started = started.and_then(|runtime| {
                Node::start_in(&config, Host::Embedded(fail)).map(|node| (runtime, node))
            });
            let (runtime, node) = match started {
                Ok(started) => started,
                Err(error) => return drop(report_start.send(Err(error))),
            };
            drop(report_start.send(Ok(node.handle().watch_status())));
            let id = node.handle().status().node_id;
            let end = runtime.block_on(async {
                tokio::select! {
                    biased;
                    Some(why) = failures.recv() => Err(why),
                    verdict = node.verdict() => match verdict {
                        Verdict::Removed => Ok(GRACEFUL),
                        Verdict::Fenced(fence) => Err(fence::explain(&config, id, &fence)),
                    },
                    asked = asked => Ok(asked.unwrap_or(Shutdown::Abrupt)),
                }
            });
            node.end(*end.as_ref().unwrap_or(&Shutdown::Abrupt));
            if let Some(why) = end.err().or_else(|| failures.try_recv().ok()) {
                drop(report_failure.send(why));
            }
        });
        move || {
            let thread = thread?;
            let status = started.recv().expect("the member's start has panicked")?;
            Ok(Self { status, shutdown, failure, thread })
        }
    }

    pub(crate) fn is_running(&self) -> bool {
        !self.thread.is_finished()
    }

    /// Waits until the member has freed its ports and its data directory. The error is the reason
    /// for which it had failed.
    pub(crate) fn end(self, shutdown: Shutdown) -> Result<(), String> {
        // An error means that it has ended already.
        let _ = self.shutdown.send(shutdown);
        self.thread.join().map_err(|_| "it has panicked")?;
        self.failure.try_recv().map_or(Ok(()), Err)
    }
}
