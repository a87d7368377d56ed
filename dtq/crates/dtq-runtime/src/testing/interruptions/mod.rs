//! Tests that tasks are safe to repeat.

mod coverage;
mod fake;
mod point;
mod run;

use std::collections::HashSet;
use std::panic::{AssertUnwindSafe, Location, resume_unwind};
use std::sync::Arc;
use std::thread;

pub use fake::Fake;
use futures_util::FutureExt;
use point::{Case, Point};
pub(super) use run::Run;
use tracing::Dispatch;
use tracing::subscriber::NoSubscriber;

use super::drain::Caller;
use super::harness::TestReturn;
use super::{TestApp, print};
use crate::client::RuntimeUser;
use crate::handler::panics;
use crate::task::definition::Task;

/// Selects one point by its name.
const VARIABLE: &str = "DTQ_INTERRUPT";

/// A test reports its progress after this many runs.
const PROGRESS_INTERVAL: usize = 100;

/// Repeats a test once for each point at which its tasks can be interrupted. Needs the `test-util` feature.
///
/// The first run is undisturbed, and finds the points. Each further run gets a new [`TestApp`], and interrupts one
/// attempt: around a lock of a [`Fake`], around or during an `.await`, after an enqueue or a SQL statement, or between
/// the end of the function and its acknowledgement. The task then runs again at once, even with `max_attempts = 1`, and
/// the report shows only that second call. Each point is tried with the next attempt number, with the same one, and
/// without the checkpoints that are not flushed. This applies to every task that the test runs, including the steps of
/// workflows, but not to [mocks](TestApp::mock).
///
/// `#[dtq::test(interrupt)]` is the short form. Use this type if the runs share something, such as a database.
///
/// ```standalone_crate
/// use dtq::testing::{Fake, Interruptions};
/// use std::collections::BTreeSet;
///
/// type Members = Fake<BTreeSet<u64>>;
///
/// #[dtq::task]
/// async fn join(#[state] members: &Members, user: u64) {
///     members.lock().insert(user);
/// }
///
/// # #[tokio::main] async fn main() {
/// Interruptions::new()
///     .run(async |t| {
///         let members = Members::default();
///         t.state(members.clone());
///         join::enqueue(7).await.unwrap();
///         t.drain().await.assert_all_succeeded();
///         assert_eq!(members.lock().len(), 1);
///     })
///     .await;
/// # }
/// ```
///
/// # What it cannot see
/// In a helper function, it reliably sees only a [`Fake`], an enqueue, and the statements that sqlx logs on Postgres.
/// If you turn that logging off, or use tokio-postgres or SQLite, await each statement in the task's own function. It
/// misses a crash between two effects that it does not see, such as calls of `std::fs`, and does not warn you if the
/// same function also uses a `Fake` or runs a statement.
///
/// It tries one interruption at a time, never runs two attempts of a task at once, and does not split a batch for its
/// retry. Unlike in a crash, destructors run, the process keeps its memory, and no time passes.
///
/// # When it cannot judge
/// Unless you [`trust`](Self::trust) a task, the test fails, and names the place, if that task:
///
/// - runs no statement, and changes no `Fake` that the test reads afterwards;
/// - awaits a function without a `Fake`, an enqueue or a statement, even if that function waits;
/// - awaits work that it has spawned, or lets such work change a `Fake`, since that work cannot be interrupted;
/// - uses a `Fake` in a destructor, which a crash would skip.
#[derive(Debug, Clone, Default)]
#[must_use = "call `run` with the test"]
pub struct Interruptions {
    fails_steps: bool,
    cancels_workflows: bool,
    trusts_once: bool,
    trusted_tasks: Vec<&'static str>,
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
    /// final steps do not fail, but further runs interrupt them.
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

    /// Lets the test pass although it cannot look into every part of this task, as when the task only enqueues
    /// others. The task is still interrupted at all its points.
    pub fn trust<T: Task>(mut self) -> Self {
        self.trusted_tasks.push(T::DEF.name);
        self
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
    /// the test runs no task, takes another path when it is repeated, or cannot judge a task that it does not
    /// [`trust`](Self::trust).
    #[track_caller]
    pub fn run<R: TestReturn>(self, mut test: impl AsyncFnMut(&TestApp) -> R) -> impl Future<Output = ()> {
        let caller = Location::caller();
        async move {
            // While `tracing` knows only one subscriber, another thread's first statement would disable that event.
            let _second_subscriber = Dispatch::new(NoSubscriber::new());
            let first = Run::first(self.clone());
            self.run_once(&first, &mut test).await.unwrap_or_else(|panic| resume_unwind(panic));
            let mut cases = first_cases(first.reached(), caller);
            let wanted = std::env::var(VARIABLE).ok();
            let mut later_points = HashSet::new();
            let mut done = 0;
            while let Some(&case) = cases.get(done) {
                if wanted.is_none() && cases.len() > PROGRESS_INTERVAL && done % PROGRESS_INTERVAL == 0 {
                    print(caller, &format!("{done} of {} interruptions tried; each repeats the test", cases.len()));
                }
                done += 1;
                let is_wanted = wanted.as_ref().is_none_or(|name| *name == case.point.name());
                if !is_wanted && !case.point.ends_workflow() {
                    continue;
                }
                let run = first.with_target(case);
                let outcome = self.run_once(&run, &mut test).await;
                if is_wanted {
                    check(case, &run, outcome, caller);
                }
                // Only such a run reaches the compensations.
                if case.point.ends_workflow() {
                    let reached = run.reached().into_iter().skip_while(|point| *point != case.point);
                    let new = reached.filter(|point| !point.ends_workflow() && later_points.insert(*point));
                    cases.extend(new.map(|point| Case { cause: Some(case.point), point }));
                }
            }
            if let Some(wanted) = wanted {
                check_name(&wanted, &cases, caller);
            }
            check_coverage(&first.gaps(), caller);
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
        let body = fake::TEST.scope(run.spawned_changes.clone(), body);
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

/// Returns the points to try. Those that do not depend on timing come first, so that a failure is easy to repeat. The
/// later rounds of a loop follow the code after it, so that most mistakes are found early.
fn first_cases(mut points: Vec<Point>, caller: Caller) -> Vec<Case> {
    assert!(
        !points.is_empty(),
        "{caller}: there is nothing to interrupt: run a task that is not mocked, as with `t.run_to_end()`"
    );
    points.sort_by_key(|point| (point.is_suspension(), point.occurrence, point.repeat));
    points.into_iter().map(|point| Case { cause: None, point }).collect()
}

fn check_name(wanted: &str, cases: &[Case], caller: Caller) {
    let names: Vec<_> = cases.iter().map(|case| case.point.name()).collect();
    assert!(
        names.iter().any(|name| name == wanted),
        "{caller}: {VARIABLE} names no point of this test; unset it, or choose one of:\n  {}",
        names.join("\n  ")
    );
}

#[allow(clippy::panic, reason = "a test fails by panicking")]
fn check(case: Case, run: &Run, outcome: thread::Result<()>, caller: Caller) {
    let point = case.point;
    if !run.has_reached_target() {
        assert!(
            point.may_vary() && outcome.is_ok(),
            "{caller}: the test has changed since its first run, and did not reach the point `{}`; create its fakes \
             and reset its tables inside the test, and keep its tasks free of randomness",
            point.name()
        );
    }
    let Err(panic) = outcome else { return };
    assert!(
        !panics::message(&*panic).contains("PoisonError"),
        "{caller}: the test cannot judge what happens if {case}, because that has poisoned a mutex; release it \
         earlier, or use a mutex without poisoning"
    );
    let test = thread::current().name().filter(|name| *name != "main").map(|name| format!(" -- --exact {name}"));
    panic!(
        "{caller}: the test fails if {case}:\n\n{}\n\n{}{}\nTo repeat only this case: {VARIABLE}={} cargo test{}",
        panics::message(&*panic),
        run.log(),
        point.remedy(),
        point.name(),
        test.unwrap_or_default(),
    );
}

fn check_coverage(gaps: &[String], caller: Caller) {
    assert!(
        gaps.is_empty(),
        "{caller}: no interruption has failed, but the test cannot judge these tasks:\n  {}\nKeep the state of every \
         fake service in a `dtq::testing::Fake`, and assert on it. The test sees each statement of sqlx on \
         Postgres; await other I/O in the task's own function. If no effect is hidden, as in a task that only enqueues \
         others, write `interrupt(trust(TASK))`, or call `Interruptions::trust`.",
        gaps.join("\n  ")
    );
}
