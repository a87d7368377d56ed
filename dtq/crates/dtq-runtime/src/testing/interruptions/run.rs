//! One run of a test: records the points that its tasks reach, and injects the fault of one of them.

use std::collections::{HashMap, HashSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use dtq_core::internal::lock;
use dtq_core::store::{Settlement, StoreError};
use dtq_core::types::task_error::TaskError;
use dtq_core::types::{ErrorKind, Failure, Lease, StepKind, TaskId};
use tracing::instrument::WithSubscriber;

use super::Interruptions;
use super::point::{Fault, Point};
use crate::client::Client;
use crate::context::Context;
use crate::hooks::awaits;
use crate::hooks::log::Collector;
use crate::registry::Registry;
use crate::registry::middleware::Next;
use crate::task::outcome::AttemptOutcome;

/// How many log lines a failure shows from before the fault, and how many from after it.
const SHOWN_LINES: usize = 8;

pub(in crate::testing) struct Run {
    options: Interruptions,
    /// `None` in the first run, which only finds the points.
    target: Option<Point>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    reached: Vec<Point>,
    occurrences: HashMap<(&'static str, Fault), u32>,
    /// The attempt that has reached the target.
    victim: Option<Lease>,
    log_before: Vec<String>,
    log_after: Vec<String>,
}

/// What runs an attempt.
#[derive(Clone, Copy)]
enum Function {
    Async,
    Plain,
    /// A mock is not under test, and a workflow has no effects of its own.
    NotRepeated,
}

impl Run {
    pub(super) fn new(options: Interruptions, target: Option<Point>) -> Arc<Self> {
        Arc::new(Self { options, target, state: Mutex::default() })
    }

    /// Returns the registry with this run as its outermost middleware.
    pub(in crate::testing) fn wrap(self: Arc<Self>, registry: Registry, mocked: HashSet<&'static str>) -> Registry {
        registry.clone().with_outermost(move |ctx, next| {
            let function = match registry.get(ctx.task()) {
                Some(task) if task.def.workflow || mocked.contains(ctx.task()) => Function::NotRepeated,
                Some(task) if task.def.blocking => Function::Plain,
                _ => Function::Async,
            };
            let log = self.clone().collector(&ctx);
            let attempt = self.clone().attempt(ctx, next, function);
            async { attempt.await.unwrap_or_else(|error| TaskError::permanent(error).into()) }.with_subscriber(log)
        })
    }

    async fn attempt(
        self: Arc<Self>,
        ctx: Context,
        next: Next,
        function: Function,
    ) -> Result<AttemptOutcome, StoreError> {
        let client = Client::current()?;
        let workflow = outermost_workflow(&client, ctx.task_id()).await?;
        if workflow.is_some() && self.options.fails_steps && self.reach(&ctx, Fault::FailStep) {
            return Ok(TaskError::permanent("the test has failed this step").into());
        }
        let Some(outcome) = self.call(&ctx, next, function).await else { return Ok(run_again(&ctx)) };
        if let Some(workflow) = workflow
            && self.options.cancels_workflows
            && self.reach(&ctx, Fault::CancelWorkflow)
        {
            client.cancel(&workflow, "the test has cancelled this workflow").await?;
        }
        Ok(outcome)
    }

    /// Returns `None` if the attempt was interrupted.
    async fn call(self: &Arc<Self>, ctx: &Context, next: Next, function: Function) -> Option<AttemptOutcome> {
        let outcome = match function {
            Function::NotRepeated => return Some(next.run().await),
            Function::Plain => next.run().await,
            Function::Async => {
                let (run, ctx) = (self.clone(), ctx.clone());
                awaits::run_until(next.run(), move |place| {
                    let is_trusted = place.is_inside_once && run.options.trusts_once;
                    !is_trusted && run.reach(&ctx, Fault::Drop(place))
                })
                .await?
            }
        };
        if self.reach(ctx, Fault::LoseAcknowledgement) { None } else { Some(outcome) }
    }

    /// Records a point, and returns true if it is the target.
    fn reach(&self, ctx: &Context, fault: Fault) -> bool {
        let mut state = lock(&self.state);
        let occurrence = *state.occurrences.entry((ctx.task(), fault)).and_modify(|count| *count += 1).or_insert(1);
        let point = Point { task: ctx.task(), fault, occurrence };
        state.reached.push(point);
        let is_target = self.target == Some(point);
        if is_target {
            state.victim = Some(ctx.lease().clone());
        }
        is_target
    }

    fn collector(self: Arc<Self>, ctx: &Context) -> Collector {
        let prefix = format!("{}, attempt {}", ctx.task(), ctx.attempt());
        Collector(Box::new(move |line| {
            let mut state = lock(&self.state);
            let log = if state.victim.is_some() { &mut state.log_after } else { &mut state.log_before };
            log.push(format!("  {prefix}: {line}\n"));
            if log.len() > SHOWN_LINES {
                log.remove(0);
            }
        }))
    }

    /// Returns true for the attempt that this run has interrupted, and for the others in its batch. Reports leave them out, so that
    /// their assertions hold in every run.
    pub(in crate::testing) fn has_interrupted(&self, Settlement { delivery, transition }: &Settlement) -> bool {
        match transition.failure() {
            Some(failure) => failure.kind == ErrorKind::WorkerLost,
            None => {
                !transition.status(true).is_terminal() && lock(&self.state).victim.as_ref() == Some(&delivery.lease)
            }
        }
    }

    pub(super) fn reached(&self) -> Vec<Point> {
        lock(&self.state).reached.clone()
    }

    pub(super) fn has_reached_target(&self) -> bool {
        lock(&self.state).victim.is_some()
    }

    /// Returns a paragraph with the last log lines, or nothing if there are none.
    pub(super) fn log(&self) -> String {
        let State { log_before, log_after, .. } = &*lock(&self.state);
        if log_before.is_empty() && log_after.is_empty() {
            return String::new();
        }
        format!("The last log lines:\n{}  -- the interruption --\n{}\n", log_before.concat(), log_after.concat())
    }
}

/// Ends an attempt as a crash does. The last attempt ends as in a shutdown, which repeats even a task with `max_attempts = 1`.
fn run_again(ctx: &Context) -> AttemptOutcome {
    if ctx.is_last_attempt() {
        return AttemptOutcome::Snooze(Duration::ZERO);
    }
    let failure = Failure::new(ErrorKind::WorkerLost, "the test has interrupted this attempt");
    AttemptOutcome::Retry { after: Some(Duration::ZERO), failure }
}

/// Returns the workflow that waits for a task, directly or through child workflows. Returns `None` if the task is part of a
/// compensation or a final step, or is itself a workflow.
async fn outermost_workflow(client: &Client, id: &TaskId) -> Result<Option<TaskId>, StoreError> {
    let mut workflow = None;
    let mut task = client.get(id).await?.filter(|task| !task.policy.workflow);
    while let Some(step) = task {
        match (step.step_kind, step.parent) {
            (Some(StepKind::Cleanup), _) => return Ok(None),
            (Some(StepKind::Detached), _) | (_, None) => break,
            (_, Some(parent)) => {
                task = client.get(&parent).await?;
                workflow = Some(parent);
            }
        }
    }
    Ok(workflow)
}
