//! The probes of a run: each `probe` of `--ready` and `--leads`, and the workload, which stores
//! numbers through `--write` and lists them through `--read`.

mod numbers;
pub mod probe;
mod request;

use crate::lab::history::{Entry, InstanceId, Listing, Ms, Number, Read, Refusal};
use crate::lab::report::secrets;
use crate::lab::workload::probe::{Probe, Prober};
use http::Method;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize};
use std::time::Duration;
use tokio::sync::{RwLock, RwLockWriteGuard};
use tokio::time::{Instant, sleep, sleep_until, timeout};

const INTERVAL: Duration = Duration::from_millis(100);
/// The next write waits this long for the previous one. Without that wait, hanging writes would use
/// up the connections of a database.
const OVERTAKE_AFTER: Duration = Duration::from_millis(500);
/// A write whose outcome is still open after this time is given up.
const WRITE_WITHIN: Ms = 10_000;
const READ_INTERVAL: Duration = Duration::from_millis(400);
/// The timeout of a read until the first success, which shows how long a read takes.
const FIRST_READ_WITHIN: Ms = 60_000;
/// The timeout of a later read, besides four times its usual duration.
const READ_WITHIN: Ms = 10_000;

pub struct Workload {
    prober: Arc<Prober>,
    write: Probe,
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
        let (highest, pending_writes, knows_store, gate, is_over) = Default::default();
        let workload =
            Arc::new(Self { prober, write, highest, pending_writes, knows_store, gate, is_over });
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
            sleep(INTERVAL).await;
        }
    }

    /// Ends the reads, because an instance that shuts down may answer anything.
    pub fn stop(&self) {
        self.is_over.store(true, Relaxed);
    }

    async fn keep_writing(self: Arc<Self>, id: InstanceId) {
        let stage = &self.prober.launcher.stage;
        loop {
            drop(self.gate.read().await);
            if stage.history().end != 0 || !stage.history().admits(size_of::<Entry>()) {
                return;
            }
            let next = Instant::now() + self.write.interval(&self.prober, INTERVAL);
            let number = self.highest.fetch_add(1, Relaxed) + 1;
            self.pending_writes.fetch_add(1, Relaxed);
            timeout(OVERTAKE_AFTER, tokio::spawn(self.clone().write(id, number))).await.ok();
            sleep_until(next).await;
        }
    }

    async fn write(self: Arc<Self>, instance: InstanceId, number: Number) {
        let (prober, stage) = (&self.prober, &self.prober.launcher.stage);
        let sent = stage.now();
        let outcome =
            self.write.call(prober, instance, Method::POST, Some(number), WRITE_WITHIN).await;
        let (ended, is_acknowledged) = (stage.now(), outcome.is_ok());
        let ledger = &mut stage.history().ledger;
        ledger.entries.push(Entry { number, instance, sent, ended, is_acknowledged });
        ledger.refusals.extend(outcome.err().map(|why| (instance, secrets::redact(&why))));
        self.pending_writes.fetch_sub(1, Relaxed);
    }

    async fn keep_reading(self: Arc<Self>, probe: Probe, instance: InstanceId, instances: usize) {
        let stage = &self.prober.launcher.stage;
        let (mut list, mut pace) = (Arc::new(Vec::new()), Pace::default());
        loop {
            let gate = self.await_turn(instance).await;
            let began = stage.now();
            let output =
                probe.call(&self.prober, instance, Method::GET, None, pace.timeout()).await;
            let (ended, previous) = (stage.now(), list.clone());
            let compared = tokio::task::spawn_blocking(move || compare(output, &previous)).await;
            let result = compared.expect("parsing does not panic").map(|(fresh, listing)| {
                list = Arc::new(fresh);
                pace.learn(stage.now() - began);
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
            let interval = probe.interval(&self.prober, READ_INTERVAL);
            sleep(interval).await;
            timeout(pace.pause(instances).saturating_sub(interval), stage.hurry.notified())
                .await
                .ok();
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
            sleep(INTERVAL).await;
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

/// The list in the `output` of a read, and how it differs from the `previous` one.
fn compare(
    output: Result<Vec<u8>, String>,
    previous: &[Number],
) -> Result<(Vec<Number>, Listing), Refusal> {
    let refusal =
        |is_malformed| move |why: String| Refusal { wording: secrets::redact(&why), is_malformed };
    let list = numbers::parse(&output.map_err(refusal(false))?).map_err(refusal(true))?;
    let listing = Listing::between(previous, &list);
    Ok((list, listing))
}

/// The durations of an instance's latest two successful reads.
#[derive(Default)]
struct Pace {
    latest: Option<Ms>,
    previous: Ms,
}

impl Pace {
    fn learn(&mut self, took: Ms) {
        self.previous = self.latest.replace(took).unwrap_or_default();
    }

    fn timeout(&self) -> Ms {
        self.latest
            .map_or(FIRST_READ_WITHIN, |took| (READ_WITHIN + 4 * took).min(FIRST_READ_WITHIN))
    }

    /// All `instances` together are read for less than half of the time, however long the list is.
    /// One slow read counts for nothing, because a fault may have held it up.
    fn pause(&self, instances: usize) -> Duration {
        Duration::from_millis(
            2 * instances as Ms * self.previous.min(self.latest.unwrap_or_default()),
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::lab::history::Ledger;

    /// Runs the scripts in `dir` for one instance, until the ledger has what is `awaited`.
    async fn ledger(write: &str, read: &str, awaited: impl Fn(&Ledger) -> bool) -> Ledger {
        let dir = tempfile::tempdir().unwrap();
        let prober = Arc::new(Prober::sample(vec![("DIR", dir.path().display().to_string())]));
        let script = |text: &str| format!("cd $DIR; {text}").parse().unwrap();
        Workload::start(prober.clone(), script(write), Some(&script(read)));
        while !awaited(&prober.launcher.stage.history().ledger) {
            sleep(INTERVAL).await;
        }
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

    #[test]
    fn reads_pause_for_longer_as_the_list_grows_but_not_after_one_slow_read() {
        let mut pace = Pace::default();
        let pauses = [10, 10, 30_000, 1000, 1000].map(|took| {
            pace.learn(took);
            pace.pause(3).as_millis()
        });
        assert_eq!(pauses, [0, 60, 60, 6000, 6000]);
    }
}
