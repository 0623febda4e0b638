//! Repeats a timing-sensitive check, but only if the host stalled during it.
//!
//! On a shared machine the disk or a core may stall for a while. Then a response is late, or there
//! is an election that no fault caused. A thread that does nothing but sleep and sync a file
//! measures such stalls, independently of the members and of the test's runtime.
//!
//! That thread cannot tell who keeps the disk busy. So only the serial suites use it, and the start
//! of a cluster, which creates and syncs many files, does not count.

use std::cell::Cell;
use std::fs::File;
use std::io::Write as _;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

const ATTEMPTS_MAX: usize = 3;

/// One heartbeat interval of a member. A shorter delay explains no election.
const STALL_MIN: Duration = Duration::from_millis(50);

const SAMPLE_INTERVAL: Duration = Duration::from_millis(20);

thread_local! {
    /// When the test of this thread last finished the start of a cluster.
    static STARTED_AT: Cell<Option<Instant>> = const { Cell::new(None) };
}

/// Says that a cluster has started: no delay until now excuses a later failure.
pub fn disregard_earlier() {
    STARTED_AT.set(Some(Instant::now()));
}

/// Runs `attempt`, and fails the test on an error unless the host stalled meanwhile.
///
/// An attempt returns an error only for what a stall can explain. For anything else, such as a lost
/// write, it panics.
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

/// Measures by how much a sleep and a sync of one byte overrun.
struct StallMeter {
    stop: mpsc::Sender<()>,
    thread: JoinHandle<Vec<Instant>>,
}

impl StallMeter {
    fn start() -> Self {
        let (stop, stopped) = mpsc::channel();
        // In the temporary directory, as the data of the members.
        let file = tempfile::tempfile().expect("a temporary file");
        let started = Instant::now();
        Self { stop, thread: thread::spawn(move || sample(file, started, &stopped)) }
    }

    fn stop(self) -> Vec<Instant> {
        drop(self.stop);
        self.thread.join().expect("the meter can write its file")
    }
}

/// The times between the rounds of sleep and sync.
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

/// The longest overrun of a round, without the time before `since`.
fn longest_delay(times: &[Instant], since: Option<Instant>) -> Duration {
    let length = |round: &[Instant]| round[1] - since.map_or(round[0], |at| at.max(round[0]));
    times.windows(2).map(length).max().unwrap_or_default().saturating_sub(SAMPLE_INTERVAL)
}

#[test]
fn only_delays_after_the_start_of_a_cluster_count() {
    let zero = Instant::now();
    let at = |ms| zero + Duration::from_millis(ms);
    let times = [0, 320, 340, 430].map(at);
    let delay_ms = |since: Option<u64>| longest_delay(&times, since.map(at)).as_millis();
    assert_eq!([None, Some(100), Some(330), Some(420)].map(delay_ms), [300, 200, 70, 0]);
}
