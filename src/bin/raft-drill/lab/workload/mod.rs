//! The probes of a run. The `prober` runs each `probe`, and polls `--ready` and `--leads`. The
//! workload stores numbers through `--write` or `--writer`, and lists them through `--read`, at a
//! `pace` that the service and the lab can keep.

mod numbers;
mod pace;
pub mod probe;
pub mod prober;

use crate::lab::history::{Answer, Entry, InstanceId, Listing, Ms, Number, Read, Refusal};
use crate::lab::report::secrets;
use crate::lab::run::stage::printable;
use pace::{ReadCost, Window};
use probe::Probe;
use prober::{Attempt, Prober, Purpose};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize};
use std::time::Duration;
use tokio::sync::{RwLock, RwLockWriteGuard};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until, timeout};

/// The beginning of each line that a writer has printed, in the history's output.
pub const WRITER_LABEL: &str = "writer for ";

/// The writes a second for each instance, unless `--write-rate` says otherwise.
const USUAL_RATE: f64 = 10.0;
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// A write whose outcome is still open after this time is given up.
const WRITE_WITHIN: Ms = 10_000;
/// The writes make up for at most this much lost time, so that no burst follows a pause.
const CATCH_UP_MAX: Duration = Duration::from_millis(50);
const READ_INTERVAL: Duration = Duration::from_millis(400);

pub struct Workload {
    prober: Arc<Prober>,
    write: Probe,
    /// The writes a second for each instance.
    rate: f64,
    /// The highest number that has been sent, or that the store had from an earlier run.
    highest: AtomicU64,
    pending_writes: AtomicUsize,
    /// Whether a read has shown which numbers the store had from an earlier run.
    knows_store: AtomicBool,
    /// Holds new writes back during a read that may show such numbers.
    gate: RwLock<()>,
    is_over: AtomicBool,
}

impl Workload {
    /// Writes to each instance until the end of the run, and reads from each until `stop`.
    pub fn start(prober: Arc<Prober>, write: Probe, read: Option<&Probe>) -> Arc<Self> {
        let instances = prober.launcher.stage.history().instances.len();
        let rate = prober.launcher.stage.history().course.write_rate.unwrap_or(USUAL_RATE);
        let (highest, pending_writes, knows_store, gate, is_over) = Default::default();
        let workload = Arc::new(Self {
            prober,
            write,
            rate,
            highest,
            pending_writes,
            knows_store,
            gate,
            is_over,
        });
        for id in (0..instances).map(InstanceId::from_index) {
            tokio::spawn(workload.clone().keep_writing(id));
            if let Some(read) = read {
                tokio::spawn(workload.clone().keep_reading(read.clone(), id, instances));
            }
        }
        workload
    }

    /// Waits until the last writes of a run that has ended have their outcome.
    pub async fn drain(&self) {
        while self.pending_writes.load(Relaxed) > 0 {
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Ends the reads, because an instance that shuts down may answer anything.
    pub fn stop(&self) {
        self.is_over.store(true, Relaxed);
    }

    async fn keep_writing(self: Arc<Self>, id: InstanceId) {
        let (stage, interval) =
            (&self.prober.launcher.stage, Duration::from_secs_f64(1.0 / self.rate));
        let (mut window, mut writes) = (Window::new(self.rate), JoinSet::new());
        let mut due = Instant::now();
        loop {
            let start = due.max(stage.instant(window.opens_at())).max(Instant::now());
            tokio::select! {
                biased;
                Some(write) = writes.join_next() => {
                    let Ended { number, delay, ends_earlier } = write.expect("no write panics");
                    window.learn_delay(delay);
                    if ends_earlier { window.end_until(number) } else { window.end(number) }
                    continue;
                }
                // Even a timer that is due waits for the next millisecond.
                () = async { if start > Instant::now() { sleep_until(start).await } } => {}
            }
            let late = start.elapsed().as_millis() as Ms;
            stage.history().add_delay(id, stage.now().saturating_sub(late)..stage.now());
            drop(self.gate.read().await);
            if stage.history().end != 0 || !stage.history().admits(size_of::<Entry>()) {
                return writes.detach_all();
            }
            let number = self.highest.fetch_add(1, Relaxed) + 1;
            self.pending_writes.fetch_add(1, Relaxed);
            window.begin(number, stage.now());
            writes.spawn(self.clone().write(id, number));
            due = (due + interval).max(Instant::now() + interval - CATCH_UP_MAX);
        }
    }

    async fn write(self: Arc<Self>, instance: InstanceId, number: Number) -> Ended {
        let (prober, purpose) = (&self.prober, Purpose::Write(number));
        let attempt = prober.attempt(&self.write, instance, purpose, WRITE_WITHIN).await;
        let Attempt { time, outcome, .. } = &attempt;
        let (ended, is_acknowledged) = (time.end, outcome.answer == Answer::Yes);
        let mut history = prober.launcher.stage.history();
        for late in &outcome.late {
            let (number, sent) = (late.number, ended.saturating_sub(late.took));
            history.ledger.entries.push(Entry {
                number,
                instance,
                sent,
                ended,
                is_acknowledged: true,
            });
        }
        let sent = time.start;
        history.ledger.entries.push(Entry { number, instance, sent, ended, is_acknowledged });
        history.ledger.refusals.extend((!is_acknowledged).then(|| (instance, outcome.describe())));
        history.add_delay(instance, attempt.own_time(0));
        if is_acknowledged {
            history.add_wait(instance, sent + attempt.delay..ended);
        }
        for line in &outcome.lines {
            let line = format!("{WRITER_LABEL}{}: {}", history.name_of(instance), printable(line));
            history.add_output(ended, line);
        }
        self.pending_writes.fetch_sub(1, Relaxed);
        let ends_earlier = is_acknowledged && matches!(self.write, Probe::Writer(_));
        Ended { number, delay: attempt.delay, ends_earlier }
    }

    async fn keep_reading(self: Arc<Self>, probe: Probe, instance: InstanceId, instances: usize) {
        let stage = &self.prober.launcher.stage;
        let (mut list, mut cost) = (Arc::new(Vec::new()), ReadCost::default());
        loop {
            let gate = self.await_turn(instance).await;
            let attempt =
                self.prober.attempt(&probe, instance, Purpose::Read, cost.timeout()).await;
            let (began, ended, previous) = (attempt.time.start, attempt.time.end, list.clone());
            let compared = tokio::task::spawn_blocking(move || compare(&attempt, &previous)).await;
            let result = compared.expect("parsing does not panic").map(|(fresh, listing)| {
                list = Arc::new(fresh);
                cost.learn(stage.now() - began, list.len());
                listing
            });
            if gate.is_some() && result.is_ok() {
                self.skip_earlier_run(list.last().copied().unwrap_or_default());
            }
            drop(gate);
            let changes = result
                .as_ref()
                .map_or(0, |it| it.added.len() + it.removed.len() + it.doubled.len());
            if self.is_over.load(Relaxed)
                || !stage.history().admits(2 * size_of::<Read>() + changes * size_of::<Number>())
            {
                return;
            }
            // The log is ordered by the ends, and another read may have ended meanwhile.
            let latest = stage.history().ledger.reads.last().map_or(0, |read| read.ended);
            stage.history().ledger.reads.push(Read {
                instance,
                began,
                ended: ended.max(latest),
                result,
            });
            sleep(READ_INTERVAL).await;
            let rest = cost.pause(instances).saturating_sub(READ_INTERVAL);
            timeout(rest, stage.hurry.notified()).await.ok();
        }
    }

    /// Until a read has shown the numbers of an earlier run, only an instance that takes writes is
    /// read, and the writes pause meanwhile. Otherwise a new number could not be told from those.
    async fn await_turn(&self, id: InstanceId) -> Option<RwLockWriteGuard<'_, ()>> {
        let stage = &self.prober.launcher.stage;
        while !self.knows_store.load(Relaxed) {
            if stage.history().ledger.acknowledged(0).any(|entry| entry.instance == id) {
                let gate = self.gate.write().await;
                return (!self.knows_store.load(Relaxed)).then_some(gate);
            }
            sleep(POLL_INTERVAL).await;
        }
        None
    }

    /// Continues above the `highest` number of the first list, if the lab has not sent that number.
    fn skip_earlier_run(&self, highest: Number) {
        if self.highest.fetch_max(highest, Relaxed) < highest {
            self.prober.launcher.stage.history().ledger.first_number = highest + 1;
        }
        self.knows_store.store(true, Relaxed);
    }
}

/// A write that no longer holds up the next.
struct Ended {
    number: Number,
    /// The lab's own delay of the write.
    delay: Ms,
    /// Whether the earlier writes no longer hold up the next either.
    ends_earlier: bool,
}

/// The list that a `read` has printed, and how it differs from the `previous` one.
fn compare(read: &Attempt, previous: &[Number]) -> Result<(Vec<Number>, Listing), Refusal> {
    if read.outcome.answer != Answer::Yes {
        return Err(Refusal { wording: read.outcome.describe(), is_malformed: false });
    }
    let malformed = |why: String| Refusal { wording: secrets::redact(&why), is_malformed: true };
    let list = numbers::parse(&read.outcome.output).map_err(malformed)?;
    let listing = Listing::between(previous, &list);
    Ok((list, listing))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::lab::history::Ledger;

    async fn until(holds: impl Fn() -> bool) {
        let deadline = std::time::Instant::now() + std::time::Duration::from_mins(2);
        while !holds() {
            assert!(std::time::Instant::now() < deadline, "the workload has made no progress");
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Runs the scripts in `dir` for one instance, until the ledger has what is `awaited`.
    async fn ledger(write: &str, read: &str, awaited: impl Fn(&Ledger) -> bool) -> Ledger {
        let dir = tempfile::tempdir().unwrap();
        let prober = Arc::new(Prober::sample(vec![("DIR", dir.path().display().to_string())]));
        let script = |text: &str| format!("cd $DIR; {text}").parse().unwrap();
        Workload::start(prober.clone(), script(write), Some(&script(read)));
        until(|| awaited(&prober.launcher.stage.history().ledger)).await;
        prober.launcher.stage.history().ledger.clone()
    }

    #[tokio::test]
    async fn hanging_write_does_not_hold_up_the_next() {
        let write = "test $LAB_NUMBER != 1 || sleep 600";
        let ledger = ledger(write, "true", |ledger| !ledger.entries.is_empty()).await;
        assert_ne!(ledger.entries[0].number, 1);
    }

    #[tokio::test]
    async fn each_read_is_kept_with_what_it_added() {
        let read = "echo >> reads; test $(wc -l < reads) != 2 || exit 3; head -n 1 numbers";
        let ledger = ledger("echo 1 >> numbers", read, |ledger| ledger.reads.len() > 2).await;
        let added = ledger.reads.iter().take(3).map(|read| Some(read.result.clone().ok()?.added));
        assert!(added.eq([Some(vec![1]), None, Some(Vec::new())]), "{ledger:?}");
        assert_eq!(ledger.first_number, 0);
    }

    #[tokio::test]
    async fn slow_first_read_still_shows_the_numbers_of_an_earlier_run() {
        let is_above = |ledger: &Ledger| ledger.entries.iter().any(|entry| entry.number > 1500);
        let ledger = ledger("true", "sleep 2; seq 1500", is_above).await;
        assert!(ledger.first_number == 1501 && ledger.entries.len() < 1500);
    }

    #[tokio::test]
    async fn failed_read_proves_nothing_although_it_printed_numbers() {
        let read = "echo 1; echo no table >&2; exit 3";
        let ledger = ledger("true", read, |ledger| !ledger.reads.is_empty()).await;
        let wording = "ended with exit status: 3 (no table)".to_owned();
        assert_eq!(ledger.reads[0].result, Err(Refusal { wording, is_malformed: false }));
    }

    #[tokio::test]
    async fn writer_gets_each_number_and_its_other_lines_are_kept() {
        let prober = Arc::new(Prober::sample(Vec::new()));
        let script = "echo for $LAB_INSTANCE; while read n; do test $n = 2 || echo $n; done";
        Workload::start(prober.clone(), Probe::writer(script).unwrap(), None);
        let history = || prober.launcher.stage.history();
        until(|| history().ledger.acknowledged(0).count() >= 3).await;
        let history = history();
        assert!(history.ledger.acknowledged(0).map(|entry| entry.number).take(3).eq([1, 3, 4]));
        assert_eq!(history.output[0].1, "writer for the application: for 1");
    }
}
