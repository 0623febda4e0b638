//! Simulates how hosts respond to the queries and join requests of a starting member.

use raft_node::net::address::HostPort;
use raft_node::node::Event;
use raft_node::node::survey::{Application, Occupant, Report};
use raft_node::proto::raft::{Address, JoinReply, JoinRequest};
use raft_node::raft::{Change, Configuration, DirectoryId, NodeId, TargetRole};
use raft_node::start::join::Why;
use raft_node::start::refuses_growth;
use raft_node::start::round::{Answer, Listing, Question, Shown};

use crate::member::process::CallId;

use super::machine::env::Addresses;
use super::machine::process::{LATEST, TICK_MS};
use super::world::World;

impl World {
    pub(super) fn ask(
        &mut self,
        at: usize,
        question: &Question,
        addresses: Vec<HostPort>,
    ) -> Vec<(HostPort, Answer)> {
        let answer = |address: HostPort| {
            let answer = match self.reach(at, address.as_str()) {
                Some(to) => self.answer_of_member(at, to, question, &address),
                None => self.answer_of_start(at, question, address.as_str()),
            };
            (address, answer.unwrap_or_else(|| Answer::Silence("down".into())))
        };
        addresses.into_iter().map(answer).collect()
    }

    /// Finds a host that is still starting, listens at `address`, and is reachable from host
    /// `from`. Returns it with the state that it shows on its peer port.
    pub(super) fn reach_start(&self, from: usize, address: &str) -> Option<(usize, Shown)> {
        let hosts = self.hosts.iter().enumerate();
        let mut reached =
            hosts.filter(|(to, host)| host.listens == address && !self.is_cut(from, *to));
        reached.find_map(|(to, host)| Some((to, host.life.as_ref()?.link.borrow().shown.clone()?)))
    }

    /// Sends the report `caller` to a host that is still starting at `address`. Returns that host
    /// and its response.
    pub(super) fn survey_start(
        &self,
        from: usize,
        address: &str,
        caller: &Report,
    ) -> Option<(usize, Report)> {
        let (to, shown) = self.reach_start(from, address)?;
        let link = &self.hosts[to].life.as_ref()?.link;
        link.borrow_mut().callers.insert(caller.address.clone(), caller.clone());
        Some((to, shown.answer(caller)?))
    }

    fn answer_of_start(&self, at: usize, question: &Question, address: &str) -> Option<Answer> {
        if let Question::Etcd(own_address) = question {
            return self.etcd_lists(at, address, own_address.as_str()).then_some(Answer::Yes);
        }
        match (question, self.reach_start(at, address)?.1) {
            (Question::Pods { .. }, Shown::EmptyPod) => Some(Answer::EmptyPod(address.into())),
            (Question::Pods { .. }, Shown::Inquiry(_)) => {
                let inquiry =
                    Report::inquiry(self.hosts[at].id, self.hosts[at].env.advertise.clone());
                Some(Answer::Report(Box::new(self.survey_start(at, address, &inquiry)?.1)))
            }
            (Question::Copies { .. }, Shown::Offer(offered)) => {
                Some(Answer::Offer(offered.copy.offer))
            }
            (Question::Reports { inquiry, .. }, Shown::Inquiry(_)) => {
                Some(Answer::Report(Box::new(self.survey_start(at, address, inquiry)?.1)))
            }
            (Question::Reports { .. }, Shown::Offer(_)) => Some(Answer::Yes),
            _ => None,
        }
    }

    fn answer_of_member(
        &mut self,
        at: usize,
        to: usize,
        question: &Question,
        address: &HostPort,
    ) -> Option<Answer> {
        let inquiry = Report::inquiry(self.hosts[at].id, self.hosts[at].env.advertise.clone());
        match question {
            Question::Pods { .. } => {
                self.hear(at, to);
                Some(Answer::Report(Box::new(self.receive_call(to, at, &inquiry))))
            }
            Question::Copies { own, .. } => {
                let report = self.receive_call(to, at, &inquiry);
                if let Some(outcome) = self.process(to).role.imported.clone() {
                    return Some(Answer::Imported(outcome, Some(Box::new(report))));
                }
                if let Some(call) = own.call(address, &report) {
                    self.receive_call(to, at, &call);
                }
                Some(Answer::Report(Box::new(report)))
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
            Question::Reports { inquiry, .. } => {
                Some(Answer::Report(Box::new(self.receive_call(to, at, inquiry))))
            }
        }
    }

    pub(super) fn members_at(&self, at: usize) -> Addresses {
        let process = self.process(at);
        let mut members = process.engine.view(LATEST).members;
        members.insert(process.settings.id, process.settings.address.clone());
        members
    }

    /// Lets host `via` call the address that host `at` claims in `request`, and judge the answer.
    fn call_back(&mut self, via: usize, at: usize, request: &JoinRequest) -> Result<(), Why> {
        let id = NodeId::new(request.id).expect("positive");
        let address = self.hosts[via].env.overrides.get(&id).unwrap_or(&request.address);
        let occupant = if self.hosts[at].listens == *address {
            Occupant::Applicant
        } else if self.reach(via, address).is_some() || self.reach_start(via, address).is_some() {
            Occupant::OtherProcess
        } else {
            Occupant::Nobody
        };
        let directory = (request.directory_id != 0).then_some(DirectoryId(request.directory_id));
        let application = Application { id, directory, caller: String::new() };
        let now_ms = self.now * TICK_MS;
        let is_admitted = self.process_mut(via).applicants.admits(application, occupant, now_ms);
        if is_admitted { Ok(()) } else { Err(Why::NotAtAddress) }
    }

    /// Whether the only voter of `config` refuses growth. A replica at host `via` has that voter's
    /// last report, and adds no member while it cannot reach the voter.
    fn refuses_second_voter(&self, via: usize, config: &Configuration) -> bool {
        let Some(voter) = config.voters.first().filter(|_| config.voters.len() == 1) else {
            return false;
        };
        let host = if self.process(via).settings.id == *voter {
            Some(via)
        } else {
            self.members_at(via).get(voter).and_then(|address| self.reach(via, address))
        };
        !self.grows_unguarded && host.is_none_or(|at| refuses_growth(&self.process(at).role.config))
    }

    /// Handles a join request by the rules of `handlers::Membership`. If a membership change is
    /// needed, this proposes it and returns `NotNow`; a retry succeeds once the change is applied.
    pub(super) fn admit(
        &mut self,
        at: usize,
        join_target: &HostPort,
        request: &JoinRequest,
        is_replica: bool,
    ) -> Result<JoinReply, Why> {
        let via = self
            .reach(at, join_target.as_str())
            .filter(|via| self.serves(*via))
            .ok_or(Why::NotNow)?;
        let (engine, members) = (&self.process(via).engine, self.members_at(via));
        let config = engine.raft().membership_at(engine.applied()).clone();
        let listed =
            |(id, address): (&NodeId, &String)| Address { id: id.get(), address: address.clone() };
        let reply = JoinReply {
            cluster: self.process(via).settings.cluster_id,
            members: members.iter().map(listed).collect(),
            term: engine.seen().term.0,
            directory_id: 0,
        };
        if ![0, reply.cluster].contains(&request.cluster) {
            return Err(Why::OnlyCopy);
        }
        let (id, address) = (NodeId::new(request.id).expect("positive"), request.address.clone());
        let is_listed = members.get(&id) == Some(&address);
        let offered = (request.directory_id != 0).then_some(DirectoryId(request.directory_id));
        let named = config.directories.get(&id).copied();
        let is_repeat = offered.is_some() && offered == named;
        if (is_listed && !is_repeat) || request.replaces != 0 {
            self.call_back(via, at, request)?;
        }
        let changes = match (offered, named) {
            _ if config.was_removed(id) => return Err(Why::IdSpent(next_id(&config))),
            (None, _) if config.is_member(id) => {
                return if is_listed { Ok(reply) } else { Err(Why::IdInUse) };
            }
            (None, _) => {
                let holder =
                    members.iter().find(|(id, at)| config.is_member(**id) && **at == address);
                if let Some((holder, _)) = holder {
                    return Err(Why::AddressInUse(*holder));
                }
                if !is_replica && self.refuses_second_voter(via, &config) {
                    return Err(Why::FounderFormsAlone);
                }
                let replaces =
                    NodeId::new(request.replaces).filter(|old| !config.was_removed(*old));
                if replaces.is_some_and(|old| !config.is_member(old)) {
                    return Err(Why::NoMember);
                }
                self.check_replacement(via, replaces);
                if is_replica {
                    Change::add_replica(id, address)
                } else {
                    vec![Change::Add { id, address, role: TargetRole::Voter { replaces } }]
                }
            }
            (Some(_), _) if !config.is_member(id) => return Err(Why::NoMember),
            (Some(_), _) if !is_listed => return Err(Why::OtherAddress(id)),
            (Some(offered), Some(named)) if named.random() == offered.random() => {
                if named != offered {
                    self.check_erasure(at);
                    self.trace(|| format!("{at} rejoins with an empty directory"));
                }
                return Ok(JoinReply { directory_id: named.0, ..reply });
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
