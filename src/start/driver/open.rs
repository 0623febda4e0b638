//! The third phase: replays the log, and applies any restore or forced new cluster.

use std::time::Duration;

use tracing::info;

use crate::config::Config;
use crate::net::address::HostPort;
use crate::node::replay::{Replayed, replay};
use crate::node::survey::{NamedBackup, Settings};
use crate::raft::{DirectoryId, EntryId, Index, Term};
use crate::start::decision::{self, OpenAct};
use crate::start::directory::Log;
use crate::start::error::StartError;
use crate::start::identity::{Bootstrap, Identity, is_placeholder};
use crate::start::known_members::KnownMembers;
use crate::start::platform::{DiskOf, Platform};
use crate::start::{force, restore};
use crate::storage::{self, Disk, Options, PeerDirectories};
use crate::telemetry::log_detail::detail;
use crate::transport::CallTimeouts;

use super::Start;
use super::runner::PhaseFailure;

/// The content of the data directory.
pub struct Opened<D: Disk> {
    pub replayed: Replayed<D>,
    pub directories: PeerDirectories<D>,
    /// The member's present cluster, which may differ from the one that the directory began with.
    pub bootstrap: Bootstrap,
    pub survey: Settings,
}

impl<P: Platform> Start<'_, P> {
    /// Replays the log in the data directory. Then restores a backup or forces a new cluster if
    /// that is requested, and in that case replays the log again.
    pub async fn open(
        &mut self,
        cluster: Bootstrap,
        disk: &DiskOf<P>,
        options: Options,
    ) -> Result<Opened<DiskOf<P>>, PhaseFailure> {
        let Self { runner, identity } = self;
        let (config, node_id) = (runner.config, identity.node_id());
        let owner = storage::Identity { cluster_id: cluster.cluster_id, node_id };
        let began = runner.platform.uptime();
        let mut has_forced = false;
        let (replayed, log) = 'replay: loop {
            let mut replayed =
                replay(disk, options, owner, &cluster.first, config.log_cache_bytes)?;
            log_replica_progress(disk, &replayed, owner);
            let mut log = Log::read(
                config,
                identity,
                &cluster,
                disk,
                &replayed,
                runner.platform.unix_time(),
            )?;
            loop {
                let decide = |config: &_, facts: &_| {
                    decision::open(config, facts, identity, &cluster, &log, has_forced)
                };
                match runner.next(decide).await? {
                    OpenAct::Restore(fingerprint) => {
                        let backup = runner.platform.read_backup()?;
                        let ancestry = &log.lineage.ancestry;
                        restore::write(config, backup, fingerprint, ancestry, &mut replayed)?;
                        continue 'replay;
                    }
                    OpenAct::WriteNonce => {
                        log.nonce = (runner.platform.unix_time().as_millis() as u64).max(1);
                        storage::FORCE_NONCE.write(disk, log.nonce)?;
                    }
                    OpenAct::Force => {
                        let random = runner.platform.random();
                        let now = runner.platform.unix_time();
                        force::continue_alone(disk, &mut replayed, &log, node_id, random, now)?;
                        has_forced = true;
                        continue 'replay;
                    }
                    OpenAct::RefuseForce(cause) => {
                        force::invalidate_confirmation(disk)?;
                        return Err(PhaseFailure::Refused(Box::new(cause)));
                    }
                    OpenAct::Serve => break 'replay (replayed, log),
                }
            }
        };
        runner.end_phase()?;
        detail!(
            data_dir = %config.data_dir.display(),
            term = replayed.restored.hard_state.term.0,
            applied = replayed.applied.index.0,
            took_ms = runner.platform.uptime().saturating_sub(began).as_millis() as u64,
            "data directory read"
        );
        Ok(self.finish(Bootstrap { cluster_id: log.cluster_id, ..cluster }, disk, replayed, log)?)
    }

    /// Saves the member list, and the cluster's founding time if the directory has no data yet.
    /// Then builds the settings for the survey, in which members compare their histories.
    fn finish(
        &mut self,
        bootstrap: Bootstrap,
        disk: &DiskOf<P>,
        mut replayed: Replayed<DiskOf<P>>,
        Log { members, mut lineage, .. }: Log,
    ) -> Result<Opened<DiskOf<P>>, StartError> {
        let config = self.runner.config;
        let platform = &mut self.runner.platform;
        let identity = &self.identity;
        let bump = config.restore_bump_revision;
        let backup =
            config.restore.as_ref().map(|_| NamedBackup { hash: platform.backup_hash(), bump });
        restore::remove_staged(platform.files(), config);
        if let Some(known) = KnownMembers::of(identity, &bootstrap, &members) {
            known.write(platform.files(), config);
        }
        let directories = PeerDirectories::open(disk, DirectoryId::new(0, platform.random()))?;
        replayed.restored.rejoined_in = directories.rejoined().map(|rejoined| rejoined.term);
        if !storage::has_data(disk) {
            lineage.founded_ms = platform.unix_time().as_millis() as u64;
            storage::FOUNDED.write(disk, lineage.founded_ms)?;
        }
        let imported = identity.imported.as_ref().map(|outcome| outcome.last);
        let survey = Settings {
            id: identity.node_id(),
            address: identity.address.to_string(),
            cluster_id: bootstrap.cluster_id,
            is_initial_member: !identity.peers.is_empty() || !bootstrap.first.voters.is_empty(),
            is_launched: identity.is_launched,
            backup,
            imported: imported
                .map(|last| EntryId { term: Term(last.term), index: Index(last.index) }),
            directory: directories.own(),
            process: platform.random(),
            lineage,
            initial: bootstrap.first.voters.clone(),
            configured: identity.others.iter().map(HostPort::to_string).collect(),
            formation: bootstrap.formation,
            hanging_call_ms: hanging_call(config, identity).as_millis() as u64,
            forms_at_once: false,
        };
        Ok(Opened { replayed, directories, bootstrap, survey })
    }
}

/// How long a peer's survey can hang at this member's address, if the peers have this member's
/// timeouts. A call to `localhost` never hangs, because the kernel refuses it at once.
fn hanging_call(config: &Config, identity: &Identity) -> Duration {
    if is_placeholder(&identity.address) {
        return Duration::ZERO;
    }
    let election_timeout = Duration::from_millis(config.election_timeout_max_ms);
    CallTimeouts::of_survey(election_timeout).total()
}

fn log_replica_progress<D: Disk>(disk: &D, replayed: &Replayed<D>, owner: storage::Identity) {
    if replayed.restored.membership().is_replica(owner.node_id) {
        let progress = storage::ReplicaProgress::read(disk, replayed.wal.last().index);
        let unknown = || "no record of how recent its data are".to_owned();
        info!("this replica has {}", progress.map_or_else(unknown, |known| known.to_string()));
    }
}
