//! Repeats a timing-sensitive check, but only if the host stalled during it.
//!
//! On a shared machine the disk or a core may stall for a while. Then a response is late, or there
//! is an election that no fault caused. A thread that does nothing but sleep and sync a file
//! measures such stalls, independently of the members and of the test's runtime.

use std::fs::File;
use std::io::Write as _;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

const ATTEMPTS_MAX: usize = 3;

/// One heartbeat interval of a member. A shorter delay explains no election.
const STALL_MIN: Duration = Duration::from_millis(50);

const SAMPLE_INTERVAL: Duration = Duration::from_millis(20);

/// Runs `attempt`, and fails the test on an error unless the host stalled meanwhile.
///
/// An attempt returns an error only for what a stall can explain. For anything else, such as a lost
/// write, it panics.
pub async fn despite_stalls(mut attempt: impl AsyncFnMut() -> Result<(), String>) {
    for number in 1..=ATTEMPTS_MAX {
        let meter = StallMeter::start();
        let outcome = attempt().await;
        let delay = meter.stop();
        let Err(error) = outcome else { return };
        assert!(delay >= STALL_MIN, "{error}\nThe host did not stall (longest delay: {delay:?}).");
        println!("    attempt {number} of {ATTEMPTS_MAX}, with a stall of {delay:?}: {error}");
    }
    panic!("all {ATTEMPTS_MAX} attempts failed, each with a stall of the host: see above");
}

/// Measures by how much a sleep and a sync of one byte overrun, at worst.
struct StallMeter {
    stop: mpsc::Sender<()>,
    thread: JoinHandle<Duration>,
}

impl StallMeter {
    fn start() -> Self {
        let (stop, stopped) = mpsc::channel();
        // In the temporary directory, as the data of the members.
        let file = tempfile::tempfile().expect("a temporary file");
        let started = Instant::now();
        Self { stop, thread: thread::spawn(move || longest_delay(file, started, &stopped)) }
    }

    fn stop(self) -> Duration {
        drop(self.stop);
        self.thread.join().expect("the meter can write its file")
    }
}

fn longest_delay(mut file: File, mut last: Instant, stopped: &mpsc::Receiver<()>) -> Duration {
    let mut longest = Duration::ZERO;
    loop {
        let goes_on = stopped.recv_timeout(SAMPLE_INTERVAL) == Err(RecvTimeoutError::Timeout);
        file.write_all(&[0]).and_then(|()| file.sync_data()).expect("write and sync");
        longest = longest.max(last.elapsed().saturating_sub(SAMPLE_INTERVAL));
        last = Instant::now();
        if !goes_on {
            return longest;
        }
    }
}
