//! One attempt of a workflow: reads its history, executes the function, and stores what it asks for.

use std::cell::RefCell;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use std::task::{Context as TaskContext, Poll, Wake, Waker};
use std::time::Duration;

use bytes::Bytes;

use super::Flow;
use super::calls::{Next, Stop};
use super::replay::Replay;
use super::steps::{Batch, Decision, call_of};
use crate::client::CallGuard;
use crate::context::Context;
use crate::handler::{self, ExecutionCall, HandlerFuture};
use crate::internal::{codec, lock, traces};
use crate::store::{ActionRequest, AdvanceRequest, Store, StoreError, Suspension, TaskAction};
use crate::task::definition::Task;
use crate::task::outcome::AttemptOutcome;
use crate::types::{Actor, ErrorKind, Failure, QueueName, TaskId};

/// Decodes the arguments and calls the task function.
type Function = fn(Context, Bytes) -> HandlerFuture;

/// Runs an attempt of a workflow.
pub(crate) fn run<T: Task>(call: ExecutionCall) -> HandlerFuture {
    start(call, handler::call_async::<T>)
}

/// Not generic over the task, so that it is compiled once.
fn start(call: ExecutionCall, function: Function) -> HandlerFuture {
    Box::pin(async move { attempt(call, function).await.unwrap_or_else(|failed| failed) })
}

/// Added to the error of a workflow that fails again at once.
const NO_PROGRESS_HINT: &str = " (the requeue repeated no step: the workflow had called another one after its failure, or failed by itself; enqueue a new one)";

/// The number of lost attempts in a row after which a workflow becomes a dead letter. Its attempts are otherwise
/// unlimited, so it could crash workers forever.
const MAX_CRASHES: u32 = 5;

/// Returns an error if the attempt failed. It is repeated then, and the workflow continues where it was.
async fn attempt(call: ExecutionCall, function: Function) -> Result<AttemptOutcome, AttemptOutcome> {
    let ExecutionCall { ctx, payload, thread, .. } = call;
    let store = ctx.store().ok_or_else(|| retry("a workflow needs a worker or a `TestApp`"))?;
    let id = ctx.task_id().clone();
    let history = store.history(&id).await.map_err(unavailable)?;
    let seen = history.wakes;
    let mut known = history.entries.len();
    if let Some(reason) = history.cancel {
        cancel(&*store, &id, |_| true).await.map_err(unavailable)?;
        return Ok(AttemptOutcome::Drop(reason));
    }
    if ctx.attempt() > MAX_CRASHES && is_poison(&*store, &id).await.map_err(unavailable)? {
        let message = format!(
            "its worker was lost {MAX_CRASHES} times in a row: check whether the workflow function aborts the process or \
             overflows its stack, then requeue it"
        );
        return Ok(AttemptOutcome::Failed(Failure::new(ErrorKind::WorkerLost, message)));
    }
    let replay = Replay::new(history, ctx.claimed_at()).map_err(retry)?;
    let was_requeued = replay.was_requeued();
    let flow = Flow::new(id.clone(), replay);
    let decided = Arc::new(Mutex::new(None));
    let context = ctx.clone();
    let slot = decided.clone();
    let execute = move || {
        let decision = execute(&flow, function(context, payload));
        *lock(&slot) = Some(decision);
        AttemptOutcome::Succeeded(None)
    };
    let ended = thread.run_outside(execute).await;
    let decided = lock(&decided).take();
    let (decision, returned) = decided.ok_or_else(|| explain(ended))?.map_err(stopped)?;

    let made_no_progress = was_requeued && decision.is_idle();
    let Decision { batches, cancel: dropped, lines, until, waits_for } = decision;
    if !dropped.is_empty() {
        cancel(&*store, &id, |number| dropped.contains(&call_of(number))).await.map_err(unavailable)?;
    }
    for Batch { entries, tasks: mut steps, .. } in batches {
        traces::set_traceparent(&mut steps);
        let entries: Vec<_> = entries.iter().map(codec::encode).collect::<Result<_, _>>().map_err(retry)?;
        let count = entries.len();
        advance(&*store, AdvanceRequest { lease: ctx.lease().clone(), known, entries, steps }).await?;
        known += count;
    }
    lines.into_iter().for_each(|line| ctx.log(line));
    let waits_for = summary(waits_for);
    Ok(match returned.map(final_outcome) {
        None => AttemptOutcome::Suspend(Suspension { until, seen, known, waits_for }),
        Some(AttemptOutcome::Failed(mut failure)) if made_no_progress => {
            failure.message.push_str(NO_PROGRESS_HINT);
            AttemptOutcome::Failed(failure)
        }
        Some(ended) => ended,
    })
}

async fn is_poison(store: &dyn Store, workflow: &TaskId) -> Result<bool, StoreError> {
    let attempts = store.get(workflow).await?.map(|record| record.attempts).unwrap_or_default();
    let crashes = attempts.iter().rev().take_while(|attempt| attempt.failure.kind == ErrorKind::WorkerLost);
    Ok(crashes.count() >= MAX_CRASHES as usize)
}

async fn advance(store: &dyn Store, advance: AdvanceRequest) -> Result<(), AttemptOutcome> {
    match store.advance(advance).await {
        Ok(true) => Ok(()),
        Ok(false) => Err(retry("the attempt lost its lease, or the store lost its last writes")),
        Err(error) => Err(unavailable(error)),
    }
}

/// Formats the names of awaited steps and signals. Shows only the first ones.
fn summary(mut names: Vec<String>) -> String {
    const SHOWN: usize = 5;
    let others = names.len().saturating_sub(SHOWN);
    names.truncate(SHOWN);
    let others = if others > 0 { format!(" and {others} others") } else { String::new() };
    names.join(", ") + &others
}

/// Cancels unfinished steps.
async fn cancel(store: &dyn Store, workflow: &TaskId, which: impl Fn(u32) -> bool) -> Result<(), StoreError> {
    let mut steps: Vec<TaskId> = store
        .unfinished_steps(workflow)
        .await?
        .into_iter()
        .filter(|(number, _)| which(*number))
        .map(|(_, id)| id)
        .collect();
    steps.sort_by(|one, other| one.queue().cmp(other.queue()));
    for of_queue in steps.chunk_by(|one, other| one.queue() == other.queue()) {
        let queue: QueueName = of_queue[0].queue().clone();
        let targets = of_queue.iter().cloned().map(Into::into).collect();
        let action = TaskAction::Cancel { statuses: Vec::new() };
        let description = format!("steps of {workflow}");
        // Without an actor, because the audit log has only manual actions.
        let actor = Actor::new("", format!("the workflow {workflow} does not need it"));
        store.act(ActionRequest { queue, targets, action, description, actor }).await?;
    }
    Ok(())
}

/// A returned error is final, because another attempt would return it again.
fn final_outcome(ended: AttemptOutcome) -> AttemptOutcome {
    match ended {
        AttemptOutcome::Retry { failure, .. } | AttemptOutcome::RateLimited { failure, .. } => {
            AttemptOutcome::Failed(failure)
        }
        AttemptOutcome::Snooze(_) => retry("it returned a snooze: wait with `flow.sleep(..)`"),
        ended => ended,
    }
}

fn retry(error: impl Into<String>) -> AttemptOutcome {
    AttemptOutcome::Retry { after: None, failure: Failure::new(ErrorKind::Error, error) }
}

/// Returns how an attempt ends whose execution could not continue.
fn stopped(Stop { reason, next }: Stop) -> AttemptOutcome {
    match next {
        Next::Corrected => retry(reason),
        Next::OtherWorker => {
            tracing::info!(reason, "workflow left to other workers");
            // A due task always goes to the same idle worker, but one that is ready at once goes to the one that has waited
            // longest. Not every time, because no other worker may be there.
            AttemptOutcome::Snooze(if fastrand::bool() { Duration::ZERO } else { Duration::from_secs(1) })
        }
        Next::Never => AttemptOutcome::Failed(Failure::new(ErrorKind::Error, reason)),
    }
}

fn unavailable(error: StoreError) -> AttemptOutcome {
    retry(error.to_string())
}

thread_local! {
    /// The workflow that this thread executes.
    static EXECUTED: RefCell<Option<Flow>> = const { RefCell::new(None) };
}

/// Marks the thread of a workflow until it is dropped.
struct Executing {
    _calls: CallGuard,
}

impl Executing {
    fn begin(flow: &Flow) -> Self {
        EXECUTED.with(|executed| executed.replace(Some(flow.clone())));

        // Otherwise each execution would enqueue another task.
        let flow = flow.clone();
        let refusal = "it awaited a call: write `flow.run(charge::enqueue(..))`, or `flow.enqueue(..)`";
        Self { _calls: CallGuard::new(move || flow.replay().refuse(refusal.to_owned())) }
    }
}

impl Drop for Executing {
    fn drop(&mut self) {
        EXECUTED.with(|executed| executed.replace(None));
    }
}

/// Returns the handle of the workflow that this thread executes.
///
/// # Panics
/// Panics outside of a workflow's attempt.
#[allow(clippy::panic, reason = "the worker sets it; a panic here becomes a failed attempt")]
pub fn current_flow() -> Flow {
    EXECUTED.with_borrow(Clone::clone).unwrap_or_else(|| panic!("a workflow runs only on a worker or in a `TestApp`"))
}

/// Adds the remedy to the message of a panic about Tokio.
fn explain(panicked: AttemptOutcome) -> AttemptOutcome {
    match panicked {
        AttemptOutcome::Retry { after, mut failure } if failure.message.contains("Tokio 1.x") => {
            failure
                .message
                .insert_str(0, "it used Tokio: put this work into a task, and call it with `flow.run(..)`: ");
            AttemptOutcome::Retry { after, failure }
        }
        panicked => panicked,
    }
}

/// What the function asks for, and how it ended if it returned.
type Executed = Result<(Decision, Option<AttemptOutcome>), Stop>;

/// Executes the function until it waits for something that is not in the history.
fn execute(flow: &Flow, mut function: HandlerFuture) -> Executed {
    let _executing = Executing::begin(flow);
    let woken = Arc::new(Woken(true.into()));
    let waker = Waker::from(woken.clone());
    let returned = loop {
        if woken.0.swap(false, Relaxed) {
            if let Poll::Ready(ended) = function.as_mut().poll(&mut TaskContext::from_waker(&waker)) {
                break Some(ended);
            }
            continue;
        }
        // Not within the match, so that the lock is released before the waker runs.
        let next = flow.replay().next();
        match next {
            Some(waker) => waker.wake(),
            None => break None,
        }
    };
    let decision = flow.replay().decide(returned.is_some())?;
    Ok((decision, returned))
}

struct Woken(AtomicBool);

impl Wake for Woken {
    fn wake(self: Arc<Self>) {
        self.0.store(true, Relaxed);
    }
}
