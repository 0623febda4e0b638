//! A benchmark of the check and the report, on histories of up to a million writes.

use crate::lab::check::{Outcome, Standard, decide};
use crate::lab::faults::Kind;
use crate::lab::history::{
    Cue, Entry, Fault, History, Instance, InstanceId, Listing, Ms, Number, Read, Roster,
};
use crate::lab::report::Report;
use std::time::Instant;

const INSTANCES: usize = 3;
/// The time between two writes, which makes 500 a second.
const WRITE_INTERVAL: Ms = 2;
const READ_INTERVAL: Ms = 500;
const FAULT_INTERVAL: Ms = 60_000;
const FAULT_DURATION: Ms = 30_000;

/// Each fault loses the writes of its first second.
fn is_lost(number: Number) -> bool {
    (FAULT_INTERVAL / 3..FAULT_INTERVAL / 3 + 1000)
        .contains(&(number * WRITE_INTERVAL % FAULT_INTERVAL))
}

/// All instances take writes, and each minute one of them is isolated.
fn history(writes: Number) -> History {
    let end = writes * WRITE_INTERVAL;
    let mut instance = Instance::default();
    instance.begin_life(0);
    let instances = vec![instance; INSTANCES];
    let mut history = History { end, roster: Roster::Started, instances, ..History::default() };
    (history.course.asks_write, history.course.asks_read) = (true, true);
    let turn = |index: u64| InstanceId::from_index(index as usize % INSTANCES);
    for id in 0..end / FAULT_INTERVAL {
        let from = id * FAULT_INTERVAL + FAULT_INTERVAL / 3;
        let fault = Fault::sample(Kind::Isolate, None, from, from + FAULT_DURATION);
        let (instances, cue) = (vec![turn(id)], Cue::Turn(FAULT_DURATION));
        history.faults.push(Fault { id: id as usize, instances, cue, ..fault });
    }
    let (mut added, mut length) = (Vec::new(), 0);
    for number in 1..=writes {
        let (instance, ended) = (turn(number), number * WRITE_INTERVAL);
        let entry = Entry { number, instance, sent: ended - 1, ended, is_acknowledged: true };
        history.ledger.entries.push(entry);
        added.extend(
            (!is_lost(number) || ended >= end / FAULT_INTERVAL * FAULT_INTERVAL).then_some(number),
        );
        if ended.is_multiple_of(READ_INTERVAL) {
            length += added.len();
            for instance in (0..INSTANCES).map(InstanceId::from_index) {
                let result = Ok(Listing { length, added: added.clone(), ..Listing::default() });
                history.ledger.reads.push(Read {
                    instance,
                    began: ended + 1,
                    ended: ended + 1,
                    result,
                });
            }
            added.clear();
        }
    }
    history
}

#[test]
#[ignore = "needs an optimised build: docs/performance.md has the command"]
fn judging_a_long_history() {
    for writes in [100_000, 1_000_000] {
        let (history, began) = (&history(writes), Instant::now());
        let verdict = &decide(history, &Standard::default());
        let judged = began.elapsed();
        let repeats = vec![Default::default(); verdict.charges.len()];
        let report = Report { history, verdict, title: String::new(), manual: None, repeats };
        std::hint::black_box(report.files());
        report.write_history(tempfile::tempfile().unwrap()).unwrap();
        let status = procfs::process::Process::myself().unwrap().status().unwrap();
        let (all, peak) = (began.elapsed(), status.vmhwm.unwrap());
        println!(
            "{writes} writes: judged in {judged:.2?}, {all:.2?} with the reports; peak {peak} KiB"
        );
        let lost = verdict.judgement.audit.lost.len();
        assert_eq!((verdict.outcome, lost), (Outcome::Failed, 500 * history.faults.len()));
    }
}
