//! Crash tests of a single log, with a power cut or a kill at every possible moment. A restart must
//! replay all synced writes in order, and nothing that was never written.

#![allow(clippy::unwrap_used, reason = "clippy does not recognise these functions as tests")]

use harness::sweep;
use raft_node::storage::Error;
use raft_node::storage::testing::{Fault, Life};

/// Runs a member until a power cut at disk operation `at`. Returns false if the `steps` end first.
fn live_until_cut(life: &mut Life, at: u64, steps: usize) -> bool {
    life.disk.fault_at(at, Fault::PowerCut);
    let mut cut = life.start().is_err();
    for _ in 0..steps {
        cut = cut || life.step().is_err();
    }
    life.stop();
    cut
}

fn a_power_cut_at_any_operation_loses_nothing_that_was_synced() {
    let stride = if sweep::is_whole() { 1 } else { 7 };
    for seed in sweep::seeds(12) {
        for at in (0..).step_by(stride) {
            let mut life = Life::new(seed);
            if !live_until_cut(&mut life, at, 60) {
                assert!(at > 100, "the run has too few disk operations to be a useful test");
                break;
            }
            life.disk.power_cut();
            life.start().unwrap();
            // The replayed state must itself survive a power cut, and accept new writes.
            life.stop();
            life.disk.power_cut();
            life.start().unwrap();
            life.append().unwrap();
            life.sync().unwrap();
            life.stop();
            life.disk.power_cut();
            life.start().unwrap();
        }
    }
}

fn a_power_cut_during_replay_loses_nothing() {
    for seed in 100..100 + sweep::size(100) {
        let mut life = Life::new(seed);
        let at = 60 + seed * 7 % 90;
        live_until_cut(&mut life, at, 80);
        life.disk.power_cut();
        for cut in 0.. {
            let before = life.disk.operations();
            life.disk.fault_at(before + cut, Fault::PowerCut);
            let (history, floor) = (life.history.clone(), life.floor);
            let started = life.start();
            life.stop();
            life.disk.clear_faults();
            life.disk.power_cut();
            match started {
                Ok(()) => break,
                Err(error) => assert!(matches!(error, Error::Io { .. }), "{error}"),
            }
            life.history = history;
            life.floor = floor;
        }
        life.start().unwrap();
    }
}

fn repeated_crashes_on_one_disk_lose_nothing() {
    for seed in 1000..1000 + sweep::size(400) {
        let mut life = Life::new(seed);
        life.start().unwrap();
        for _ in 0..25 {
            let at = life.disk.operations() + 1 + life.rng.below(120);
            if life.rng.one_in(2) {
                life.disk.fault_at(at, Fault::PowerCut);
            }
            let mut down = false;
            for _ in 0..life.rng.below(50) {
                down = life.step().is_err();
                if down {
                    break;
                }
            }
            life.stop();
            life.disk.clear_faults();
            if down || life.rng.one_in(3) {
                life.disk.power_cut();
            } else {
                life.disk.kill();
            }
            // Sometimes cut the power during the start, too.
            if life.rng.one_in(4) {
                let at = life.disk.operations() + life.rng.below(12);
                life.disk.fault_at(at, Fault::PowerCut);
                let (history, floor) = (life.history.clone(), life.floor);
                let started = life.start().is_ok();
                life.stop();
                life.disk.clear_faults();
                life.disk.power_cut();
                if !started {
                    life.history = history;
                    life.floor = floor;
                }
            }
            life.start().unwrap_or_else(|error| panic!("seed {seed}: {error}"));
        }
    }
}

fn crash_test_is_deterministic() {
    let run = |seed| {
        let mut life = Life::new(seed);
        live_until_cut(&mut life, 150, 80);
        life.disk.power_cut();
        let names = life.disk.names();
        names.iter().map(|name| (name.clone(), life.disk.content(name))).collect::<Vec<_>>()
    };
    assert_eq!(run(5), run(5));
    assert_ne!(run(5), run(6));
}

trials![
    a_power_cut_at_any_operation_loses_nothing_that_was_synced,
    a_power_cut_during_replay_loses_nothing,
    repeated_crashes_on_one_disk_lose_nothing,
    crash_test_is_deterministic,
];
