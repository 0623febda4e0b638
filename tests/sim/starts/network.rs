//! Connections, messages and surveys between the hosts.

use raft_node::node::Event;
use raft_node::node::survey::{Due, Finding, Report, ReportSource};
use raft_node::raft::peer_claim::{Claim, ClaimCheck, PeerRejection};
use raft_node::raft::{Body, Message, NodeId};

use super::machine::process::{LATEST, TICK_MS};
use super::store::{self, SOUND};
use super::world::World;

impl World {
    /// The running host at `address`, if `from` reaches it.
    pub(super) fn reach(&self, from: usize, address: &str) -> Option<usize> {
        let to =
            self.hosts.iter().position(|host| host.listens == address && host.process.is_some())?;
        (!self.is_cut(from, to)).then_some(to)
    }

    /// Dials the peers to which `at` has no connection of its own, as the transport does.
    pub(super) fn dial(&mut self, at: usize) {
        let (own, directory) = (self.hosts[at].id, self.process(at).directories.own());
        for (peer, address) in self.process(at).table.peers.clone() {
            let Some(to) = self.reach(at, &address) else { continue };
            if self.connections.contains(&(at, to)) {
                continue;
            }
            let (cluster_id, listens) =
                (self.process(at).settings.cluster_id, self.hosts[at].listens.clone());
            let target = &self.process(to).settings;
            if target.cluster_id != cluster_id {
                let has_left = target.lineage.ancestry.force_from(cluster_id).is_some();
                let why = has_left.then_some(PeerRejection::ClusterLeft);
                let is_plain = self.process(to).role.plain == Some(cluster_id);
                if let Some(why) = why.or(is_plain.then_some(PeerRejection::ClusterHasData)) {
                    self.process_mut(at).survey.on_rejection(peer, Some(why));
                }
                continue;
            }
            if target.id != peer {
                continue;
            }
            let target = self.process_mut(to);
            // A member proves its id by the token that arrives at its address.
            let is_proven = target.table.peers.get(&own) == Some(&listens);
            let (is_member, theirs) =
                (target.table.peers.contains_key(&own), target.directories.own());
            let claim = Claim { id: own, directory: Some(directory), is_member, is_proven };
            let check = target.directories.verify(&claim).expect("a sound disk");
            let why = match check {
                _ if target.table.removed.contains(&own) => Some(PeerRejection::Removed),
                ClaimCheck::Other => Some(PeerRejection::OtherDirectory),
                _ => None,
            };
            let caller = self.process_mut(at);
            if why.is_some() {
                caller.survey.on_rejection(peer, why);
                continue;
            }
            if check == ClaimCheck::Unproven {
                continue;
            }
            let known = caller.directories.known(peer);
            let directory = (check.may_learn_ours() || known == Some(theirs)).then_some(theirs);
            let claim = Claim { id: peer, directory, is_member: true, is_proven: true };
            if caller.directories.verify(&claim).expect("a sound disk") == ClaimCheck::Current {
                caller.survey.on_rejection(peer, None);
                caller.engine.handle(Event::PeerReached { peer, address });
                self.connections.push((at, to));
            }
        }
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

    /// The whole snapshot arrives at once, or not at all.
    pub(super) fn send_snapshot(&mut self, from: usize, peer: NodeId) {
        let (sender, to) = (self.process(from), self.connected(from, peer));
        let (meta, content) = (sender.applied.clone(), store::save(&sender.machine));
        let (id, term, upto) = (sender.settings.id, sender.engine.seen().term, meta.last.index);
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

    /// Closes the connections for whose two ends `breaks` holds.
    pub(super) fn disconnect(&mut self, breaks: impl Fn(usize, usize) -> bool) {
        let breaks = |a: usize, b: usize| breaks(a, b) || breaks(b, a);
        self.in_flight.retain(|(from, to, _)| !breaks(*from, *to));
        let broken: Vec<_> = self.connections.extract_if(.., |(a, b)| breaks(*a, *b)).collect();
        for (dialler, acceptor) in &broken {
            let peer = self.hosts[*acceptor].id;
            if let Some(process) = &mut self.hosts[*dialler].process {
                process.survey.on_disconnection(peer);
            }
        }
        for (at, other) in broken.into_iter().flat_map(|(a, b)| [(a, b), (b, a)]) {
            let peer = self.hosts[other].id;
            if let Some(process) = &mut self.hosts[at].process {
                process.engine.handle(Event::PeerLost(peer));
            }
        }
    }

    /// Surveys the addresses whose turn it is. With `is_farewell`: all of them.
    pub(super) fn survey(&mut self, at: usize, is_farewell: bool) {
        let (now, process) = (self.now, self.process(at));
        let (log, first) = (process.engine.view(LATEST), process.began + self.first_survey_ticks);
        let now_ms = (now - process.began) * TICK_MS;
        let due = if is_farewell {
            let addresses = process.survey.addresses(&log).into_iter();
            addresses.map(|address| Due { address, probe: LATEST }).collect()
        } else if first <= now {
            self.process_mut(at).survey.begin_due(&log, now_ms)
        } else {
            return;
        };
        for Due { address, probe } in due {
            let own =
                self.process(at).survey.request(&self.process(at).local(probe, now), &address);
            let to = self.reach(at, &address);
            match to {
                Some(to) if self.answers_surveys => {
                    let theirs = self.receive(to, at, ReportSource::Called, &own);
                    self.receive(at, to, ReportSource::Asked(&address), &theirs);
                    self.check_meeting(at, to, !own.targets.is_empty());
                }
                Some(_) => self.process_mut(at).survey.on_unsupported(&address),
                None => match self.survey_start(at, &address, &own) {
                    Some((to, theirs)) => {
                        self.receive(at, to, ReportSource::Asked(&address), &theirs);
                    }
                    None => self.process_mut(at).survey.on_silence(&address),
                },
            }
            self.record_survey(at, address);
        }
        self.check_pace(at, &log);
    }

    /// Gives the report of the host `sender` to a process, and returns its own report.
    pub(super) fn receive(
        &mut self,
        at: usize,
        sender: usize,
        from: ReportSource,
        theirs: &Report,
    ) -> Report {
        let now = self.now;
        // A cluster with other initial members cannot be told from a stranger, unless it was
        // restored, and answers at a listed address.
        let is_restored = theirs.family != Some(theirs.cluster_id);
        let families = theirs.family.zip(self.process(at).settings.lineage.family);
        let is_stranger = (from == ReportSource::Called || !is_restored)
            && families.is_some_and(|(one, other)| one != other);
        if theirs.has_history() && !is_stranger {
            self.hear(at, sender);
        }
        let process = self.process_mut(at);
        // A member that has yielded only passes on the report of another.
        let counts = process.is_ready() && theirs.superseded_by.is_none();
        let local = process.local(theirs.probe.map_or(LATEST, |probe| probe.id.index), now);
        let finding = process.survey.on_report(&local, from, theirs);
        if process.survey.verdict().is_some() {
            process.responder.get_or_insert((sender, counts));
        }
        if finding == Some(Finding::Recreated) {
            process.directories.forget(theirs.id).expect("a sound disk");
        }
        process.follow(now);
        let own = process.survey.report(&local);
        self.findings.extend(finding.map(|finding| (at, finding)));
        own
    }
}
