//! Tests members on hosts that are short of CPU time. Every process pauses repeatedly and
//! independently, sometimes for longer than an election timeout. Ticks and timeouts have their
//! production values.
//!
//! There must be nearly no elections while no member fails, and once the hosts are idle again,
//! failover must be as fast as usual.

use libtest_mimic::Failed;

use crate::faults::{Decision, Fault, Whom};
use crate::plan::{Cut, Length, Links, Plan};
use crate::rng::Rng;
use crate::simulator::Simulator;
use crate::sites::Sites;

/// The warm-up time, which is ample for the first election.
const BEGIN_US: u64 = 5_000_000;
/// How long the hosts are loaded.
const LOADED_US: u64 = 300_000_000;
/// The idle time after which election timeouts that grew under load are back at their configured
/// values.
const CALM_US: u64 = 120_000_000;
/// The failover limit: the longest election timeout, plus a split vote and the message delays.
const FAILOVER_US_MAX: u64 = 700_000;
/// Maximum number of elections among three members in five minutes.
const ELECTIONS_MAX: u64 = 3;

const SEEDS: u64 = 4;

/// A plan for three members with production timeouts and a fast, reliable network.
pub fn plan(seed: u64) -> Plan {
    let drawn = Plan::draw(seed, Length::Short, &Cut::default());
    let mut sizes = drawn.sizes;
    sizes.cache_bytes = 1 << 20;
    sizes.snapshot_log_bytes = 1 << 30;
    Plan {
        members: 3,
        joiners: 0,
        voters_min: 3,
        sites: Sites::default(),
        faulty_us: LOADED_US,
        decisions: Vec::new(),
        tick_us: 5000,
        heartbeat_ticks: 10,
        election_ticks_min: 30,
        election_ticks_max: 60,
        sizes,
        links: Links {
            latency_us: 100,
            jitter_us: 200,
            reorder: false,
            lose: 0,
            duplicate: 0,
            corrupt: 0,
            encode: 0,
            keepalive_us: 3_000_000,
        },
        administering: None,
        ..drawn
    }
}

/// Draws the process pauses that simulate a CPU shortage. About one in forty lasts 100 to 400 ms.
fn pauses(seed: u64) -> Vec<Decision> {
    let mut rng = Rng::new(seed, 7);
    let mut decisions = Vec::new();
    for member in 0..3 {
        let mut at_us = BEGIN_US;
        while at_us < BEGIN_US + LOADED_US {
            at_us += 1000 + rng.around(15_000);
            let for_us = match rng.below(40) {
                0 => rng.between(100_000, 400_000),
                1..=5 => rng.between(40_000, 120_000),
                _ => rng.between(2000, 40_000),
            };
            let whom = Whom::Member(member);
            decisions.push(Decision { at_us, fault: Fault::Pause { whom, for_us } });
            at_us += for_us;
        }
    }
    decisions
}

/// Pauses the leader, and returns the time until another member leads.
fn failover_us(simulator: &mut Simulator) -> Result<u64, Failed> {
    let old = simulator.leader().ok_or("there is no leader")?;
    let from_us = simulator.now_us;
    simulator.members[old].paused_until_us = Some(u64::MAX);
    while simulator.leader() == Some(old) {
        simulator.run_until(simulator.now_us + 1000);
        if simulator.now_us > from_us + 20_000_000 {
            return Err("no other member became leader within 20 s".into());
        }
    }
    let took_us = simulator.now_us - from_us;
    simulator.resume(old);
    Ok(took_us)
}

pub fn loaded_hosts_keep_leader_and_idle_hosts_fail_over_fast() -> Result<(), Failed> {
    for seed in 0..SEEDS {
        let mut simulator = Simulator::new(Plan { decisions: pauses(seed), ..plan(seed) }, false);
        simulator.run_until(BEGIN_US);
        let before = simulator.checker.elections;
        simulator.run_until(BEGIN_US + LOADED_US);
        let elections = simulator.checker.elections - before;
        if elections > ELECTIONS_MAX {
            return Err(format!("seed {seed}: {elections} elections without a failure").into());
        }
        simulator.run_until(BEGIN_US + LOADED_US + CALM_US);
        for _ in 0..3 {
            let took_us = failover_us(&mut simulator)?;
            if took_us > FAILOVER_US_MAX {
                return Err(format!("seed {seed}: a failover took {took_us} us").into());
            }
            simulator.run_until(simulator.now_us + 20_000_000);
        }
        simulator.check_histories();
    }
    Ok(())
}
