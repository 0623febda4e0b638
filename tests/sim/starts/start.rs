//! The start of a process: its variables, and the ways into a cluster.

use std::collections::{BTreeMap, BTreeSet};

use raft_node::node::survey::{Lineage, Settings};
use raft_node::raft::{Change, Configuration, DirectoryId, NodeId, TargetRole};
use raft_node::start::route::{Directory, Route, route};
use raft_node::start::sponsors::{self, Contact, Decision, Token};
use raft_node::storage::{self, Identity, NewCluster, PeerDirectories, Rejoined};

use super::process::{self, LATEST, Process, TICK_MS};
use super::world::World;

const SOUND: &str = "a sound disk";

/// Addresses by member.
type Addresses = BTreeMap<NodeId, String>;

/// The variables of a host.
#[derive(Clone, Debug)]
pub struct Env {
    pub token: u64,
    pub advertise: String,
    pub peers: Addresses,
    pub join: Vec<String>,
    pub replaces: Option<NodeId>,
    /// The number of the backup to begin with. It changes the cluster id; its data is not modelled.
    pub restore: Option<u64>,
    /// A confirmed `RAFT_FORCE_NEW_CLUSTER`, which takes effect once.
    pub forces: bool,
}

impl Env {
    pub fn new(token: u64, advertise: &str, peers: Addresses, join: Vec<String>) -> Self {
        let advertise = advertise.to_owned();
        Self { token, advertise, peers, join, replaces: None, restore: None, forces: false }
    }

    /// As in production, it depends on the token and the initial members, not on their addresses.
    pub fn family(&self) -> Option<u64> {
        (!self.peers.is_empty()).then_some(self.token << 8 | self.peers.len() as u64)
    }

    fn others(&self) -> BTreeSet<String> {
        let all = self.peers.values().chain(&self.join);
        all.filter(|other| **other != self.advertise).cloned().collect()
    }
}

/// A member that can answer a request to join.
struct Sponsor {
    at: usize,
    config: Configuration,
    members: Addresses,
}

impl World {
    pub(super) fn try_start(&mut self, at: usize) {
        let listens = &self.hosts[at].listens;
        if self.hosts.iter().any(|host| host.process.is_some() && host.listens == *listens) {
            return;
        }
        self.hosts[at].disk.kill();
        let disk = self.hosts[at].disk.for_process();
        self.hosts[at].disk = disk.clone();
        let env = self.hosts[at].env.clone();
        let formed = storage::identity(&disk).expect(SOUND).map(|identity| identity.cluster_id);
        let rejoined = storage::rejoined(&disk).expect(SOUND).map(|rejoined| rejoined.cluster_id);
        let accepted = || rejoined.or(formed).expect("the directory names its cluster");
        let (directory, others) = (Directory::read(&disk).expect(SOUND), env.others());
        match route(directory, !env.peers.is_empty(), !others.is_empty()) {
            Route::Refuse(_) => self.hosts[at].is_wanted = false,
            Route::OpenInitial => {
                let fresh =
                    env.family().expect("a founder") | env.restore.unwrap_or_default() << 16;
                let first = Configuration::of_voters(env.peers.keys().copied());
                self.open(at, formed.unwrap_or(fresh), &first, env.peers);
            }
            Route::OpenAccepted => self.open(at, accepted(), &Configuration::default(), env.peers),
            Route::Join => self.ask_to_join(at, &env.join),
            Route::RepeatRejoin => match self.own_sponsor(at, &others) {
                Some(sponsor) => self.open_accepted(at, sponsor),
                None => self.open(at, accepted(), &Configuration::default(), env.peers),
            },
            Route::Rejoin(fence) => {
                self.ask_to_rejoin(at, &fence.contacts.into_iter().chain(others).collect());
            }
        }
    }

    fn sponsor(&self, at: usize, address: &str) -> Option<Sponsor> {
        let via = self.reach(at, address).filter(|via| self.is_ready(*via))?;
        let replica = &self.process(via).replica;
        let mut members = replica.view(LATEST).members;
        members.insert(self.hosts[via].id, self.hosts[via].env.advertise.clone());
        let config = replica.raft().membership_at(replica.applied()).clone();
        Some(Sponsor { at: via, config, members })
    }

    /// The sponsors among `addresses` that the production rule lets this host ask.
    fn sponsors<'a>(&self, at: usize, addresses: impl Iterator<Item = &'a String>) -> Vec<Sponsor> {
        let (host, addresses) = (&self.hosts[at], addresses.collect::<Vec<_>>());
        let contact = |address: &&String| {
            let via = self.reach(at, address)?;
            let listed = self.process(via).replica.view(LATEST).members.remove(&host.id);
            let tokens = [Token(self.hosts[via].env.token)].into();
            Some(Contact { lists_member: listed.as_ref() == Some(&host.env.advertise), tokens })
        };
        let contacts: Vec<_> = addresses.iter().map(contact).collect();
        let decisions = sponsors::decide(Some(Token(host.env.token)), &contacts);
        let asked = addresses.iter().zip(decisions).filter(|(_, one)| *one == Decision::Ask);
        asked.filter_map(|(address, _)| self.sponsor(at, address)).collect()
    }

    /// A sponsor that has this host as a member, at its address. Any other refuses it.
    fn own_sponsor(&self, at: usize, addresses: &BTreeSet<String>) -> Option<Sponsor> {
        let host = &self.hosts[at];
        let mut sponsors = self.sponsors(at, addresses.iter()).into_iter();
        sponsors.find(|sponsor| sponsor.members.get(&host.id) == Some(&host.env.advertise))
    }

    fn open_accepted(&mut self, at: usize, sponsor: Sponsor) {
        let formed = storage::identity(&self.hosts[at].disk).expect(SOUND);
        let theirs = self.process(sponsor.at).settings.cluster_id;
        let cluster_id = formed.map_or(theirs, |identity| identity.cluster_id);
        self.open(at, cluster_id, &Configuration::default(), sponsor.members);
    }

    fn ask_to_join(&mut self, at: usize, addresses: &[String]) {
        let (id, address) = (self.hosts[at].id, self.hosts[at].env.advertise.clone());
        let Some(sponsor) = self.sponsors(at, addresses.iter()).into_iter().next() else { return };
        if sponsor.config.is_member(id) {
            return self.open_accepted(at, sponsor);
        }
        let replaces = self.hosts[at].env.replaces.filter(|one| !sponsor.config.was_removed(*one));
        let role = TargetRole::Voter { replaces };
        self.change(sponsor.at, Change::Add { id, address, role });
    }

    fn ask_to_rejoin(&mut self, at: usize, addresses: &BTreeSet<String>) {
        let (id, fresh) = (self.hosts[at].id, self.next_directory());
        let directory = *self.hosts[at].next_directory.get_or_insert(fresh);
        let Some(sponsor) = self.own_sponsor(at, addresses) else { return };
        let named = sponsor.config.directories.get(&id);
        let Some(named) = named.filter(|named| named.random() == directory.random()) else {
            return self.change(sponsor.at, Change::Rejoin { id, directory });
        };
        let via = self.process(sponsor.at);
        let rejoined =
            Rejoined { cluster_id: via.settings.cluster_id, term: via.replica.seen().term };
        storage::begin_again(&self.hosts[at].disk, *named, rejoined).expect(SOUND);
        self.hosts[at].next_directory = None;
        self.open_accepted(at, sponsor);
    }

    fn next_directory(&mut self) -> DirectoryId {
        self.count += 1;
        DirectoryId::new(0, self.count)
    }

    fn open(&mut self, at: usize, cluster_id: u64, first: &Configuration, addresses: Addresses) {
        let (id, disk, fresh) =
            (self.hosts[at].id, self.hosts[at].disk.clone(), self.next_directory());
        let (identity, options) = (Identity { cluster_id, node_id: id }, self.plan.sizes.options);
        let mut replayed = process::replay(&disk, identity, options, first);
        let directories = PeerDirectories::open(&disk, fresh).expect(SOUND);
        let mut forced = storage::new_cluster(&disk).expect(SOUND);
        if std::mem::take(&mut self.hosts[at].env.forces) {
            let left = forced.as_ref().map_or(cluster_id, |new| new.cluster_id);
            let new =
                NewCluster::after(forced.as_ref(), left, self.rng.next(), replayed.next_alone());
            storage::record_new_cluster(&disk, &new).expect(SOUND);
            process::continue_alone(&mut replayed, id, directories.own());
            drop(replayed);
            (replayed, forced) = (process::replay(&disk, identity, options, first), Some(new));
        }
        if !storage::has_data(&disk) {
            storage::ORIGIN.write(&disk, self.now * TICK_MS).expect(SOUND);
        }
        let env = &self.hosts[at].env;
        let learned = Some(storage::FAMILY.read(&disk).expect(SOUND)).filter(|one| *one != 0);
        let origin_ms = storage::ORIGIN.read(&disk).expect(SOUND);
        let settings = Settings {
            id,
            address: env.advertise.clone(),
            cluster_id: forced.as_ref().map_or(cluster_id, |new| new.cluster_id),
            is_founder: !env.peers.is_empty(),
            is_launched: false,
            forced,
            directory: directories.own(),
            process: self.rng.next(),
            lineage: Lineage { origin_ms, family: env.family().or(learned) },
            initial: first.voters.clone(),
            configured: env.others(),
            formation: self.formation,
            forms_at_once: false,
        };
        let whose = (id, directories.own());
        let config = self.plan.replica(whose, replayed.restarts, self.rng.next(), addresses);
        let mut process = Process::new(replayed, directories, config, settings, self.now);
        process.has_backup = cluster_id >> 16 != 0;
        self.hosts[at].process = Some(process);
    }
}
