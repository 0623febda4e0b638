//! The value of `--scenario`, and the faults that it means for one application.

use super::{Action, Aim, DURATIONS, Group, Kind, Need, Usual};
use crate::lab::history::{InstanceId, Ms};
use clap::ValueEnum;

const TARGETS: [&str; 6] = ["leader", "follower", "busiest", "watched", "pinned", "all"];
const INSTANCE_TARGETS: [&str; 3] = ["leader", "standby", SUCCESSOR];
/// The lab kills the leader, and hits the instance that takes over.
pub const SUCCESSOR: &str = "successor";
pub const NO_CALLS: &str = "the application never called the cluster";

/// A fault of a scenario, with the target and duration if the user gave them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Step {
    pub kind: Kind,
    pub target: Option<String>,
    pub duration: Option<Ms>,
}

/// A name for several faults.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Set {
    Usual,
    Quick,
    All,
    Group(Group),
}

#[derive(Clone, Debug)]
pub struct Scenario {
    pub name: String,
    pub sets: Vec<Set>,
    /// The faults that the user has named one by one.
    pub steps: Vec<Step>,
}

/// What decides the faults that an application can get.
pub struct Cast<'c> {
    pub instances: usize,
    pub is_leaderless: bool,
    /// Why the lab cannot inject a kind.
    pub obstacle: &'c dyn Fn(Kind) -> Option<&'static str>,
}

#[derive(Default)]
pub struct Selection {
    pub steps: Vec<Step>,
    /// The faults that the lab cannot play, although they concern the application, and why.
    pub omitted: Vec<(Kind, &'static str)>,
    /// The first omitted fault that the user has named.
    pub skipped: Option<(Kind, &'static str)>,
}

impl Scenario {
    /// Whether this is the scenario `none`.
    pub fn is_empty(&self) -> bool {
        self.sets.is_empty() && self.steps.is_empty()
    }

    /// Whether the steps are played in the listed order. This matters for faults of instances,
    /// where each affects the next.
    pub fn is_ordered(&self) -> bool {
        self.sets.is_empty() && self.steps.iter().any(|step| step.kind.hits_instance())
    }

    /// Whether the user has asked for a fault that only a client of the cluster can notice.
    pub fn needs_calls(&self) -> bool {
        self.steps.iter().any(|step| step.kind.row().need != Need::Nothing)
            || self.sets.iter().any(|set| matches!(set, Set::Group(it) if *it != Group::Instances))
    }

    /// The steps that the lab can play. A fault that only came with a set is dropped without a word
    /// if it aims at what the application does not have, such as logins or containers.
    pub fn select(&self, cast: &Cast) -> Result<Selection, String> {
        let (mut selection, mut first_obstacle) = (Selection::default(), None);
        let of_sets = self.sets.iter().flat_map(|set| set.steps(cast)).map(|step| (step, false));
        for (step, is_named) in of_sets.chain(self.steps.iter().map(|step| (step.clone(), true))) {
            let (kind, target) = (step.kind, step.target.as_deref().unwrap_or_default());
            let of_target = match target {
                "standby" | SUCCESSOR if cast.instances == 1 => {
                    Some("its target needs two instances")
                }
                SUCCESSOR if cast.is_leaderless => Some("no leader is known, and so no successor"),
                _ => None,
            };
            let Some(why) = (cast.obstacle)(kind).or(of_target) else {
                selection.steps.push(step);
                continue;
            };
            first_obstacle.get_or_insert(why);
            let is_foreign = kind.row().need == Need::Login
                || kind.hits_instance() && cast.instances < 2
                || kind.action() == Some(Action::Isolate)
                || why == NO_CALLS;
            if (is_named || !is_foreign) && !selection.omitted.contains(&(kind, why)) {
                selection.omitted.push((kind, why));
            }
            selection.skipped = selection.skipped.or(is_named.then_some((kind, why)));
        }
        match first_obstacle.filter(|_| selection.steps.is_empty()) {
            Some(why) => Err(format!("none of this scenario's faults can be injected: {why}")),
            None => Ok(selection),
        }
    }
}

impl Set {
    fn parse(name: &str) -> Option<Self> {
        match name {
            "usual" => Some(Self::Usual),
            "quick" => Some(Self::Quick),
            "all" => Some(Self::All),
            _ => Group::from_str(name, false).ok().map(Self::Group),
        }
    }

    /// Without a leader, each fault hits every instance for long, so the short sets have fewer.
    fn steps(self, cast: &Cast) -> Vec<Step> {
        let first =
            |kinds: &[Kind]| kinds.iter().copied().find(|kind| (cast.obstacle)(*kind).is_none());
        let is_alone = cast.instances < 2;
        let has = |kind: &Kind| match self {
            Self::All => true,
            Self::Group(group) => kind.row().group == group,
            Self::Usual if cast.is_leaderless && kind.hits_instance() => {
                *kind == Kind::KillInstance
                    || first(&[Kind::Isolate, Kind::FreezeInstance]) == Some(*kind)
            }
            Self::Usual => {
                kind.row().usual == Usual::Always || is_alone && kind.row().usual == Usual::Alone
            }
            Self::Quick if is_alone => {
                [Kind::Kill, Kind::Partition, Kind::Reset, Kind::LoseReply, Kind::Compact]
                    .contains(kind)
            }
            Self::Quick if cast.is_leaderless => *kind == Kind::KillInstance,
            Self::Quick => {
                kind.keeps_instance_down()
                    || first(&[Kind::CutOff, Kind::Isolate, Kind::FreezeInstance]) == Some(*kind)
            }
        };
        let of_standby: &[Kind] = match self {
            _ if cast.is_leaderless => &[],
            Self::Usual => &[Kind::CutOff],
            Self::All | Self::Group(Group::Instances) => &[Kind::CutOff, Kind::FreezeInstance],
            Self::Quick | Self::Group(_) => &[],
        };
        let of_successor =
            first(&[Kind::CutOff, Kind::KillInstance]).filter(|_| !of_standby.is_empty());
        let step = |target: Option<&'static str>| {
            move |kind| Step { kind, target: target.map(str::to_owned), duration: None }
        };
        (Kind::value_variants().iter().copied().filter(has).map(step(None)))
            .chain(of_standby.iter().copied().map(step(Some("standby"))))
            .chain(of_successor.map(step(Some(SUCCESSOR))))
            .collect()
    }
}

impl std::str::FromStr for Scenario {
    type Err = String;

    fn from_str(name: &str) -> Result<Self, String> {
        let (mut sets, mut steps) = (Vec::new(), Vec::new());
        for part in name.split(',').filter(|_| name != "none") {
            match Set::parse(part.split(':').next().unwrap_or(part)) {
                Some(_) if part.contains(':') => {
                    return Err(format!(
                        "{part}: only a single fault takes a target or a duration"
                    ));
                }
                Some(set) => sets.push(set),
                None => steps.push(part.parse()?),
            }
        }
        Ok(Self { name: name.to_owned(), sets, steps })
    }
}

impl std::str::FromStr for Step {
    type Err = String;

    /// Reads `KIND[:TARGET][:DURATION]`.
    fn from_str(text: &str) -> Result<Self, String> {
        let mut parts: Vec<&str> = text.split(':').collect();
        let kind = Kind::from_str(parts[0], false).map_err(|_| {
            let known =
                "usual, quick, all, members, network, clients, protocol, instances, or a fault";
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
        Ok(Self { kind, target, duration })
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
        let advice = || invalid("leader, standby, successor or an instance's number");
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

#[cfg(test)]
mod tests {
    use super::*;

    /// The steps for an application that lacks what the `obstacles` need.
    fn steps(name: &str, instances: usize, is_leaderless: bool, obstacles: &[&str]) -> String {
        let obstacle = &|kind: Kind| {
            let lacks = |what| obstacles.contains(&what);
            let is_blocked = kind.row().need == Need::Login
                || lacks("calls") && kind.row().need != Need::Nothing
                || lacks("containers") && kind == Kind::Isolate
                || instances == 0 && kind.hits_instance();
            is_blocked.then_some(NO_CALLS)
        };
        let scenario: Scenario = name.parse().unwrap();
        let steps = scenario.select(&Cast { instances, is_leaderless, obstacle }).unwrap().steps;
        let word =
            |step: Step| step.kind.name() + &step.target.map_or_default(|it| format!(":{it}"));
        steps.into_iter().map(word).collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn usual_and_quick_fit_the_application() {
        let cluster = "kill outage lose-reply compact";
        let led = format!(
            "{cluster} kill-instance freeze-instance cut-off stop-instance cut-off:standby \
             cut-off:successor"
        );
        let alone = "kill-instance freeze-instance stop-instance isolate kill-instance:successor";
        for (name, instances, is_leaderless, obstacles, expected) in [
            ("usual", 2, false, &["containers"][..], led.clone()),
            ("usual,silent", 2, false, &["containers"], format!("{led} silent")),
            ("usual", 2, false, &["calls"], alone.into()),
            ("usual", 3, true, &["calls"], "kill-instance isolate".into()),
            ("usual", 3, true, &["containers"], format!("{cluster} kill-instance freeze-instance")),
            ("quick", 2, false, &[], "kill-instance cut-off stop-instance".into()),
            ("quick", 2, false, &["calls"], "kill-instance stop-instance isolate".into()),
            ("quick", 3, true, &[], "kill-instance".into()),
            ("quick", 0, false, &[], "kill partition reset lose-reply compact".into()),
            ("reset,isolate:successor", 3, true, &[], "reset".into()),
        ] {
            assert_eq!(steps(name, instances, is_leaderless, obstacles), expected, "{name}");
        }
        assert!(steps("usual", 1, false, &[]).contains("silent"));
        assert!(steps("all", 2, false, &[]).contains("silent"));
    }

    #[test]
    fn scenario_parser_accepts_valid_steps_and_rejects_invalid_ones() {
        let count = |name: &str| steps(name, 2, false, &[]).split_whitespace().count();
        let names =
            ["clients", "kill,kill:node2", "protocol,freeze", "outage:all", "instances", "none"];
        assert_eq!(names.map(count), [3, 2, 4, 1, 11, 0]);
        let wrong = "kill,all-of-it  kill: kill:all outage:node1 usual:leader usual:5s none,kill \
                     kill:30 kill:5ms kill:61m kill:5s:node1 kill:standby cut-off:node1 cut-off:0";
        for wrong in wrong.split(' ') {
            assert!(wrong.parse::<Scenario>().is_err(), "{wrong}");
        }
        for (name, target, duration) in [
            ("silent:node2", Some("node2"), None),
            ("stop:node1:30s", Some("node1"), Some(30_000)),
            ("outage:2m", None, Some(120_000)),
            ("cut-off:2", Some("2"), None),
            ("cut-off:standby:500ms", Some("standby"), Some(500)),
        ] {
            let step: Step = name.parse().unwrap();
            assert_eq!((step.target.as_deref(), step.duration), (target, duration));
        }
    }
}
