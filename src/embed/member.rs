//! One member of an embedded cluster.

use std::fs;
use std::path::Path;
use std::sync::Arc;

use tokio::sync::watch;

use crate::app::{GRACEFUL, Presence, Shutdown, Supervisor};
use crate::config::Config;
use crate::node::Status;

use super::Error;

/// A member of a [`Cluster`](super::Cluster). It keeps its ports and its data across restarts.
#[derive(Debug)]
pub struct Member {
    config: Config,
    presence: Presence,
    running: Option<Supervisor>,
}

impl Member {
    /// See [`Supervisor::launch`].
    pub(super) fn launch(config: Config) -> impl FnOnce() -> Result<Self, Error> {
        let presence = Presence::default();
        let wait = Supervisor::launch(config.clone(), presence.clone());
        move || Ok(Self { running: Some(wait()?), presence, config })
    }

    /// The URL for gRPC, the JSON gateway and the console, such as `http://127.0.0.1:41234`.
    pub fn endpoint(&self) -> String {
        let scheme = if self.config.client_tls.is_some() { "https" } else { "http" };
        format!("{scheme}://{}", self.config.client_advertise)
    }

    /// The directory of the member's log and snapshots.
    pub fn data_dir(&self) -> &Path {
        &self.config.data_dir
    }

    /// Whether the member runs. False once it was stopped or killed, or has failed.
    pub fn is_running(&self) -> bool {
        self.running.as_ref().is_some_and(Supervisor::is_running)
    }

    /// Transfers leadership, answers the in-flight requests, and stops, as on `SIGTERM`.
    pub fn stop(&mut self) -> Result<(), Error> {
        self.end(GRACEFUL)
    }

    /// Stops the member at once, as in a crash. Requests in progress get no response, and the other
    /// members elect a leader if necessary.
    pub fn kill(&mut self) -> Result<(), Error> {
        self.end(Shutdown::Abrupt)
    }

    /// Restarts the member from its data directory, stopping it first if it is running. The member
    /// might not be ready on return; call [`Cluster::leader`](super::Cluster::leader) to wait until
    /// it is.
    pub fn restart(&mut self) -> Result<(), Error> {
        self.stop()?;
        self.running = Some(Supervisor::launch(self.config.clone(), self.presence.clone())()?);
        Ok(())
    }

    /// Kills the member, deletes its data, and starts it again, as after a lost disk. A quorum of
    /// the others rebuilds it: [`Cluster::leader`](super::Cluster::leader) waits for that. A
    /// cluster of one begins again without data.
    pub fn wipe(&mut self) -> Result<(), Error> {
        self.kill()?;
        fs::remove_dir_all(&self.config.data_dir)?;
        self.restart()
    }

    /// Returns [`Error::Failed`] if the member has failed. A failure is reported only once, by this
    /// function or by `stop`, `kill` or `restart`.
    pub fn check(&mut self) -> Result<(), Error> {
        if self.is_running() { Ok(()) } else { self.kill() }
    }

    #[doc(hidden)]
    pub fn watch_status(&self) -> Option<watch::Receiver<Arc<Status>>> {
        self.presence.handle().map(|handle| handle.watch_status())
    }

    pub(super) fn presence(&self) -> Presence {
        self.presence.clone()
    }

    fn end(&mut self, shutdown: Shutdown) -> Result<(), Error> {
        let ended = self.running.take().map_or(Ok(()), |running| running.end(shutdown));
        ended.map_err(|why| Error::Failed { name: self.config.node_name.clone(), why })
    }
}

impl Drop for Member {
    fn drop(&mut self) {
        drop(self.kill());
    }
}
