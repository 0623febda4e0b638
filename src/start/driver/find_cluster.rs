//! The second startup phase, which determines the cluster in which the member starts.

use crate::node::replay::{self, replay};
use crate::raft::{Configuration, DirectoryId};
use crate::start::decision::{self, ClusterAct, Search};
use crate::start::error::StartError;
use crate::start::file_system::FileSystem;
use crate::start::identity::Bootstrap;
use crate::start::join;
use crate::start::platform::Platform;
use crate::start::restore::Plan;
use crate::start::round::Round;
use crate::storage;

use super::Start;
use super::runner::{PhaseFailure, Runner};

impl<P: Platform> Start<'_, P> {
    /// Determines the member's cluster, and waits to be accepted if it has to join. With
    /// `may_rebuild`, asks the cluster to rebuild a lost directory.
    pub async fn find_cluster(&mut self, may_rebuild: bool) -> Result<Bootstrap, PhaseFailure> {
        let Self { runner, identity } = self;
        // Choose the new directory id once, so that every retry of a rejoin offers the same id.
        let offered = DirectoryId::new(0, runner.platform.random());
        let mut search = Search { may_rebuild, ..Search::default() };
        loop {
            let decide =
                |config: &_, facts: &_| decision::find_cluster(config, facts, identity, &search);
            match runner.next(decide).await? {
                ClusterAct::Join { applicant, join_target, replaces } => {
                    let disk = runner.disk()?;
                    let request = join::request(&disk, identity, &applicant, replaces, offered)?;
                    let token = runner.listen_as_applicant()?;
                    let reply =
                        runner.platform.join(&applicant, &join_target, request.clone(), token);
                    let outcome = match reply.await {
                        Ok(reply) => join::on_acceptance(&disk, &request, &join_target, reply)?,
                        Err(declined) => Err(declined),
                    };
                    match outcome {
                        Ok(cluster) => {
                            runner.read_own_directory()?;
                            search.joined = Some(cluster);
                        }
                        Err(declined) => {
                            runner.facts.round.declined.insert(join_target, declined);
                        }
                    }
                }
                ClusterAct::Clear if runner.may_have_client_data()? => {
                    runner.facts.held.own.has_late_writes = true;
                }
                ClusterAct::Clear => {
                    storage::clear(&runner.disk()?)?;
                    runner.read_own_directory()?;
                }
                ClusterAct::ReadBackup => {
                    runner.platform.stage_backup().await?;
                    let backup = runner.platform.read_backup()?;
                    search.plan =
                        Some(Plan::new(runner.config, backup, runner.platform.unix_time())?);
                }
                ClusterAct::Propose(plan) => {
                    search.plan = Some(plan);
                    runner.facts.round = Round::default();
                }
                ClusterAct::Record(plan) => {
                    plan.record(runner.config, &runner.disk()?, identity.plain_cluster_id)?;
                    runner.read_own_directory()?;
                    search.is_plan_recorded = true;
                }
                ClusterAct::Open(cluster) => {
                    runner.end_phase()?;
                    return Ok(cluster);
                }
            }
        }
    }
}

impl<P: Platform> Runner<'_, P> {
    /// Replays the log of a fenced directory, and returns whether it has a client's write or
    /// damage. The fence is no proof of an unused log, because files may have been put back.
    fn may_have_client_data(&self) -> Result<bool, StartError> {
        let own = &self.facts.held.own;
        // A directory without an owner is one whose clearing was interrupted.
        let Some(owner) = own.owner.filter(|_| own.has_history) else { return Ok(false) };
        let disk = self.disk()?;
        let options = self.platform.files().log_sizes(&disk)?;
        let first = Configuration::default();
        match replay(&disk, options, owner, &first, self.config.log_cache_bytes) {
            Ok(mut replayed) => Ok(!replayed.take_machine_at_end()?.store().is_unused()),
            Err(replay::Error::Storage(storage::Error::Corrupt { .. })) => Ok(true),
            Err(error) => Err(error.into()),
        }
    }
}
