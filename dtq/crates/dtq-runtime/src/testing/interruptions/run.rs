//! One run of a test: records the points that its tasks reach, and injects the fault of one of them.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::{Arc, Mutex};

use dtq_core::internal::lock;
use dtq_core::store::StoreError;
use dtq_core::types::task_error::TaskError;
use dtq_core::types::{StepKind, TaskId};
use tracing::instrument::WithSubscriber;

use super::Interruptions;
use super::coverage::Coverage;
use super::fake::Locations;
use super::point::{Case, Fault, Point, Repeat};
use crate::client::Client;
use crate::context::Context;
use crate::hooks::awaits::{self, Place, Site};
use crate::hooks::log::Collector;
use crate::registry::Registry;
use crate::registry::middleware::Next;
use crate::task::outcome::AttemptOutcome;

/// How many log lines a failure shows from before the fault, and how many from after it.
const SHOWN_LINES: usize = 8;

pub(in crate::testing) struct Run {
    options: Interruptions,
    /// `None` in the first run, which only finds the points.
    target: Option<Case>,
    state: Mutex<State>,
    /// By task name. All runs of a test share it.
    coverage: Arc<Mutex<BTreeMap<&'static str, Coverage>>>,
    /// Where spawned work has changed a `Fake`. All runs share this too.
    pub(super) spawned_changes: Arc<Mutex<Locations>>,
}

#[derive(Default)]
struct State {
    reached: Vec<Point>,
    occurrences: HashMap<(&'static str, Fault), u32>,
    has_reached_target: bool,
    /// The task names and numbers of the attempts that have failed, in this run or the first one.
    failed_attempts: HashSet<(&'static str, u32)>,
    log_before: Vec<String>,
    log_after: Vec<String>,
}

/// What runs an attempt.
#[derive(Clone, Copy, PartialEq)]
enum Function {
    Async,
    Plain,
    /// A mock is not under test, and a workflow has no effects of its own.
    NotRepeated,
}

impl Run {
    pub(super) fn first(options: Interruptions) -> Arc<Self> {
        Arc::new(Self {
            options,
            target: None,
            state: Mutex::default(),
            coverage: Arc::default(),
            spawned_changes: Arc::default(),
        })
    }

    /// Returns a further run for a point of this first one.
    pub(super) fn with_target(&self, case: Case) -> Arc<Self> {
        let state = State { failed_attempts: lock(&self.state).failed_attempts.clone(), ..State::default() };
        Arc::new(Self {
            options: self.options.clone(),
            target: Some(case),
            state: state.into(),
            coverage: self.coverage.clone(),
            spawned_changes: self.spawned_changes.clone(),
        })
    }

    /// Returns the registry with this run as its outermost middleware.
    pub(in crate::testing) fn wrap(self: Arc<Self>, registry: Registry, mocked: HashSet<&'static str>) -> Registry {
        registry.clone().with_outermost(move |ctx, next| {
            let function = match registry.get(ctx.task()) {
                Some(task) if task.def.workflow || mocked.contains(ctx.task()) => Function::NotRepeated,
                Some(task) if task.def.blocking => Function::Plain,
                _ => Function::Async,
            };
            let log = self.clone().collector(ctx.clone());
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
        let disturbs_workflows = self.options.fails_steps || self.options.cancels_workflows;
        let workflow = if disturbs_workflows { outermost_workflow(&client, &ctx).await? } else { None };
        if workflow.is_some() && self.options.fails_steps && self.reach(&ctx, Fault::FailStep) {
            return Ok(TaskError::permanent("the test has failed this step").into());
        }
        let again = next.again();
        let outcome = match self.call(&ctx, next, function).await {
            Some(outcome) => outcome,
            None => self.repeat(&client, &ctx, again).await?,
        };
        if outcome.failures().next().is_some() {
            lock(&self.state).failed_attempts.insert((ctx.task(), ctx.lease().attempt));
        }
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
        if function == Function::NotRepeated {
            return Some(awaits::run_undisturbed(next.run()).await);
        }
        let is_chosen = self.clone().observe(ctx.clone());
        let is_effect_read = lock(&self.coverage).entry(ctx.task()).or_default().is_effect_read.clone();
        let outcome = awaits::run_until(next.run(), function == Function::Plain, is_effect_read, is_chosen).await?;
        if self.reach(ctx, Fault::LoseAcknowledgement) { None } else { Some(outcome) }
    }

    /// Returns a function that records each place of an attempt, and returns true at the target.
    fn observe(self: Arc<Self>, ctx: Context) -> impl Fn(Place) -> bool {
        let previous = Mutex::new(None);
        move |place| {
            if place.site != Site::Suspension {
                lock(&self.coverage).entry(ctx.task()).or_default().record(lock(&previous).replace(place), place);
            }
            let is_trusted = place.is_inside_once && self.options.trusts_once;
            !is_trusted && self.reach(&ctx, Fault::Drop(place))
        }
    }

    /// Runs an interrupted task again. It keeps its lease, so that the test sees the same order, rates and reports in
    /// every run.
    async fn repeat(&self, client: &Client, ctx: &Context, again: Next) -> Result<AttemptOutcome, StoreError> {
        if let Some(store) = client.store().transactions()
            && store.has_completed(ctx.owner().lease()).await? != Some(false)
        {
            // The worker fills in the committed result.
            return Ok(AttemptOutcome::Succeeded(None));
        }
        let repeat = self.target.and_then(|case| case.point.repeat);
        if repeat == Some(Repeat::FlushedCheckpoint) {
            ctx.reporting().lose_unflushed_checkpoints();
        }
        // The test may depend on which attempt fails, and the retry of that attempt has the next number anyway.
        let is_failing = lock(&self.state).failed_attempts.contains(&(ctx.task(), ctx.attempt()));
        let keeps_number = repeat == Some(Repeat::SameAttempt) || ctx.is_last_attempt() || is_failing;
        ctx.repeat_as(if keeps_number { ctx.attempt() } else { ctx.attempt() + 1 });
        Ok(awaits::run_undisturbed(again.run()).await)
    }

    /// Records a point for each way to repeat the task from here, and returns true if this run injects the fault.
    fn reach(&self, ctx: &Context, fault: Fault) -> bool {
        let repeats = match fault {
            Fault::FailStep | Fault::CancelWorkflow => vec![None],
            _ if ctx.reporting().has_unflushed_checkpoint() => {
                vec![Some(Repeat::NextAttempt), Some(Repeat::SameAttempt), Some(Repeat::FlushedCheckpoint)]
            }
            _ => vec![Some(Repeat::NextAttempt), Some(Repeat::SameAttempt)],
        };
        let mut state = lock(&self.state);
        let occurrence = *state.occurrences.entry((ctx.task(), fault)).and_modify(|count| *count += 1).or_insert(1);
        let points =
            Vec::from_iter(repeats.into_iter().map(|repeat| Point { task: ctx.task(), fault, occurrence, repeat }));
        state.reached.extend(&points);
        let Some(target) = self.target else { return false };
        state.has_reached_target |= points.contains(&target.point);
        points.contains(&target.point) || target.cause.is_some_and(|cause| points.contains(&cause))
    }

    fn collector(self: Arc<Self>, ctx: Context) -> Collector {
        Collector(Box::new(move |line| {
            let mut state = lock(&self.state);
            let log = if state.has_reached_target { &mut state.log_after } else { &mut state.log_before };
            log.push(format!("  {}, attempt {}: {line}\n", ctx.task(), ctx.attempt()));
            if log.len() > SHOWN_LINES {
                log.remove(0);
            }
        }))
    }

    pub(super) fn reached(&self) -> Vec<Point> {
        lock(&self.state).reached.clone()
    }

    /// Returns a line for each part of an untrusted task that no run has checked.
    pub(super) fn gaps(&self) -> Vec<String> {
        let coverage = lock(&self.coverage);
        let untrusted: Vec<_> =
            coverage.iter().filter(|(task, _)| !self.options.trusted_tasks.contains(task)).collect();
        let mut gaps = Vec::new();
        for (task, own) in &untrusted {
            gaps.extend(own.gaps().iter().map(|gap| format!("`{task}` {gap}")));
        }
        // Any task could have spawned it.
        if !untrusted.is_empty() {
            let describe = |at| format!("spawned work changes the `Fake` at {at}, and cannot be interrupted");
            gaps.extend(lock(&self.spawned_changes).iter().copied().map(describe));
        }
        gaps
    }

    pub(super) fn has_reached_target(&self) -> bool {
        lock(&self.state).has_reached_target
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

/// Returns the workflow that waits for a task, directly or through child workflows. Returns `None` if the task is part
/// of a compensation or a final step, or is itself a workflow.
async fn outermost_workflow(client: &Client, ctx: &Context) -> Result<Option<TaskId>, StoreError> {
    // An inline step has no record, so the search begins at its workflow.
    let id = ctx.owner().task_id();
    let mut workflow = (id != ctx.task_id()).then(|| id.clone());
    let mut task = client.get(id).await?.filter(|task| workflow.is_some() || !task.policy.workflow);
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
