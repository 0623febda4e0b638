//! Connections, messages and surveys between the hosts.

use raft_node::node::Event;
use raft_node::node::survey::{Due, Finding, Report, ReportSource, Settings};
use raft_node::raft::peer_claim::{Claim, ClaimCheck};
use raft_node::raft::{Body, Index, Message, NodeId};
use raft_node::start::round::Shown;
use raft_node::transport::occupancy::{Answer, Hearing};

use super::machine::process::{LATEST, Process, Reporter, TICK_MS};
use super::store::{self, SOUND};
use super::world::World;

impl World {
    /// The running host at `address`, if `from` reaches it.
    pub(super) fn reach(&self, from: usize, address: &str) -> Option<usize> {
        let to =
            self.hosts.iter().position(|host| host.listens == address && host.process.is_some())?;
        (!self.is_cut(from, to)).then_some(to)
    }

    /// Dials each peer to which host `at` has no outgoing connection. An open connection answers
    /// like a ping.
    pub(super) fn dial(&mut self, at: usize) {
        for (peer, address) in self.process(at).table.peers.clone() {
            let (now, answer) = (self.now, self.handshake(at, peer, address));
            let occupancy = self.process_mut(at).occupancies.entry(peer).or_default();
            occupancy.on_answer(answer, now);
        }
        let is_unheard = |(dialler, acceptor): &&(usize, usize)| {
            let is_heard = || {
                let caller = &self.process(*dialler).settings;
                self.process(at).occupancies[&caller.id].hears(caller.process)
            };
            *acceptor == at && !is_heard()
        };
        let unheard = self.connections.iter().filter(is_unheard).map(|(dialler, _)| *dialler);
        for dialler in Vec::from_iter(unheard) {
            self.disconnect(|a, b| (a, b) == (dialler, at));
        }
    }

    /// Connects host `at` to `peer` at `address`, with the checks of the production transport.
    fn handshake(&mut self, at: usize, peer: NodeId, address: String) -> Answer<u64> {
        let Some(to) = self.reach(at, &address) else {
            return match self.reach_start(at, &address) {
                Some((_, Shown::EmptyPod | Shown::Applicant(_))) => Answer::Vacant,
                Some(_) | None => Answer::Nobody,
            };
        };
        let Settings { id: own_id, cluster_id, process, .. } = self.process(at).settings;
        let target = &self.process(to).settings;
        if (target.cluster_id, target.id) != (cluster_id, peer) {
            return Answer::Nobody;
        }
        let answer = Answer::Member(target.process);
        if self.connections.contains(&(at, to)) {
            return answer;
        }
        let (directory, listens) =
            (self.process(at).directories.own(), self.hosts[at].listens.clone());
        let Process { table, settings, .. } = self.process(at);
        let residence = table.address_list.residence(own_id, &settings.address);
        let residence = residence.filter(|_| self.hosts[at].states_address);
        let (now, target) = (self.now, self.process_mut(to));
        // The caller proves its id only if it listens at the address that the target has for that
        // id. The real handshake checks this by sending a token to that address.
        let is_proven = target.table.peers.get(&own_id) == Some(&listens);
        let is_member = target.table.peers.contains_key(&own_id);
        let peer_directory = target.directories.own();
        let claim = Claim { id: own_id, directory: Some(directory), is_member, is_proven };
        let check = target.directories.verify(&claim).expect("a sound disk");
        if check == ClaimCheck::Other || target.table.removed.contains(&own_id) {
            return Answer::Nobody;
        }
        if check == ClaimCheck::Unproven {
            return answer;
        }
        let occupancy = target.occupancies.entry(own_id).or_default();
        if !is_member {
            occupancy.on_unlisted_call(process, now);
        }
        let has_left = residence.is_some_and(|it| target.table.address_list.has_left(own_id, &it));
        let is_old_machine = has_left && !occupancy.is_occupant(process);
        if occupancy.on_call(process, now) != Hearing::Heard || is_old_machine {
            return answer;
        }
        let caller = self.process_mut(at);
        let known = caller.directories.known(peer);
        let directory = (check == ClaimCheck::Current || known == Some(peer_directory))
            .then_some(peer_directory);
        let claim = Claim { id: peer, directory, is_member: true, is_proven: true };
        if caller.directories.verify(&claim).expect("a sound disk") == ClaimCheck::Current {
            caller.survey.on_connection(peer, true);
            caller.engine.handle(Event::PeerReached { peer, address });
            self.connections.push((at, to));
        }
        answer
    }

    /// The host at the other end of the newest connection between `at` and a process of `peer`.
    fn connected(&self, at: usize, peer: NodeId) -> Option<usize> {
        let ends = self.connections.iter().rev();
        let mut others = ends.filter(|(a, b)| at == *a || at == *b).map(|(a, b)| a + b - at);
        others.find(|other| self.hosts[*other].id == peer)
    }

    pub(super) fn send(&mut self, from: usize, message: Message) {
        if let Some(to) = self.connected(from, message.to) {
            self.in_flight.push((from, to, message));
        }
    }

    /// Sends a snapshot to `peer` in one piece. The transfer fails if there is no connection.
    pub(super) fn send_snapshot(&mut self, from: usize, peer: NodeId) {
        let sender = self.process(from);
        let to = self.connected(from, peer);
        let meta = sender.applied.clone();
        let content = store::save(&sender.machine);
        let id = sender.settings.id;
        let term = sender.engine.seen().term;
        let upto = meta.last.index;
        if let Some(to) = to {
            let mut file = self.process(to).snapshots.create(&meta).expect(SOUND);
            file.write(&content).expect(SOUND);
            file.finish_received().expect(SOUND);
            let body = Body::InstallSnapshot { meta: Box::new(meta) };
            self.in_flight.push((from, to, Message { from: id, to: peer, term, body }));
        }
        let sent = Event::SnapshotSent { to: peer, upto, ok: to.is_some() };
        self.process_mut(from).engine.handle(sent);
    }

    /// Closes every connection whose two hosts satisfy `breaks`, in either order.
    pub(super) fn disconnect(&mut self, breaks: impl Fn(usize, usize) -> bool) {
        let breaks = |a: usize, b: usize| breaks(a, b) || breaks(b, a);
        self.in_flight.retain(|(from, to, _)| !breaks(*from, *to));
        let broken: Vec<_> = self.connections.extract_if(.., |(a, b)| breaks(*a, *b)).collect();
        for (dialler, acceptor) in &broken {
            let peer = self.hosts[*acceptor].id;
            if let Some(process) = &mut self.hosts[*dialler].process {
                process.survey.on_connection(peer, false);
            }
        }
        for (at, other) in broken.into_iter().flat_map(|(a, b)| [(a, b), (b, a)]) {
            let peer = self.hosts[other].id;
            if let Some(process) = &mut self.hosts[at].process {
                process.engine.handle(Event::PeerLost(peer));
            }
        }
    }

    /// Makes host `at` survey the addresses that are due. With `is_farewell`, the host is about to
    /// stop, and surveys all addresses.
    pub(super) fn survey(&mut self, at: usize, is_farewell: bool) {
        let (now, Process { hanging, survey, .. }) = (self.now, self.process_mut(at));
        for (address, _) in hanging.extract_if(.., |_, timeout| *timeout <= now) {
            survey.on_silence(&address);
        }
        let process = self.process(at);
        let log = process.engine.view(LATEST);
        let first_tick = process.began + self.first_survey_ticks;
        let now_ms = (now - process.began) * TICK_MS;
        let due = if is_farewell {
            let addresses = process.survey.addresses(&log).into_iter();
            addresses.map(|address| Due { address, probe: LATEST }).collect()
        } else if first_tick <= now {
            self.process_mut(at).survey.begin_due(&log, now_ms)
        } else {
            return;
        };
        for Due { address, probe } in due {
            self.call(at, address, probe);
        }
        self.check_pace(at, &log);
    }

    /// Lets the peers of host `at` call it once more. A fenced member answers them before it exits.
    pub(super) fn linger(&mut self, at: usize) {
        for other in (0..self.hosts.len()).filter(|other| *other != at) {
            if self.hosts[other].process.is_some() && self.calls(other, at) {
                self.call(other, self.hosts[at].listens.clone(), LATEST);
            }
        }
    }

    fn call(&mut self, at: usize, address: String, probe: Index) {
        let now = self.now;
        let request =
            self.process(at).survey.request(&self.process(at).local(probe, now), &address);
        let to = self.reach(at, &address);
        match to {
            Some(to) if self.answers_surveys => {
                let response = self.receive_call(to, at, &request);
                self.receive(at, to, ReportSource::Asked(&address), &response);
                self.check_meeting(at, to, !request.targets.is_empty());
            }
            Some(_) => self.process_mut(at).survey.on_silence(&address),
            None if self.hosts.iter().any(|host| host.drops_packets && host.listens == address) => {
                // The call fails at the timeout of its dial, or at that of its response.
                let hang_ms = self.process(at).settings.hanging_call_ms / self.rng.pick(&[1, 2]);
                self.process_mut(at).hanging.insert(address.clone(), now + hang_ms / TICK_MS);
            }
            None => match self.survey_start(at, &address, &request) {
                Some((to, response)) => {
                    self.receive(at, to, ReportSource::Asked(&address), &response);
                }
                None => self.process_mut(at).survey.on_silence(&address),
            },
        }
        self.record_survey(at, address);
    }

    /// Delivers the request of host `caller` to host `at`. Returns the response.
    pub(super) fn receive_call(&mut self, at: usize, caller: usize, request: &Report) -> Report {
        let origin = &self.hosts[caller].listens.clone();
        self.receive(at, caller, ReportSource::Called { origin }, request)
    }

    /// Delivers `report` from host `sender` to host `at`. Returns the report of host `at`.
    fn receive(&mut self, at: usize, sender: usize, from: ReportSource, report: &Report) -> Report {
        let now = self.now;
        // Record that host `at` now knows that the sender has data (invariant 2 in `ledger`). A
        // sender with other initial cluster settings looks unrelated, so it does not count.
        // However, a response from a restored cluster always counts.
        let is_restored = report.family != Some(report.cluster_id);
        let families = report.family.zip(self.process(at).settings.lineage.family);
        let is_call = matches!(from, ReportSource::Called { .. });
        let is_unrelated = (is_call || !is_restored)
            && families.is_some_and(|(sender_family, local_family)| sender_family != local_family);
        if report.has_history() && !is_unrelated {
            self.hear(at, sender);
        }
        let process = self.process_mut(at);
        // Invariant 1 in `ledger` restricts which reports may stop a serving voter. It does not
        // apply if the sender's own history was superseded, because such a sender only relays
        // another member's report.
        let stops_serving_voter = process.is_ready() && report.superseded_by.is_none();
        let local = process.local(report.probe.map_or(LATEST, |probe| probe.id.index), now);
        let was_running = process.survey.verdict().is_none();
        let finding = process.survey.on_report(&local, from, report);
        let is_stopped = was_running && process.survey.verdict().is_some();
        // A restored member that has had no leader yet holds nothing but the backup.
        let has_data = local.log.has_history() && !process.commands.is_empty();
        if process.survey.verdict().is_some() {
            process.reporter.get_or_insert(Reporter { host: sender, stops_serving_voter });
        }
        if finding == Some(Finding::Recreated) {
            process.directories.forget(report.id).expect("a sound disk");
        }
        process.follow(now);
        let response = process.survey.report(&local);
        if is_stopped && is_call && has_data {
            self.ledger.violate(format!("14: the caller {sender} stops host {at}, which has data"));
        }
        self.findings.extend(finding.map(|finding| (at, finding)));
        response
    }
}
