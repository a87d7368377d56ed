//! The task functions that are not workflows. They do what the behaviour in their input says.

use std::collections::BTreeMap;
use std::time::Duration;

use dtq::prelude::*;
use dtq::types::QueueName;
use dtq::types::{ErrorKind, Metadata};
use dtq::{AttemptOutcome, HistoryEvent, HistoryEventKind, HistoryEventState, Next, Task};
use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;

use super::inline::inline_step;
use super::workflow::DECLARED;
use super::{Arc, Input, Run, Witnessed, function_named, identify};
use crate::ledger::{CallEntry, Mismatch, Origin, Reply};
use crate::platform::transaction::Transaction;
use crate::promises::Promise;
use crate::scenario::{Behaviour, Function, Kind, Queue, TaskOption, Version};

pub(super) type Returned = Result<String, TaskError>;

/// A function that returns a `Result` cannot drop its task, so the middleware does that if it sees this error.
const DROP: &str = "drop this task";

/// The message of a panic that the scenario asks for.
pub(crate) const ON_PURPOSE: &str = "on purpose";

/// The size limit of a result, in bytes.
pub(crate) const MAX_RESULT: usize = 8192;

/// The worker process in which a function runs.
#[derive(Clone)]
pub(super) struct Process {
    pub(super) run: Arc<Run>,
    pub(super) version: Version,
    /// Cancelling it crashes the process.
    pub(super) exit: CancellationToken,
    pub(super) witnessed: Witnessed,
    /// Each inline step takes a permit while it runs.
    pub(super) free_slots: Arc<Semaphore>,
    /// These replace them in some queues, where tasks take a permit too.
    pub(super) own_slots: Arc<BTreeMap<QueueName, Semaphore>>,
}

/// Every call has the arguments of this task, under the definition of another one.
#[dtq::task(removed = ["period"])]
pub(crate) async fn asynchronous(
    ctx: &Context,
    #[state] process: &Process,
    #[arg(default)] key: u8,
    #[arg(default)] group: u8,
    #[arg(default)] input: Input,
    #[arg(default)] added: Option<u8>,
) -> Returned {
    let _ = (group, added);
    let is_first_run = process.record_run(&input, ctx.metadata());
    let transaction = process.begin_completion(ctx, input.behaviour).await?;
    process.work(ctx, key, &input, is_first_run).await?;
    let returned = process.outcome(input.behaviour, is_first_run, ctx.task_id().to_string());
    if process.exit.is_cancelled() {
        return std::future::pending().await;
    }
    if returned.is_ok() {
        process.make_calls(ctx).await?;
        if let Some(transaction) = transaction {
            transaction.commit()?;
            process.run.ledger().note_completion(ctx.task_id());
            // Whatever happens to the attempt from here on, the task has succeeded.
            process.work(ctx, key, &input, false).await?;
        }
    }
    returned
}

/// Only its definition is used, so that a schedule gives periods to [`asynchronous`], and calls need none.
#[dtq::task]
pub(super) async fn with_period(
    #[arg(default)] key: u8,
    #[arg(default)] group: u8,
    #[arg(default)] input: Input,
    #[arg(default)] added: Option<u8>,
    period: Period,
) -> Returned {
    unreachable!("{key} {group} {input:?} {added:?} {period}")
}

#[dtq::task]
pub(super) async fn with_added_argument(
    ctx: &Context,
    #[state] process: &Process,
    #[arg(default)] key: u8,
    #[arg(default)] group: u8,
    #[arg(default)] input: Input,
    added: u8,
) -> Returned {
    asynchronous(ctx, process, key, group, input, Some(added)).await
}

#[dtq::task(removed = ["key", "group"])]
pub(super) fn plain(ctx: &Context, #[state] process: &Process, #[arg(default)] input: Input) -> Returned {
    process.outcome(input.behaviour, process.record_run(&input, ctx.metadata()), ctx.task_id().to_string())
}

#[dtq::task(batch(size = 3, wait = "1s"), removed = ["key", "group"])]
pub(super) async fn batch(#[state] process: &Process, #[each] input: Vec<Input>) -> Vec<Returned> {
    let run = |input: Input| {
        let is_first_run = process.record_run(&input, &Metadata::new());
        process.outcome(input.behaviour, is_first_run, input.label.unwrap_or_default())
    };
    input.into_iter().map(run).collect()
}

#[dtq::task]
pub(super) async fn on_failure(ctx: &Context, #[state] process: &Process, failed: FailedTask<asynchronous>) {
    process.run.ledger().task(&failed.id).failure_handlers.insert(ctx.task_id().clone());
}

impl Process {
    /// Returns true if this is the first run of the call. The task of a schedule has no call, so it never runs for the
    /// first time.
    fn record_run(&self, input: &Input, metadata: &Metadata) -> bool {
        let Some(label) = input.label(metadata) else { return false };
        let mut ledger = self.run.ledger();
        if let Some(call) = ledger.calls.get_mut(&label) {
            call.has_dropped_itself |= input.behaviour == Some(Behaviour::DropItself);
            call.may_have_refused |=
                matches!(input.behaviour, Some(Behaviour::FailPermanently | Behaviour::FailPermanentlyOnce));
        }
        if input.behaviour == Some(Behaviour::RateLimitedOnce) {
            ledger.rate_limited.extend(input.function);
        }
        ledger.run(&label) == 1
    }

    /// Calls `complete_in` before the work, so that anything can happen between the call and its commit.
    async fn begin_completion(
        &self,
        ctx: &Context,
        behaviour: Option<Behaviour>,
    ) -> Result<Option<Transaction>, TaskError> {
        let task = function_named(ctx.task()).and_then(|id| self.run.program(self.version).task(id));
        let is_transactional = task.is_some_and(|task| task.function.options.contains(&TaskOption::Transactional));
        let transaction = if is_transactional { self.run.begin() } else { None };
        self.run.ledger().task(ctx.task_id()).has_run_without_transaction |= transaction.is_none();
        if let Some(transaction) = &transaction {
            self.run.ledger().task(ctx.task_id()).completions.get_or_insert(0);
            let padding = if behaviour == Some(Behaviour::ReturnTooMuch) { MAX_RESULT } else { 0 };
            ctx.complete_in(transaction, ctx.task_id().to_string() + &" ".repeat(padding)).await?;
        }
        Ok(transaction)
    }

    /// Does the part of a behaviour that takes time or uses the context.
    pub(super) async fn work(
        &self,
        ctx: &Context,
        key: u8,
        input: &Input,
        is_first_run: bool,
    ) -> Result<(), TaskError> {
        let sleep = |millis| tokio::time::sleep(Duration::from_millis(millis) / self.run.speed);
        match input.behaviour {
            Some(Behaviour::Work(millis)) => tokio::select! {
                biased;
                () = ctx.cancelled() => return Err("stopped early".into()),
                () = sleep(millis) => {}
            },
            Some(Behaviour::Hang(seconds)) => sleep(1000 * seconds).await,
            Some(Behaviour::CheckpointOnce) => {
                let id = ctx.task_id().to_string();
                if let Some(other) = ctx.last_checkpoint::<String>()?.filter(|stored| *stored != id) {
                    self.run
                        .ledger()
                        .report(Promise::ResultsBelongToTheirCall, format!("{id} got the checkpoint of {other}"));
                }
                ctx.progress(0.5, "half");
                ctx.log("half");
                ctx.checkpoint(&id)?;
                self.run.ledger().task(ctx.task_id()).checkpointed_call = input.label(ctx.metadata());
                ctx.flush().await?;
                if is_first_run {
                    return Err("interrupted".into());
                }
            }
            Some(behaviour @ (Behaviour::Guarded | Behaviour::GuardedFailOnce)) => {
                let side_effect = || async {
                    sleep(200).await;
                    if behaviour == Behaviour::GuardedFailOnce && is_first_run {
                        Err(TaskError::new("failed"))
                    } else {
                        Ok(key)
                    }
                };
                let stored = ctx.once(key.to_string(), Duration::from_secs(600), side_effect).await?;
                if stored != key {
                    self.run
                        .ledger()
                        .report(Promise::ResultsBelongToTheirCall, format!("`once` of {key} returned {stored}"));
                }
            }
            _ => {}
        }
        Ok(())
    }

    /// Returns the outcome of a behaviour. `result` identifies the task.
    pub(super) fn outcome(&self, behaviour: Option<Behaviour>, is_first_run: bool, result: String) -> Returned {
        let delay = Duration::from_secs(2);
        if self.run.ledger().is_service_down {
            return Err("the service is down".into());
        }
        match (behaviour, is_first_run) {
            (Some(Behaviour::FailOnce), true) | (Some(Behaviour::FailAlways), _) => Err("failed".into()),
            (Some(Behaviour::ReturnTooMuch), _) => Ok(result + &" ".repeat(MAX_RESULT)),
            (Some(Behaviour::FailPermanently), _) | (Some(Behaviour::FailPermanentlyOnce), true) => {
                Err(TaskError::permanent("failed permanently"))
            }
            // Unlike `panic!`, this prints nothing.
            (Some(Behaviour::PanicOnce), true) => std::panic::resume_unwind(Box::new(ON_PURPOSE)),
            (Some(Behaviour::SnoozeOnce), true) => Err(TaskError::snooze(delay)),
            (Some(Behaviour::RetryLaterOnce), true) => Err(TaskError::with_backoff(delay, "not yet")),
            (Some(Behaviour::RateLimitedOnce), true) => Err(TaskError::rate_limited(delay, "too many requests")),
            (Some(Behaviour::CrashOnce), true) | (Some(Behaviour::CrashAlways), _) => {
                self.exit.cancel();
                Err("crashed".into())
            }
            (Some(Behaviour::DropItself), _) => Err(DROP.into()),
            _ => Ok(result),
        }
    }

    async fn make_calls(&self, ctx: &Context) -> Result<(), TaskError> {
        let task = function_named(ctx.task()).and_then(|id| self.run.program(self.version).task(id));
        let Some(Kind::Async(calls)) = task.map(|task| &task.function.kind) else { return Ok(()) };
        let client = Client::current()?;
        for call in calls.iter().filter_map(|call| self.run.prepare(self.version, call, ctx.enqueued_at())) {
            call.enqueue(&client).await;
        }
        Ok(())
    }

    fn check_timeout(&self, ctx: &Context) {
        let Some(task) = function_named(ctx.task()).and_then(|id| self.run.program(self.version).task(id)) else {
            return;
        };
        let (id, left, timeout) = (task.function.id, ctx.remaining(), task.def.policy.timeout);
        // A time to live also limits the remaining time.
        let mut options = self.run.versions_of(id).flat_map(|version| &version.options);
        let has_ttl = options.any(|option| matches!(option, TaskOption::Ttl(_)));
        let mut ledger = self.run.ledger();
        let is_wrong = left.is_some() != timeout.is_some() || left > timeout;
        if is_wrong && !has_ttl && !ledger.with_own_timeout.contains(&id) {
            let detail =
                format!("{} has {left:?} left on {:?}, whose timeout is {timeout:?}", ctx.task_id(), self.version);
            ledger.report(Promise::NewTimeoutsReachStoredTasks, detail);
        }
    }

    /// The middleware of each worker. It records which task belongs to which call, and how attempts end.
    pub(super) async fn observe(self, ctx: Context, next: Next) -> AttemptOutcome {
        let is_inline = ctx.task() == inline_step::DEF.name;
        let is_workflow =
            function_named(ctx.task()).is_some_and(|id| self.run.versions_of(id).any(Function::is_workflow));
        let slots = match self.own_slots.get(ctx.task_id().queue()) {
            Some(own) => (!is_workflow).then_some(own),
            None => is_inline.then_some(&*self.free_slots),
        };
        let slot = slots.map(Semaphore::try_acquire);
        if matches!(slot, Some(Err(_))) {
            self.run.ledger().report(Promise::LimitsHold, format!("{} runs without a slot", ctx.task_id()));
        }
        if is_inline {
            return drop_if_asked(next.run().await);
        }
        let id = ctx.task_id();
        let label = identify(&mut self.run.ledger(), id, ctx.task(), next.arguments(), ctx.metadata());
        self.run.ledger().note_attempt(id);
        if let (true, Some(label)) = (is_workflow, label) {
            self.run.ledger().run(&label);
        }

        if !is_workflow {
            self.witnessed.lock().unwrap().insert((self.version, Queue::of(id), ctx.task().to_owned()));
            self.check_timeout(&ctx);
        }
        let outcome = drop_if_asked(next.run().await);
        let has_sent_all = is_workflow && (!matches!(outcome, AttemptOutcome::Failed(_)) || has_enqueued_all(id).await);
        let mut ledger = self.run.ledger();
        let at = ledger.note(format!("{id} on {:?}: {:.300}", self.version, format!("{outcome:?}").as_str()));
        let is_keyed_step = |call: &CallEntry| matches!(call.origin, Origin::Step(_)) && call.function.has_key();
        if is_workflow && matches!(outcome, AttemptOutcome::Drop(_)) && ledger.call_of(id).is_some_and(is_keyed_step) {
            ledger.task(id).revivals += 1;
            ledger.task(id).was_restarted = true;
        }
        // A workflow lists its detached calls in its result or its error. They are stored before its attempt ends.
        let report = match &outcome {
            AttemptOutcome::Succeeded(Some(result)) => serde_json::from_slice(result).unwrap_or_default(),
            AttemptOutcome::Failed(failure) => failure.message.clone(),
            _ => String::new(),
        };
        if has_sent_all {
            let detached = report.split_whitespace().take_while(|word| *word != DECLARED);
            detached.for_each(|label| ledger.reply(label, Reply::Accepted));
        }
        if is_workflow && !report.is_empty() {
            ledger.task(id).reports.push((at, report));
        }
        if let AttemptOutcome::Retry { failure, .. } | AttemptOutcome::Failed(failure) = &outcome
            && !failure.message.contains(ON_PURPOSE)
        {
            let (kind, message) = (failure.kind, failure.message.clone());
            if matches!(kind, ErrorKind::Blocked | ErrorKind::Undecodable) {
                ledger.mismatches.push(Mismatch { at, task: id.clone(), version: self.version, kind, message });
            } else if kind == ErrorKind::Panic {
                ledger.report(Promise::NothingPanics, format!("{id}: {message}"));
            }
        }
        outcome
    }
}

/// Returns false if the history shows a detached task that was refused, or that a cancellation has kept from starting.
async fn has_enqueued_all(workflow: &TaskId) -> bool {
    let is_missing =
        |event: &HistoryEvent| event.kind == HistoryEventKind::Enqueue && event.state != HistoryEventState::Done;
    Client::current().unwrap().history(workflow).await.is_ok_and(|history| !history.events.iter().any(is_missing))
}

fn drop_if_asked(outcome: AttemptOutcome) -> AttemptOutcome {
    match outcome {
        AttemptOutcome::Retry { failure, .. } if failure.message == DROP => AttemptOutcome::Drop(failure.message),
        AttemptOutcome::Batch(each) => AttemptOutcome::Batch(each.into_iter().map(drop_if_asked).collect()),
        outcome => outcome,
    }
}
