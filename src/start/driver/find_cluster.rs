//! The second startup phase, which determines the cluster in which the member starts.

use crate::raft::DirectoryId;
use crate::start::decision::{self, ClusterAct, Search};
use crate::start::identity::Bootstrap;
use crate::start::join;
use crate::start::platform::Platform;
use crate::start::restore::Plan;
use crate::start::round::Round;
use crate::storage;

use super::Start;
use super::runner::PhaseFailure;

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
                    let outcome =
                        match runner.platform.join(&applicant, &join_target, request.clone()).await
                        {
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
