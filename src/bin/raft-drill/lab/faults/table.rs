//! The kinds of fault. Each has one row, from which all else about it follows.

use crate::lab::history::Ms;
use crate::shared::cluster::control::Fault as Harm;
use clap::ValueEnum;
use serde::{Deserialize, Serialize};

/// A kind of fault. The variants' doc comments are shown in `--help`, on the lab's web page, and in
/// the manual.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Kind {
    /// The member stops cleanly, and starts again
    Stop,
    /// The member crashes, and starts again
    Kill,
    /// The member hangs, with its connections open
    Freeze,
    /// The member crashes, and starts again with an empty disk
    LoseDisk,
    /// The member hands its leadership over, or takes the leadership if it is a follower
    #[value(name = "hand-over")]
    #[serde(rename = "hand-over")]
    TransferLeadership,
    /// All members crash, and start again after 25 s
    Outage,
    /// The member is cut off from the others; clients still reach it
    Partition,
    /// The member can send to the others, but not receive
    OneWay,
    /// The cluster splits into two halves, and only one member still reaches both
    Bridge,
    /// Messages between the member and the others are late
    PeerDelay,
    /// No member reaches another
    LoseQuorum,
    /// Clients' connections are reset
    Reset,
    /// Requests and responses are late
    ClientDelay,
    /// Clients' connections stay open, and carry nothing
    Silent,
    /// Each write is committed, but the reply to its first attempt is lost
    LoseReply,
    /// Watches are disconnected, and the store is compacted meanwhile
    Compact,
    /// Keep-alives are withheld until their leases end
    WithholdKeepAlives,
    /// The application's tokens become invalid, and its connections stay open
    ExpireTokens,
    /// The application's tokens become invalid, and its connections are reset
    ForgetTokens,
    /// One instance of the application crashes, and starts again after the takeover
    KillInstance,
    /// One instance of the application hangs, with its connections open, until the takeover
    FreezeInstance,
    /// One instance of the application keeps running, but reaches no member of the cluster
    CutOff,
    /// One instance of the application starts again while all members are down
    ColdStart,
    /// Each write of one instance is lost once on its way to a member, and its connection is reset
    LoseRequest,
    /// One instance of the application gets SIGTERM, and starts again after the takeover
    StopInstance,
    /// The key of one instance's lock or election is deleted, although its lease is still valid
    DeleteKey,
    /// One container loses its network, but still gets the lab's probes
    Isolate,
    /// One container reaches no other instance, while proxies and clients still reach it
    PartitionInstance,
    /// Two containers do not reach each other, while both reach all others
    CutLink,
    /// One container crashes, and its volumes lose all that it has not synced
    PowerCut,
    /// Each write of one container to its volumes hangs, while its network still works
    HangDisk,
    /// One container crashes, and starts again with its volumes as they were at its first start
    WipeInstance,
    /// The leader is lost for a reason outside the lab, such as `docker stop`.
    #[value(skip)]
    Outside,
}

pub struct Row {
    pub group: Group,
    pub aim: Aim,
    pub need: Need,
    pub effect: Effect,
    pub end: End,
    pub proof: Proof,
    pub usual: Usual,
    pub phase: Phase,
}

macro_rules! row {
    ($group:ident, $aim:ident $(($target:expr))?, $need:ident, $effect:ident $(($($how:expr),*))?,
     $end:ident, $proof:ident, $usual:ident, $phase:ident) => {
        Row {
            group: Group::$group,
            aim: Aim::$aim $(($target))?,
            need: Need::$need,
            effect: Effect::$effect $(($($how),*))?,
            end: End::$end,
            proof: Proof::$proof,
            usual: Usual::$usual,
            phase: Phase::$phase,
        }
    };
}

impl Kind {
    /// The columns are those of [`Row`], in their order.
    #[rustfmt::skip]
    #[expect(clippy::match_same_arms, reason = "each kind has a row of its own")]
    pub fn row(self) -> Row {
        match self {
            Self::Stop => row!(Members, Member, Cluster, Members(Harm::Stop),
                Short, Injection, Alone, Any),
            Self::Kill => row!(Members, Member, Cluster, Members(Harm::Kill),
                LongFirst, MemberUsed, Always, Any),
            Self::Freeze => row!(Members, Member, Cluster, Members(Harm::Freeze),
                Election, Injection, Never, Any),
            Self::LoseDisk => row!(Members, Voter, RaftNode, Members(Harm::Kill),
                Short, Injection, Never, Any),
            Self::TransferLeadership => row!(Members, Voter, Cluster, Request,
                Moment, Injection, Never, Any),
            Self::Outage => row!(Members, All, Cluster, Members(Harm::Kill),
                Outage, Injection, Always, Outage),
            Self::Partition => row!(Network, Member, Cluster, Proxy,
                Long, Injection, Alone, Partition),
            Self::OneWay => row!(Network, Member, Cluster, Proxy, Election, Injection, Never, Any),
            Self::Bridge => row!(Network, Voter, Cluster, Proxy, Short, Injection, Never, Any),
            Self::PeerDelay => row!(Network, Members("leader"), Cluster, Proxy,
                Short, Injection, Never, Any),
            Self::LoseQuorum => row!(Network, All, Cluster, Proxy, Election, Injection, Alone, Any),
            Self::Reset => row!(Clients, Members("all"), Cluster, Proxy,
                Moment, Injection, Alone, Any),
            Self::ClientDelay => row!(Clients, Members("all"), Cluster, Proxy,
                Short, MemberUsed, Never, Any),
            Self::Silent => row!(Clients, Members("busiest"), Cluster, Proxy,
                Long, MemberUsed, Alone, Silence),
            Self::LoseReply => row!(Protocol, Members("all"), Cluster, Proxy,
                Traffic, Reply, Always, Any),
            Self::Compact => row!(Protocol, All, Cluster, Proxy,
                Traffic, Watch, Always, FirstCompaction),
            Self::WithholdKeepAlives => row!(Protocol, Members("all"), Cluster, Proxy,
                Expiry, AnyLease, Alone, Withholding),
            Self::ExpireTokens => row!(Protocol, All, Login, Request,
                Moment, Injection, Always, Any),
            Self::ForgetTokens => row!(Protocol, All, Login, Request,
                Moment, Injection, Always, Any),
            Self::KillInstance => row!(Instances, Instance, Nothing, Instance(Action::Kill),
                Takeover, Injection, Always, Takeover),
            Self::FreezeInstance => row!(Instances, Instance, Nothing, Instance(Action::Freeze),
                Takeover, OwnLease, Always, Takeover),
            Self::CutOff => row!(Instances, Instance, Cluster, CutOff,
                Takeover, OwnLease, Always, LeaderCutOff),
            Self::ColdStart => row!(Instances, Instance, Cluster, Both(Harm::Kill, Action::Restart),
                Start, Injection, Alone, ColdStart),
            Self::LoseRequest => row!(Instances, Instance, Cluster, Proxy,
                Release, Request, Alone, Any),
            Self::StopInstance => row!(Instances, Instance, Nothing, Instance(Action::Stop),
                Takeover, Injection, Always, Late),
            Self::DeleteKey => row!(Instances, Instance, Cluster, Request,
                Short, Injection, Never, Any),
            Self::Isolate => row!(Instances, Instance, Nothing, Instance(Action::Isolate),
                Takeover, OwnLease, Always, Late),
            Self::PartitionInstance => row!(Instances, Instance, Nothing,
                Instance(Action::Partition), Takeover, Injection, Fronted, Late),
            Self::CutLink => row!(Instances, Link, Nothing, Instance(Action::CutLink),
                Takeover, Injection, Never, Late),
            Self::PowerCut => row!(Disks, Instance, Nothing, Instance(Action::CutPower),
                Takeover, DiskUsed, Never, Late),
            Self::HangDisk => row!(Disks, Instance, Nothing, Instance(Action::HangDisk),
                Takeover, DiskUsed, Never, Late),
            Self::WipeInstance => row!(Disks, Instance, Nothing, Instance(Action::Wipe),
                Takeover, DiskUsed, Never, Wipe),
            Self::Outside => row!(Instances, Instance, Cluster, Foreign,
                Takeover, Injection, Never, Any),
        }
    }
}

/// Where a fault acts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub enum Group {
    Members,
    Network,
    Clients,
    Protocol,
    Instances,
    /// These faults need `CAP_SYS_ADMIN`, so only a scenario that names them plays them.
    Disks,
}

/// What a fault hits.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Aim {
    Member,
    /// One member that votes.
    Voter,
    /// One member or all of them, and by default this target.
    Members(&'static str),
    /// Always all members.
    All,
    /// One instance, or several at once.
    Instance,
    /// The links among two or more instances.
    Link,
}

/// What the application must use, so that the fault can affect it.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Need {
    Nothing,
    Cluster,
    /// A cluster of raft-node, because a member of etcd cannot restart without its log.
    RaftNode,
    Login,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Effect {
    /// A harm to the members' processes.
    Members(Harm),
    Instance(Action),
    Both(Harm, Action),
    /// The proxy holds, delays or drops bytes.
    Proxy,
    /// The proxy holds all bytes of one instance.
    CutOff,
    /// The lab sends a request of its own to the cluster.
    Request,
    /// Somebody else has ended the instance.
    Foreign,
}

/// What an implementation of `Instances` does to an instance.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    /// SIGTERM. The instance starts again when the fault ends.
    Stop,
    Kill,
    /// A kill, after which the instance starts again at once.
    Restart,
    Freeze,
    Isolate,
    Partition,
    CutLink,
    CutPower,
    HangDisk,
    Wipe,
}

impl Action {
    /// Whether the instance exits, and stays down until the fault ends.
    pub fn keeps_down(self) -> bool {
        matches!(self, Self::Stop | Self::Kill | Self::CutPower | Self::Wipe)
    }

    pub fn needs_disk(self) -> bool {
        matches!(self, Self::CutPower | Self::HangDisk | Self::Wipe)
    }

    /// Whether the instance must have a network or a disk of its own.
    pub fn needs_container(self) -> bool {
        matches!(self, Self::Isolate | Self::Partition | Self::CutLink) || self.needs_disk()
    }
}

/// When a fault ends, unless the user gives a duration.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum End {
    Moment,
    Short,
    /// Once a busy client has met the fault.
    Traffic,
    /// Once the members have noticed the loss of their leader.
    Election,
    /// Once a job has released its lock, but before a usual lease expires.
    Release,
    /// After clients have usually given up their first connection.
    Start,
    /// After the recovery timeout.
    Long,
    /// Like `Long` at its first time in a scenario, to expose a client that waits for its member.
    LongFirst,
    /// After clients have usually given up their retries.
    Outage,
    /// Once the clients' leases have expired.
    Expiry,
    /// Once a successor leads, or else the instance's lease has expired.
    Takeover,
}

/// What shows that a fault has affected the application.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Proof {
    /// The injection has succeeded.
    Injection,
    /// A client has used the member.
    MemberUsed,
    /// A watch was open.
    Watch,
    /// A reply was lost.
    Reply,
    /// A request was lost.
    Request,
    /// Some lease has ended.
    AnyLease,
    /// The injection has succeeded, and the instance's lease has ended if it had one.
    OwnLease,
    /// The injection has succeeded, and an instance that it has hit was writing to its disks.
    DiskUsed,
}

/// Whether the scenario `usual` plays a fault. To a client, the faults that it omits look like
/// others, or they need an operator's mistake.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Usual {
    Always,
    /// Only without several instances, whose own faults reveal the same mistakes.
    Alone,
    /// Only behind a front door, which would hide the same mistake at an isolation.
    Fronted,
    Never,
}

/// The parts of a schedule, in their order.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Phase {
    /// The `compact` fault comes first, so that watches are disconnected before they have received
    /// any event.
    FirstCompaction,
    /// The phase that disconnects the application's leader from the cluster. It comes early,
    /// because two instances can lead at once only while the standby instance still has its lease.
    LeaderCutOff,
    Early,
    /// Stands for `Early` or `Late`, as the seed decides.
    Any,
    Outage,
    Standby,
    /// Forces the standby instance to take over, to test whether earlier faults broke it. This
    /// phase precedes `Withholding`, which would hide such damage by expiring all leases.
    FirstTakeover,
    Withholding,
    Late,
    ColdStart,
    Silence,
    Partition,
    LastTakeover,
    /// The faults of several instances at once. They come late, because many services need a
    /// person to recover from them.
    Crowd,
    /// Many services need a person to take an empty instance back.
    Wipe,
    /// Stands for `FirstTakeover` or `LastTakeover`, as the seed decides.
    Takeover,
}

impl Kind {
    pub fn name(self) -> String {
        self.to_possible_value().map_or("outside".to_owned(), |value| value.get_name().to_owned())
    }

    pub fn help(self) -> String {
        let help = self.to_possible_value().and_then(|value| Some(value.get_help()?.to_string()));
        help.unwrap_or_else(|| "The leader was lost for a reason outside the lab".to_owned())
    }

    pub fn hits_instance(self) -> bool {
        matches!(self.row().aim, Aim::Instance | Aim::Link)
    }

    pub fn needs_member(self) -> bool {
        matches!(self.row().aim, Aim::Member | Aim::Voter)
    }

    /// Whether the fault is meant to depose an instance that leads.
    pub fn has_goal(self) -> bool {
        self.row().end == End::Takeover
    }

    /// What the fault does to the process of each member that it concerns.
    pub fn of_process(self) -> Option<Harm> {
        match self.row().effect {
            Effect::Members(harm) | Effect::Both(harm, _) => Some(harm),
            _ => None,
        }
    }

    pub fn action(self) -> Option<Action> {
        match self.row().effect {
            Effect::Instance(action) | Effect::Both(_, action) => Some(action),
            _ => None,
        }
    }

    /// Whether the members' ports refuse connections, so that a client's attempts leave no trace.
    pub fn refuses(self) -> bool {
        matches!(self.of_process(), Some(Harm::Stop | Harm::Kill))
    }

    /// Whether the fault takes all members down.
    pub fn is_outage(self) -> bool {
        self.refuses() && !self.needs_member()
    }

    /// Whether the instance keeps running, and reaches no member.
    pub fn cuts_off(self) -> bool {
        matches!(self.row().effect, Effect::CutOff | Effect::Instance(Action::Isolate))
    }

    /// Whether the instance keeps running, and may be unable to serve.
    pub fn hinders(self) -> bool {
        self.cuts_off() || matches!(self.action(), Some(Action::Partition | Action::HangDisk))
    }

    /// Whether the instance stays down until the fault ends.
    pub fn keeps_instance_down(self) -> bool {
        self.row().effect == Effect::Foreign || self.action().is_some_and(Action::keeps_down)
    }

    /// What a fault of this kind has done to its instance.
    pub fn participle(self) -> &'static str {
        match self.action() {
            Some(Action::Stop) => "stopped",
            Some(Action::Kill | Action::Restart) => "killed",
            Some(Action::Freeze) => "frozen",
            Some(Action::Isolate) => "isolated",
            Some(Action::Partition | Action::CutLink) => "partitioned",
            Some(Action::CutPower) => "powered off",
            Some(Action::HangDisk) => "blocked at its disk",
            Some(Action::Wipe) => "wiped",
            None if self.cuts_off() => "cut off",
            None => "lost",
        }
    }

    pub fn default_target(self) -> &'static str {
        match self.row().aim {
            Aim::Member | Aim::Voter | Aim::Instance | Aim::Link => "leader",
            Aim::Members(target) => target,
            Aim::All => "all",
        }
    }

    /// The duration outside a schedule. A fault that awaits an event ends earlier.
    pub fn default_duration(self) -> Ms {
        match self.row().end {
            End::Moment => 100,
            End::Short
            | End::Traffic
            | End::Election
            | End::Release
            | End::Long
            | End::LongFirst => 5000,
            End::Start => 12_000,
            End::Outage => 25_000,
            End::Expiry | End::Takeover => 120_000,
        }
    }
}
