//! The start of a process: a driver for the steps of `start::decision::decide`, on simulated disks
//! and with the answers of simulated hosts.

use std::rc::Rc;
use std::time::Duration;

use raft_node::config::NodeConfig;
use raft_node::kv::Machine;
use raft_node::node::replay::{self, Replayed};
use raft_node::node::survey::{Lineage, Settings};
use raft_node::raft::{DirectoryId, EntryId, Index, Term};
use raft_node::start::cause::Cause;
use raft_node::start::decision::{Facts, Record, Step, decide};
use raft_node::start::description::{Description, Stray};
use raft_node::start::directory::{Damage, Directory, Log};
use raft_node::start::import::decision::{self as import, Found};
use raft_node::start::import::{ImportFiles, ImportRecord, Source, install, store_checksum};
use raft_node::start::known_members::KnownMembers;
use raft_node::start::pod::{ChosenMember, Volume};
use raft_node::start::round::{Round, Token};
use raft_node::start::{Bootstrap, Identity, force};
use raft_node::storage::testing::SimDisk;
use raft_node::storage::{self, PeerDirectories};

use super::etcd::EtcdFiles;
use super::process::{Process, Role, TICK_MS};
use super::store::{self, SOUND};
use super::world::World;

/// The start of 2027, as the time since 1970.
const BEGINNING: Duration = Duration::from_hours(499_656);
/// How long a supervisor waits after a refusal.
const RESTART_TICKS: u64 = 50;
/// More steps than any start takes without a pause.
const STEPS_MAX: usize = 30;

/// What a volume holds beside the data directory's log.
#[derive(Clone, Default)]
pub struct Files {
    pub seat: Option<ChosenMember>,
    pub known: Option<KnownMembers>,
    pub record: Option<ImportRecord>,
    pub marker: Option<ImportRecord>,
    pub etcd: EtcdFiles,
    pub was_reverted: bool,
    pub is_damaged: bool,
}

/// A process that has no node yet.
pub struct Starting {
    pub config: Rc<NodeConfig>,
    pub facts: Facts,
    /// The directory with which it asks to rejoin.
    pub offered: DirectoryId,
    /// What it shows at its peer port meanwhile.
    pub shows: Shown,
    replayed: Option<Replayed<SimDisk>>,
    began: Duration,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Shown {
    Nothing,
    Vacancy,
    Offer,
}

/// How a step has ended.
enum After {
    Next,
    Pause,
    Exit,
}

impl World {
    pub(super) fn clock(&self) -> Duration {
        BEGINNING + Duration::from_millis(self.now * TICK_MS)
    }

    pub(super) fn config(&self, at: usize) -> Result<Rc<NodeConfig>, String> {
        self.hosts[at].env.config(self.hosts[at].id, self.formation)
    }

    /// What `Description::read` would find.
    pub(super) fn describe(&self, at: usize) -> Description {
        let host = &self.hosts[at];
        let Files { seat, known, record, marker, etcd, is_damaged, .. } = &host.files;
        let mut own = Directory::read(&host.disk).expect(SOUND);
        own.damage = is_damaged.then(Damage::default);
        let found = |cluster_id: Option<u64>| cluster_id.map_or(Found::Nothing, Found::Cluster);
        let of = |record: &Option<ImportRecord>| {
            found(record.as_ref().map(|one| one.outcome.cluster_id))
        };
        let (valid, data) = (record.as_ref().or(marker.as_ref()), etcd.data());
        let has_unmarked_data = marker.is_none() && data.is_some();
        let facts = import::Facts {
            own: of(record),
            marker: of(marker),
            directory: found(own.owner.map(|owner| owner.cluster_id)),
            names_backup: host.env.restore.is_some(),
            has_unmarked_data,
            is_unfinished: valid.is_some() && has_unmarked_data && !own.has_history,
            has_etcd_run_again: valid
                .zip(data)
                .is_some_and(|(one, data)| one.last_entry != data.last),
            is_replaced: valid.is_some_and(|one| one.is_retired) && data.is_some(),
        };
        let import = ImportFiles { facts, record: valid.cloned(), ..ImportFiles::default() };
        let stray = match etcd {
            EtcdFiles::Note { began_empty: false } => Some(Stray::NoteInNamed("/volume".into())),
            EtcdFiles::Data(_) => Some(Stray::DatabaseNearNamed("/volume".into())),
            EtcdFiles::Note { .. } | EtcdFiles::Absent => None,
        };
        Description { own, import, stray, seat: seat.clone(), known: known.clone() }
    }

    /// Takes the steps that need no pause.
    pub(super) fn try_start(&mut self, at: usize) {
        let listens = &self.hosts[at].listens;
        if self.hosts.iter().any(|host| host.process.is_some() && host.listens == *listens) {
            return;
        }
        if self.hosts[at].starting.is_none() {
            let host = &mut self.hosts[at];
            host.disk.kill();
            host.disk = host.disk.for_process();
            let config = match self.config(at) {
                Ok(config) => config,
                Err(why) => return self.ledger.violate(format!("host {at}: {why}")),
            };
            let facts = Facts { held: self.describe(at), may_rebuild: true, ..Facts::default() };
            let (offered, shows) = (self.next_directory(), Shown::Nothing);
            self.hosts[at].starting = Some(Starting {
                config,
                facts,
                offered,
                shows,
                replayed: None,
                began: self.clock(),
            });
        }
        let mut start = self.hosts[at].starting.take().expect("just made");
        for _ in 0..STEPS_MAX {
            let step = decide(&start.config, &start.facts).step;
            match self.perform(at, &mut start, step) {
                After::Next => {}
                After::Pause => return self.hosts[at].starting = Some(start),
                After::Exit => return,
            }
        }
        panic!("the start of host {at} goes in a circle: {:?}", start.facts);
    }

    fn perform(&mut self, at: usize, start: &mut Starting, step: Step) -> After {
        let disk = self.hosts[at].disk.clone();
        match step {
            Step::Ask(question, addresses) => self.ask(at, start, question, addresses),
            Step::Wait(cause) => {
                start.facts.round = Round::default();
                start.facts.waited = self.clock().saturating_sub(start.began);
                self.notify(at, cause);
                return After::Pause;
            }
            Step::Refuse(cause) => return self.refuse(at, cause),
            Step::ReadEtcd => {
                let data = self.hosts[at].files.etcd.data().expect("an import is due");
                start.facts.held.import.source = Source::Read(data.copy());
            }
            Step::Import { is_alone } => self.import(at, start, is_alone),
            Step::ForgetImport => {
                self.hosts[at].files.record = None;
                start.facts.held = self.describe(at);
            }
            Step::Leave => unreachable!("no pod imports"),
            Step::Identify(identity, record) => self.become_member(at, start, identity, record),
            Step::Fence(fence) => {
                fence.write(&disk).expect(SOUND);
                start.facts.held.own.fence = Some(fence);
            }
            Step::Join(applicant, sponsor) => self.ask_to_join(at, start, &applicant, sponsor),
            Step::ReadBackup => {
                start.facts.backup = self.hosts[at].env.restore;
                storage::restore_from(&disk, start.facts.backup.expect("it is named"))
                    .expect(SOUND);
            }
            Step::Open(cluster) | Step::Form(cluster) => {
                start.facts.cluster = Some(cluster);
                self.replay(at, start);
            }
            Step::Restore(number) => {
                let mut blank = start.replayed.take().expect("it was replayed");
                let chunks = store::chunks(&self.backup(number));
                blank.begin_with(|write| chunks.iter().try_for_each(write)).expect(SOUND);
                drop(blank);
                self.replay(at, start);
            }
            Step::Force => {
                let (log, random) = (start.facts.log.take().expect("it was read"), self.rng.next());
                let (own, mut replayed) =
                    (owner(&start.facts), start.replayed.take().expect("read"));
                force::continue_alone(&disk, &mut replayed, &log, own, random, self.clock())
                    .expect(SOUND);
                drop(replayed);
                self.tell(|| format!("{at} forces a cluster"));
                (start.facts.has_forced, self.ledger.may_diverge) = (true, true);
                self.replay(at, start);
            }
            Step::RefuseForce(cause) => {
                force::void_confirmation(&disk).expect(SOUND);
                return self.refuse(at, cause);
            }
            Step::Serve => {
                self.serve(at, start);
                return After::Exit;
            }
        }
        After::Next
    }

    fn refuse(&mut self, at: usize, cause: Cause) -> After {
        self.hosts[at].next_start = self.now + RESTART_TICKS;
        self.notify(at, cause);
        After::Exit
    }

    pub(super) fn notify(&mut self, at: usize, cause: Cause) {
        if self.hosts[at].notice.as_ref() != Some(&cause) {
            self.tell(|| format!("{at} says {cause:?}"));
            self.check_notice(at, &cause);
            self.hosts[at].notice = Some(cause);
        }
    }

    fn import(&mut self, at: usize, start: &mut Starting, is_alone: bool) {
        let data = self.hosts[at].files.etcd.data().expect("an import is due").clone();
        let (copy, disk) = (data.copy(), self.hosts[at].disk.clone());
        let outcome = copy.outcome(&start.config, is_alone).expect("usable members");
        let Some(mut record) = copy.record(outcome) else {
            unreachable!("a removed member imports")
        };
        let mut machine = data.machine();
        if copy.may_lack_writes(&record.outcome) {
            (machine, self.ledger.may_diverge) = (machine.bumped(self.clock()), true);
        }
        record.outcome.store_checksum = Some(store_checksum(machine.store()));
        let Bootstrap { cluster_id, first, .. } = Bootstrap::imported(&record.outcome);
        let own = storage::Identity { cluster_id, node_id: record.own.id.into() };
        let mut blank = replay::replay(&disk, self.options(), own, &first, 1 << 30).expect(SOUND);
        storage::FOUNDED.write(&disk, self.now * TICK_MS).expect(SOUND);
        install(&mut blank, &machine, data.term, &record).expect(SOUND);
        drop(blank);
        self.tell(|| format!("{at} imports {:?}", record.outcome.last));
        self.hosts[at].files.record = Some(record.clone());
        start.facts.held = Description { import: ImportFiles::of(record), ..self.describe(at) };
    }

    fn become_member(
        &mut self,
        at: usize,
        start: &mut Starting,
        identity: Identity,
        record: Record,
    ) {
        match record {
            Record::Nothing => {}
            Record::Import(record) => {
                let files = &mut self.hosts[at].files;
                (files.record, files.marker) = (Some(record.clone()), Some(record));
            }
            Record::Seat(volume, chosen) => {
                if matches!(volume, Volume::Removed { .. }) {
                    self.keep_data(at);
                } else {
                    self.check_erasure(at);
                }
                self.replace_directory(at);
                self.hosts[at].files.seat = Some(chosen);
            }
        }
        (self.hosts[at].id, start.shows) = (identity.node_id(), Shown::Nothing);
        start.facts.held.own = self.describe(at).own;
        (start.facts.identity, start.facts.round) = (Some(identity), Round::default());
    }

    pub(super) fn next_directory(&mut self) -> DirectoryId {
        DirectoryId::new(0, self.rng.next() | 1)
    }

    fn replay(&mut self, at: usize, start: &mut Starting) {
        let (disk, facts) = (&self.hosts[at].disk, &mut start.facts);
        let first = &facts.cluster.as_ref().expect("it was found").first;
        let replayed =
            replay::replay(disk, self.options(), owner(facts), first, 1 << 30).expect(SOUND);
        facts.log = Some(Log::read(&start.config, disk, &replayed).expect(SOUND));
        start.replayed = Some(replayed);
    }

    fn serve(&mut self, at: usize, start: &mut Starting) {
        let Facts { identity: Some(identity), cluster: Some(cluster), log: Some(log), .. } =
            std::mem::take(&mut start.facts)
        else {
            unreachable!("a member serves a replayed directory")
        };
        let (disk, mut replayed) =
            (self.hosts[at].disk.clone(), start.replayed.take().expect("read"));
        let directories = PeerDirectories::open(&disk, self.next_directory()).expect(SOUND);
        replayed.restored.rejoined_in = directories.rejoined().map(|rejoined| rejoined.term);
        if !storage::has_data(&disk) {
            storage::FOUNDED.write(&disk, self.now * TICK_MS).expect(SOUND);
        }
        let learned = Some(storage::FAMILY.read(&disk).expect(SOUND)).filter(|one| *one != 0);
        let plain = (!identity.peers.is_empty()).then_some(identity.plain_cluster_id);
        let founded_ms = storage::FOUNDED.read(&disk).expect(SOUND);
        let settings = Settings {
            id: identity.node_id(),
            address: identity.address.to_string(),
            cluster_id: log.forced.as_ref().map_or(cluster.cluster_id, |new| new.cluster_id),
            is_founder: plain.is_some() || !cluster.first.voters.is_empty(),
            is_launched: identity.is_launched,
            forced: log.forced,
            imported: identity
                .imported
                .as_ref()
                .map(|one| EntryId { term: Term(one.last.term), index: Index(one.last.index) }),
            directory: directories.own(),
            process: self.rng.next(),
            lineage: Lineage { founded_ms, family: plain.or(learned) },
            initial: cluster.first.voters.clone(),
            configured: identity.others.iter().map(ToString::to_string).collect(),
            formation: cluster.formation,
            forms_at_once: false,
        };
        self.tell(|| {
            format!("{at} opens as {} of {:x} at {}", settings.id, settings.cluster_id, log.last)
        });
        self.hosts[at].files.known = KnownMembers::of(&identity, &cluster, &log.members);
        let (whose, addresses) =
            ((settings.id, directories.own()), cluster.peers.into_iter().collect());
        let config = self.plan.engine(whose, replayed.restarts, self.rng.next(), addresses);
        let role = Role {
            token: Token::of(&start.config, &identity),
            pod: raft_node::start::pod::uid(&start.config),
            plain,
            imported: identity.imported,
        };
        let process = Process::new(replayed, directories, config, settings, role, self.now);
        (self.hosts[at].process, self.hosts[at].notice) = (Some(process), None);
    }

    /// A backup that nobody has saved holds one write.
    fn backup(&self, number: u64) -> Machine {
        match self.backups.get(&number) {
            Some(content) => store::load(content, &[]),
            None => store::load(&store::save(&Machine::new()), &[1]),
        }
    }
}

fn owner(facts: &Facts) -> storage::Identity {
    let (identity, cluster) = facts.identity.as_ref().zip(facts.cluster.as_ref()).expect("known");
    storage::Identity { cluster_id: cluster.cluster_id, node_id: identity.node_id() }
}
