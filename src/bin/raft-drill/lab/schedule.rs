//! The faults of a run. A seed decides their order, targets and durations.

use super::fault::{Group, Kind, Ms, Request};
use clap::ValueEnum as _;
use rand::rngs::Xoshiro256PlusPlus;
use rand::seq::SliceRandom as _;
use rand::{RngExt as _, SeedableRng as _};

/// The time between two faults, once the members are ready again.
pub const REST: Ms = 600;
/// How much longer than the client's limit a long fault lasts: an election of etcd fits in.
const OVERTIME: Ms = 4000;
/// How much longer than the client's limit the run goes on after a fault.
const AFTERMATH: Ms = 2000;
/// Outlasts the default session of etcd's Go client, which lives for 60 s.
const WITHHOLDING_MIN: Ms = 66_000;
/// To a client, these look like other faults, so the scenario `usual` saves their time.
const RARE: [Kind; 4] = [Kind::LoseDisk, Kind::HandOver, Kind::Bridge, Kind::PeerDelay];

/// A name, and its faults.
#[derive(Clone, Debug)]
pub struct Scenario {
    pub name: String,
    pub kinds: Vec<Kind>,
}

impl std::str::FromStr for Scenario {
    type Err = String;

    fn from_str(name: &str) -> Result<Self, String> {
        let has = |kind: &Kind, part: &str| match part {
            "all" => true,
            "usual" => !RARE.contains(kind),
            "members" => kind.group() == Group::Members,
            "network" => kind.group() == Group::Network,
            "clients" => kind.group() == Group::Clients,
            "protocol" => kind.group() == Group::Protocol,
            _ => kind.name() == part,
        };
        let mut kinds = Vec::new();
        for part in name.split(',') {
            let before = kinds.len();
            kinds.extend(Kind::value_variants().iter().filter(|kind| has(kind, part)));
            if kinds.len() == before {
                let known = "usual, all, members, network, clients, protocol, or a fault";
                return Err(format!("{part:?} is no scenario: choose {known}"));
            }
        }
        Ok(Self { name: name.to_owned(), kinds })
    }
}

#[derive(Debug, PartialEq, Eq)]
pub struct Schedule {
    pub faults: Vec<Request>,
    /// The time after the last fault.
    pub tail: Ms,
}

/// `limit` is the time from which a client that has not recovered is blamed.
pub fn plan(kinds: &[Kind], seed: u64, limit: Ms) -> Schedule {
    // A named generator, because `StdRng` may change its sequence between releases of rand.
    let mut random = Xoshiro256PlusPlus::seed_from_u64(seed);
    let mut kinds = kinds.to_vec();
    kinds.shuffle(&mut random);
    // Clients back off during the outage, and return while the lab waits for leases to end. The
    // long faults come last, and so are also the time to recover from all others.
    kinds.sort_by_cached_key(|kind| match kind {
        Kind::Outage => 1,
        Kind::WithholdKeepAlives => 2,
        Kind::Silent => 4,
        Kind::Partition => 5,
        _ => 3 * random.random_range(0..2_u8),
    });
    let tail = if kinds.last() == Some(&Kind::Partition) { OVERTIME } else { limit + AFTERMATH };
    let request = |kind: Kind| {
        let member =
            ["leader", "leader", "busiest", "follower"][random.random_range(0..4_u8) as usize];
        let short = random.random_range(800..1600);
        let (target, duration) = match kind {
            Kind::Partition => ("watched", limit + OVERTIME),
            Kind::Silent => ("pinned", limit + OVERTIME),
            Kind::Outage => ("all", kind.default_duration().max(2 * limit)),
            Kind::WithholdKeepAlives => ("all", WITHHOLDING_MIN.max(5 * limit)),
            Kind::HandOver | Kind::Reset => (kind.default_target(), kind.default_duration()),
            Kind::LoseReply | Kind::Compact => ("all", short + 800),
            _ if kind.needs_member() => (member, short),
            _ => (kind.default_target(), short),
        };
        let (target, duration_ms) = (Some(target.to_owned()), Some(duration));
        Request { kind, target, duration_ms, delay_ms: None }
    };
    Schedule { faults: kinds.into_iter().map(request).collect(), tail }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn seed_decides_the_schedule_of_every_kind() {
        let all = "all".parse::<Scenario>().unwrap().kinds;
        assert_eq!(plan(&all, 7, 11_000), plan(&all, 7, 11_000));
        assert_ne!(plan(&all, 7, 11_000), plan(&all, 8, 11_000));
        let faults = plan(&all, 7, 11_000).faults;
        for kind in Kind::value_variants() {
            assert_eq!(faults.iter().filter(|fault| fault.kind == *kind).count(), 1);
        }
    }

    #[test]
    fn usual_schedule_leaves_room_in_three_minutes() {
        let usual = "usual".parse::<Scenario>().unwrap().kinds;
        for seed in 0..100 {
            let Schedule { faults, tail } = plan(&usual, seed, 11_000);
            let time: Ms = faults.iter().map(|fault| fault.duration_ms.unwrap() + REST).sum();
            assert!(time + tail < 155_000, "seed {seed}: {time}");
        }
    }

    #[test]
    fn scenario_lists_groups_and_faults() {
        let kinds = |name: &str| name.parse::<Scenario>().map(|scenario| scenario.kinds.len());
        assert_eq!(["clients", "kill,kill", "protocol,stop"].map(kinds), [Ok(3), Ok(2), Ok(4)]);
        assert!(kinds("kill,all-of-it").is_err() && kinds("").is_err());
    }
}
