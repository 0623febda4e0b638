//! The faults of a run. A seed decides their order, targets and durations, for each fault by
//! itself, so that a part of a scenario is played as it was within the whole.

use crate::lab::fault::{Group, Kind, Ms, Request};
use clap::ValueEnum as _;
use rand::rngs::Xoshiro256PlusPlus;
use rand::{RngExt as _, SeedableRng as _};

/// The least time between two faults, once the members are ready again.
pub const REST: Ms = 600;
/// How much longer than the client's limit the run goes on after the last fault.
pub const AFTERMATH: Ms = 1500;
/// How much longer than the client's limit a long fault lasts: an election of etcd fits in.
const OVERTIME: Ms = 4000;
/// In this time, members with etcd's timeouts give up their leader.
const LEADER_LOST_WITHIN: Ms = 3000;
/// Outlasts the default session of etcd's Go client, which lives for 60 s.
const WITHHOLDING_MIN: Ms = 66_000;
/// To a client, these look like other faults, so the scenario `usual` saves their time.
const RARE: [Kind; 7] = [
    Kind::Freeze,
    Kind::LoseDisk,
    Kind::HandOver,
    Kind::OneWay,
    Kind::Bridge,
    Kind::PeerDelay,
    Kind::ClientDelay,
];
const TARGETS: [&str; 6] = ["leader", "follower", "busiest", "watched", "pinned", "all"];

/// A name, and its faults, each with its target if the user has named one.
#[derive(Clone, Debug)]
pub struct Scenario {
    pub name: String,
    pub faults: Vec<(Kind, Option<String>)>,
}

impl std::str::FromStr for Scenario {
    type Err = String;

    fn from_str(name: &str) -> Result<Self, String> {
        let has = |kind: &&Kind, part: &str| match part {
            "all" => true,
            "usual" => !RARE.contains(kind),
            "members" => kind.group() == Group::Members,
            "network" => kind.group() == Group::Network,
            "clients" => kind.group() == Group::Clients,
            "protocol" => kind.group() == Group::Protocol,
            _ => Kind::from_str(part, false) == Ok(**kind),
        };
        let mut faults = Vec::new();
        for part in name.split(',') {
            let (part, target) = part.split_once(':').map_or((part, None), |(a, b)| (a, Some(b)));
            let kinds: Vec<_> =
                Kind::value_variants().iter().filter(|one| has(one, part)).collect();
            if kinds.is_empty() {
                let known = "usual, all, members, network, clients, protocol, or a fault";
                return Err(format!("{part:?} is no scenario: choose {known}"));
            }
            if let Some(target) = target {
                check_target(&kinds, target).map_err(|why| format!("{part}:{target}: {why}"))?;
            }
            faults.extend(kinds.into_iter().map(|kind| (*kind, target.map(str::to_owned))));
        }
        Ok(Self { name: name.to_owned(), faults })
    }
}

fn check_target(kinds: &[&Kind], target: &str) -> Result<(), String> {
    let is_member = target.strip_prefix("node").is_some_and(|n| matches!(n.parse(), Ok(1..=9_u8)));
    match kinds {
        _ if !is_member && !TARGETS.contains(&target) => {
            Err(format!("a target is a member such as node1, or one of {}", TARGETS.join(", ")))
        }
        [kind] if kind.is_global() && target != "all" => Err("it concerns all members".to_owned()),
        [kind] if kind.needs_member() && target == "all" => {
            Err("it needs one member; `outage` and `lose-quorum` hit all".to_owned())
        }
        [_] => Ok(()),
        _ => Err("only a single fault takes a target".to_owned()),
    }
}

/// `limit` is the time from which a client that has not recovered is blamed.
pub fn plan(faults: &[(Kind, Option<String>)], seed: u64, limit: Ms) -> Vec<Request> {
    let ranked = faults.iter().enumerate().map(|(at, (kind, target))| {
        let repetition = faults[..at].iter().filter(|(earlier, _)| earlier == kind).count() as u64;
        // A named generator, because `StdRng` may change its sequence between releases of rand.
        let own = seed.rotate_left(32) ^ (*kind as u64) << 16 ^ repetition;
        let mut random = Xoshiro256PlusPlus::seed_from_u64(own);
        let phase = match kind {
            // Breaks all watches before they have had an event, and keeps them away for a while.
            Kind::Compact if repetition == 0 => 0,
            Kind::Outage => 2,
            Kind::WithholdKeepAlives => 3,
            Kind::Silent => 5,
            Kind::Partition => 6,
            _ => 1 + 3 * random.random_range(0..2_u8),
        };
        let rank: (u8, u32) = (phase, random.random());
        let member =
            ["leader", "leader", "busiest", "follower"][random.random_range(0..4_u8) as usize];
        let short = random.random_range(800..1600);
        let duration = match kind {
            Kind::Partition | Kind::Silent => limit + OVERTIME,
            Kind::Outage => kind.default_duration().max(2 * limit),
            Kind::WithholdKeepAlives => WITHHOLDING_MIN.max(5 * limit),
            Kind::LoseReply | Kind::Compact => short + 800,
            Kind::LoseQuorum | Kind::Freeze | Kind::OneWay => short + LEADER_LOST_WITHIN,
            _ => short.min(kind.default_duration()),
        };
        let usual = match kind {
            Kind::Partition => "watched",
            Kind::Silent => "pinned",
            _ if kind.needs_member() && *kind != Kind::HandOver => member,
            _ => kind.default_target(),
        };
        let target = Some(target.as_deref().unwrap_or(usual).to_owned());
        (rank, Request { kind: *kind, target, duration_ms: Some(duration), delay_ms: None })
    });
    let mut ranked: Vec<_> = ranked.collect();
    ranked.sort_by_key(|(rank, _)| *rank);
    ranked.into_iter().map(|(_, request)| request).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn planned(name: &str, seed: u64) -> Vec<Request> {
        plan(&name.parse::<Scenario>().unwrap().faults, seed, 11_000)
    }

    #[test]
    fn seed_decides_the_schedule_of_every_kind() {
        assert_eq!(planned("all", 7), planned("all", 7));
        assert_ne!(planned("all", 7), planned("all", 8));
        let faults = planned("all", 7);
        assert_eq!(faults[0].kind, Kind::Compact);
        for kind in Kind::value_variants() {
            assert_eq!(faults.iter().filter(|fault| fault.kind == *kind).count(), 1);
        }
    }

    #[test]
    fn part_of_a_scenario_is_played_as_within_the_whole() {
        for seed in 0..20 {
            let mut whole = planned("usual", seed);
            whole.retain(|fault| [Kind::Kill, Kind::Reset, Kind::Stop].contains(&fault.kind));
            assert_eq!(planned("stop,reset,kill", seed), whole);
        }
    }

    #[test]
    fn usual_schedule_leaves_room_in_three_minutes() {
        for seed in 0..100 {
            let faults = planned("usual", seed);
            let time: Ms = faults.iter().map(|fault| fault.duration_ms.unwrap() + REST).sum();
            assert!(time + 11_000 + AFTERMATH < 155_000, "seed {seed}: {time}");
        }
    }

    #[test]
    fn scenario_lists_groups_faults_and_targets() {
        let count = |name: &str| name.parse::<Scenario>().map(|one| one.faults.len()).ok();
        let counts = ["clients", "kill,kill:node2", "protocol,pause", "outage:all"].map(count);
        assert_eq!(counts, [3, 2, 6, 1].map(Some));
        for wrong in ["kill,all-of-it", "", "kill:", "kill:all", "outage:node1", "usual:leader"] {
            assert_eq!(count(wrong), None, "{wrong}");
        }
        assert_eq!(planned("silent:node2", 1)[0].target.as_deref(), Some("node2"));
    }
}
