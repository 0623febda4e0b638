//! Plans the faults of a run. The seed determines each fault's position, target and duration
//! independently, so a fault is played the same way in a subset of the scenario.

use super::table::{Aim, Effect, End, Group, Kind, Phase, Usual};
use super::{DURATIONS, Request};
use crate::lab::history::instance::{InstanceId, Ms};
use clap::ValueEnum as _;
use rand::rngs::Xoshiro256PlusPlus;
use rand::{RngExt as _, SeedableRng as _};

/// The least time between two faults, once the members are ready again.
pub const REST: Ms = 600;
/// A long fault lasts for the recovery timeout plus this margin, which covers an etcd election.
const OVERTIME: Ms = 4000;
/// The time that members with etcd's timeouts need to detect the loss of their leader.
const LEADER_LOST_WITHIN: Ms = 3000;
/// The duration of the `lose-request` fault. An instance that takes a lock for each job has time to
/// release the lock, but a typical lease does not expire.
const LOCK_RELEASED_WITHIN: Ms = 3000;
/// The minimum planned duration of `withhold-keep-alives`. It exceeds the default session TTL of
/// etcd's Go client, 60 s.
const WITHHOLDING_MIN: Ms = 66_000;
const TARGETS: [&str; 6] = ["leader", "follower", "busiest", "watched", "pinned", "all"];
const INSTANCE_TARGETS: [&str; 2] = ["leader", "standby"];

/// A fault of a scenario, with the target and duration if the user gave them.
#[derive(Clone, Debug)]
pub struct Step {
    pub kind: Kind,
    pub target: Option<String>,
    duration: Option<Ms>,
    pub origin: Origin,
}

/// How a fault has come into a scenario.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Origin {
    Named,
    Usual,
    Group,
}

#[derive(Clone, Debug)]
pub struct Scenario {
    pub name: String,
    /// The scenario's faults. Empty for the scenario `none`.
    pub steps: Vec<Step>,
    /// Whether the steps are played in the listed order. This matters for faults of instances,
    /// where each affects the next.
    pub is_ordered: bool,
}

impl Scenario {
    /// The faults for a lab with this many `instances`.
    pub fn steps_for(&self, instances: usize) -> impl Iterator<Item = &Step> {
        self.steps.iter().filter(move |step| {
            instances < 2 || step.origin != Origin::Usual || step.kind.row().usual == Usual::Always
        })
    }
}

impl std::str::FromStr for Scenario {
    type Err = String;

    fn from_str(name: &str) -> Result<Self, String> {
        let (mut steps, mut has_group) = (Vec::new(), false);
        for part in name.split(',').filter(|_| name != "none") {
            match group(part.split(':').next().unwrap_or(part)) {
                Some(_) if part.contains(':') => {
                    return Err(format!(
                        "{part}: only a single fault takes a target or a duration"
                    ));
                }
                Some(group) => {
                    steps.extend(group);
                    has_group = true;
                }
                None => steps.push(part.parse()?),
            }
        }
        let is_ordered = !has_group && steps.iter().any(|step| step.kind.hits_instance());
        Ok(Self { name: name.to_owned(), steps, is_ordered })
    }
}

fn group(name: &str) -> Option<Vec<Step>> {
    let has = |kind: &&Kind| match name {
        "all" => true,
        "usual" => kind.row().usual != Usual::Never,
        "members" => kind.row().group == Group::Members,
        "network" => kind.row().group == Group::Network,
        "clients" => kind.row().group == Group::Clients,
        "protocol" => kind.row().group == Group::Protocol,
        "instances" => kind.row().group == Group::Instances,
        _ => false,
    };
    let of_standby: &[Kind] = match name {
        "usual" => &[Kind::CutOff],
        "all" | "instances" => &[Kind::CutOff, Kind::FreezeInstance],
        _ => &[],
    };
    let step = |kind: &Kind, target: Option<&str>| Step {
        kind: *kind,
        target: target.map(str::to_owned),
        duration: None,
        origin: if name == "usual" { Origin::Usual } else { Origin::Group },
    };
    let steps = Kind::value_variants().iter().filter(has).map(|kind| step(kind, None));
    let steps: Vec<_> =
        steps.chain(of_standby.iter().map(|kind| step(kind, Some("standby")))).collect();
    (!steps.is_empty()).then_some(steps)
}

impl std::str::FromStr for Step {
    type Err = String;

    /// Reads `KIND[:TARGET][:DURATION]`.
    fn from_str(text: &str) -> Result<Self, String> {
        let mut parts: Vec<&str> = text.split(':').collect();
        let kind = Kind::from_str(parts[0], false).map_err(|_| {
            let known = "usual, all, members, network, clients, protocol, instances, or a fault";
            format!("{:?} is not a scenario: choose {known}", parts[0])
        })?;
        let duration = parts[1..].last().and_then(|last| milliseconds(last));
        parts.truncate(parts.len() - usize::from(duration.is_some()));
        let checked = match parts[1..] {
            _ if duration.is_some_and(|ms| !DURATIONS.contains(&ms)) => {
                Err("the duration must be between 100ms and 60m".to_owned())
            }
            [] => Ok(()),
            [target] => check_target(kind, target),
            _ => Err("invalid fault: write FAULT:TARGET:DURATION, as in kill:node1:30s".to_owned()),
        };
        checked.map_err(|why| format!("{text}: {why}"))?;
        let target = parts.get(1).map(|target| (*target).to_owned());
        Ok(Self { kind, target, duration, origin: Origin::Named })
    }
}

/// Parses a duration such as `30s`. The unit is required, because a bare number names an instance.
fn milliseconds(text: &str) -> Option<Ms> {
    let units = [("ms", 1), ("s", 1000), ("m", 60_000)];
    let scaled = |(unit, factor): (&str, Ms)| {
        Some(text.strip_suffix(unit)?.parse::<Ms>().ok()?.saturating_mul(factor))
    };
    units.into_iter().find_map(scaled)
}

fn member_number(target: &str) -> Option<usize> {
    target.strip_prefix("node")?.parse().ok().filter(|number| (1..=9).contains(number))
}

fn check_target(kind: Kind, target: &str) -> Result<(), String> {
    let invalid = |targets: &str| {
        format!(
            "{target:?} is not a valid target or duration: a target is {targets}; a duration \
             needs a unit, as in 30s"
        )
    };
    if kind.hits_instance() {
        let is_known = INSTANCE_TARGETS.contains(&target) || InstanceId::parse(target).is_some();
        let advice = || invalid("leader, standby or an instance's number");
        is_known.then_some(()).ok_or_else(advice)
    } else if member_number(target).is_none() && !TARGETS.contains(&target) {
        let others = TARGETS.join(", ");
        Err(invalid(&format!("a member such as node1, or one of {others}")))
    } else if kind.row().aim == Aim::All && target != "all" {
        Err("this fault affects all members, so it takes no target".to_owned())
    } else if kind.needs_member() && target == "all" {
        let why = "this fault needs one member as its target; to affect all members, use `outage` \
                   or `lose-quorum`";
        Err(why.to_owned())
    } else {
        Ok(())
    }
}

impl Step {
    /// Rejects a target whose number exceeds the lab's number of `members` or `instances`.
    pub fn check_size(&self, members: usize, instances: usize) -> Result<(), String> {
        let target = self.target.as_deref().unwrap_or_default();
        match InstanceId::parse(target) {
            Some(id) if id.index() >= instances => {
                Err(format!("cannot target {id}: this lab has only {instances} instances"))
            }
            None if member_number(target) > Some(members) => Err(format!(
                "the fault's target does not exist: this lab has {members} members, and no \
                     {target} is among them"
            )),
            _ => Ok(()),
        }
    }
}

/// Chooses the order, targets and durations of a scenario's faults (`steps`). `limit` is the
/// recovery timeout.
pub fn plan(steps: &[Step], is_ordered: bool, seed: u64, limit: Ms) -> Vec<Request> {
    let ranked = steps.iter().enumerate().map(|(at, Step { kind, target, duration, .. })| {
        let repetition = steps[..at].iter().filter(|earlier| earlier.kind == *kind).count() as u64;
        // Use a fixed algorithm, because `StdRng` may change its sequence between releases of rand.
        let fault_seed = seed.rotate_left(32) ^ (*kind as u64) << 16 ^ repetition;
        let mut random = Xoshiro256PlusPlus::seed_from_u64(fault_seed);
        let row = kind.row();
        let phase = match row.phase {
            _ if target.as_deref() == Some("standby") => Phase::Standby,
            Phase::FirstCompaction if repetition == 0 => Phase::FirstCompaction,
            Phase::FirstCompaction | Phase::Any => {
                [Phase::Early, Phase::Late][random.random_range(0..2_u8) as usize]
            }
            Phase::Takeover if kind.keeps_instance_down() == (seed % 2 == 1) => {
                Phase::FirstTakeover
            }
            Phase::Takeover => Phase::LastTakeover,
            fixed => fixed,
        };
        let rank: (Phase, u32) = (phase, random.random());
        let member =
            ["leader", "leader", "busiest", "follower"][random.random_range(0..4_u8) as usize];
        let short = random.random_range(800..1600);
        let is_long = row.end == End::Long || row.end == End::LongFirst && repetition == 0;
        let withholding = WITHHOLDING_MIN.max(5 * limit);
        let planned = match row.end {
            _ if is_long => limit + OVERTIME,
            End::Short | End::Long | End::LongFirst => short,
            End::Moment | End::Start => kind.default_duration(),
            End::Traffic => short + 800,
            End::Election => short + LEADER_LOST_WITHIN,
            End::Release => LOCK_RELEASED_WITHIN,
            End::Outage => kind.default_duration().max(2 * limit),
            End::Expiry => withholding,
            End::Takeover => (withholding + limit + OVERTIME).min(*DURATIONS.end()),
        };
        // A long fault hits the member on which a client depends.
        let usual = match row.group {
            Group::Network if is_long => "watched",
            _ if is_long => "pinned",
            _ if kind.needs_member() && row.effect != Effect::Request => member,
            _ => kind.default_target(),
        };
        let target = Some(target.as_deref().unwrap_or(usual).to_owned());
        let (duration_ms, planned_ms) = (*duration, Some(planned));
        (rank, Request { kind: *kind, target, duration_ms, delay_ms: None, planned_ms })
    });
    let mut ranked: Vec<_> = ranked.collect();
    if !is_ordered {
        ranked.sort_by_key(|(rank, _)| *rank);
    }
    ranked.into_iter().map(|(_, request)| request).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::lab::faults::table::Need;

    fn planned(name: &str, seed: u64) -> Vec<Request> {
        let scenario: Scenario = name.parse().unwrap();
        plan(&scenario.steps, scenario.is_ordered, seed, 11_000)
    }

    #[test]
    fn scenario_named_all_schedules_every_kind_of_fault() {
        assert_eq!(planned("all", 7), planned("all", 7));
        assert_ne!(planned("all", 7), planned("all", 8));
        let mut faults = planned("all", 7);
        faults.retain(|fault| fault.target.as_deref() != Some("standby"));
        assert_eq!(faults[0].kind, Kind::Compact);
        for kind in Kind::value_variants() {
            assert_eq!(faults.iter().filter(|fault| fault.kind == *kind).count(), 1);
        }
    }

    #[test]
    fn removing_faults_from_a_scenario_does_not_change_the_plan_for_the_remaining_faults() {
        for seed in 0..20 {
            let mut whole = planned("usual", seed);
            whole.retain(|fault| [Kind::Kill, Kind::Reset, Kind::Stop].contains(&fault.kind));
            assert_eq!(planned("stop,reset,kill", seed), whole);
        }
    }

    #[test]
    fn cluster_faults_of_the_scenario_named_usual_take_less_than_three_minutes() {
        for seed in 0..100 {
            let faults =
                planned("usual", seed).into_iter().filter(|fault| !fault.kind.hits_instance());
            let time: Ms = faults.map(|fault| fault.planned_ms.unwrap() + REST).sum();
            assert!(
                time + 11_000 + crate::lab::run::waiting::AFTERMATH < 170_000,
                "seed {seed}: {time}"
            );
        }
    }

    #[test]
    fn usual_scenario_is_shorter_for_several_instances_but_keeps_named_faults() {
        let kinds = |name: &str, instances| {
            let scenario: Scenario = name.parse().unwrap();
            let kinds = scenario.steps_for(instances).map(|step| step.kind);
            kinds
                .filter(|kind| kind.row().need != Need::Login)
                .map(Kind::name)
                .collect::<Vec<_>>()
                .join(" ")
        };
        let short = "kill outage lose-reply compact kill-instance freeze-instance cut-off \
                     stop-instance isolate cut-off";
        assert_eq!(kinds("usual", 2), short);
        assert_eq!(kinds("usual,silent", 2), format!("{short} silent"));
        assert!(kinds("usual", 1).contains("silent") && kinds("all", 2).contains("silent"));
    }

    #[test]
    fn only_one_of_two_scheduled_kill_faults_lasts_longer_than_the_recovery_timeout() {
        let is_long = |fault: &&Request| fault.planned_ms > Some(11_000);
        assert_eq!(planned("kill,kill,stop", 1).iter().filter(is_long).count(), 1);
    }

    #[test]
    fn schedule_forces_an_application_failover_after_a_fault_of_the_standby_instance() {
        for seed in 0..20 {
            let faults = planned("usual", seed);
            let is_takeover = |fault: &Request| {
                fault.kind.has_goal() && fault.target.as_deref() == Some("leader")
            };
            let standby =
                faults.iter().position(|fault| fault.target.as_deref() == Some("standby"));
            assert!(is_takeover(&faults[standby.unwrap() + 1]), "seed {seed}");
            assert!(is_takeover(faults.last().unwrap()), "seed {seed}");
        }
    }

    #[test]
    fn scenario_keeps_its_listed_order_when_it_includes_an_instance_fault() {
        let kinds: Vec<_> =
            planned("kill-instance,compact", 1).iter().map(|fault| fault.kind).collect();
        assert_eq!(kinds, [Kind::KillInstance, Kind::Compact]);
    }

    #[test]
    fn scenario_parser_accepts_valid_steps_and_rejects_invalid_ones() {
        let count = |name: &str| name.parse::<Scenario>().map(|scenario| scenario.steps.len()).ok();
        let names = ["clients", "kill,kill:node2", "protocol,freeze", "outage:all", "instances"];
        assert_eq!(names.map(count), [3, 2, 6, 1, 10].map(Some));
        assert_eq!(count("none"), Some(0));
        let wrong = "kill,all-of-it  kill: kill:all outage:node1 usual:leader usual:5s none,kill \
                     kill:30 kill:5ms kill:61m kill:5s:node1 kill:standby cut-off:node1 cut-off:0";
        for wrong in wrong.split(' ') {
            assert_eq!(count(wrong), None, "{wrong}");
        }
        for (name, target, duration) in [
            ("silent:node2", "node2", None),
            ("stop:node1:30s", "node1", Some(30_000)),
            ("outage:2m", "all", Some(120_000)),
            ("cut-off:2", "2", None),
            ("cut-off:standby:500ms", "standby", Some(500)),
        ] {
            let fault = &planned(name, 1)[0];
            assert_eq!((fault.target.as_deref(), fault.duration_ms), (Some(target), duration));
        }
    }
}
