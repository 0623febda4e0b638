//! Tests of the verdicts on a step and on a whole game day, and of the rendered reports.

use super::report::{GameDayReport, Outcome, StepReport, judge, latencies};
use super::runner::Done;
use super::step::Step;
use super::{markdown, page, plot};
use crate::drills::probe::{Ack, Findings, Gap, Impact, Violations, WriteId};
use std::time::{Duration, Instant};

/// A passing step: a member was killed at `start`, and all health reports were correct 40 ms later.
fn killed(start: Instant) -> Done {
    let impact = Impact {
        until: start + Duration::from_millis(500),
        gap: Gap { from: start, length: Duration::from_millis(90) },
        own_lag: Duration::ZERO,
        failed_writes: 20,
        stale: 0,
        read_back: Findings { checked: 100, ..Findings::default() },
    };
    let health = Ok(Some(Duration::from_millis(40)));
    Done { what: "<node1> was killed".to_owned(), from: start, impact, health }
}

/// A defect to put into a step, and part of the expected failure message.
type Flaw = (fn(&mut Done), &'static str);

fn judged(change: impl FnOnce(&mut Done)) -> StepReport {
    let start = Instant::now();
    let mut done = killed(start);
    change(&mut done);
    judge(Step::Kill, &done, start, None)
}

fn report(steps: Vec<StepReport>) -> GameDayReport {
    GameDayReport {
        began: "2026-12-20 02:58:29 UTC".to_owned(),
        project: "raft".to_owned(),
        image: "raft-node".to_owned(),
        seconds: 1.0,
        steps,
        writes: 100,
        read_back: Findings::default(),
        unread: None,
        stale: Violations::default(),
        health: Vec::new(),
        latency: Vec::new(),
    }
}

#[test]
fn game_day_step_fails_on_a_lost_write_stale_read_wrong_health_or_long_write_outage() {
    let sound = judged(|_| {});
    assert_eq!(sound.outcome, Outcome::Passed);
    let health_ms = sound.figures.and_then(|figures| figures.health_ms);
    assert!(health_ms.is_some_and(|ms| (ms - 40.0).abs() < 0.1), "{health_ms:?}");
    let flaws: [Flaw; 4] = [
        (|done| done.impact.read_back.lost.add("gone".to_owned()), "violated consistency"),
        (|done| done.impact.stale = 1, "violated consistency"),
        (|done| done.health = Err("node1 was wrong".to_owned()), "node1 was wrong"),
        (|done| done.impact.gap.length *= 3, "no write was acknowledged for 270.0 ms"),
    ];
    for (flaw, words) in flaws {
        let outcome = judged(flaw).outcome;
        assert!(matches!(&outcome, Outcome::Failed(why) if why.contains(words)), "{outcome:?}");
    }
    let wrong_health_with_lag = |lag_ms| {
        let judged = judged(|done| {
            done.impact.own_lag = Duration::from_millis(lag_ms);
            done.health = Err("node1 was wrong".to_owned());
        });
        judged.outcome.parts().0
    };
    assert_eq!([200, 6000].map(wrong_health_with_lag), ["failed", "inconclusive"]);
}

#[test]
fn game_day_passes_only_if_a_step_passed_and_none_failed() {
    let step = |outcome| StepReport { step: Step::Grow, outcome, figures: None };
    let why = || "why".to_owned();
    let code = |steps| report(steps).verdict().map_err(|failure| failure.exit_code());
    assert_eq!(code(vec![judged(|_| {}), step(Outcome::Skipped(why()))]), Ok(()));
    assert_eq!(code(vec![step(Outcome::Skipped(why()))]), Err(1));
    assert_eq!(code(vec![judged(|_| {}), step(Outcome::Inconclusive(why()))]), Err(75));
    let both =
        vec![step(Outcome::Inconclusive(why())), step(Outcome::Failed(why())), judged(|_| {})];
    assert_eq!(code(both), Err(1));
    let mut lost = report(vec![judged(|_| {})]);
    lost.read_back.lost.add("gone".to_owned());
    assert_eq!(lost.verdict().map_err(|failure| failure.exit_code()), Err(1));
    let mut unread = report(vec![judged(|_| {})]);
    unread.unread = Some("node1 does not answer".to_owned());
    assert_eq!(unread.verdict().map_err(|failure| failure.exit_code()), Err(1));
    assert!(!unread.conclusion().contains("0 lost writes"));
}

#[test]
fn report_page_is_self_contained_and_escapes_text() {
    let report = report(vec![judged(|_| {})]);
    let html = page::render(&report);
    for foreign in ["://", "src=", "href=", "<script", "@import", "url("] {
        assert!(!html.contains(foreign), "{foreign}");
    }
    assert!(html.contains("&lt;node1&gt; was killed") && !html.contains("<node1>"));
    let markdown = markdown::render(&report);
    for plot in plot::all(&report, plot::WIDE) {
        assert!(markdown.contains(&format!("({}.svg)", plot.name)));
    }
}

#[test]
fn game_day_report_computes_write_latencies_for_each_time_interval() {
    let start = Instant::now();
    let ack = |at_ms, latency_ms| Ack {
        at: start + Duration::from_millis(at_ms),
        latency: Duration::from_millis(latency_ms),
        id: WriteId { member: 0, number: at_ms },
        revision: 1,
    };
    let acks = [ack(10, 1), ack(20, 3), ack(90, 2), ack(350, 7)];
    let found = latencies(&acks, start, Duration::from_millis(100));
    let found: Vec<_> = found
        .iter()
        .map(|point| [point.at_s * 1e3, point.median_ms, point.p99_ms].map(f64::round))
        .collect();
    assert_eq!(found, [[50.0, 2.0, 3.0], [350.0, 7.0, 7.0]]);
}
