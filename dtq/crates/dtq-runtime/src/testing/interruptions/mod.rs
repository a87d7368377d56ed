//! Tests that tasks are safe to repeat.

mod point;
mod run;

use std::panic::{AssertUnwindSafe, Location, resume_unwind};
use std::sync::Arc;
use std::thread;

use futures_util::FutureExt;
use point::Point;
pub(super) use run::Run;

use super::TestApp;
use super::drain::Caller;
use super::harness::TestReturn;
use crate::client::RuntimeUser;
use crate::handler::panics;

/// Selects one point by its name.
const VARIABLE: &str = "DTQ_INTERRUPT";

/// Each point costs a whole run, so the time grows with the square of their number.
const MAX_POINTS: usize = 2000;

/// Repeats a test once for each point at which its tasks can be interrupted. Needs the `test-util` feature.
///
/// The first run is undisturbed, and finds the points. Each further run gets a new [`TestApp`], and interrupts one
/// attempt: before, during or after an `.await`, or between the end of the function and its acknowledgement. The task
/// then runs again at once, even with `max_attempts = 1`, and the report shows only that second call. This applies to
/// every task that the test runs, including the steps of workflows, but not to [mocks](TestApp::mock).
///
/// `#[dtq::test(interrupt)]` is the short form. Use this type if the runs share something, such as a database.
///
/// ```standalone_crate
/// use dtq::testing::Interruptions;
/// use std::collections::BTreeSet;
/// use std::sync::Arc;
/// use tokio::sync::Mutex;
///
/// type Members = Arc<Mutex<BTreeSet<u64>>>;
///
/// #[dtq::task]
/// async fn join(#[state] members: &Members, user: u64) {
///     members.lock().await.insert(user);
/// }
///
/// # #[tokio::main] async fn main() {
/// Interruptions::new()
///     .run(async |t| {
///         let members = Members::default();
///         t.state(members.clone());
///         join::enqueue(7).await.unwrap();
///         t.drain().await.assert_all_succeeded();
///         assert_eq!(members.lock().await.len(), 1);
///     })
///     .await;
/// # }
/// ```
///
/// # What it cannot see
/// It cannot interrupt synchronous code, such as the middle of a plain function, or a future that the task has spawned.
/// In a function that the task calls, it sees only an `.await` that really suspends, so let the methods of a fake call
/// `tokio::task::yield_now`. It tries one interruption at a time, and never runs two attempts of a task at once. Unlike
/// in a crash, destructors run and the latest checkpoint is kept.
#[derive(Debug, Clone, Default)]
#[must_use = "call `run` with the test"]
pub struct Interruptions {
    fails_steps: bool,
    cancels_workflows: bool,
    trusts_once: bool,
    #[cfg(feature = "postgres")]
    postgres_url: Option<crate::secret::Secret<String>>,
}

#[allow(clippy::panic, reason = "a test fails by panicking")]
impl Interruptions {
    /// Interrupts tasks at all points, with a store in memory.
    pub fn new() -> Self {
        Self::default()
    }

    /// Adds a run for each step of a workflow, in which that step fails permanently without running. Compensations and
    /// final steps do not fail.
    pub fn fail_steps(self) -> Self {
        Self { fails_steps: true, ..self }
    }

    /// Adds a run for each step, in which the outermost workflow is cancelled just before that step ends.
    pub fn cancel_workflows(self) -> Self {
        Self { cancels_workflows: true, ..self }
    }

    /// Leaves out the points inside [`Context::once`](crate::Context::once), whose work a crash can repeat. Use it if a
    /// service has no idempotency keys, and you accept a rare duplicate.
    pub fn trust_once(self) -> Self {
        Self { trusts_once: true, ..self }
    }

    /// Gives each run a [`TestApp::postgres`], and empties dtq's tables in that database after each. The test must
    /// reset its own tables.
    #[cfg(feature = "postgres")]
    pub fn postgres(self, url: impl Into<String>) -> Self {
        Self { postgres_url: Some(url.into().into()), ..self }
    }

    /// Runs the test for each point, or for the one that the `DTQ_INTERRUPT` variable names. The test returns nothing
    /// or a `Result`.
    ///
    /// # Panics
    /// Panics at the first run that fails. The message names the point, and shows the last log lines. Also panics if
    /// the test runs no task, has more than 2,000 points, or takes another path when it is repeated.
    #[track_caller]
    pub fn run<R: TestReturn>(self, mut test: impl AsyncFnMut(&TestApp) -> R) -> impl Future<Output = ()> {
        let caller = Location::caller();
        async move {
            let first = Run::first(self.clone());
            self.run_once(&first, &mut test).await.unwrap_or_else(|panic| resume_unwind(panic));
            for point in select(first.reached(), caller) {
                let run = first.with_target(point);
                let outcome = self.run_once(&run, &mut test).await;
                check(point, &run, outcome, caller);
            }
        }
    }

    async fn run_once<R: TestReturn>(
        &self,
        run: &Arc<Run>,
        test: &mut impl AsyncFnMut(&TestApp) -> R,
    ) -> thread::Result<()> {
        let app = TestApp { run: Some(run.clone()), ..Box::pin(self.new_app()).await };
        app.client.use_on_runtime(RuntimeUser::RepeatedTest);
        let body = Box::pin(app.scope(async { test(&app).await.check() }));
        let outcome = AssertUnwindSafe(body).catch_unwind().await;
        app.clear_tables().await;
        outcome
    }

    async fn new_app(&self) -> TestApp {
        #[cfg(feature = "postgres")]
        if let Some(url) = &self.postgres_url {
            return TestApp::postgres(url.expose()).await;
        }
        TestApp::new()
    }
}

/// Returns the points to try. Those that do not depend on timing come first, so that a failure is easy to repeat.
fn select(mut points: Vec<Point>, caller: Caller) -> Vec<Point> {
    let count = points.len();
    assert!(
        count > 0,
        "{caller}: there is nothing to interrupt: run a task that is not mocked, as with `t.run_to_end()`"
    );
    assert!(
        count <= MAX_POINTS,
        "{caller}: the tasks can be interrupted at {count} points, but the limit is {MAX_POINTS}: use fewer items"
    );
    points.sort_by_key(Point::is_suspension);

    if let Ok(wanted) = std::env::var(VARIABLE) {
        let names: Vec<_> = points.iter().map(Point::name).collect();
        points.retain(|point| point.name() == wanted);
        assert!(
            !points.is_empty(),
            "{caller}: {VARIABLE} names no point of this test; unset it, or choose one of:\n  {}",
            names.join("\n  ")
        );
    }
    points
}

#[allow(clippy::panic, reason = "a test fails by panicking")]
fn check(point: Point, run: &Run, outcome: thread::Result<()>, caller: Caller) {
    if !run.has_reached_target() {
        // Timing can change the number of suspensions, and the number of rounds in a loop.
        let may_vary = point.is_suspension() || point.occurrence > 1;
        assert!(
            may_vary && outcome.is_ok(),
            "{caller}: the test has changed since its first run, and did not reach the point `{}`; create its fakes and reset its \
             tables inside the test, and keep its tasks free of randomness",
            point.name()
        );
    }
    let Err(panic) = outcome else { return };
    let test = thread::current().name().filter(|name| *name != "main").map(|name| format!(" -- --exact {name}"));
    panic!(
        "{caller}: the test fails if {point}:\n\n{}\n\n{}{}\nTo repeat only this case: {VARIABLE}={} cargo test{}",
        panics::message(&*panic),
        run.log(),
        point.remedy(),
        point.name(),
        test.unwrap_or_default(),
    );
}
