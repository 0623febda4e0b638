//! The harness of the suites whose tests each need the whole machine, and so run one at a time.

use libtest_mimic::{Arguments, Completion, Failed, Trial};

/// The command line of the test binary, with one thread.
pub fn serial_arguments() -> Arguments {
    Arguments { test_threads: Some(1), ..Arguments::from_args() }
}

/// Whether the command line asks for the ignored tests too, as CI does.
pub fn all_are_required() -> bool {
    let arguments = Arguments::from_args();
    arguments.include_ignored || arguments.ignored
}

/// A test that cannot run if there is an `obstacle`. It is then ignored with that reason, or fails
/// if [`all_are_required`].
pub fn unless(
    obstacle: Option<String>,
    name: &str,
    test: impl FnOnce() -> Result<(), Failed> + Send + 'static,
) -> Trial {
    Trial::ignorable_test(name, move || match obstacle {
        None => test().map(|()| Completion::Completed),
        Some(reason) if all_are_required() => Err(reason.into()),
        Some(reason) => Ok(Completion::ignored_with(reason)),
    })
}

/// Runs `test` as `#[tokio::test]` does with two worker threads.
pub fn block_on<T>(test: impl Future<Output = T>) -> T {
    let runtime =
        tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build();
    runtime.expect("a runtime").block_on(test)
}
