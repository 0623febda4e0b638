//! Carries out the steps of [`decide`], and gathers the facts for the next one.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant, SystemTime};

use tokio::runtime::Builder;
use tracing::{info, warn};

use crate::api::peer::vacancy;
use crate::config::NodeConfig;
use crate::net::address::HostPort;
use crate::node::replay::{Replayed, replay};
use crate::os::sync::MutexExt;
use crate::os::threads::{end_runtime, runtime};
use crate::raft::DirectoryId;
use crate::storage::{self, Fence, Options, PeerDirectories, RealDisk};
use crate::telemetry::log_detail::detail;

use super::ask::Asker;
use super::cause::Cause;
use super::decision::{Decision, Facts, Record, Step, decide};
use super::description::Description;
use super::directory::{Directory, Log};
use super::early_port::EarlyPort;
use super::error::StartError;
use super::identity::{Bootstrap, Identity};
use super::import::{self, ImportFiles, OpenCopy, Source};
use super::join::{self, Applicant};
use super::known_members::KnownMembers;
use super::round::{Question, Round};
use super::security::Security;
use super::{force, pod, restore};

/// A shorter wait is ordinary, and is not logged.
const WAIT_NOTICE: Duration = Duration::from_secs(1);
/// How often a longer wait is logged again.
const NOTICE_INTERVAL: Duration = Duration::from_secs(30);
/// The pause between two rounds grows with the wait, since a running etcd logs each question.
const PAUSE_MIN: Duration = Duration::from_millis(100);
const PAUSE_MAX: Duration = Duration::from_secs(1);

/// What a start waits for, as the predicate of a sentence about the member. The advice shows it.
/// Clones share the text.
#[derive(Clone, Debug, Default)]
pub(crate) struct Awaited(Arc<Mutex<String>>);

impl Awaited {
    pub(crate) fn set(&self, predicate: impl Into<String>) {
        *self.0.locked() = predicate.into();
    }

    pub(crate) fn get(&self) -> String {
        self.0.locked().clone()
    }
}

/// The content of the data directory.
pub(crate) struct Opened {
    pub(crate) replayed: Replayed<RealDisk>,
    pub(crate) directories: PeerDirectories<RealDisk>,
    /// The member's present cluster, which may differ from the one that the directory began with.
    pub(crate) bootstrap: Bootstrap,
    /// The clusters that the member has left with its data.
    pub(crate) left: Vec<u64>,
}

/// The start of a member: `identify` once, then `find_cluster` and `open` for each directory.
pub(crate) struct Start<'a> {
    config: &'a NodeConfig,
    security: Security,
    facts: Facts,
    etcd: Option<OpenCopy>,
    port: Option<EarlyPort>,
    opened: Option<(RealDisk, Options, Replayed<RealDisk>)>,
    /// The directory that is offered in place of a lost one. Each request must name the same.
    offered: DirectoryId,
    warned: BTreeSet<String>,
    /// When the wait began, and what was logged about it since when.
    waited: Option<(Instant, Instant, BTreeSet<String>)>,
}

impl<'a> Start<'a> {
    /// Imports etcd's data if that is due, and waits until the member knows its id.
    pub(crate) async fn identify(
        config: &'a NodeConfig,
        security: Security,
        awaited: &Awaited,
    ) -> Result<(Self, Identity), StartError> {
        let mut held = Description::read(config)?;
        held.import.check_unfinished(config)?;
        let mut start = Self {
            config,
            security,
            facts: Facts { held, ..Facts::default() },
            etcd: None,
            port: None,
            opened: None,
            offered: DirectoryId::default(),
            warned: BTreeSet::new(),
            waited: None,
        };
        start.run(awaited).await?;
        let identity = start.identity().clone();
        Ok((start, identity))
    }

    /// The node has ended with a `fence` that asks for a rebuild.
    pub(crate) fn on_fence(&mut self, fence: Fence, has_writes: bool) -> Result<(), StartError> {
        self.read_again()?;
        if self.identity().imported.is_none() {
            import::stale::keep_etcd_out(self.config, self.identity().is_launched);
        }
        let own = &mut self.facts.held.own;
        (own.fence, own.has_late_writes) = (Some(fence), has_writes);
        Ok(())
    }

    /// Takes note of damage that the replay has found. Returns any other `error`.
    pub(crate) fn on_error(&mut self, error: StartError) -> Result<(), StartError> {
        match error {
            StartError::Storage(error) if self.facts.held.own.damage.is_none() => {
                let damage = error.try_into()?;
                self.read_again()?;
                self.facts.held.own.damage = Some(damage);
                Ok(())
            }
            error => Err(error),
        }
    }

    fn read_again(&mut self) -> Result<(), StartError> {
        let Facts { mut held, identity, .. } = std::mem::take(&mut self.facts);
        held.own = Directory::at(&self.config.data_dir)?;
        (self.facts, self.opened) = (Facts { held, identity, ..Facts::default() }, None);
        Ok(())
    }

    /// Waits until the member has a cluster to open its directory in.
    pub(crate) async fn find_cluster(
        &mut self,
        may_rebuild: bool,
        awaited: &Awaited,
    ) -> Result<(), StartError> {
        (self.facts.may_rebuild, self.offered) = (may_rebuild, DirectoryId::new(0, rand::random()));
        self.warned.clear();
        self.run(awaited).await
    }

    /// Replays the directory, after a restore or a force has had its turn.
    pub(crate) fn open(&mut self, disk: &RealDisk, options: Options) -> Result<Opened, StartError> {
        let began = Instant::now();
        self.replay(disk.clone(), options)?;
        let runtime = runtime(Builder::new_current_thread())?;
        let ran = runtime.block_on(self.run(&Awaited::default()));
        end_runtime(runtime);
        let (_, _, mut replayed) = ran.map(|()| self.opened.take().expect("it was replayed"))?;
        detail!(
            data_dir = %self.config.data_dir.display(),
            term = replayed.restored.hard_state.term.0,
            applied = replayed.applied.index.0,
            took_ms = began.elapsed().as_millis() as u64,
            "data directory read"
        );
        let mut bootstrap = self.facts.cluster.take().expect("it was found");
        let Log { members, forced, .. } = self.facts.log.take().expect("it was replayed");
        if let Some(known) = KnownMembers::of(self.identity(), &bootstrap, &members) {
            known.write(self.config);
        }
        let directories = PeerDirectories::open(disk, DirectoryId::new(0, rand::random()))?;
        replayed.restored.rejoined_in = directories.rejoined().map(|rejoined| rejoined.term);
        let mut left = Vec::new();
        if let Some(new) = forced {
            (bootstrap.cluster_id, left) = (new.cluster_id, new.left);
        }
        Ok(Opened { replayed, directories, bootstrap, left })
    }

    fn identity(&self) -> &Identity {
        self.facts.identity.as_ref().expect("the member is identified")
    }

    /// Runs until a step ends one of the three phases.
    async fn run(&mut self, awaited: &Awaited) -> Result<(), StartError> {
        let config = self.config;
        (self.facts.round, self.facts.waited, self.waited) = <_>::default();
        loop {
            let Decision { step, warnings } = decide(config, &self.facts);
            let is_new = |warning: &String| self.warned.insert(warning.clone());
            warnings.into_iter().filter(is_new).for_each(|warning| warn!("{warning}"));
            match step {
                Step::Ask(question, addresses) => self.ask(question, &addresses).await?,
                Step::Wait(cause) => self.wait(&cause, awaited).await,
                Step::Refuse(cause) => return Err(cause.into_error(config)),
                Step::ReadEtcd => {
                    self.etcd = OpenCopy::open(config).await?;
                    let copy = self.etcd.as_ref().map(|etcd| etcd.copy.clone());
                    self.facts.held.import.source = copy.map_or(Source::InUse, Source::Read);
                }
                Step::Import { is_alone } => {
                    let etcd = self.etcd.take().expect("etcd's directory was read");
                    let record = etcd.import(config, is_alone).await?;
                    self.read_again()?;
                    self.facts.held.import = ImportFiles::of(record);
                }
                Step::ForgetImport => {
                    import::forget(config)?;
                    self.facts.held = Description::read(config)?;
                }
                Step::Leave => {
                    (self.etcd, self.port) = (None, None);
                    pod::record_removal(config, config.node_id.into())?;
                    self.facts.held = Description::read(config)?;
                }
                Step::Identify(identity, record) => return self.become_member(identity, record),
                Step::Fence(fence) => {
                    fence.write(&RealDisk::open(&config.data_dir)?)?;
                    self.facts.held.own.fence = Some(fence);
                }
                Step::Join(applicant, sponsor) => self.join(&applicant, sponsor).await?,
                Step::ReadBackup => self.facts.backup = Some(restore::record(config).await?),
                Step::Open(cluster) | Step::Form(cluster) => {
                    self.facts.cluster = Some(cluster);
                    return Ok(());
                }
                Step::Restore(fingerprint) => {
                    self.rewrite(|_, replayed| restore::write(config, fingerprint, replayed))?;
                    self.facts.backup = Some(fingerprint);
                }
                Step::Force => self.force()?,
                Step::RefuseForce(cause) => {
                    force::void_confirmation(&RealDisk::open(&config.data_dir)?)?;
                    return Err(cause.into_error(config));
                }
                Step::Serve => return Ok(()),
            }
        }
    }

    async fn ask(&mut self, question: Question, addresses: &[HostPort]) -> Result<(), StartError> {
        let (config, security) = (self.config, &self.security);
        let witness = self.etcd.as_ref().map(OpenCopy::witness);
        match (&question, &witness) {
            _ if self.port.is_some() => {}
            (Question::Pods { is_vacant: true }, _) => {
                let routes = vacancy::routes(&config.peer_advertise);
                self.port = Some(EarlyPort::open(config, security, routes, async {})?);
            }
            (Question::Copies { offers: true }, Some(witness)) => {
                self.port = Some(import::serve_offer(config, security, witness.clone())?);
            }
            (Question::Members(_), _) => join::check_machine(config)?,
            _ => {}
        }
        let asker = Asker { config, client: &security.client, witness };
        let answers = asker.ask(&question, addresses).await;
        self.facts.round.record(question, answers);
        Ok(())
    }

    async fn wait(&mut self, cause: &Cause, awaited: &Awaited) {
        let (now, text) = (Instant::now(), cause.explain(self.config));
        let (began, cleared, logged) = self.waited.get_or_insert((now, now, BTreeSet::new()));
        if now > *cleared + NOTICE_INTERVAL {
            (*cleared, *logged) = (now, BTreeSet::new());
        }
        if now > *began + WAIT_NOTICE && logged.insert(text.clone()) {
            warn!("not ready: this member {text}");
        }
        awaited.set(text);
        self.facts.waited = now - *began;
        tokio::time::sleep((self.facts.waited / 50).clamp(PAUSE_MIN, PAUSE_MAX)).await;
        self.facts.round = Round::default();
        if self.etcd.is_none() {
            self.facts.held.import.source = Source::Unread;
        }
    }

    fn become_member(&mut self, identity: Identity, record: Record) -> Result<(), StartError> {
        match record {
            Record::Nothing => {}
            Record::Import(record) => {
                import::write_records(self.config, &record)?;
                if self.facts.held.seat.is_none() {
                    pod::ChosenMember::default().write(self.config)?;
                }
            }
            Record::Seat(volume, chosen) => pod::begin(self.config, volume, &chosen)?,
        }
        if self.config.node_id_is_auto {
            let is_initial = !identity.peers.is_empty();
            info!(node_id = identity.id.get(), is_initial, "this is the id of this member");
        }
        (self.etcd, self.port, self.facts.identity) = (None, None, Some(identity));
        self.read_again()
    }

    async fn join(&mut self, applicant: &Applicant, sponsor: HostPort) -> Result<(), StartError> {
        let (client, identity) = (&self.security.client, self.identity());
        match join::join(self.config, identity, client, applicant, &sponsor, self.offered).await? {
            Ok(cluster) => {
                self.read_again()?;
                self.facts.cluster = Some(cluster);
            }
            Err(declined) => drop(self.facts.round.declined.insert(sponsor, declined)),
        }
        Ok(())
    }

    fn force(&mut self) -> Result<(), StartError> {
        let (own, log) = (self.owner(), self.facts.log.take().expect("it was replayed"));
        let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
        self.facts.has_forced = true;
        self.rewrite(|disk, replayed| {
            Ok(force::continue_alone(disk, replayed, &log, own, rand::random(), now)?)
        })
    }

    fn owner(&self) -> storage::Identity {
        let cluster_id = self.facts.cluster.as_ref().expect("it was found").cluster_id;
        storage::Identity { cluster_id, node_id: self.identity().node_id() }
    }

    fn replay(&mut self, disk: RealDisk, options: Options) -> Result<(), StartError> {
        let first = &self.facts.cluster.as_ref().expect("it was found").first;
        let replayed = replay(&disk, options, self.owner(), first, self.config.log_cache_bytes)?;
        if replayed.restored.membership().is_replica(self.identity().node_id()) {
            let progress = storage::ReplicaProgress::read(&disk, replayed.wal.last().index);
            let unknown = || "no record of how recent its data are".to_owned();
            info!("this replica has {}", progress.map_or_else(unknown, |one| one.to_string()));
        }
        self.facts.log = Some(Log::read(self.config, &disk, &replayed)?);
        self.opened = Some((disk, options, replayed));
        Ok(())
    }

    /// Replaces the content of the directory by `write`, and replays it again.
    fn rewrite(
        &mut self,
        write: impl FnOnce(&RealDisk, &mut Replayed<RealDisk>) -> Result<(), StartError>,
    ) -> Result<(), StartError> {
        let (disk, options, mut replayed) = self.opened.take().expect("it was replayed");
        write(&disk, &mut replayed)?;
        drop(replayed);
        self.replay(disk, options)
    }
}

/// Why a start would be refused, as far as the directories alone show that. Writes nothing.
pub(crate) fn refusal(config: &NodeConfig, held: Description) -> Option<Cause> {
    let mut facts = Facts { held, may_rebuild: true, ..Facts::default() };
    loop {
        match decide(config, &facts).step {
            Step::Identify(identity, _) => facts.identity = Some(identity),
            Step::Refuse(cause) => return Some(cause),
            _ => return None,
        }
    }
}
