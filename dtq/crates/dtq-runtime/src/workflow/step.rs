//! The futures of steps, on which a workflow declares compensations and pivots.

use std::collections::BTreeSet;
use std::pin::Pin;
use std::task::{Context, Poll};

use dtq_core::internal::codec;
use dtq_core::store::StoreError;
use dtq_core::types::NewTask;
use serde::de::DeserializeOwned;
use serde_json::value::RawValue;

use super::commands::{Command, Role};
use super::descendants::read_journal;
use super::errors::{StepError, Stop};
use super::futures::FlowFuture;
use crate::client::{Call, CallMany};
use crate::secret::decoding;
use crate::task::definition::{StepTask, TaskDef};

/// A step of a workflow, returned by [`Flow::run`](crate::Flow::run). Await it for its result; dropping it cancels the
/// step.
///
/// # Sagas
/// Before you await a step, you can declare how to undo it, or that it is the point of no return. The workflow is then
/// a *saga* (Garcia-Molina and Salem, 1987):
///
/// ```
/// # use dtq::prelude::*;
/// # #[dtq::task] async fn reserve(order: u64) {}
/// # #[dtq::task] async fn release(order: u64) {}
/// # #[dtq::task] async fn charge(order: u64) -> String { String::new() }
/// # #[dtq::task] async fn refund(receipt: String) {}
/// # #[dtq::task] async fn ship(order: u64) {}
/// # #[dtq::task] async fn send_receipt(order: u64) {}
/// #[dtq::task]
/// async fn fulfill(flow: &Flow, order: u64) -> Result<(), TaskError> {
///     flow.run(reserve::enqueue(order)).compensate(release::enqueue(order)).await?;
///     flow.run(charge::enqueue(order)).compensate_with(refund::enqueue).await?;
///     flow.run(ship::enqueue(order)).pivot().await?;
///     flow.run(send_receipt::enqueue(order)).await?;
///     Ok(())
/// }
/// ```
///
/// If the workflow fails, is cancelled or times out, it starts nothing more, and cancels its open steps. Each
/// compensation waits for its own step, for the steps that were called after the function had received that step's
/// result, and for their compensations. So a sequence is undone in reverse, and parallel branches are undone
/// independently.
///
/// A workflow that succeeds or [continues as new](crate::Flow::continue_as_new) undoes only the losers of races. To
/// undo one without making a dead letter, as after an expected rejection, return
/// [`TaskError::cancel`](crate::TaskError::cancel). A compensated workflow never resumes.
/// `requeue ID --restart --force` runs it from the beginning, without the signals that it has received.
///
/// When a step with a compensation is cancelled, its running attempt may finish, up to its timeout. Only a [forced
/// cancellation](crate::Client::force_cancel) stops a compensation.
///
/// # Races
/// A step that loses a race, so that its future is dropped, is undone at once, and the workflow does not finish before
/// that is done. The losing branch keeps its earlier steps. The workflow fails if another of its steps has the same
/// call, because the compensation could undo both, unless that step had already failed.
///
/// # Child workflows
/// A child workflow undoes itself when it fails or is cancelled, even after the parent's pivot, and a repetition of its
/// call waits for that. If the undoing fails, the child is a dead letter of its own, and the parent continues.
///
/// Once the child has passed its pivot or succeeded, only the parent's compensation for that step can undo it. The
/// parent treats the child's effect as [unknown](Self#steps-in-doubt) if the child has a `cleanup` error, was cancelled
/// by force, or passed its pivot without returning a result.
///
/// # Failed compensations
/// If a compensation or a final step fails permanently, those behind it wait, and the others still run. The workflow
/// then becomes a dead letter that lists what is left, even as a child or with `dead_letter = false`. Its requeue
/// continues the undoing, after which the workflow is `cancelled`. If it had only final steps to run, it ends with its
/// own result or error.
///
/// # Keys
/// A step with a compensation belongs to one workflow: it fails if another task owns its key, and so does any other
/// step that finds it by that key. A compensation with a key shares a task with that key, unless that task had ended
/// before the compensation was declared.
///
/// # Steps in doubt
/// A [pivot](Self::pivot) and a step with [`compensate_with`](Self::compensate_with) must end with a definite answer: a
/// result, a [permanent error](crate::TaskError::permanent) or [`TaskError::cancel`](crate::TaskError::cancel). The
/// last two mean that it has had no effect. If it starts and then runs out of attempts, expires or is cancelled, it is
/// *in doubt*: it may have succeeded, and only lost its reply. Give such a task enough attempts to outlast an outage.
///
/// The function receives its error as usual. If the workflow then fails or is cancelled, its final steps run, and it
/// becomes a dead letter that names the step. After a pivot in doubt it undoes nothing, and its requeue runs the pivot
/// again, even after a cancellation. After another step in doubt, a requeue runs that step again only if the workflow
/// was not cancelled and has undone nothing. See also [`Requeue::skip_failed`](crate::admin::Requeue::skip_failed).
#[must_use = "dropping a step cancels it"]
pub struct Step<T>(pub(super) FlowFuture<Result<T, StepError>>);

impl<T> Step<T> {
    /// Names the step. See [`FlowFuture::named`].
    pub fn named(self, name: impl Into<String>) -> Self {
        Self(self.0.named(name))
    }

    /// Runs `call` if the workflow fails or is cancelled, provided that this step has ever **started**.
    ///
    /// A step that has failed, timed out or lost its worker may still have had its effect, so this is the form that
    /// leaves nothing behind. The compensation must succeed if there is nothing to undo.
    pub fn compensate<C: StepTask>(self, call: Call<C>) -> FlowFuture<Result<T, StepError>> {
        let calls = CleanupCalls::Fixed(call.def(), self.0.flow.tasks(&call));
        self.0.with_role(Role::UndoneIfStarted, Some(calls))
    }

    /// Runs the call that `undo` builds from the result, if the workflow fails or is cancelled, provided that this step
    /// has **succeeded**. That includes a success after the cancellation, which the function never acts on.
    ///
    /// Once the task has started, a workflow that is being undone lets it run and retry until it has an
    /// [answer](Self#steps-in-doubt). The task can ask [`Context::is_being_undone`](crate::Context::is_being_undone).
    /// Use [`compensate`](Self::compensate) for a step that should stop at once. A child workflow is cancelled as
    /// usual, and so is a task that the worker knows only by its declaration, which may be one. Such a task is in doubt
    /// if it has started and does not succeed.
    pub fn compensate_with<C: StepTask>(
        self,
        undo: impl FnOnce(T) -> Call<C> + Send + 'static,
    ) -> FlowFuture<Result<T, StepError>>
    where
        T: DeserializeOwned,
    {
        let calls = CleanupCalls::from_results(|mut results: Vec<T>| Vec::from_iter(results.pop().map(undo)));
        self.0.with_role(Role::UndoneIfSucceeded, Some(calls))
    }

    /// Makes this step the point of no return.
    ///
    /// Once it has started, a cancellation waits for its outcome, including its retries. If it returns a permanent
    /// error, the workflow can still be undone. If it runs out of attempts, it is [in doubt](Self#steps-in-doubt).
    ///
    /// If it has not started when a worker handles the request, the cancellation cancels it and undoes the workflow. A
    /// shared or parallel pivot is awaited instead.
    ///
    /// After it has succeeded, only the losers of races are undone, a cancellation returns
    /// [`TooLate`](dtq_core::store::ActionOutcome::TooLate), and any error makes a dead letter whose requeue goes
    /// forward. A child workflow counts as succeeded here if it has passed its own pivot. That pivot commits only the
    /// child, unless you mark the child's step too.
    pub fn pivot(self) -> FlowFuture<Result<T, StepError>> {
        self.0.with_role(Role::Pivot, None)
    }
}

/// A [`Step`] with many tasks, returned by [`Flow::run_many`](crate::Flow::run_many). Its compensation has a task for
/// each one that must be undone, and these run in parallel once the whole step has ended.
#[must_use = "dropping a step cancels it"]
pub struct Steps<T> {
    pub(super) future: FlowFuture<Vec<Result<T, StepError>>>,
    pub(super) count: usize,
}

impl<T> Steps<T> {
    /// Names the step. See [`FlowFuture::named`].
    pub fn named(self, name: impl Into<String>) -> Self {
        Self { future: self.future.named(name), count: self.count }
    }

    /// Like [`Step::compensate`]: each call undoes the task at the same position, if that has started. The workflow
    /// fails unless there is one call for each task.
    pub fn compensate<C: StepTask>(self, calls: CallMany<C>) -> FlowFuture<Vec<Result<T, StepError>>> {
        let flow = &self.future.flow;
        if calls.len() != self.count {
            let tasks = self.count;
            let calls = calls.len();
            flow.shared().stop(Stop::Failed(format!(
                "`compensate` needs one call for each task of `run_many`: it got {calls}, but the step has {tasks}"
            )));
        }
        let calls = CleanupCalls::Fixed(calls.def(), flow.tasks(&calls));
        self.future.with_role(Role::UndoneIfStarted, Some(calls))
    }

    /// Like [`Step::compensate_with`], for each task that has succeeded.
    pub fn compensate_with<C: StepTask>(
        self,
        undo: impl FnMut(T) -> Call<C> + Send + 'static,
    ) -> FlowFuture<Vec<Result<T, StepError>>>
    where
        T: DeserializeOwned,
    {
        let calls = CleanupCalls::from_results(|results: Vec<T>| results.into_iter().map(undo).collect());
        self.future.with_role(Role::UndoneIfSucceeded, Some(calls))
    }
}

impl<T> FlowFuture<T> {
    fn with_role(self, role: Role, cleanup: Option<CleanupCalls>) -> Self {
        let mut shared = self.flow.shared();
        if let Some(issued) = shared.issued_mut(self.id)
            && let Command::Step(invocation) = &mut issued.command
        {
            invocation.role = Some(role);
            issued.cleanup = cleanup;
        } else {
            let reason =
                "a compensation or a pivot was declared after its step had started: move it before the next `.await`";
            shared.stop(Stop::Blocked(reason.to_owned()));
        }
        drop(shared);
        self
    }
}

impl crate::context::Context {
    /// Returns true if this task is a step whose workflow is being undone, or a step with a compensation that has lost
    /// a race.
    ///
    /// A [pivot](Step::pivot) or a step with [`compensate_with`](Step::compensate_with) is then retried only because
    /// the workflow needs its [answer](Step#steps-in-doubt). It should look for the effect of its earlier attempts, and
    /// cause no new one.
    ///
    /// ```
    /// # use dtq::prelude::*;
    /// # async fn find_booking(trip: u64) -> std::io::Result<Option<String>> { Ok(None) }
    /// # async fn create_booking(trip: u64) -> std::io::Result<String> { Ok(String::new()) }
    /// #[dtq::task]
    /// async fn book_hotel(ctx: &Context, trip: u64) -> Result<String, TaskError> {
    ///     if ctx.is_being_undone().await? {
    ///         return find_booking(trip).await?.ok_or_else(|| TaskError::cancel("nothing was booked"));
    ///     }
    ///     Ok(create_booking(trip).await?)
    /// }
    /// ```
    ///
    /// It reads the workflow's history. It is false for a compensation, a final step, and a task that several workflows
    /// share. It is also false while a cancelled workflow waits for several pivots, because the success of one makes
    /// the others necessary.
    ///
    /// # Errors
    /// Returns a [`StoreError`] if the store fails.
    pub async fn is_being_undone(&self) -> Result<bool, StoreError> {
        let Some(store) = self.store() else { return Ok(false) };
        let own = store.get(self.task_id()).await?.filter(|task| !task.is_shared);
        let Some(workflow) = own.and_then(|task| task.parent) else { return Ok(false) };
        let Some(journal) = read_journal(&*store, &workflow).await? else { return Ok(false) };
        let mut undone =
            if journal.is_undone_unless_pivot_succeeds() { journal.steps_to_cancel() } else { BTreeSet::new() };
        undone.extend(journal.saga.losers.iter().filter_map(|step| Some(journal.tasks.get(step)?.store_number)));
        let steps = if undone.is_empty() { Vec::new() } else { store.unfinished_steps(&workflow).await? };
        Ok(steps.iter().any(|(number, task)| task == self.task_id() && undone.contains(number)))
    }
}

/// The definition and the tasks of some calls.
pub(super) type BuiltCalls = (&'static TaskDef, Vec<NewTask>);

type BuildCalls = Box<dyn FnOnce(Vec<&RawValue>) -> Result<BuiltCalls, Stop> + Send>;

/// The calls of a cleanup. The history has only their name, because each replay declares them again.
pub(super) enum CleanupCalls {
    /// One for each task of the step.
    Fixed(&'static TaskDef, Vec<NewTask>),
    /// One for each result of the step.
    FromResults(&'static TaskDef, BuildCalls),
}

impl CleanupCalls {
    fn from_results<T: DeserializeOwned, C: StepTask>(
        undo: impl FnOnce(Vec<T>) -> Vec<Call<C>> + Send + 'static,
    ) -> Self {
        let def = const { &C::DEF };
        let build = move |results: Vec<&RawValue>| {
            let decode = |json: &RawValue| decoding::isolated(|| codec::decode(json.get().as_bytes()));
            let results = results.into_iter().map(decode).collect::<Result<_, String>>();
            let calls = undo(results.map_err(|error| unreadable_result(def, &error))?);
            let mut tasks = Vec::new();
            for call in &calls {
                tasks.extend(super::tasks_of(call)?);
            }
            Ok((calls.first().map_or(def, Call::def), tasks))
        };
        Self::FromResults(def, Box::new(build))
    }

    pub(super) fn task_name(&self) -> &'static str {
        let (Self::Fixed(def, _) | Self::FromResults(def, _)) = self;
        def.name
    }
}

fn unreadable_result(def: &TaskDef, error: &str) -> Stop {
    Stop::Blocked(format!(
        "the result that the compensation `{}` needs cannot be read: {error}; deploy a version whose types and \
         encryption keys can read the old value",
        def.name
    ))
}

impl<T> Future for Step<T> {
    type Output = Result<T, StepError>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        Pin::new(&mut self.0).poll(cx)
    }
}

impl<T> Future for Steps<T> {
    type Output = Vec<Result<T, StepError>>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        Pin::new(&mut self.future).poll(cx)
    }
}

dtq_core::impl_debug!(Step<T> { .. });

dtq_core::impl_debug!(Steps<T> { count: self.count, .. });
