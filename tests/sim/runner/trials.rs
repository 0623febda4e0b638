//! The tests of the simulation. They include a sweep of short runs, a determinism check, and a
//! known mutant that must be detected.

use harness::sweep::{of_mutants, whole_only};
use libtest_mimic::{Failed, Trial};
use raft_node::testpoints::{self, Mutant};

use crate::hostile;
use crate::hosts;
use crate::plan::Length;
use crate::run::Run;
use crate::runner::own_trials;
use crate::runner::shrink;
use crate::runner::sweep::{Found, Sweep};
use crate::starts;
use crate::versions;
use crate::workloads::locks;

/// The number of seeds in the full sweep: enough to hit every required coverage mark, and few
/// enough to run quickly.
const SEEDS: u64 = 300;
const SAMPLE_SEEDS: u64 = 4;

/// The tests of this binary.
pub fn all() -> Vec<Trial> {
    let mut all = vec![
        Trial::test("test_points_are_enabled", || {
            if testpoints::ENABLED { Ok(()) } else { Err("test points are disabled".into()) }
        }),
        Trial::test("first_seeds_break_no_invariant", || sweep(SAMPLE_SEEDS).map(drop)),
        of_mutants(Trial::test(
            "dedicated_trials_kill_their_mutants",
            own_trials::dedicated_trials_kill_their_mutants,
        )),
    ];
    all.extend(long_trials().into_iter().map(whole_only));
    all.extend(starts::trials());
    all
}

/// The slow tests, each of which simulates whole members for several seeds.
fn long_trials() -> Vec<Trial> {
    vec![
        Trial::test("three_hundred_seeds_break_no_invariant", whole_sweep),
        Trial::test("same_seed_gives_same_trace", same_seed_gives_same_trace),
        Trial::test(
            "a_run_ends_although_a_request_is_never_answered",
            unanswered_request_ends_the_run,
        ),
        Trial::test("failing_seed_is_found_shrunk_and_replayed", shrinks),
        Trial::test(
            "loaded_hosts_keep_leader_and_idle_hosts_fail_over_fast",
            hosts::loaded_hosts_keep_leader_and_idle_hosts_fail_over_fast,
        ),
        Trial::test("non_member_changes_no_state", hostile::non_member_changes_no_state),
        Trial::test(
            "cluster_forms_although_a_host_impersonates_its_members",
            hostile::cluster_forms_although_a_host_impersonates_its_members,
        ),
        Trial::test(
            "forged_snapshot_cannot_exhaust_indexes",
            hostile::forged_snapshot_cannot_exhaust_indexes,
        ),
        Trial::test(
            "one_forged_message_does_no_lasting_harm",
            hostile::one_forged_message_does_no_lasting_harm,
        ),
        Trial::test(
            "forged_leader_transfer_has_no_effect",
            hostile::forged_leader_transfer_has_no_effect,
        ),
        Trial::test(
            "lock_never_has_two_owners_when_clients_retry_their_calls",
            locks::lock_never_has_two_owners_when_clients_retry_their_calls,
        ),
        Trial::test(
            "unknown_command_halts_apply_on_outdated_members",
            versions::unknown_command_halts_apply_on_outdated_members,
        ),
        Trial::test(
            "outdated_cluster_stays_up_and_acknowledges_nothing",
            versions::outdated_cluster_stays_up_and_acknowledges_nothing,
        ),
        Trial::test(
            "outdated_member_bounds_its_log_and_resumes_after_snapshot",
            versions::outdated_member_bounds_its_log_and_resumes_after_snapshot,
        ),
    ]
}

fn sweep(seeds: u64) -> Result<Found, Failed> {
    let sweep = Sweep {
        from: 0,
        seeds,
        threads: 2,
        time_max: None,
        length: Length::Short,
        mutant: None,
        first_only: false,
        progress: false,
    };
    let found = sweep.run();
    if let Some((seed, violation)) = found.violations.first_key_value() {
        let command = shrink::command(&Run::of(*seed, Length::Short));
        return Err(format!("seed {seed}: {violation}\nto reproduce: {command}").into());
    }
    Ok(found)
}

/// Runs the full sweep, and checks that it hits every required coverage mark.
fn whole_sweep() -> Result<(), Failed> {
    let found = sweep(SEEDS)?;
    let stats = &found.stats;
    if [stats.denied, stats.outdated, stats.watches_denied].contains(&0) {
        return Err(format!("a kind of auth refusal never occurred: {stats:?}").into());
    }
    if [stats.written_at_once, stats.applied_at_once].contains(&0) {
        return Err(
            format!("no batch was written inline, or none applied inline: {stats:?}").into()
        );
    }
    if [stats.replica_answers, stats.priority_transfers].contains(&0) {
        return Err(
            format!("no replica answered, or no priority caused a transfer: {stats:?}").into()
        );
    }
    let missed = found.missed();
    if !missed.is_empty() {
        return Err(format!("no run hit the coverage marks {missed:?}").into());
    }
    Ok(())
}

fn same_seed_gives_same_trace() -> Result<(), Failed> {
    for seed in [1, 2, 3] {
        let run = Run::of(seed, Length::Short);
        let first = run.report();
        let second = run.report();
        let other = Run::of(seed + 100, Length::Short).report();
        if first.trace_hash != second.trace_hash || first.stats.events != second.stats.events {
            return Err(format!("seed {seed} gives two runs that differ").into());
        }
        if first.trace_hash == other.trace_hash {
            return Err("two different seeds have the same trace hash".into());
        }
    }
    Ok(())
}

/// A run must end with a liveness violation even if retries keep advancing the log. The mutant used
/// here makes a member keep its old membership after a snapshot, so that its requests are retried
/// for ever.
fn unanswered_request_ends_the_run() -> Result<(), Failed> {
    let mutant = Some(Mutant::SnapshotKeepsMembership);
    let found = (0..100)
        .filter_map(|seed| Run { mutant, ..Run::of(seed, Length::Short) }.report().violation)
        .any(|violation| violation.contains("liveness"));
    if found { Ok(()) } else { Err("no run reported a liveness violation".into()) }
}

fn shrinks() -> Result<(), Failed> {
    let mutant = Mutant::VoteBlind;
    let run_of = |seed| Run { mutant: Some(mutant), ..Run::of(seed, Length::Short) };
    let found = (0..400).map(run_of).find(|run| run.report().violation.is_some());
    let run = found.ok_or("no seed detected the mutant")?;
    let before = crate::plan::Plan::draw(run.seed, run.length, &run.cut).decisions.len();
    let shrunk = shrink::shrink(&run, 120).ok_or("the violation did not reproduce")?;
    let story = shrink::story(&shrunk);
    let after = shrunk.run.cut.keep.as_ref().map_or(before, Vec::len);
    if after >= before {
        return Err(format!("shrinking removed none of the {before} faults:\n{story}").into());
    }
    let (first, second) = (shrunk.run.report(), shrunk.run.report());
    if first.violation.as_ref() != Some(&shrunk.violation) {
        return Err(format!(
            "the shrunk run does not reproduce its violation: {:?}",
            first.violation
        )
        .into());
    }
    if first.trace_hash != second.trace_hash {
        return Err("the shrunk run is not deterministic".into());
    }
    Ok(())
}
