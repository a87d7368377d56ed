//! The runtime of a test with `#[dtq::test]`.

use std::fmt::Debug;
use std::future::Future;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::pin::Pin;

use tokio::runtime::{Builder, Runtime};

use super::TestApp;

/// Runs one test on its own runtime. Everything that it spawns there uses the test's store.
///
/// # Panics
/// Panics when the test panics.
pub fn run(several_threads: bool, test: impl for<'a> FnOnce(&'a TestApp) -> Pin<Box<dyn Future<Output = ()> + 'a>>) {
    let app = TestApp::new();
    block_on_test(several_threads, app.scope(test(&app)));
}

/// Runs the future of a test on its own runtime.
///
/// # Panics
/// Panics when the test panics.
pub fn block_on_test(several_threads: bool, test: impl Future<Output = ()>) {
    let runtime = runtime(several_threads);
    let ended = catch_unwind(AssertUnwindSafe(|| runtime.block_on(test)));
    // A plain function that hangs must not delay the result of the test.
    runtime.shutdown_background();
    if let Err(panic) = ended {
        resume_unwind(panic);
    }
}

#[allow(clippy::panic, reason = "a test fails by panicking")]
fn runtime(several_threads: bool) -> Runtime {
    let mut builder = if several_threads { Builder::new_multi_thread() } else { Builder::new_current_thread() };
    let builder = builder.enable_all().worker_threads(2);
    builder.build().unwrap_or_else(|error| panic!("a runtime for the test could not be started: {error}"))
}

/// Types that a test may return.
#[diagnostic::on_unimplemented(
    message = "a test cannot return `{Self}`",
    label = "not a valid return type for a test",
    note = "return nothing, or `Result<(), E>` with an `E` that is `Debug`"
)]
pub trait TestReturn {
    /// Panics when the value is an error.
    fn check(self);
}

impl TestReturn for () {
    fn check(self) {}
}

impl<E: Debug> TestReturn for Result<(), E> {
    #[allow(clippy::panic, reason = "a test fails by panicking")]
    fn check(self) {
        if let Err(error) = self {
            panic!("the test returned an error: {error:?}");
        }
    }
}
