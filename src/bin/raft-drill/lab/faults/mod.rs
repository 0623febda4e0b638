//! The faults, and what each does to the bytes that pass the proxy.

pub mod outside;
pub mod schedule;
pub mod targets;
pub mod testbed;

use crate::lab::history::instance::{InstanceId, Ms};
use crate::shared::cluster::control;
use crate::shared::cluster::processes::member_name;
use clap::{Args, ValueEnum};
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::{Value, json};
use std::time::Duration;

/// The durations that a fault may have.
pub const DURATIONS: std::ops::RangeInclusive<Ms> = 100..=3_600_000;

/// A kind of fault. The variants' doc comments are shown in `--help` and on the lab's web page.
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
    /// The member transfers leadership, or gets it if a follower
    #[value(name = "hand-over")]
    #[serde(rename = "hand-over")]
    TransferLeadership,
    /// All members crash, and start again after a long time
    Outage,
    /// The member is cut off from the others; clients still reach it
    Partition,
    /// The member can send to the others, but not receive
    OneWay,
    /// The cluster splits, and only the next member reaches both sides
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
    /// Each write is committed, and its first reply is lost
    LoseReply,
    /// Watches are disconnected, and the store is compacted meanwhile
    Compact,
    /// Keep-alives are withheld until their leases end
    WithholdKeepAlives,
    /// The application's tokens become invalid, and its connections stay
    ExpireTokens,
    /// The application's tokens become invalid, and its connections are reset
    ForgetTokens,
    /// One instance of the application crashes, and starts again after the takeover
    KillInstance,
    /// One instance of the application hangs beyond its lease
    FreezeInstance,
    /// One instance of the application reaches no member, and keeps running
    CutOff,
    /// One instance of the application starts again while all members are down
    ColdStart,
    /// Each write of one instance is lost once on its way to a member, and its connection is reset
    LoseRequest,
    /// One instance of the application gets SIGTERM, and starts again after the takeover
    StopInstance,
    /// The key of one instance's lock or election is deleted, while its lease lives
    DeleteKey,
    /// One container of the application reaches nothing, while the probes still reach it
    Isolate,
    /// The leader is lost for a reason outside the lab, such as `docker stop`.
    #[value(skip)]
    #[serde(skip_deserializing)]
    Outside,
}

/// Where a fault acts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Group {
    Members,
    Network,
    Clients,
    Protocol,
    Instances,
}

impl Kind {
    pub fn name(self) -> String {
        self.to_possible_value().map_or("outside".to_owned(), |value| value.get_name().to_owned())
    }

    pub fn help(self) -> String {
        let help = self.to_possible_value().and_then(|value| Some(value.get_help()?.to_string()));
        help.unwrap_or_else(|| "The leader was lost for a reason outside the lab".to_owned())
    }

    pub fn group(self) -> Group {
        match self {
            Self::Stop
            | Self::Kill
            | Self::Freeze
            | Self::LoseDisk
            | Self::TransferLeadership
            | Self::Outage => Group::Members,
            Self::Partition | Self::OneWay | Self::Bridge | Self::PeerDelay | Self::LoseQuorum => {
                Group::Network
            }
            Self::Reset | Self::ClientDelay | Self::Silent => Group::Clients,
            Self::LoseReply
            | Self::Compact
            | Self::WithholdKeepAlives
            | Self::ExpireTokens
            | Self::ForgetTokens => Group::Protocol,
            Self::KillInstance
            | Self::FreezeInstance
            | Self::CutOff
            | Self::ColdStart
            | Self::LoseRequest
            | Self::StopInstance
            | Self::DeleteKey
            | Self::Isolate
            | Self::Outside => Group::Instances,
        }
    }

    /// Whether the fault always concerns all members.
    pub fn is_global(self) -> bool {
        matches!(self, Self::Outage | Self::LoseQuorum | Self::Compact) || self.ends_tokens()
    }

    pub fn hits_instance(self) -> bool {
        self.group() == Group::Instances
    }

    /// Whether the fault takes all members down.
    pub fn is_outage(self) -> bool {
        matches!(self, Self::Outage | Self::ColdStart)
    }

    /// Whether the fault lasts until its instance loses its lease. A duration given by the user
    /// overrides this.
    pub fn has_goal(self) -> bool {
        self.keeps_instance_down() || self.cuts_off() || self == Self::FreezeInstance
    }

    /// Whether the instance keeps running, and reaches no member.
    pub fn cuts_off(self) -> bool {
        matches!(self, Self::CutOff | Self::Isolate)
    }

    /// Whether the fault can affect only an application that calls the cluster.
    pub fn needs_caller(self) -> bool {
        !self.keeps_instance_down() && !matches!(self, Self::FreezeInstance | Self::Isolate)
    }

    /// Whether the instance stays down until the fault ends.
    pub fn keeps_instance_down(self) -> bool {
        matches!(self, Self::KillInstance | Self::StopInstance | Self::Outside)
    }

    pub fn ends_tokens(self) -> bool {
        matches!(self, Self::ExpireTokens | Self::ForgetTokens)
    }

    /// What the fault does to the process of each member that it concerns.
    pub fn of_process(self) -> Option<control::Fault> {
        match self {
            Self::Stop => Some(control::Fault::Stop),
            Self::Kill | Self::LoseDisk | Self::Outage | Self::ColdStart => {
                Some(control::Fault::Kill)
            }
            Self::Freeze => Some(control::Fault::Freeze),
            _ => None,
        }
    }

    /// Whether the fault always concerns a single member.
    pub fn needs_member(self) -> bool {
        self.group() == Group::Members && !self.is_global()
            || matches!(self, Self::Partition | Self::OneWay | Self::Bridge)
    }

    /// Whether the members' ports refuse connections, so that a client's attempts leave no trace.
    pub fn refuses(self) -> bool {
        matches!(self, Self::Stop | Self::Kill | Self::LoseDisk) || self.is_outage()
    }

    /// Whether the fault makes sense only for a member that votes.
    pub fn needs_voter(self) -> bool {
        matches!(self, Self::LoseDisk | Self::TransferLeadership | Self::Bridge)
    }

    pub fn default_target(self) -> &'static str {
        match self {
            Self::Silent => "busiest",
            Self::PeerDelay => "leader",
            _ if self.needs_member() || self.hits_instance() => "leader",
            _ => "all",
        }
    }

    pub fn default_duration(self) -> Ms {
        match self {
            Self::TransferLeadership | Self::Reset | Self::ExpireTokens | Self::ForgetTokens => 100,
            // An outage lasts longer than clients usually keep retrying.
            Self::Outage => 25_000,
            _ if self == Self::WithholdKeepAlives || self.has_goal() => 120_000,
            // A cold start keeps the members down for longer than clients usually wait for their
            // first connection.
            Self::ColdStart => 12_000,
            _ => 5000,
        }
    }
}

/// The body of `POST /api/faults`, and the arguments of `lab fault`.
#[derive(Args, Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Request {
    /// The fault
    #[arg(value_enum)]
    pub kind: Kind,
    /// node1, node2, …, leader, follower, busiest, watched, pinned or all; for an instance: leader,
    /// standby or its number [default: by fault]
    #[serde(default, deserialize_with = "name_or_number")]
    pub target: Option<String>,
    /// How long the fault lasts [default: 5000 for most faults; for an instance, mostly beyond its
    /// lease]
    #[arg(long, value_name = "MS")]
    pub duration_ms: Option<Ms>,
    /// For the delays: the time added in each direction [default: 100]
    #[arg(long, value_name = "MS")]
    pub delay_ms: Option<Ms>,
    /// The duration chosen by the schedule. Used only if `duration_ms` is not set.
    #[arg(skip)]
    #[serde(skip)]
    pub planned_ms: Option<Ms>,
}

fn name_or_number<'de, D: Deserializer<'de>>(from: D) -> Result<Option<String>, D::Error> {
    Ok(Option::<Value>::deserialize(from)?.map(|target| match target {
        Value::String(name) => name,
        other => other.to_string(),
    }))
}

/// A fault that has begun.
#[derive(Clone, Debug)]
pub struct Fault {
    /// The fault's index in `History::faults`.
    pub id: usize,
    pub kind: Kind,
    /// The index of the target member. `None` if the fault targets all members or an instance.
    pub member: Option<usize>,
    pub instance: Option<InstanceId>,
    /// The target as the request has named it, such as `standby`.
    pub aim: Option<String>,
    pub delay: Duration,
    /// The duration, if the user has given one.
    pub duration: Option<Ms>,
    pub from: Ms,
    /// The planned end while the fault is active, and the actual end afterwards.
    pub to: Ms,
    pub ended: bool,
    /// Whether some processes of the frozen instance keep running.
    pub has_survivors: bool,
    /// What the fault achieved, or why it failed.
    pub note: String,
    /// Whether the lab could not carry out the fault.
    pub has_failed: bool,
}

/// One direction of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Hop {
    Peers { from: usize, to: usize },
    Request(usize),
    Response(usize),
}

impl Fault {
    /// A fault without a target that has just begun.
    pub fn new(id: usize, kind: Kind, from: Ms, duration: Ms) -> Self {
        Self {
            id,
            kind,
            member: None,
            instance: None,
            aim: None,
            delay: Duration::ZERO,
            duration: None,
            from,
            to: from + duration,
            ended: false,
            has_survivors: false,
            note: String::new(),
            has_failed: false,
        }
    }

    pub fn concerns(&self, member: usize) -> bool {
        !self.kind.has_goal() && self.member.is_none_or(|target| target == member)
    }

    /// Whether the fault lasts until it has had its effect, because the user gave no duration.
    pub fn awaits_goal(&self) -> bool {
        self.kind.has_goal() && self.duration.is_none()
    }

    pub fn hits(&self, id: InstanceId) -> bool {
        self.instance == Some(id)
    }

    /// The target's name in the syntax of a request, such as `node2` or `2`.
    pub fn target(&self) -> Option<String> {
        self.member.map(member_name).or(self.instance.map(InstanceId::number))
    }

    pub fn title(&self) -> String {
        let kind = self.kind.name();
        match (self.member, self.instance) {
            (Some(member), _) => format!("{kind} {}", member_name(member)),
            (_, Some(id)) if self.kind == Kind::Outside => format!("outside fault of {id}"),
            (_, Some(id)) if kind.ends_with("-instance") => format!("{kind} {}", id.number()),
            (_, Some(id)) => format!("{kind} {id}"),
            (None, None) => kind,
        }
    }

    /// The fault's JSON representation in the lab's API.
    pub fn json(&self) -> Value {
        json!({
            "id": self.id, "kind": self.kind, "target": self.target().as_deref().unwrap_or("all"),
            "instance": self.instance, "title": self.title(), "from_ms": self.from,
            "to_ms": self.to, "ended": self.ended, "note": self.note,
        })
    }

    /// The delay that this fault adds on `hop` in a cluster of `size` voters, or `None` if it
    /// blocks `hop`.
    fn passage(&self, hop: Hop, size: usize) -> Option<Duration> {
        let (is_held, is_late) = match hop {
            Hop::Peers { from, to } => {
                let touches = self.concerns(from) || self.concerns(to);
                let half = |member: usize| match (member + size - self.member?) % size {
                    _ if member >= size => None,
                    1 => None,
                    offset => Some(matches!(offset, 2 | 3)),
                };
                let is_held = match self.kind {
                    Kind::Partition | Kind::LoseQuorum => touches,
                    Kind::OneWay => self.concerns(to),
                    Kind::Bridge => half(from).zip(half(to)).is_some_and(|(a, b)| a != b),
                    _ => false,
                };
                (is_held, self.kind == Kind::PeerDelay && touches)
            }
            Hop::Request(member) | Hop::Response(member) => {
                let is = |kind| self.kind == kind && self.concerns(member);
                (is(Kind::Silent), is(Kind::ClientDelay))
            }
        };
        (!is_held).then_some(if is_late { self.delay } else { Duration::ZERO })
    }
}

/// The total delay that the `active` faults add on `hop`, or `None` if any of them blocks `hop`.
pub fn passage(active: &[Fault], hop: Hop, size: usize) -> Option<Duration> {
    active.iter().map(|fault| fault.passage(hop, size)).sum()
}

#[cfg(test)]
impl Fault {
    pub fn sample(kind: Kind, member: Option<usize>, from: Ms, to: Ms) -> Self {
        let delay = Duration::from_millis(100);
        Self { member, delay, ended: true, ..Self::new(0, kind, from, to - from) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Lists the links that the fault blocks. For example, "01" is the link from member 0 to 1.
    fn cut(kind: Kind, member: Option<usize>, size: usize) -> String {
        let active = [Fault::sample(kind, member, 0, 1)];
        let pairs = (0..size).flat_map(|from| (0..size).map(move |to| (from, to)));
        let held = pairs.filter(|&(from, to)| {
            from != to && passage(&active, Hop::Peers { from, to }, size).is_none()
        });
        held.map(|(from, to)| format!("{from}{to}")).collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn network_fault_blocks_only_the_intended_peer_links() {
        assert_eq!(cut(Kind::Partition, Some(1), 3), "01 10 12 21");
        assert_eq!(cut(Kind::OneWay, Some(1), 3), "01 21");
        assert_eq!(cut(Kind::Bridge, Some(2), 3), "12 21");
        assert_eq!(cut(Kind::Bridge, Some(0), 5), "02 03 20 24 30 34 42 43");
        assert_eq!(cut(Kind::LoseQuorum, None, 3), "01 02 10 12 20 21");
        assert_eq!(cut(Kind::Silent, Some(1), 3), "");
    }

    #[test]
    fn lab_and_game_day_accept_the_failover_drills_names_for_the_faults_they_share() {
        let shared = control::Fault::value_variants().iter();
        for fault in shared.filter(|fault| **fault != control::Fault::SlowDisk) {
            let name = fault.name();
            assert_eq!(Kind::from_str(&name, false).unwrap().name(), name);
            assert!(serde_json::from_value::<Kind>(json!(name)).is_ok(), "{name}");
            assert!(crate::drills::game_day::step::Step::from_str(&name, false).is_ok(), "{name}");
        }
    }

    #[test]
    fn transfer_leadership_fault_is_serialised_under_the_name_hand_over() {
        assert_eq!(Kind::TransferLeadership.name(), "hand-over");
        assert_eq!(json!(Kind::TransferLeadership), "hand-over");
    }

    #[test]
    fn fault_request_in_json_accepts_a_name_or_a_number_as_its_target() {
        let target = |json| serde_json::from_value::<Request>(json).unwrap().target;
        assert_eq!(target(json!({"kind": "cut-off", "target": 2})).as_deref(), Some("2"));
        assert_eq!(target(json!({"kind": "kill", "target": "node2"})).as_deref(), Some("node2"));
        assert_eq!(target(json!({"kind": "kill", "target": null})), None);
        assert_eq!(target(json!({"kind": "kill"})), None);
        assert!(serde_json::from_value::<Request>(json!({"kind": Kind::Outside})).is_err());
    }

    #[test]
    fn proxy_delay_is_the_sum_of_all_active_delay_faults() {
        let late = Fault::sample(Kind::ClientDelay, None, 0, 1);
        let active = [late.clone(), late, Fault::sample(Kind::Silent, Some(1), 0, 1)];
        assert_eq!(passage(&active, Hop::Request(0), 3), Some(Duration::from_millis(200)));
        assert_eq!(passage(&active, Hop::Response(1), 3), None);
        assert_eq!(passage(&active, Hop::Peers { from: 0, to: 1 }, 3), Some(Duration::ZERO));
    }
}
