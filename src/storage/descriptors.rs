//! Opening files when the process has no descriptor left.
//!
//! The process must not exit just because connections have used up all descriptors. Opening a file
//! is safe to retry, since nothing is written yet. So a few descriptors are held in reserve, and
//! one is closed when a file needs it. When the reserve is empty, the thread waits for a free
//! descriptor.

use std::fs::File;
use std::io;
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::{Duration, Instant};

use rustix::io::Errno;

use crate::os::sync::MutexExt;

/// How many descriptors are held in reserve.
const RESERVED_MAX: usize = 4;
/// How long `open` waits for a free descriptor.
const WAIT_MAX: Duration = Duration::from_secs(10);
const PAUSE: Duration = Duration::from_millis(10);

/// Descriptors that are held in reserve for the files of one directory.
#[derive(Debug)]
pub(super) struct DescriptorReserve {
    /// The file whose descriptor is duplicated to fill the reserve.
    of: Arc<File>,
    held: Mutex<Vec<File>>,
    wait_max: Duration,
}

impl DescriptorReserve {
    pub(super) fn of(file: Arc<File>) -> Self {
        let reserve = Self { of: file, held: Mutex::default(), wait_max: WAIT_MAX };
        reserve.refill();
        reserve
    }

    /// Calls `open`, and retries it while it fails for lack of descriptors, for at most `wait_max`.
    pub(super) fn open<T>(&self, mut open: impl FnMut() -> io::Result<T>) -> io::Result<T> {
        let mut deadline = None;
        loop {
            match open() {
                Err(error) if is_out_of_descriptors(&error) => {
                    let spare = self.held.locked().pop();
                    if spare.is_some() {
                        continue;
                    }
                    let now = Instant::now();
                    if *deadline.get_or_insert(now + self.wait_max) <= now {
                        return Err(error);
                    }
                    thread::sleep(PAUSE);
                }
                opened => {
                    self.refill();
                    return opened;
                }
            }
        }
    }

    /// Refills the reserve of file descriptors, as far as the process has any free.
    fn refill(&self) {
        let mut held = self.held.locked();
        while held.len() < RESERVED_MAX {
            let Ok(spare) = self.of.try_clone() else { return };
            held.push(spare);
        }
    }
}

fn is_out_of_descriptors(error: &io::Error) -> bool {
    let errno = Errno::from_io_error(error);
    matches!(errno, Some(Errno::MFILE | Errno::NFILE))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn reserve(wait_max: Duration) -> DescriptorReserve {
        let file = File::open("/").expect("open the root");
        DescriptorReserve { wait_max, ..DescriptorReserve::of(Arc::new(file)) }
    }

    fn held(reserve: &DescriptorReserve) -> usize {
        reserve.held.lock().expect("no panic").len()
    }

    #[test]
    fn opening_a_file_uses_a_reserved_descriptor_when_no_other_is_free() {
        let reserve = reserve(Duration::ZERO);
        let mut seen = Vec::new();
        let opened = reserve.open(|| {
            seen.push(held(&reserve));
            if seen.len() <= 2 { Err(Errno::MFILE.into()) } else { Ok("opened") }
        });
        assert_eq!(opened.ok(), Some("opened"));
        assert_eq!(seen, [RESERVED_MAX, RESERVED_MAX - 1, RESERVED_MAX - 2]);
        assert_eq!(held(&reserve), RESERVED_MAX, "the reserve is filled again");
    }

    #[test]
    fn opening_a_file_waits_for_a_free_descriptor_until_a_timeout() {
        let mut tries = 0;
        let opened = reserve(WAIT_MAX).open(|| {
            tries += 1;
            if tries < RESERVED_MAX + 5 { Err(Errno::NFILE.into()) } else { Ok(()) }
        });
        assert!(opened.is_ok());
        let never = reserve(Duration::ZERO).open(|| Err::<(), _>(Errno::MFILE.into()));
        assert_eq!(never.err().and_then(|error| error.raw_os_error()), Some(24));
    }

    #[test]
    fn opening_a_file_is_retried_only_when_descriptors_are_exhausted() {
        let mut tries = 0;
        let opened = reserve(WAIT_MAX).open(|| {
            tries += 1;
            Err::<(), _>(Errno::NOSPC.into())
        });
        assert!(opened.is_err() && tries == 1);
    }
}
