//! Receives `SIGTERM` and `SIGINT`, including while the startup waits for other members.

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

    /// Shuts the runtime down in the background. Dropping it would block on pending DNS lookups.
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
