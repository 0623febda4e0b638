//! Receives the signals that end the process, also while its start waits for other members.

use std::io;

use tokio::runtime::{Builder, Runtime};
use tokio::signal::unix::{Signal, SignalKind, signal};

use super::starter::Wait;

pub(super) struct Signals {
    runtime: Runtime,
    terminate: Signal,
    interrupt: Signal,
}

impl Signals {
    pub(super) fn new() -> io::Result<Self> {
        let runtime = Builder::new_current_thread().enable_all().build()?;
        let entered = runtime.enter();
        let terminate = signal(SignalKind::terminate())?;
        let interrupt = signal(SignalKind::interrupt())?;
        drop(entered);
        Ok(Self { runtime, terminate, interrupt })
    }

    /// Dropping the runtime would wait until every name is resolved.
    pub(super) fn close(self) {
        self.runtime.shutdown_background();
    }
}

impl Wait for Signals {
    /// The name of the signal.
    type Signal = &'static str;

    fn wait<T>(&mut self, work: impl Future<Output = T>) -> Result<T, Self::Signal> {
        let Self { runtime, terminate, interrupt } = self;
        runtime.block_on(async {
            tokio::select! {
                _ = terminate.recv() => Err("SIGTERM"),
                _ = interrupt.recv() => Err("SIGINT"),
                done = work => Ok(done),
            }
        })
    }
}
