//! A model of etcd on the same volumes, and of the revert to etcd. A connected majority instantly
//! elects the member with the newest log, and copies that log.

use std::sync::Arc;

use bytes::Bytes;
use raft_node::cli::revert::decision::{self as revert, Decision};
use raft_node::kv::Machine;
use raft_node::node::survey::Formation;
use raft_node::raft::{EntryId, NodeId};
use raft_node::start::import::{self, EtcdCopy, Member, Offer, Position};
use raft_node::storage::{self, PeerDirectories};

use super::machine::env::name;
use super::machine::process::Process;
use super::machine::volume::{DATA_DIR, ETCD_FILES, MARKER};
use super::store::{self, SOUND, Write, Writes};
use super::world::World;

#[derive(Clone)]
pub struct EtcdData {
    pub cluster_id: u64,
    pub member_id: u64,
    pub members: Vec<Member>,
    pub term: u64,
    pub last: Position,
    committed: Position,
    /// The store's initial content. Applying the `later` writes gives its current content.
    snapshot: Bytes,
    later: Vec<Write>,
    revision: i64,
    pub writes: Writes,
    pub is_reverted: bool,
}

impl EtcdData {
    fn new(cluster_id: u64, member_id: u64, members: Vec<Member>, machine: &Machine) -> Self {
        let last = Position { term: 1, index: members.len() as u64 };
        let snapshot = store::save(machine);
        let writes = store::writes_in(machine);
        let revision = machine.store().revision();
        let later = Vec::new();
        Self {
            cluster_id,
            member_id,
            members,
            term: 1,
            last,
            committed: last,
            snapshot,
            later,
            revision,
            writes,
            is_reverted: false,
        }
    }

    pub fn machine(&self) -> Machine {
        store::load(&self.snapshot, &self.later)
    }

    pub fn checksum(&self) -> u32 {
        (self.cluster_id ^ self.revision.cast_unsigned()) as u32
    }

    pub fn voters(&self) -> Vec<Member> {
        self.members.iter().filter(|member| !member.is_learner).cloned().collect()
    }

    pub fn copy(&self) -> EtcdCopy {
        let Self { cluster_id, member_id, last, committed, .. } = *self;
        let (members, voters) = (self.members.clone(), self.voters());
        let is_candidate = voters.iter().any(|voter| voter.id == member_id);
        let offer = Offer { cluster_id, member_id, last, is_candidate };
        let has_data = last.term > 1 || !self.writes.is_empty();
        EtcdCopy {
            offer,
            committed,
            members,
            voters,
            has_data,
            last_entry: last,
            database_checksum: Some(self.checksum()),
        }
    }

    fn append(&mut self) {
        self.last = Position { term: self.term, index: self.last.index + 1 };
        self.committed = self.last;
    }
}

impl World {
    fn running_etcd(&self, at: usize) -> Option<Arc<EtcdData>> {
        let host = &self.hosts[at];
        host.volume.etcd().filter(|_| host.is_wanted && host.runs_etcd)
    }

    /// Whether a reachable etcd at `address` has elected a leader and lists a member at
    /// `own_address`.
    pub(super) fn etcd_lists(&self, from: usize, address: &str, own_address: &str) -> bool {
        let is_there = |to: &usize| self.hosts[*to].listens == address && !self.is_cut(from, *to);
        let mut found =
            (0..self.hosts.len()).filter(is_there).filter_map(|to| self.running_etcd(to));
        found.any(|data| {
            data.term > 1 && data.members.iter().any(|member| member.address() == own_address)
        })
    }

    /// If host `at` can lead its etcd cluster, returns the member hosts that it reaches, including
    /// itself. The host can lead if it reaches a majority of the voters, and has the newest log
    /// among them.
    pub(super) fn etcd_quorum(&self, at: usize) -> Option<Vec<usize>> {
        let local = self.running_etcd(at)?;
        let peer = |to: usize| {
            let is_member = |data: &Arc<EtcdData>| {
                local.members.iter().any(|member| member.id == data.member_id)
            };
            let data = self.running_etcd(to).filter(is_member);
            data.filter(|data| data.cluster_id == local.cluster_id && !self.is_cut(at, to))
        };
        let peers: Vec<_> = (0..self.hosts.len()).filter_map(|to| Some((to, peer(to)?))).collect();
        let voters = local.voters();
        let present =
            peers.iter().filter(|(_, data)| voters.iter().any(|voter| voter.id == data.member_id));
        let best = present.clone().max_by_key(|(to, data)| (data.last, *to))?.0;
        (best == at && 2 * present.count() > voters.len())
            .then(|| peers.iter().map(|(to, _)| *to).collect())
    }

    pub(super) fn step_etcd(&mut self, at: usize) {
        let env = &self.hosts[at].env;
        if !self.hosts[at].volume.has(ETCD_FILES) && env.formation != Some(Formation::Never) {
            let listed = env.listed();
            // Like etcd, refuse to bootstrap if a peer knows that this member "has already been
            // bootstrapped".
            if !listed.values().any(|other| self.etcd_lists(at, other, &env.advertise)) {
                let member =
                    |(id, at): (&NodeId, &String)| Member::new(!id.get(), name(at), at, false);
                let members: Vec<_> = listed.iter().map(member).collect();
                let member_id =
                    members.iter().find(|peer| peer.address() == env.advertise).expect("listed").id;
                let cluster_id = members.iter().fold(env.token, |hash, peer| hash ^ peer.id);
                let data = EtcdData::new(cluster_id, member_id, members, &Machine::new());
                self.hosts[at].volume.set_etcd(data);
            }
        }
        let Some(quorum) = self.etcd_quorum(at) else { return };
        let mut data = Arc::unwrap_or_clone(self.running_etcd(at).expect("the leader runs etcd"));
        if quorum.iter().any(|other| std::mem::take(&mut self.hosts[*other].is_new_to_etcd)) {
            let terms =
                quorum.iter().filter_map(|other| self.running_etcd(*other)).map(|peer| peer.term);
            data.term = terms.max().unwrap_or_default() + 1;
            data.append();
        }
        if self.is_writing && self.rng.one_in(self.write_odds) {
            self.count += 1;
            data.append();
            data.later.push(self.count);
            data.writes.insert(self.count);
            data.revision += 1;
            self.acknowledge(
                at,
                &quorum,
                data.writes.first().copied(),
                (self.count, data.revision),
            );
        }
        self.replicate(&quorum, &data);
    }

    fn replicate(&mut self, quorum: &[usize], data: &EtcdData) {
        for other in quorum {
            let EtcdData { member_id, writes, .. } =
                Arc::unwrap_or_clone(self.running_etcd(*other).expect("the host runs etcd"));
            // Replication overwrites a diverged history, so record this member's writes as
            // acceptably lost. etcd itself can diverge unnoticed after disk losses, which is not
            // raft-node's fault.
            if writes.first() != data.writes.first() {
                self.ledger.lost.extend(writes);
            }
            self.hosts[*other].volume.set_etcd(EtcdData { member_id, ..data.clone() });
            self.hear(*other, *other);
        }
    }

    /// Simulates `etcdctl member remove`. Does nothing without a quorum.
    pub(super) fn remove_from_etcd(&mut self, id: u64) {
        let led = (0..self.hosts.len()).find_map(|at| Some((at, self.etcd_quorum(at)?)));
        let Some((at, quorum)) = led else { return };
        let mut data = Arc::unwrap_or_clone(self.running_etcd(at).expect("the leader runs etcd"));
        data.members.retain(|member| member.id != id);
        data.append();
        self.replicate(&quorum, &data);
    }

    /// Simulates `etcdutl snapshot restore` on a stopped host, with that host as the only member.
    pub(super) fn restore_alone(&mut self, at: usize, backup: u64) {
        let (address, id) = (&self.hosts[at].env.advertise, self.rng.next());
        let members = vec![Member::new(id, name(address), address, false)];
        let machine = store::restore(&self.backups[&backup]);
        self.hosts[at].volume.set_etcd(EtcdData::new(!id, id, members, &machine));
    }

    pub(super) fn retire_stale_files(&mut self, at: usize) {
        let Process { role, engine, machine, .. } = self.process_mut(at);
        let stale = role.etcd_files.take_if(|files| {
            !engine.lacks_data() && files.are_stale(machine.store(), engine.raft().membership())
        });
        if let Some(files) = stale {
            self.ledger
                .kept
                .extend(self.hosts[at].volume.etcd().iter().flat_map(|data| &data.writes));
            self.risk_power_cut(at, || files.retire());
        }
    }

    /// Simulates `raft-node etcd --revert` on a stopped member. Returns whether etcd may be
    /// started.
    pub(super) fn revert(&mut self, at: usize) -> bool {
        let (held, volume) = (self.describe(at), self.hosts[at].volume.clone());
        let is_import_unused = held.import.record.as_ref().is_some_and(|record| {
            if !held.own.has_history && held.own.damage.is_none() {
                return revert::is_import_unused(&record.outcome, EntryId::default().index, &[]);
            }
            store::inspect(&volume.disk().fork(), self.options()).is_some_and(|log| {
                revert::is_import_unused(&record.outcome, log.applied.index, &log.restored.entries)
            })
        });
        let decision = revert::decide(revert::RevertFacts {
            is_etcd_running: false,
            import: import::decision::decide(held.import.facts),
            has_etcds_data: volume.etcd().is_some(),
            has_own_data: held.own.owner.is_some(),
            is_import_unused,
            was_reverted: volume.etcd().is_some_and(|data| data.is_reverted),
            names_backup: false,
        });
        if decision == Decision::DiscardImport {
            self.trace(|| format!("{at} discards its import"));
            volume.delete(MARKER);
            volume.delete(DATA_DIR);
        }
        let is_fit = decision == Decision::Revert && held.own.fence.is_none();
        let Some(data) = is_fit.then(|| self.as_etcd(at)).flatten() else {
            return matches!(
                decision,
                Decision::Done | Decision::NotImported | Decision::DiscardImport
            );
        };
        self.trace(|| format!("{at} is reverted at {:?}", data.last));
        self.keep_data(at);
        volume.delete(DATA_DIR);
        volume.delete(MARKER);
        volume.set_etcd(EtcdData { is_reverted: true, ..data });
        true
    }

    /// Converts the data of host `at` to etcd's format. Returns `None` if the member has not
    /// received its data, was removed, or is a replica.
    fn as_etcd(&self, at: usize) -> Option<EtcdData> {
        let disk = self.hosts[at].volume.disk().fork();
        let replayed = store::inspect(&disk, self.options())?;
        let own_id = storage::identity(&disk).expect(SOUND)?.node_id;
        let config = replayed.restored.membership();
        let directories =
            PeerDirectories::open(&disk, raft_node::raft::DirectoryId::new(0, 1)).expect(SOUND);
        let named = config.directories.get(&own_id);
        let is_rebuilt =
            named.map_or(directories.rejoined().is_none(), |named| *named == directories.own());
        if !is_rebuilt
            || replayed.applied == EntryId::default()
            || !config.is_member(own_id)
            || config.is_replica(own_id)
        {
            return None;
        }
        let member = |id: NodeId| {
            let listed = self
                .hosts
                .iter()
                .flat_map(|host| host.env.listed())
                .find(|(listed_id, _)| *listed_id == id);
            let address =
                config.addresses.get(&id).cloned().or(listed.map(|(_, address)| address))?;
            let name = if config.attributes.contains_key(&id) { name(&address) } else { "" };
            Some(Member::new(id.get(), name, &address, !config.voters.contains(&id)))
        };
        let members = config
            .voters
            .union(&config.learners)
            .copied()
            .filter(|id| !config.is_replica(*id))
            .map(member)
            .collect::<Option<_>>()?;
        let position = |id: EntryId| Position { term: id.term.0, index: id.index.0 };
        Some(EtcdData {
            term: replayed.restored.hard_state.term.0,
            last: position(replayed.wal.last()),
            committed: position(replayed.applied),
            ..EtcdData::new(
                storage::cluster(&disk).expect(SOUND)?,
                own_id.get(),
                members,
                &replayed.machine,
            )
        })
    }
}
