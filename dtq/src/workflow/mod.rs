//! Workflows: tasks that call other tasks and wait for them, for signals and for times.
//!
//! An attempt executes the function from the top. `attempt.rs` reads the history of the workflow from the store, and
//! stores what the function asks for. `replay.rs` decides which of the function's futures completes next: a pure function of
//! the history. `steps.rs` has the stored steps, and `calls.rs` finds the one that a call of a new execution continues.

pub(crate) mod attempt;
pub(crate) mod calls;
mod client;
mod replay;
mod steps;
mod summary;
mod waits;

use std::fmt;
use std::panic::Location;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use serde::de::DeserializeOwned;

use crate::client::{Call, CallMany, Calls, ClientLimits};
use crate::internal::lock;
use crate::task::definition::Task;
use crate::types::{TaskId, Timestamp, WorkflowStep};
use calls::Called;
use replay::{Replay, Wanted};
pub use summary::{StepError, StepSummary};
pub use waits::FlowFuture;

/// The handle with which a workflow calls tasks and waits for them.
///
/// A task whose function takes `flow: &Flow` is a workflow: it calls other tasks, its steps, and awaits them like functions.
/// It survives crashes, deployments and weeks of waiting.
///
/// Workflows must be deterministic, because the worker replays them. Await only what `flow` returns, and take times and random
/// values from `flow` or from a step. Put side effects in a step.
///
/// ```
/// use dtq::prelude::*;
/// use std::time::Duration;
///
/// #[dtq::task]
/// async fn charge(order: u64) -> Result<String, TaskError> { Ok(format!("receipt {order}")) }
///
/// #[dtq::task]
/// async fn ship(order: u64, receipt: String) {}
///
/// #[dtq::task]
/// async fn fulfill(flow: &Flow, order: u64) -> Result<(), TaskError> {
///     let receipt = flow.run(charge::enqueue(order)).await?;
///     flow.sleep(Duration::from_secs(86_400)).await;
///     flow.run(ship::enqueue(order, receipt)).await?;
///     Ok(())
/// }
/// ```
#[derive(Clone)]
pub struct Flow {
    id: TaskId,
    replay: Arc<Mutex<Replay>>,
}

impl Flow {
    fn new(id: TaskId, replay: Replay) -> Self {
        Self { id, replay: Arc::new(Mutex::new(replay)) }
    }

    /// Runs a task as a step of the workflow, and returns its result. Dropping the future cancels the step.
    ///
    /// The options of the call apply. A failed step returns an error and is no dead letter.
    #[track_caller]
    pub fn run<T: Task>(&self, call: Call<T>) -> FlowFuture<Result<T::Output, StepError>>
    where
        T::Output: DeserializeOwned,
    {
        self.wait(self.call::<T>(&call, None, false), waits::step)
    }

    /// Runs many tasks as one step, and returns the result of each. The workflow resumes when all of them have ended.
    #[track_caller]
    pub fn run_many<T: Task>(&self, calls: CallMany<T>) -> FlowFuture<Vec<Result<T::Output, StepError>>>
    where
        T::Output: DeserializeOwned,
    {
        let count = u32::try_from(calls.len()).unwrap_or(u32::MAX);
        self.wait(self.call::<T>(&calls, Some(count), false), waits::steps)
    }

    /// Enqueues a task that the workflow neither waits for nor cancels. It is enqueued once, even if the function is
    /// executed again.
    #[track_caller]
    pub fn enqueue<T: Task>(&self, call: Call<T>) {
        let wanted = self.call::<T>(&call, None, true);
        self.replay().add(wanted, Location::caller());
    }

    /// Waits for the next signal with this name, which [`Client::signal`](crate::Client::signal) sends. A signal that came
    /// before is not lost. A value of another type is ignored, and noted in the log of the task.
    #[track_caller]
    pub fn signal<T: DeserializeOwned>(&self, name: impl Into<String>) -> FlowFuture<T> {
        self.wait(Wanted::Signal(name.into()), waits::signal)
    }

    /// Waits until [`Flow::now`] has advanced by `duration`.
    #[track_caller]
    pub fn sleep(&self, duration: Duration) -> FlowFuture<()> {
        let end = self.replay().after(duration);
        self.sleep_until(end)
    }

    /// Waits until an instant of the store's clock.
    #[track_caller]
    pub fn sleep_until(&self, instant: impl Into<Timestamp>) -> FlowFuture<()> {
        self.wait(Wanted::Time(instant.into()), waits::time)
    }

    /// Returns the time of the store's clock when the function first came here from the last `.await`. The value is the same
    /// each time the function is executed.
    pub fn now(&self) -> Timestamp {
        self.replay().now()
    }

    /// Returns the id of the workflow's task.
    pub fn id(&self) -> &TaskId {
        &self.id
    }

    /// Adds a line to the log of the workflow's task, once, however often the function is executed.
    pub fn log(&self, line: impl Into<String>) {
        self.replay().log(line.into());
    }

    #[track_caller]
    fn wait<T>(&self, wanted: Wanted, read: waits::Read<T>) -> FlowFuture<T> {
        let id = self.replay().add(wanted, Location::caller());
        FlowFuture::new(self.clone(), id, read)
    }

    /// `parts`: the number of tasks for a call of many. `detached`: the workflow does not wait for the task.
    fn call<T: Task>(&self, calls: &impl Calls, parts: Option<u32>, detached: bool) -> Wanted {
        let mut tasks = Vec::new();
        let limits = ClientLimits::default();
        let added = calls.add_to(&mut tasks, limits.max_payload);
        if let Err(error) = added.and_then(|()| tasks.iter().try_for_each(|task| limits.check(task))) {
            return Wanted::Invalid(error.to_string());
        }

        for task in tasks.iter_mut().filter(|_| !detached) {
            // The workflow gets the error instead.
            task.policy.dead_letter = false;
            let part = parts.map(|parts| (0, parts));
            task.step = Some(WorkflowStep { workflow: self.id.clone(), number: 0, part, repeats: None });
        }
        if tasks.is_empty() {
            return Wanted::Nothing;
        }
        Wanted::Step { call: Called::new(&T::DEF, &tasks, parts, detached), tasks, stored: None }
    }

    fn replay(&self) -> MutexGuard<'_, Replay> {
        lock(&self.replay)
    }
}

impl fmt::Debug for Flow {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Flow").field(&self.id).finish()
    }
}
