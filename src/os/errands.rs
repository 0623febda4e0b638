//! Lets the thread of a single-threaded runtime do short blocking work itself, although that work
//! may hang (ADR 2).
//!
//! An *errand* is such work. The thread leaves the runtime for it, so no other thread has to wake
//! up. A second thread, the *relief*, looks five times a second whether an errand is in progress,
//! and then runs the runtime until that errand has ended.

use std::future::poll_fn;
use std::mem;
use std::pin::{Pin, pin};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::sync::{Arc, Mutex};
use std::task::Poll;
use std::thread;
use std::time::Duration;

use futures_util::future::{MaybeDone, maybe_done, select};
use tokio::runtime::Runtime;
use tokio::sync::{oneshot, watch};

use super::sync::MutexExt;
use super::threads::{SystemError, start_thread};

/// The longest time for which a hung errand stops the runtime. By default, a leader steps down
/// after 300 ms without an answer.
const RELIEF_INTERVAL: Duration = Duration::from_millis(200);

type Errand = Box<dyn FnOnce() + Send>;

type Main = MaybeDone<Pin<Box<dyn Future<Output = ()> + Send>>>;

/// Passes errands from the main future to its thread. Clones share the state.
#[derive(Clone, Default)]
pub(crate) struct Errands(Arc<Mutex<Option<Errand>>>);

impl Errands {
    /// Runs `work` as an errand. The result is in the returned channel already, unless the relief
    /// has taken over. Only the main future may call this, and only after its last errand has
    /// ended.
    pub(crate) async fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> oneshot::Receiver<T> {
        let (result, outcome) = oneshot::channel();
        *self.0.locked() = Some(Box::new(move || drop(result.send(work()))));
        // Register no waker, because the thread that next enters the runtime polls the main future.
        let mut has_yielded = false;
        poll_fn(
            |_| if mem::replace(&mut has_yielded, true) { Poll::Ready(()) } else { Poll::Pending },
        )
        .await;
        outcome
    }
}

/// A runtime with its main future, and with the relief thread.
pub(crate) struct RelievedRuntime {
    shared: Arc<Shared>,
    errands: Errands,
    /// The relief ends when this sender is dropped.
    dismissal: mpsc::Sender<()>,
    relief: thread::JoinHandle<()>,
}

struct Shared {
    runtime: Runtime,
    /// The thread that runs the runtime holds this lock.
    main: Mutex<Main>,
    is_on_errand: watch::Sender<bool>,
}

impl RelievedRuntime {
    /// Starts the relief thread. `main` gives its errands to a clone of `errands`.
    pub(crate) fn new(
        runtime: Runtime,
        errands: Errands,
        main: impl Future<Output = ()> + Send + 'static,
    ) -> Result<Self, SystemError> {
        let main: Mutex<Main> = Mutex::new(maybe_done(Box::pin(main)));
        let shared = Arc::new(Shared { runtime, main, is_on_errand: watch::Sender::new(false) });
        let (dismissal, dismissed) = mpsc::channel();
        let relieved = Arc::clone(&shared);
        let relief = start_thread("relief", move || {
            while dismissed.recv_timeout(RELIEF_INTERVAL) == Err(RecvTimeoutError::Timeout) {
                relieved.relieve();
            }
        })?;
        Ok(Self { shared, errands, dismissal, relief })
    }

    /// Runs the main future and its errands on this thread. Returns the runtime once that future
    /// has ended.
    pub(crate) fn run(self) -> Runtime {
        while let Some(errand) = self.shared.run_until_errand(&self.errands) {
            self.shared.is_on_errand.send_replace(true);
            errand();
            self.shared.is_on_errand.send_replace(false);
        }
        drop(self.dismissal);
        drop(self.relief.join());
        Arc::into_inner(self.shared).expect("the relief has ended").runtime
    }
}

impl Shared {
    /// Returns `None` once the main future has ended.
    fn run_until_errand(&self, errands: &Errands) -> Option<Errand> {
        let mut main = self.main.locked();
        self.runtime.block_on(poll_fn(|cx| {
            if Pin::new(&mut *main).poll(cx).is_ready() {
                return Poll::Ready(None);
            }
            errands.0.locked().take().map_or(Poll::Pending, |errand| Poll::Ready(Some(errand)))
        }))
    }

    fn relieve(&self) {
        let mut is_on_errand = self.is_on_errand.subscribe();
        if let Ok(mut main) = self.main.try_lock() {
            let errand_ended = pin!(is_on_errand.wait_for(|is_on_errand| !is_on_errand));
            self.runtime.block_on(select(errand_ended, &mut *main));
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::runtime::Builder;

    use super::super::threads::runtime;
    use super::*;

    fn run<F: Future<Output = ()> + Send + 'static>(main: impl FnOnce(Errands) -> F) {
        let runtime = runtime(Builder::new_current_thread()).expect("the runtime starts");
        let errands = Errands::default();
        let main = main(errands.clone());
        RelievedRuntime::new(runtime, errands, main).expect("the relief starts").run();
    }

    #[test]
    fn errands_run_on_the_thread_of_the_runtime() {
        let (report, reported) = mpsc::channel();
        run(async move |errands| {
            for _ in 0..3 {
                let errand = errands.run(|| thread::current().id()).await;
                report.send(errand.await.expect("a result")).expect("the test waits");
            }
        });
        assert_eq!(Vec::from_iter(reported), [thread::current().id(); 3]);
    }

    #[test]
    fn tasks_and_timers_go_on_while_an_errand_hangs() {
        let (report, reported) = mpsc::channel();
        run(async move |errands| {
            for _ in 0..2 {
                let (release, released) = mpsc::channel();
                let hung = errands.run(move || released.recv_timeout(Duration::from_mins(1))).await;
                tokio::spawn(async move {
                    tokio::time::sleep(Duration::from_millis(1)).await;
                    release.send(())
                });
                report.send(hung.await.expect("a result")).expect("the test waits");
            }
        });
        assert_eq!(Vec::from_iter(reported), [Ok(()); 2]);
    }
}
