//! The test runner for serial suites. Their tests run one at a time, because each needs the whole
//! machine.

use libtest_mimic::{Arguments, Completion, Failed, Trial};

/// Parses the test binary's command line, and makes the tests run on one thread.
pub fn serial_arguments() -> Arguments {
    Arguments { test_threads: Some(1), ..Arguments::from_args() }
}

/// Whether the command line asks for the ignored tests too, as CI does.
pub fn all_are_required() -> bool {
    let arguments = Arguments::from_args();
    arguments.include_ignored || arguments.ignored
}

/// Creates a test. If `obstacle` gives a reason why the test cannot run, the test is ignored with
/// that reason. If [`all_are_required`], it fails instead.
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
