//! What hosts answer to the questions of a start, and to its requests to join.

use raft_node::net::address::HostPort;
use raft_node::node::Event;
use raft_node::node::survey::{Report, Source};
use raft_node::raft::{Change, Configuration, NodeId, TargetRole};
use raft_node::start::Bootstrap;
use raft_node::start::import::{Source as EtcdSource, Witness};
use raft_node::start::join::{Applicant, Declined, Why};
use raft_node::start::round::{Answer, Listing, Question};
use raft_node::storage::{self, PeerDirectories, Rejoined};

use crate::member::process::CallId;

use super::env::Addresses;
use super::process::LATEST;
use super::start::{Shown, Starting};
use super::store::SOUND;
use super::world::World;

impl Starting {
    pub(super) fn witness(&self) -> Option<Witness> {
        let EtcdSource::Read(copy) = &self.facts.held.import.source else { return None };
        Some(Witness { copy: copy.clone(), process: self.offered.0 })
    }
}

impl World {
    pub(super) fn ask(
        &mut self,
        at: usize,
        start: &mut Starting,
        question: Question,
        addresses: Vec<HostPort>,
    ) {
        match question {
            Question::Pods { is_vacant: true } => start.shows = Shown::Vacancy,
            Question::Copies { offers: true } => start.shows = Shown::Offer,
            _ => {}
        }
        let answer = |address: HostPort| {
            let answer = self.answer(at, start, &question, &address);
            (address, answer.unwrap_or_else(|| Answer::Silence("down".into())))
        };
        let answers = addresses.into_iter().map(answer).collect();
        start.facts.round.record(question, answers);
    }

    /// The start at `address`, if `from` reaches it and it has `shown` that at its peer port.
    pub(super) fn reach_start(
        &self,
        from: usize,
        address: &str,
        shown: Shown,
    ) -> Option<(usize, &Starting)> {
        let hosts = self.hosts.iter().enumerate();
        let mut reached =
            hosts.filter(|(to, host)| host.listens == address && !self.is_cut(from, *to));
        reached.find_map(|(to, host)| {
            Some((to, host.starting.as_ref().filter(|one| one.shows == shown)?))
        })
    }

    fn answer(
        &mut self,
        at: usize,
        start: &Starting,
        question: &Question,
        address: &HostPort,
    ) -> Option<Answer> {
        let Some(to) = self.reach(at, address.as_str()) else {
            let address = address.as_str();
            return match question {
                Question::Pods { .. } => self
                    .reach_start(at, address, Shown::Vacancy)
                    .map(|_| Answer::Vacancy(address.into())),
                Question::Copies { .. } => Some(Answer::Offer(
                    self.reach_start(at, address, Shown::Offer)?.1.witness()?.copy.offer,
                )),
                Question::Etcd(own) => {
                    self.etcd_lists(at, address, own.as_str()).then_some(Answer::Yes)
                }
                // A start that offers answers a health check with an error of its own.
                Question::Liveness => {
                    self.reach_start(at, address, Shown::Offer).map(|_| Answer::Yes)
                }
                Question::Members(_) => None,
            };
        };
        let inquiry = Report::inquiry(self.hosts[at].id, self.hosts[at].env.advertise.clone());
        match question {
            Question::Pods { .. } => {
                self.hear(at, to);
                Some(Answer::Report(Box::new(self.receive(to, at, Source::Called, &inquiry))))
            }
            Question::Copies { .. } => {
                let theirs = self.receive(to, at, Source::Called, &inquiry);
                if let Some(outcome) = self.process(to).role.imported.clone() {
                    return Some(Answer::Imported(outcome, Some(Box::new(theirs))));
                }
                if let Some(call) = start.witness()?.call(address, &theirs) {
                    self.receive(to, at, Source::Called, &call);
                }
                Some(Answer::Report(Box::new(theirs)))
            }
            Question::Members(candidate) => {
                let mut members = self.members_at(to).into_iter();
                let listed =
                    members.find(|(_, at)| *at == candidate.address.as_str()).map(|(id, _)| id);
                Some(Answer::Members(Listing {
                    listed,
                    tokens: self.process(to).role.token.into_iter().collect(),
                }))
            }
            Question::Etcd(_) => None,
            Question::Liveness => Some(Answer::Yes),
        }
    }

    pub(super) fn members_at(&self, at: usize) -> Addresses {
        let process = self.process(at);
        let mut members = process.engine.view(LATEST).members;
        members.insert(process.settings.id, process.settings.address.clone());
        members
    }

    pub(super) fn ask_to_join(
        &mut self,
        at: usize,
        start: &mut Starting,
        applicant: &Applicant,
        sponsor: HostPort,
    ) {
        match self.admit(at, start, applicant, &sponsor) {
            Ok(via) => {
                start.facts.held.own = self.describe(at).own;
                let (theirs, mut members) =
                    (self.process(via).settings.cluster_id, self.members_at(via));
                members.remove(&self.hosts[at].id);
                let cluster_id = start.facts.held.own.owner.map_or(theirs, |own| own.cluster_id);
                start.facts.cluster =
                    Some(Bootstrap::joined(cluster_id, members.into_iter().collect()));
            }
            Err(why) => {
                start
                    .facts
                    .round
                    .declined
                    .insert(sponsor, Declined { why, text: format!("{why:?}") });
            }
        }
    }

    /// The rules of `server::Membership`. A change takes time, so a later request finds it done.
    fn admit(
        &mut self,
        at: usize,
        start: &Starting,
        applicant: &Applicant,
        sponsor: &HostPort,
    ) -> Result<usize, Why> {
        let via =
            self.reach(at, sponsor.as_str()).filter(|via| self.serves(*via)).ok_or(Why::NotNow)?;
        let (engine, members) = (&self.process(via).engine, self.members_at(via));
        let config = engine.raft().membership_at(engine.applied()).clone();
        let rejoined = Rejoined {
            cluster_id: self.process(via).settings.cluster_id,
            term: engine.seen().term,
        };
        let (id, address) = (self.hosts[at].id, self.hosts[at].env.advertise.clone());
        let (is_listed, disk) = (members.get(&id) == Some(&address), self.hosts[at].disk.clone());
        let offered = match applicant {
            Applicant::Voter | Applicant::Replica => None,
            Applicant::Lost { is_empty: false, .. }
                if start.facts.held.own.cluster.is_some_and(|own| own != rejoined.cluster_id) =>
            {
                return Err(Why::OnlyCopy);
            }
            Applicant::Lost { .. } => Some(start.offered),
            Applicant::Rejoined => {
                Some(PeerDirectories::open(&disk, start.offered).expect(SOUND).own())
            }
        };
        let named = config.directories.get(&id).copied();
        let changes = match (offered, named) {
            _ if config.was_removed(id) => return Err(Why::IdSpent(next_id(&config))),
            (None, _) if config.is_member(id) => {
                return if is_listed { Ok(via) } else { Err(Why::IdInUse) };
            }
            (None, _) => {
                let holder =
                    members.iter().find(|(id, at)| config.is_member(**id) && **at == address);
                if let Some((holder, _)) = holder {
                    return Err(Why::AddressInUse(*holder));
                }
                let replaces = self.hosts[at].env.replaces.filter(|one| !config.was_removed(*one));
                match applicant {
                    Applicant::Replica => Change::add_replica(id, address),
                    _ => vec![Change::Add { id, address, role: TargetRole::Voter { replaces } }],
                }
            }
            (Some(_), _) if !config.is_member(id) => return Err(Why::NoMember),
            (Some(_), _) if !is_listed => return Err(Why::NotNow),
            (Some(offered), Some(named)) if named.random() == offered.random() => {
                if named != offered {
                    self.check_erasure(at);
                    self.tell(|| format!("{at} begins again"));
                    storage::begin_again(&disk, named, rejoined).expect(SOUND);
                    self.hosts[at].files.is_damaged = false;
                }
                return Ok(via);
            }
            (Some(directory), _) => vec![Change::Rejoin { id, directory }],
        };
        self.process_mut(via).engine.handle(Event::Change { changes, reply: CallId(0) });
        Err(Why::NotNow)
    }
}

pub(super) fn next_id(config: &Configuration) -> NodeId {
    let last = config.members().last().max(config.removed.last()).map_or(0, |id| id.get());
    NodeId::new(last + 1).expect("positive")
}
