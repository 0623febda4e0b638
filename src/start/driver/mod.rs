//! Carries out the steps that [`decision`](super::decision) chooses, on any [`Platform`].
//!
//! A start has three phases, and each takes the result of the one before:
//!
//! | phase | result |
//! |---|---|
//! | [`Start::identify`] | a [`Start`], which knows its member |
//! | [`Start::find_cluster`] | the [`Bootstrap`](super::Bootstrap) of that member's cluster |
//! | [`Start::open`] | the [`Opened`] directory, from which a node is assembled |
//!
//! A member repeats the last two phases whenever its directory is rebuilt.

mod find_cluster;
mod identify;
mod open;
mod runner;

use crate::storage::Fence;

use super::error::StartError;
use super::identity::Identity;
use super::import;
use super::platform::Platform;

use runner::Runner;

pub use open::Opened;
pub use runner::PhaseFailure;

/// A start in progress, after the first phase has determined the member's id.
pub struct Start<'a, P> {
    runner: Runner<'a, P>,
    identity: Identity,
}

impl<P: Platform> Start<'_, P> {
    pub fn identity(&self) -> &Identity {
        &self.identity
    }

    pub fn platform(&mut self) -> &mut P {
        &mut self.runner.platform
    }

    /// Prepares the next start after the node has stopped because its data directory must be
    /// rebuilt. `has_writes` says whether a client wrote before the node stopped.
    pub fn on_fence(&mut self, fence: Fence, has_writes: bool) -> Result<(), StartError> {
        let Self { runner, identity } = self;
        runner.read_own_directory()?;
        if identity.imported.is_none() {
            import::stale::keep_etcd_out(
                runner.platform.files(),
                runner.config,
                identity.is_launched,
            );
        }
        // Write a fence that the node has postponed, now that a late write is ruled out. Ignore a
        // failure, because the rebuild needs only the fence in memory.
        if !has_writes && runner.facts.held.own.fence.is_none() {
            drop(fence.write(&runner.disk()?));
        }
        let own = &mut runner.facts.held.own;
        own.fence = Some(fence);
        own.has_late_writes = has_writes;
        Ok(())
    }

    /// Records damage that the replay has found, so that the next attempt rebuilds the directory.
    /// Returns any other `error`.
    pub fn on_error(&mut self, error: StartError) -> Result<(), StartError> {
        match error {
            StartError::Storage(error) if self.runner.facts.held.own.damage.is_none() => {
                let damage = error.try_into()?;
                self.runner.read_own_directory()?;
                self.runner.facts.held.own.damage = Some(damage);
                Ok(())
            }
            error => Err(error),
        }
    }
}
