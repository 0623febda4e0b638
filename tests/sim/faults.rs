//! The faults of a run. They are planned in advance, as a list that can be shrunk, printed and
//! replayed. The target of a fault is resolved only when the fault is injected.

use std::fmt;

use crate::rng::Rng;

/// One planned fault, with its time.
#[derive(Clone, Debug)]
pub struct Decision {
    /// The time of the fault.
    pub at_us: u64,
    /// The fault.
    pub fault: Fault,
}

impl Decision {
    /// Draws a power cut that hits a member during its first start.
    pub fn at_first_start(rng: &mut Rng, members: u64) -> Self {
        let (member, operations) = (rng.below(members) as usize, rng.below(14));
        let fault = Fault::PowerCutAt { whom: Whom::Member(member), operations };
        Self { at_us: 0, fault }
    }
}

/// The member that a fault targets.
#[derive(Clone, Copy, Debug)]
pub enum Whom {
    /// The member with this index.
    Member(usize),
    /// The leader at the time of the fault. If there is no leader, the member with this index.
    Leader(usize),
}

/// The faults that can be injected. Times are in microseconds, and sets of members are bit masks.
#[derive(Clone, Copy, Debug)]
pub enum Fault {
    /// No messages pass between the members in `set` and the other members.
    Partition { set: u64, for_us: u64 },
    /// No messages pass to or from one member.
    Isolate { whom: Whom, for_us: u64 },
    /// The members in `set` cannot send to the other members, but still receive from them.
    OneWay { set: u64, for_us: u64 },
    /// The members in `set` are partitioned from the rest, but the member `whom` still reaches both
    /// sides.
    Bridge { whom: Whom, set: u64, for_us: u64 },
    /// A link's latency grows by `by_us`.
    SlowLink { from: usize, to: usize, by_us: u64, for_us: u64 },
    /// The connections between two members break, and messages in flight are lost.
    Disconnect { first: usize, second: usize },
    /// Inbound connections break and are refused; the member's outbound ones stay up.
    Refuse { whom: Whom, for_us: u64 },
    /// The process is paused.
    Pause { whom: Whom, for_us: u64 },
    /// The process is killed, but its machine keeps running.
    Kill { whom: Whom, down_us: u64 },
    /// All members of the set lose power.
    PowerCut { set: u64, down_us: u64 },
    /// One member loses power.
    PowerCutOne { whom: Whom, down_us: u64 },
    /// The power fails in the middle of an upcoming disk operation.
    PowerCutAt { whom: Whom, operations: u64 },
    /// The process shuts down gracefully.
    Stop { whom: Whom, down_us: u64 },
    /// Every sync is slower by the factor `times`.
    SlowDisk { whom: Whom, times: u64, for_us: u64 },
    /// No sync completes.
    HungDisk { whom: Whom, for_us: u64 },
    /// An upcoming write, sync, rename or removal fails.
    WriteError { whom: Whom, operations: u64 },
    /// An upcoming read fails. The process is killed, so that it reads its files on restart.
    ReadError { whom: Whom, reads: u64, down_us: u64 },
    /// The disk has only `room_bytes` of free space.
    DiskFull { whom: Whom, room_bytes: u64, for_us: u64 },
    /// A bit of some file flips. The process is killed, so that it reads the file on restart.
    BitRot { whom: Whom, place: u64, down_us: u64 },
    /// An upcoming write is acknowledged, but never reaches the disk.
    LostWrite { whom: Whom, operations: u64 },
    /// An upcoming write lands at the wrong position.
    MisdirectedWrite { whom: Whom, operations: u64, sectors: u64 },
    /// The clock jumps forward by `ticks`.
    ClockJump { whom: Whom, ticks: u64 },
    /// The clock runs at `percent` of its normal speed.
    ClockRate { whom: Whom, percent: u64, for_us: u64 },
    /// An operator requests a leadership transfer.
    Transfer { to: Option<usize> },
    /// A host requests a vote in the name of a candidate with an empty log.
    VoteRequest { at: usize, candidate: usize, terms_ahead: u64 },
    /// The data directory is emptied.
    Wipe { whom: Whom },
    /// An operator asks a member for a membership change. If it adds a machine, that machine is
    /// started after a delay, or not at all.
    Change {
        via: Whom,
        wanted: MembershipRequest,
        first: usize,
        second: usize,
        starts_us: Option<u64>,
    },
    /// A member that stopped after its removal is restarted on its old disk.
    Revive { which: usize },
}

/// The kind of membership change that an operator requests. The affected member is chosen when the
/// request is sent.
#[derive(Clone, Copy, Debug)]
pub enum MembershipRequest {
    /// Adds a voter.
    Grow,
    /// Adds a learner.
    Learn,
    /// Adds a replica.
    AddReplica,
    /// Promotes a learner.
    Promote,
    /// Removes a member.
    Remove,
    /// Removes the leader.
    RemoveLeader,
    /// Replaces a member with a new machine.
    Replace,
    /// Changes a member's address.
    UpdateAddress,
    /// Several changes in one step.
    Several,
    /// An invalid change.
    Nonsense,
}

/// Draws membership requests for a period of `for_us`, about `every_us` apart.
pub fn changes(rng: &mut Rng, places: u64, for_us: u64, every_us: u64) -> Vec<Decision> {
    let mut decisions = Vec::new();
    let mut at_us = rng.around(every_us);
    while at_us < for_us {
        decisions.push(Decision { at_us, fault: change(rng, places) });
        // Sometimes the next request follows almost at once, so that two changes race.
        let soon = if rng.one_in(6) { 20_000 } else { every_us };
        at_us += rng.around(soon) + 1;
    }
    decisions
}

fn change(rng: &mut Rng, places: u64) -> Fault {
    let (first, second) = (rng.below(places) as usize, rng.below(64) as usize);
    if rng.one_in(12) {
        return Fault::Revive { which: first };
    }
    let asked = rng.below(places) as usize;
    let via = if rng.one_in(2) { Whom::Leader(asked) } else { Whom::Member(asked) };
    let wanted = match rng.below(20) {
        0..=4 => MembershipRequest::Grow,
        5 => MembershipRequest::Learn,
        6..=7 => MembershipRequest::Promote,
        8..=10 => MembershipRequest::Remove,
        11..=12 => MembershipRequest::RemoveLeader,
        13..=14 => MembershipRequest::Replace,
        15 => MembershipRequest::UpdateAddress,
        16..=18 => MembershipRequest::Several,
        _ => MembershipRequest::Nonsense,
    };
    let starts_us = (!rng.one_in(8)).then(|| rng.around(300_000));
    Fault::Change { via, wanted, first, second, starts_us }
}

impl fmt::Display for Decision {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (seconds, millis) = (self.at_us / 1_000_000, self.at_us / 1000 % 1000);
        write!(f, "{seconds:4}.{millis:03} s  {:?}", self.fault)
    }
}

/// A bit mask of the kinds of faults that a run may have. Each seed has its own profile.
#[derive(Clone, Copy, Debug)]
pub struct FaultProfile(u32);

const KINDS: u32 = 24;

impl FaultProfile {
    /// Draws a random subset of the kinds of faults. One profile in eight has all kinds.
    pub fn draw(rng: &mut Rng) -> Self {
        let all = (1 << KINDS) - 1;
        let bits = match rng.below(8) {
            0 => all,
            1 => rng.next() as u32 & rng.next() as u32 & all,
            _ => rng.next() as u32 & all,
        };
        Self(bits)
    }

    /// Draws faults for a period of `for_us`, about `every_us` apart.
    pub fn decide(self, rng: &mut Rng, members: u64, for_us: u64, every_us: u64) -> Vec<Decision> {
        let mut decisions = Vec::new();
        let mut at_us = rng.around(every_us);
        while at_us < for_us {
            let kind = rng.below(u64::from(KINDS)) as u32;
            if self.0 & (1 << kind) != 0 {
                let fault = draw(kind, rng, members);
                decisions.push(Decision { at_us, fault });
            }
            at_us += rng.around(every_us) + 1;
        }
        decisions
    }
}

fn draw(kind: u32, rng: &mut Rng, members: u64) -> Fault {
    let member = rng.below(members) as usize;
    let other = (member as u64 + 1 + rng.below(members - 1)) % members;
    let other = other as usize;
    let whom = if rng.one_in(2) { Whom::Leader(member) } else { Whom::Member(member) };
    let set = rng.between(1, (1 << members) - 2);
    let for_us = rng.around(3_000_000) + 1000;
    let down_us = rng.around(2_000_000) + 1000;
    let operations = rng.below(40);
    match kind {
        0 => Fault::Partition { set, for_us },
        1 => Fault::Isolate { whom, for_us },
        2 => Fault::OneWay { set, for_us },
        3 => Fault::Bridge { whom, set, for_us },
        4 => {
            let by_us = rng.around(100_000);
            Fault::SlowLink { from: member, to: other, by_us, for_us }
        }
        5 if rng.one_in(2) => Fault::Refuse { whom, for_us },
        5 => Fault::Disconnect { first: member, second: other },
        6 => Fault::Pause { whom, for_us: rng.around(800_000) + 1000 },
        7 => Fault::Kill { whom, down_us },
        8 => Fault::PowerCut { set: rng.between(1, (1 << members) - 1), down_us },
        9 => Fault::PowerCutOne { whom, down_us },
        10 => Fault::PowerCutAt { whom, operations },
        11 => Fault::Stop { whom, down_us },
        12 => Fault::SlowDisk { whom, times: rng.between(3, 200), for_us },
        13 => Fault::HungDisk { whom, for_us },
        14 => Fault::WriteError { whom, operations },
        15 => Fault::ReadError { whom, reads: rng.below(20), down_us },
        16 => Fault::DiskFull { whom, room_bytes: rng.below(1 << 15), for_us },
        17 => Fault::BitRot { whom, place: rng.next(), down_us },
        18 => Fault::LostWrite { whom, operations },
        19 => Fault::MisdirectedWrite { whom, operations, sectors: rng.between(1, 9) },
        20 => Fault::ClockJump { whom, ticks: rng.between(1, 200) },
        21 => Fault::ClockRate { whom, percent: rng.between(10, 300), for_us },
        22 => {
            if rng.one_in(3) {
                let terms_ahead = rng.below(3);
                return Fault::VoteRequest { at: member, candidate: other, terms_ahead };
            }
            Fault::Transfer { to: rng.one_in(2).then_some(member) }
        }
        _ => Fault::Wipe { whom },
    }
}
