//! Repeats a timing-sensitive check, but only if the host stalled during it.
//!
//! On a shared machine the disk or a core may stall for a while. Then a response is late, or there
//! is an election that no fault caused. A thread that does nothing but sleep and sync a file
//! measures such stalls, independently of the members and of the test's runtime.
//!
//! That thread cannot distinguish a stall of the host from disk load that tests cause. So only the
//! serial suites use it, and it ignores the start of a cluster, which creates and syncs many files.

use std::cell::Cell;
use std::fs::File;
use std::io::Write as _;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

const ATTEMPTS_MAX: usize = 3;

/// The shortest delay that counts as a stall: one heartbeat interval. A shorter delay cannot cause
/// an election.
const STALL_MIN: Duration = Duration::from_millis(50);

const SAMPLE_INTERVAL: Duration = Duration::from_millis(20);

thread_local! {
    /// When the test on this thread last finished starting a cluster.
    static STARTED_AT: Cell<Option<Instant>> = const { Cell::new(None) };
}

/// Makes the stall detection ignore all host stalls so far, so that they cause no retry of the
/// test. Called once a cluster has started.
pub fn disregard_earlier() {
    STARTED_AT.set(Some(Instant::now()));
}

/// Runs `attempt`. After an error, retries if the host stalled meanwhile, and otherwise fails the
/// test.
///
/// An attempt must return an error only for failures that a stall can cause. For any other failure,
/// such as a lost write, it must panic.
pub async fn despite_stalls(mut attempt: impl AsyncFnMut() -> Result<(), String>) {
    for number in 1..=ATTEMPTS_MAX {
        let meter = StallMeter::start();
        let outcome = attempt().await;
        let delay = longest_delay(&meter.stop(), STARTED_AT.get());
        let Err(error) = outcome else { return };
        assert!(delay >= STALL_MIN, "{error}\nThe host did not stall (longest delay: {delay:?}).");
        println!("    attempt {number} of {ATTEMPTS_MAX}, with a stall of {delay:?}: {error}");
    }
    panic!("all {ATTEMPTS_MAX} attempts failed, each with a stall of the host: see above");
}

/// Detects stalls: a thread repeatedly sleeps and syncs one byte, and times each round.
struct StallMeter {
    stop: mpsc::Sender<()>,
    thread: JoinHandle<Vec<Instant>>,
}

impl StallMeter {
    fn start() -> Self {
        let (stop, stopped) = mpsc::channel();
        // Use the temporary directory, so that the file is on the same disk as the members' data.
        let file = tempfile::tempfile().expect("a temporary file");
        let started = Instant::now();
        Self { stop, thread: thread::spawn(move || sample(file, started, &stopped)) }
    }

    fn stop(self) -> Vec<Instant> {
        drop(self.stop);
        self.thread.join().expect("the meter can write its file")
    }
}

/// Alternately sleeps and syncs `file`, until `stopped` signals. Returns `started` and the end time
/// of each round.
fn sample(mut file: File, started: Instant, stopped: &mpsc::Receiver<()>) -> Vec<Instant> {
    let mut times = vec![started];
    loop {
        let goes_on = stopped.recv_timeout(SAMPLE_INTERVAL) == Err(RecvTimeoutError::Timeout);
        file.write_all(&[0]).and_then(|()| file.sync_data()).expect("write and sync");
        times.push(Instant::now());
        if !goes_on {
            return times;
        }
    }
}

/// The longest stall: the largest gap between two consecutive `times`, minus `SAMPLE_INTERVAL`.
/// Time before `since` does not count.
fn longest_delay(times: &[Instant], since: Option<Instant>) -> Duration {
    let length = |round: &[Instant]| round[1] - since.map_or(round[0], |at| at.max(round[0]));
    times.windows(2).map(length).max().unwrap_or_default().saturating_sub(SAMPLE_INTERVAL)
}

#[test]
fn host_stall_detector_ignores_delays_before_the_test_cluster_has_started() {
    let zero = Instant::now();
    let at = |ms| zero + Duration::from_millis(ms);
    let times = [0, 320, 340, 430].map(at);
    let delay_ms = |since: Option<u64>| longest_delay(&times, since.map(at)).as_millis();
    assert_eq!([None, Some(100), Some(330), Some(420)].map(delay_ms), [300, 200, 70, 0]);
}
