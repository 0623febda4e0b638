//! Tests the verdict on an application that never calls the cluster, and on containers that exit
//! for good.

use super::probes::{failover, hit, leads};
use crate::lab::check::verdict::Outcome::{Failed, Inconclusive, Passed};
use crate::lab::check::{Outcome, Standard, decide};
use crate::lab::faults::Kind;
use crate::lab::history::Answer::{No, Yes};
use crate::lab::history::{Fault, History};

/// A label, an edit, the expected outcome, and a part of the expected reason.
type Row = (&'static str, fn(&mut History), Outcome, &'static str);

fn check(base: impl Fn() -> History, rows: &[Row]) {
    for (name, edit, outcome, reason) in rows {
        let mut history = base();
        edit(&mut history);
        let verdict = decide(&history, &Standard::default());
        let found = verdict.reason.unwrap_or_default();
        assert_eq!(verdict.outcome, *outcome, "{name}: {found}");
        assert!(found.contains(reason), "{name}: {found}");
    }
}

fn without_calls(kind: Kind) -> History {
    let mut history = failover(kind).with_calls(Vec::new()).with_changes(Vec::new());
    let lives = history.instances.iter_mut().flat_map(|instance| &mut instance.lives);
    lives.for_each(|life| life.served = None);
    history
}

#[test]
fn application_without_calls_is_judged_by_its_probes() {
    check(
        || without_calls(Kind::Isolate),
        &[
            ("a takeover", |_| {}, Passed, ""),
            ("a restart", |r| *r = without_calls(Kind::KillInstance), Passed, ""),
            ("two leaders", |r| leads(r, 0, &[(0, Yes), (24, No)]), Failed, ""),
            ("no successor", |r| leads(r, 1, &[(0, No)]), Failed, ""),
            (
                "the leader stays",
                |r| {
                    leads(r, 0, &[(0, Yes)]);
                    leads(r, 1, &[(0, No)]);
                },
                Inconclusive,
                "no other instance took over",
            ),
            ("only --ready", |r| r.course.asks_leads = false, Failed, "no request"),
            ("one instance", |r| r.instances.truncate(1), Failed, "no request"),
            (
                "never a leader",
                |r| (0..2).for_each(|at| leads(r, at, &[(0, No)])),
                Failed,
                "no request",
            ),
        ],
    );
}

fn exit_for_good(history: &mut History, index: usize) {
    history.instances[index].end_life(30_000);
    history.instances[index].final_exit = Some(3);
}

#[test]
fn container_that_stays_down_fails_the_run_if_it_cannot_restart_or_was_the_last() {
    check(
        || {
            let mut history = failover(Kind::CutOff);
            history.course.planned = 1;
            history
        },
        &[
            ("the old leader", |r| exit_for_good(r, 0), Passed, ""),
            (
                "before further faults",
                |r| {
                    exit_for_good(r, 0);
                    r.course.planned = 2;
                },
                Inconclusive,
                "1 of 2 faults were played, because instance 1 exited with the code 3",
            ),
            (
                "after its restart",
                |r| {
                    hit(r, Kind::KillInstance);
                    exit_for_good(r, 0);
                },
                Failed,
                "",
            ),
            (
                "at a later fault",
                |r| {
                    hit(r, Kind::KillInstance);
                    r.faults
                        .push(Fault { id: 1, ..Fault::sample(Kind::Reset, None, 29_000, 29_100) });
                    exit_for_good(r, 0);
                },
                Passed,
                "",
            ),
            ("a crash loop", |r| r.instances[0].crash_loop = Some(25_000), Failed, ""),
            ("both", |r| (0..2).for_each(|at| exit_for_good(r, at)), Failed, "no instance is left"),
        ],
    );
}
