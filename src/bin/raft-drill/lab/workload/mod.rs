//! Stores numbers through `--write`, and audits them through `--read`.

pub mod numbers;
pub mod probe;
pub mod request;

use crate::lab::history::History;
use crate::lab::history::instance::{InstanceId, Ms};
use crate::lab::history::ledger::{Audit, Entry, Reading, Reply, WRITE_WITHIN};
use crate::lab::instances::command::Launcher;
use crate::lab::workload::probe::Probe;
use http::Method;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Mutex, RwLock};
use tokio::time::{Instant, sleep, sleep_until, timeout};

const INTERVAL: Duration = Duration::from_millis(100);
/// The next write waits this long for the previous one. Without that wait, hanging writes would use
/// up the connections of a database.
const OVERTAKE_AFTER: Duration = Duration::from_millis(500);
const READ_WITHIN: Ms = 60_000;
const READ_AGAIN_AFTER: Duration = Duration::from_millis(500);

pub struct Workload {
    launcher: Arc<Launcher>,
    write: Probe,
    read: Option<Probe>,
    /// How long an audit waits for a number that is missing, or for a read that succeeds.
    limit: Ms,
    /// Keeps the audits in the order of their beginnings.
    turn: Mutex<()>,
    /// Holds new writes back during a read that may show the numbers of an earlier run.
    gate: RwLock<()>,
}

impl Workload {
    /// Writes to each instance until the end of the run. The first audit follows the first
    /// acknowledgement, to show a wrong `--read` and the numbers of an earlier run at once.
    pub fn start(
        launcher: Arc<Launcher>,
        write: Probe,
        read: Option<Probe>,
        limit: Ms,
    ) -> Arc<Self> {
        let instances = launcher.stage.history().instances.len();
        let (turn, gate) = (Mutex::new(()), RwLock::new(()));
        let workload = Arc::new(Self { launcher, write, read, limit, turn, gate });
        for id in (0..instances).map(InstanceId::from_index) {
            tokio::spawn(workload.clone().keep_writing(id));
        }
        let auditor = workload.clone();
        tokio::spawn(async move {
            while !auditor.launcher.stage.history().ledger.has_served_since(0) {
                sleep(INTERVAL).await;
            }
            auditor.audit().await;
        });
        workload
    }

    async fn keep_writing(self: Arc<Self>, id: InstanceId) {
        let stage = &self.launcher.stage;
        while stage.history().end == 0 && stage.history().admits(size_of::<Entry>()) {
            drop(self.gate.read().await);
            let next = Instant::now() + self.write.interval(&self.launcher, INTERVAL);
            let index = stage.history().ledger.send(id, stage.now());
            timeout(OVERTAKE_AFTER, tokio::spawn(self.clone().write(index))).await.ok();
            sleep_until(next).await;
        }
    }

    async fn write(self: Arc<Self>, index: usize) {
        let (launcher, stage) = (&self.launcher, &self.launcher.stage);
        let Entry { number, instance, .. } = stage.history().ledger.entries[index];
        let call = self.write.call(launcher, instance, Method::POST, Some(number), WRITE_WITHIN);
        let outcome = call.await;
        let ledger = &mut stage.history().ledger;
        ledger.entries[index].reply = match outcome {
            Ok(_) => Reply::Acknowledged(stage.now()),
            Err(why) => {
                ledger.refusals.insert(instance, why);
                Reply::Unknown
            }
        };
    }

    /// Audits all writes of a run that has ended, once the last of them have their outcome.
    pub async fn conclude(&self) {
        let is_pending = |entry: &Entry| entry.reply == Reply::Pending;
        while self.launcher.stage.history().ledger.entries.iter().any(is_pending) {
            sleep(INTERVAL).await;
        }
        self.audit().await;
    }

    /// Compares the numbers that are acknowledged by now with the output of `--read`. A leader may
    /// lag, so the read is repeated until it has come no closer for the recovery timeout.
    pub async fn audit(&self) {
        let Some(read) = &self.read else { return };
        let (stage, _turn) = (&self.launcher.stage, self.turn.lock().await);
        let began = stage.now();
        let (mut fewest, mut deadline) = (usize::MAX, began + self.limit);
        let result = loop {
            let reader = reader(&stage.history(), stage.now());
            let result = match reader {
                Ok(id) => self.read(read, id).await,
                Err(why) => break Err(why),
            };
            let missing =
                |reading: &Reading| stage.history().ledger.newly_missing(began, &reading.counts);
            match result.as_ref().map(missing) {
                Ok(0) => break result,
                Ok(missing) if missing < fewest => {
                    (fewest, deadline) = (missing, stage.now() + self.limit);
                }
                _ if stage.now() > deadline => break result,
                _ => {}
            }
            sleep(READ_AGAIN_AFTER).await;
        };
        stage.history().ledger.add_audit(began, result);
    }

    async fn read(&self, read: &Probe, reader: InstanceId) -> Result<Reading, String> {
        let stage = &self.launcher.stage;
        let is_first = stage.history().ledger.audits.iter().all(Audit::has_failed);
        let _gate = if is_first { Some(self.gate.write().await) } else { None };
        let output = read.call(&self.launcher, reader, Method::GET, None, READ_WITHIN).await;
        let counts = output.and_then(|output| numbers::parse(&output));
        let mut history = stage.history();
        let counts =
            counts.map_err(|why| format!("for {}, --read {why}", history.name_of(reader)))?;
        if is_first {
            history.ledger.skip_earlier_run(&counts);
        }
        Ok(Reading { reader, counts })
    }
}

/// The instance whose data counts: the leader, because a standby may lag or keep what the
/// application has lost. Fails unless the application has recovered from the latest fault.
fn reader(history: &History, now: Ms) -> Result<InstanceId, String> {
    let since = history.faults.last().map_or(0, |fault| fault.to);
    let served =
        history.ledger.sent_since(since).iter().rfind(|entry| entry.acknowledged().is_some());
    let latest = served.ok_or("the application acknowledged no write after the last fault")?;
    let now = if history.end == 0 { now } else { history.end };
    Ok(history.leaders(now).first().copied().unwrap_or(latest.instance))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::lab::faults::table::Kind;
    use crate::lab::history::fault::Fault;
    use crate::lab::history::instance::Instance;
    use crate::lab::history::ledger::Fate;
    use crate::lab::run::stage::Stage;

    /// Runs the scripts in `dir`, for one instance.
    fn start(dir: &tempfile::TempDir, write: &str, read: &str, limit: Ms) -> Arc<Workload> {
        let stage = Arc::new(Stage::new(3, 0, true));
        stage.history().instances = vec![Instance::default()];
        let environment = vec![("DIR", dir.path().display().to_string())];
        let launcher = Arc::new(Launcher { stage, environment, entrance: None, is_quiet: true });
        let script = |text: &str| format!("cd $DIR; {text}").parse().unwrap();
        Workload::start(launcher, script(write), Some(script(read)), limit)
    }

    async fn until(workload: &Workload, holds: impl Fn(&History) -> bool) {
        while !holds(&workload.launcher.stage.history()) {
            sleep(INTERVAL).await;
        }
    }

    #[tokio::test]
    async fn hanging_write_does_not_hold_up_the_next() {
        let dir = tempfile::tempdir().unwrap();
        let workload = start(&dir, "test $LAB_NUMBER != 1 || sleep 600", "true", 0);
        until(&workload, |history| history.ledger.entries.len() > 1).await;
        assert_eq!(workload.launcher.stage.history().ledger.entries[0].reply, Reply::Pending);
    }

    #[tokio::test]
    async fn audit_waits_for_a_store_that_lags() {
        let dir = tempfile::tempdir().unwrap();
        let read = "echo >> reads; test $(wc -l < reads) -lt 3 || cat numbers";
        let workload = start(&dir, "echo $LAB_NUMBER >> numbers", read, 600_000);
        until(&workload, |history| !history.ledger.audits.is_empty()).await;
        let ledger = workload.launcher.stage.history().ledger.clone();
        assert_eq!((ledger.entries[0].fate, &ledger.audits[0].failure), (Fate::Stored, &None));
    }

    #[tokio::test]
    async fn slow_first_read_still_shows_the_numbers_of_an_earlier_run() {
        let dir = tempfile::tempdir().unwrap();
        let read = "sleep 2; seq 15; cat numbers";
        let workload = start(&dir, "echo $LAB_NUMBER >> numbers", read, 0);
        until(&workload, |history| !history.ledger.audits.is_empty()).await;
        assert_eq!(workload.launcher.stage.history().ledger.entries[0].fate, Fate::Ambiguous);
    }

    #[tokio::test]
    async fn failed_read_proves_nothing_although_it_printed_numbers() {
        let dir = tempfile::tempdir().unwrap();
        let workload = start(&dir, "true", "echo 1; echo no table >&2; exit 3", 0);
        until(&workload, |history| !history.ledger.audits.is_empty()).await;
        let ledger = workload.launcher.stage.history().ledger.clone();
        let why = "for the application, --read ended with exit status: 3 (no table)";
        assert_eq!(ledger.audits[0].failure.as_deref(), Some(why));
        assert_eq!(ledger.entries[0].fate, Fate::Unchecked);
    }

    #[test]
    fn audit_needs_an_acknowledgement_after_the_latest_fault() {
        let faults = vec![Fault::sample(Kind::Reset, None, 1000, 2000)];
        let mut history = History { faults, ..History::default() };
        for (sent, expected) in [(1999, None), (2000, Some(InstanceId::FIRST))] {
            let index = history.ledger.send(InstanceId::FIRST, sent);
            history.ledger.entries[index].reply = Reply::Acknowledged(2100);
            assert_eq!(reader(&history, 3000).ok(), expected);
        }
    }
}
