//! The nemesis injects the planned faults into the members, and repairs them later.
//!
//! The nemesis damages a disk, or makes it lose writes, only if a quorum of intact disks remains. A
//! member that finds its disk damaged stays down until it is readmitted. In runs with membership
//! changes, the current configuration determines the quorum (see `changes`). Within these limits,
//! no data may be lost, and no client may get a wrong response.

use std::io::ErrorKind;

use raft_node::node::Event;
use raft_node::raft::{Body, EntryId, Message, Term};
use raft_node::storage::testing::Fault as DiskFault;

use crate::faults::{Fault, Whom};
use crate::member::Damage;
use crate::member::processes::Termination;
use crate::simulator::{SimEvent, Simulator};

/// An action that ends a fault.
#[derive(Clone, Debug)]
pub enum Repair {
    /// These links (from, to) work again.
    Links(Vec<(usize, usize)>),
    /// A link is as fast as before.
    Speed { from: usize, to: usize, by_us: u64 },
    /// A member can be dialled again.
    Dialling { at: usize },
    /// A paused process resumes.
    Resume { at: usize, until_us: u64 },
    /// Syncs are as fast as before.
    Disk { at: usize },
    /// The disk has free space again.
    DiskSpace { at: usize },
    /// A clock runs at normal speed again.
    Clock { at: usize },
    /// A power cut that exposes a lost or misdirected write.
    Reveal { at: usize },
}

impl Simulator {
    /// Injects a planned fault, if it is still applicable.
    pub fn inject(&mut self, decision: usize) {
        if self.healed {
            return;
        }
        let decision = self.plan.decisions[decision].clone();
        self.print_trace(|| format!("-- {:?}", decision.fault));
        self.trace(11, 0, decision.at_us);
        match decision.fault {
            Fault::Partition { set, for_us } => {
                self.stats.partitions += 1;
                self.cut(for_us, |from, to| (set >> from & 1) != (set >> to & 1));
            }
            Fault::Isolate { whom, for_us } => {
                let at = self.whom(whom);
                self.stats.partitions += 1;
                self.cut(for_us, |from, to| from == at || to == at);
            }
            Fault::OneWay { set, for_us } => {
                self.stats.one_way += 1;
                self.cut(for_us, |from, to| (set >> from & 1) == 1 && (set >> to & 1) == 0);
            }
            Fault::Bridge { whom, set, for_us } => {
                let at = self.whom(whom);
                self.stats.bridges += 1;
                self.cut(for_us, |from, to| {
                    from != at && to != at && (set >> from & 1) != (set >> to & 1)
                });
            }
            Fault::SlowLink { from, to, by_us, for_us } => {
                self.stats.slow_links += 1;
                self.network.link(from, to).slow_us += by_us;
                self.schedule_repair(for_us, Repair::Speed { from, to, by_us });
            }
            Fault::Disconnect { first, second } => {
                self.stats.disconnects += 1;
                self.disconnect(first, second);
            }
            Fault::Refuse { whom, for_us } => {
                let at = self.whom(whom);
                self.stats.refusals += 1;
                self.refuse(at);
                self.schedule_repair(for_us, Repair::Dialling { at });
            }
            Fault::VoteRequest { at, candidate, terms_ahead } => {
                self.ask_vote(at, candidate, terms_ahead);
            }
            Fault::Transfer { to } => self.ask_transfer(to),
            Fault::Change { via, wanted, first, second, starts_us } => {
                let at = self.whom(via);
                self.ask_change(at, wanted, (first, second), starts_us);
            }
            Fault::Revive { which } => self.revive(which),
            Fault::PowerCut { set, down_us } => {
                for at in (0..self.members.len()).filter(|at| set >> at & 1 == 1) {
                    self.power_cut(at, down_us);
                }
            }
            other => self.inject_at_member(other),
        }
    }

    /// Injects a fault that affects one member.
    fn inject_at_member(&mut self, fault: Fault) {
        match fault {
            Fault::Pause { whom, for_us } => self.pause(whom, for_us),
            Fault::Kill { whom, down_us } => {
                let at = self.whom(whom);
                if self.members[at].process.is_some() {
                    self.stats.kills += 1;
                    self.die(at, Termination::Killed, Some(down_us));
                }
            }
            Fault::PowerCutOne { whom, down_us } => {
                let at = self.whom(whom);
                self.power_cut(at, down_us);
            }
            Fault::Stop { whom, down_us } => self.stop(whom, down_us),
            Fault::ClockJump { whom, ticks } => {
                let at = self.whom(whom);
                let member = &mut self.members[at];
                self.stats.clock_faults += 1;
                if member.paused_until_us.is_some() {
                    member.ticks_missed += ticks as u32;
                } else {
                    let life = member.life;
                    self.burst(at, life, ticks as u32);
                }
            }
            Fault::ClockRate { whom, percent, for_us } => {
                let at = self.whom(whom);
                self.stats.clock_faults += 1;
                self.members[at].clock_percent = percent;
                self.schedule_repair(for_us, Repair::Clock { at });
            }
            Fault::Wipe { whom } => self.wipe(whom),
            other => self.inject_at_disk(other),
        }
    }

    /// Injects a fault that affects one disk.
    fn inject_at_disk(&mut self, fault: Fault) {
        match fault {
            Fault::SlowDisk { whom, times, for_us } => {
                let at = self.whom(whom);
                self.stats.slow_disks += 1;
                self.members[at].disk_slow = times;
                self.schedule_repair(for_us, Repair::Disk { at });
            }
            Fault::HungDisk { whom, for_us } => {
                let at = self.whom(whom);
                self.stats.hung_disks += 1;
                self.members[at].disk_hung_until_us = self.now_us + for_us;
            }
            Fault::PowerCutAt { whom, operations } => {
                let at = self.whom(whom);
                self.members[at].power_armed = true;
                self.arm(at, operations, DiskFault::PowerCut);
                self.stats.power_cuts += 1;
            }
            Fault::WriteError { whom, operations } => {
                let at = self.whom(whom);
                self.stats.write_errors += 1;
                self.arm(at, operations, DiskFault::Fail(ErrorKind::Other));
            }
            Fault::ReadError { whom, reads, down_us } => {
                let at = self.whom(whom);
                let disk = &self.members[at].disk;
                disk.fail_read_at(disk.reads() + reads, ErrorKind::Other);
                self.stats.read_errors += 1;
                if self.members[at].process.is_some() {
                    self.die(at, Termination::Killed, Some(down_us));
                }
            }
            Fault::DiskFull { whom, room_bytes, for_us } => {
                let at = self.whom(whom);
                let disk = &self.members[at].disk;
                disk.set_capacity(Some(disk.used_bytes() + room_bytes));
                self.stats.disks_full += 1;
                self.notify_disk_space(at, true);
                self.schedule_repair(for_us, Repair::DiskSpace { at });
            }
            Fault::BitRot { whom, place, down_us } => self.rot(whom, place, down_us),
            Fault::LostWrite { whom, operations } => {
                self.inject_silent_fault(whom, operations, DiskFault::LoseWrite);
            }
            Fault::MisdirectedWrite { whom, operations, sectors } => {
                self.inject_silent_fault(whom, operations, DiskFault::MisdirectWrite { sectors });
            }
            other => unreachable!("{other:?} is not a disk fault"),
        }
    }

    fn whom(&self, whom: Whom) -> usize {
        match whom {
            Whom::Member(at) => self.present_machine(at),
            Whom::Leader(otherwise) => {
                self.leader().unwrap_or_else(|| self.present_machine(otherwise))
            }
        }
    }

    fn schedule_repair(&mut self, for_us: u64, repair: Repair) {
        let era = self.era;
        self.queue.push(self.now_us + for_us, SimEvent::Repair { repair, era });
    }

    fn cut(&mut self, for_us: u64, which: impl Fn(usize, usize) -> bool) {
        let count = self.members.len();
        let pairs = (0..count).flat_map(|from| (0..count).map(move |to| (from, to)));
        let cut: Vec<_> = pairs.filter(|(from, to)| from != to && which(*from, *to)).collect();
        for (from, to) in &cut {
            self.network.link(*from, *to).cuts += 1;
            self.schedule_keepalive(*from, *to);
            self.schedule_keepalive(*to, *from);
        }
        self.schedule_repair(for_us, Repair::Links(cut));
    }

    fn pause(&mut self, whom: Whom, for_us: u64) {
        let at = self.whom(whom);
        let until_us = self.now_us + for_us;
        let member = &mut self.members[at];
        if member.process.is_none() || member.paused_until_us.is_some() {
            return;
        }
        self.stats.pauses += 1;
        member.paused_until_us = Some(until_us);
        self.schedule_repair(for_us, Repair::Resume { at, until_us });
    }

    fn power_cut(&mut self, at: usize, down_us: u64) {
        if self.members[at].process.is_some() {
            self.stats.power_cuts += 1;
            self.die(at, Termination::PowerCut, Some(down_us));
        }
    }

    /// Simulates SIGTERM: a leader transfers leadership, and the process exits some time later.
    fn stop(&mut self, whom: Whom, down_us: u64) {
        let at = self.whom(whom);
        let member = &self.members[at];
        if member.process.is_none() || member.paused_until_us.is_some() {
            return;
        }
        self.stats.stops += 1;
        let life = member.life;
        self.give(at, Event::Stop);
        if !self.lives(at, life) {
            return;
        }
        let grace_us = self.rng.below(1_000_000);
        self.stopping.insert(at);
        self.queue.push(self.now_us + grace_us, SimEvent::Stopped { at, life });
        // The exit increments `life`, so the start event must carry the next value.
        let start = SimEvent::Start { at, life: life + 1 };
        self.queue.push(self.now_us + grace_us + down_us, start);
    }

    /// Empties a member's data directory, but only if all other members know its directory id.
    fn wipe(&mut self, whom: Whom) {
        let at = self.whom(whom);
        if !self.may_damage(at) || !self.is_known_to_all(at) {
            return;
        }
        self.stats.wipes += 1;
        self.die(at, Termination::Killed, None);
        let disk = &self.members[at].disk;
        for name in disk.names() {
            disk.lose_file(&name);
        }
        let groups_then = Some(self.members[at].groups);
        self.members[at].damage = Some(Damage { operation: None, groups_then });
        self.lose_directory(at);
    }

    fn arm(&self, at: usize, operations: u64, fault: DiskFault) {
        let disk = &self.members[at].disk;
        disk.fault_at(disk.operations() + operations, fault);
    }

    /// Whether the disk of `at` is still intact, and may be damaged without endangering the quorum.
    fn may_damage(&self, at: usize) -> bool {
        if self.members[at].ruined || self.members[at].damage.is_some() {
            return false;
        }
        if self.plan.changing() && !self.was_removed_permanently(at) && !self.is_calm() {
            return false;
        }
        let voters = &self.checker.configurations.current().voters;
        self.was_removed_permanently(at) || self.has_good_quorum(voters, Some(at))
    }

    fn rot(&mut self, whom: Whom, place: u64, down_us: u64) {
        let at = self.whom(whom);
        let disk = &self.members[at].disk;
        let names = disk.names();
        if names.is_empty() || !self.may_damage(at) {
            return;
        }
        let name = &names[(place % names.len() as u64) as usize];
        let bits = disk.content(name).expect("the file was just listed").len() * 8;
        if bits == 0 {
            return;
        }
        // Usually flip a bit in the first 4 KiB, because the rest of a file is often blank.
        let most = if place >> 60 == 0 { bits } else { bits.min(8 * 4096) };
        let bit = (place >> 8) as usize % most;
        disk.flip_bit(name, bit);
        self.print_trace(|| format!("bit {bit} of {name} of member {at} is flipped"));
        let groups_then = Some(self.members[at].groups);
        self.members[at].damage = Some(Damage { operation: None, groups_then });
        self.stats.bits_rotten += 1;
        if self.members[at].process.is_some() {
            self.die(at, Termination::Killed, Some(down_us));
        }
    }

    /// Makes an upcoming write silently fail. A later power cut exposes it.
    fn inject_silent_fault(&mut self, whom: Whom, operations: u64, fault: DiskFault) {
        let at = self.whom(whom);
        if !self.may_damage(at) {
            return;
        }
        let operation = self.members[at].disk.operations() + operations;
        self.arm(at, operations, fault);
        self.members[at].damage = Some(Damage { operation: Some(operation), groups_then: None });
        match fault {
            DiskFault::LoseWrite => self.stats.writes_lost += 1,
            _ => self.stats.writes_misdirected += 1,
        }
        let for_us = self.rng.around(3_000_000);
        self.schedule_repair(for_us, Repair::Reveal { at });
    }

    fn ask_transfer(&mut self, to: Option<usize>) {
        let Some(at) = self.leader() else { return };
        if self.members[at].paused_until_us.is_some() {
            return;
        }
        self.stats.transfers_asked += 1;
        self.transfer(at, to.map(|to| self.members[to].id), false);
    }

    fn ask_vote(&mut self, at: usize, candidate: usize, terms_ahead: u64) {
        if self.members[at].process.is_none() || self.members[at].paused_until_us.is_some() {
            return;
        }
        let term = Term(self.process(at).engine.raft().term().0 + terms_ahead);
        if term == Term(0) {
            return;
        }
        let (from, to) = (self.members[candidate].id, self.members[at].id);
        let last = EntryId::default();
        let body = Body::RequestVote { last, pre_vote: false, transfer: false };
        self.give(at, Event::Message(Message { from, to, term, body }));
    }

    /// Ends a fault.
    pub fn repair(&mut self, repair: Repair) {
        match repair {
            Repair::Links(cut) => {
                for (from, to) in cut {
                    self.network.link(from, to).cuts -= 1;
                }
            }
            Repair::Speed { from, to, by_us } => self.network.link(from, to).slow_us -= by_us,
            Repair::Dialling { at } => self.accept(at),
            Repair::Resume { at, until_us } => {
                if self.members[at].paused_until_us == Some(until_us) {
                    self.resume(at);
                }
            }
            Repair::Disk { at } => self.members[at].disk_slow = 1,
            Repair::DiskSpace { at } => {
                self.members[at].disk.set_capacity(None);
                self.notify_disk_space(at, false);
            }
            Repair::Clock { at } => self.members[at].clock_percent = 100,
            Repair::Reveal { at } => self.power_cut(at, 500_000),
        }
    }

    /// Notifies a member whether its disk is short of space.
    fn notify_disk_space(&mut self, at: usize, short: bool) {
        let member = &self.members[at];
        if member.process.is_some() && member.paused_until_us.is_none() {
            self.give(at, Event::DiskSpaceShort(short));
        }
    }

    /// Repairs all faults that can be repaired.
    pub fn heal(&mut self) {
        self.healed = true;
        self.era += 1;
        self.network.heal();
        for at in 0..self.members.len() {
            let member = &mut self.members[at];
            member.clock_percent = 100;
            member.disk_slow = 1;
            member.disk_hung_until_us = 0;
            member.disk.set_capacity(None);
            member.disk.clear_faults();
            self.notify_disk_space(at, false);
            let member = &mut self.members[at];
            if member.paused_until_us.is_some() {
                self.resume(at);
            }
            let member = &self.members[at];
            if member.process.is_none() && self.should_run(at) {
                let life = member.life;
                self.queue.push(self.now_us, SimEvent::Start { at, life });
            }
        }
    }
}
