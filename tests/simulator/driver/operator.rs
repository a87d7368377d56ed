//! The actions of an operator.

use dtq::store::ActionOutcome;
use std::time::Duration;

use dtq::admin::{BulkError, BulkReport, TaskChanges};
use dtq::types::limits::{LimitChanges, Rate};
use dtq::types::schedule::{ScheduleId, ScheduleSpec, Timing};
use dtq::types::{Status, TaskId, TaskSummary};
use dtq::{NewSchedule, Recurrence, ScheduleError, StoreError};

use super::Driver;
use crate::ledger::Cancellation;
use crate::program::{HOURLY, policies};
use crate::promises::{self, Bounds, Checked, Promise, Scope, Violation};
use crate::scenario::{
    Amendment, Call, FunctionId, Limit, Operation, Queue, Schedule, Selection, Target, Verb, Version,
};

pub(super) const REASON: &str = "the script says so";

/// What the operator was told about an action.
#[derive(Debug, Default)]
struct Answer {
    /// The number of tasks or schedules that changed, or `None` for an action that has no such number.
    changed: Option<u64>,
    /// The number that its dry run gave, if it has one.
    announced: Option<u64>,
    /// Whether a requeue said that it discarded superseded dead letters.
    has_discarded: bool,
    /// Whether a requeue was refused because it needs force.
    needs_force: bool,
    /// Whether a limit for a task was refused because its queue has group limits.
    is_limit_refused: bool,
    /// The task that a change by id has been applied to.
    amended: Option<TaskId>,
}

impl Answer {
    fn of(is_applied: bool) -> Self {
        Self { changed: Some(is_applied.into()), ..Self::default() }
    }
}

impl Verb {
    fn command(self) -> String {
        match self {
            Self::Cancel => "cancel".into(),
            Self::RunNow => "run-now".into(),
            Self::Amend(Amendment::Reprioritize(level)) => format!("change --priority {level}"),
            Self::Amend(Amendment::Postpone(seconds)) => format!("change --delay {seconds}s"),
            Self::Amend(Amendment::AllowAttempts(limit)) => format!("change --max-attempts {limit}"),
            Self::Amend(Amendment::KeepLonger(seconds)) => format!("change --ttl {seconds}s --retention 2d"),
            Self::Requeue => "requeue".into(),
            Self::Discard => "dlq discard".into(),
            Self::Purge => "dlq purge".into(),
            Self::DropSignals => "signal drop".into(),
        }
    }

    /// Returns the statuses to which the book says it applies.
    const fn statuses(self) -> &'static [Status] {
        match self {
            Self::Cancel => &Status::UNFINISHED,
            Self::Amend(_) => &Status::BACKLOG,
            Self::DropSignals => &[Status::Waiting],
            Self::RunNow => &[Status::Delayed, Status::Retrying],
            Self::Requeue => &[Status::DeadLettered, Status::Failed, Status::Cancelled, Status::Expired],
            Self::Discard | Self::Purge => &[Status::DeadLettered],
        }
    }
}

impl Amendment {
    pub(super) fn changes(self) -> TaskChanges {
        match self {
            Self::Reprioritize(level) => TaskChanges::new().priority(level),
            Self::Postpone(seconds) => TaskChanges::new().delay(Duration::from_secs(seconds)),
            Self::AllowAttempts(limit) => TaskChanges::new().max_attempts(limit),
            Self::KeepLonger(seconds) => {
                TaskChanges::new().extend_ttl(Duration::from_secs(seconds)).extend_retention(Amendment::RETENTION)
            }
        }
    }
}

impl Driver<'_> {
    pub(super) async fn operate(&mut self, operation: &Operation) -> Checked {
        self.checked_answer(operation).await.map(drop)
    }

    pub(super) async fn insist(&mut self, operation: &Operation) -> Checked {
        if !self.checked_answer(operation).await?.needs_force {
            return Ok(());
        }
        let now = self.run.ledger().note("the operator forces the requeue".to_owned());
        self.run.ledger().first_forced_requeue.get_or_insert(now);
        let before = self.listing.clone();
        self.forces = true;
        self.checked_answer(operation).await?;
        self.forces = false;

        let is_changed = |task: &&TaskSummary| !before.contains(task) || !self.listing.contains(task);
        for task in before.iter().chain(&self.listing).filter(is_changed) {
            self.run.ledger().forced_requeues.entry(task.id.clone()).or_insert(now);
        }
        Ok(())
    }

    /// Performs an operation, and checks that its reply matches its effect.
    async fn checked_answer(&mut self, operation: &Operation) -> Checked<Answer> {
        let (before, schedules) = (self.listing.clone(), self.schedule_states().await?);
        let now = self.run.ledger().note(String::new());
        let began = self.client.store().now().await?;
        let answer = self.answer(operation).await?;
        let has_changed = self.inspect().await? || self.schedule_states().await? != schedules;

        if !answer.is_limit_refused {
            self.record_limits(operation);
        }
        let cancels = matches!(
            operation,
            Operation::One(Verb::Cancel, _)
                | Operation::Bulk(Verb::Cancel, _)
                | Operation::ForceCancel(_)
                | Operation::PurgeQueue(_)
                | Operation::RequeueAndCancel(_)
        );
        let mut may_have_expired = false;
        for task in before.iter().filter(|task| !self.listing.contains(task)) {
            let after = self.listing.iter().find(|after| after.id == task.id);
            may_have_expired |= after.is_none() && task.status.is_terminal() && task.status != Status::DeadLettered;
            let mut ledger = self.run.ledger();
            let restarts = matches!(operation, Operation::Restart(_) | Operation::Correct(_))
                || matches!(operation, Operation::RequeueSucceeded(_)) && task.status == Status::Succeeded;
            if restarts && after.is_some_and(|after| after.requeued_at != task.requeued_at) {
                promises::check_restart(&mut ledger, &task.id);
            }
            let entry = ledger.task(&task.id);
            entry.operations.push(now);
            entry.postponed_until = None;
            if matches!(operation, Operation::Bulk(Verb::Cancel, _) | Operation::PurgeQueue(_))
                && after.is_some_and(|after| after.cancel_requested && !task.cancel_requested)
            {
                entry.cancellations.push((now, Cancellation::Accepted));
            }
            entry.was_restarted |= restarts;
            entry.is_cancelled_on_purpose |=
                cancels && after.is_none_or(|after| after.cancel_requested || after.status == Status::Cancelled);
        }
        if let Operation::One(Verb::Amend(amendment), _) | Operation::Bulk(Verb::Amend(amendment), _) = operation {
            let is_changed = |task: &&TaskSummary| !before.contains(task) || answer.amended.as_ref() == Some(&task.id);
            self.listing
                .iter()
                .filter(is_changed)
                .for_each(|task| promises::check_change(self.run, *amendment, task, began));
        }
        if may_have_expired && self.platform.is_real_time() {
            return Ok(answer);
        }

        if answer.changed == Some(0) && !answer.has_discarded && has_changed {
            self.report(
                Promise::RefusedActionChangesNothing,
                format!("{operation:?} was refused, but tasks or schedules changed"),
            );
        }
        if answer.announced.is_some() && answer.announced != answer.changed {
            self.report(Promise::DryRunCountsWhatTheActionDoes, format!("{operation:?}: {answer:?}"));
        }
        Ok(answer)
    }

    async fn answer(&self, operation: &Operation) -> Checked<Answer> {
        let queue = |name: &Queue| self.client.queue(name.name());
        let schedules = self.client.schedules();
        match operation {
            Operation::One(verb, target) => return self.apply_to_one(*verb, *target).await,
            Operation::Bulk(verb, selection) => return self.apply_to_all(*verb, *selection).await,
            Operation::ForceCancel(target) => {
                let Some(id) = self.select_for(Verb::Cancel, *target) else { return Ok(Answer::default()) };
                if self.listing.iter().any(|task| task.id == id && Status::BACKLOG.contains(&task.status)) {
                    let now = self.run.ledger().note(String::new());
                    self.run.ledger().task(&id).forced = Some(now);
                }
                self.note_repeated_cancellations(|task| task.id == id);
                self.run.ledger().note_cancellation(&id, Cancellation::Forced);
                return Ok(Answer::of(is_applied(self.client.force_cancel(&id, REASON).await?)));
            }
            Operation::Restart(target) => {
                return self.requeue(self.select_for(Verb::Requeue, *target), &["--restart"]).await;
            }
            Operation::RequeueAndCancel(target) => {
                let id = self.select_for(Verb::Requeue, *target);
                let answer = self.requeue(id.clone(), &["--cancel"]).await?;
                // The listing would not show this for a discarded dead letter.
                if let Some(id) = id.filter(|_| answer.changed == Some(1)) {
                    self.run.ledger().task(&id).is_cancelled_on_purpose = true;
                    self.run.ledger().note_cancellation(&id, Cancellation::Accepted);
                }
                return Ok(answer);
            }
            Operation::SkipFailed(target) => {
                let id = self.select(*target, |task| task.policy.workflow && task.status == Status::DeadLettered);
                let now = self.run.ledger().note(String::new());
                let answer = self.requeue(id.clone(), &["--skip-failed"]).await?;
                if let Some(id) = id.filter(|_| answer.changed == Some(1)) {
                    self.run.ledger().task(&id).skips.push(now);
                }
                return Ok(answer);
            }
            Operation::RequeueSucceeded(target) => {
                let id = self.select(*target, |task| task.status == Status::Succeeded);
                return self.requeue(id, &["--include-succeeded"]).await;
            }
            Operation::Correct(target) => return self.correct(*target).await,

            Operation::PauseQueue(name) => drop(queue(name).pause(REASON).await?),
            Operation::ResumeQueue(name) => drop(queue(name).resume(REASON).await?),
            Operation::SetLimit(name, limit) => {
                match queue(name).set_limits(self.limit_changes(*limit), REASON).await {
                    Err(StoreError::ConflictingLimit(_)) if self.may_have_group_limits(*name) => {
                        return Ok(Answer { is_limit_refused: true, ..Answer::default() });
                    }
                    result => result?,
                }
            }
            Operation::PauseGroup(name, group) => drop(queue(name).group(group.to_string()).pause(REASON).await?),
            Operation::ResumeGroup(name, group) => drop(queue(name).group(group.to_string()).resume(REASON).await?),
            Operation::LimitGroup(name, group, concurrency, rate) => {
                let changes = LimitChanges::new().concurrency_as_declared().rate_as_declared();
                let changes = concurrency.iter().fold(changes, |changes, max| changes.concurrency(*max));
                let changes = rate.iter().fold(changes, |changes, starts| changes.rate(Rate::per_minute(*starts)));
                queue(name).group(group.to_string()).set_limits(changes, REASON).await?;
            }
            Operation::Prune(name) => drop(queue(name).prune(0, REASON).await?),
            Operation::PurgeQueue(name) => return self.purge_queue(name.name()).await,

            Operation::AddSchedule(call, schedule) => {
                if let Some(new) = self.new_schedule(call, *schedule).await? {
                    return schedule_answer(schedules.add(new).await);
                }
            }
            Operation::ChangeSchedule(call, schedule) => {
                if let Some(new) = self.new_schedule(call, *schedule).await? {
                    return schedule_answer(schedules.change(new).await);
                }
            }
            Operation::SetSchedule(call, schedule) => {
                if let Some(new) = self.new_schedule(call, *schedule).await? {
                    return match schedules.set(new).await {
                        Err(
                            error @ (ScheduleError::Exists(_) | ScheduleError::NotFound(_) | ScheduleError::Busy(_)),
                        ) => Err(Violation::new(Promise::CommandsWork, error)),
                        result => schedule_answer(result),
                    };
                }
            }
            Operation::PauseSchedule(number)
            | Operation::ResumeSchedule(number)
            | Operation::RunScheduleNow(number)
            | Operation::BackfillSchedule(number)
            | Operation::RemoveSchedule(number) => {
                let Some(id) = self.schedule(*number).await? else { return Ok(Answer::default()) };
                return match operation {
                    Operation::PauseSchedule(_) => schedule_answer(schedules.pause(&id).await),
                    Operation::ResumeSchedule(_) => schedule_answer(schedules.resume(&id).await),
                    Operation::RunScheduleNow(_) => schedule_answer(schedules.run_now(&id).await),
                    Operation::BackfillSchedule(_) => {
                        let interval = match schedules.get(&id).await?.map(|info| info.schedule.spec.timing) {
                            Some(Timing::Every(interval)) => interval,
                            _ => Duration::from_secs(3600),
                        };
                        schedule_answer(schedules.again(true).backfill(&id, interval * 2, Duration::ZERO).await)
                    }
                    _ => schedule_answer(schedules.remove(&id).await),
                };
            }
            Operation::Look(target) => {
                self.look(*target).await?;
                return Ok(Answer::of(false));
            }
        }
        Ok(Answer::default())
    }

    fn select_for(&self, verb: Verb, target: Target) -> Option<TaskId> {
        self.select(target, |task: &TaskSummary| verb.statuses().contains(&task.status))
    }

    async fn dry_run(&self, command: &str, selection: &str) -> Checked<Option<u64>> {
        let output = self
            .command(&format!("{command} {selection} {} --dry-run", self.force_option().unwrap_or_default()))
            .await?;
        Ok(output[0]["selected"].as_u64())
    }

    async fn apply_to_one(&self, verb: Verb, target: Target) -> Checked<Answer> {
        let Some(id) = self.select_for(verb, target) else { return Ok(Answer::default()) };
        let announced = self.dry_run(&verb.command(), &id.to_string()).await?;
        let answer = match verb {
            Verb::Cancel => {
                self.note_repeated_cancellations(|task| task.id == id);
                let outcome = self.client.cancel(&id, REASON).await?;
                match outcome {
                    ActionOutcome::Requested => self.run.ledger().note_cancellation(&id, Cancellation::Accepted),
                    ActionOutcome::TooLate => self.run.ledger().note_cancellation(&id, Cancellation::TooLate),
                    _ => {}
                }
                Answer::of(is_applied(outcome))
            }
            Verb::RunNow => Answer::of(self.client.run_now(&id, REASON).await?.is_applied()),
            Verb::Amend(amendment) => {
                let outcome = self.client.change(&id, amendment.changes(), REASON).await;
                let is_applied = outcome.map_err(|error| Violation::new(Promise::CommandsWork, error))?.is_applied();
                Answer { amended: is_applied.then_some(id), ..Answer::of(is_applied) }
            }
            Verb::Requeue => self.requeue(Some(id), &[]).await?,
            Verb::DropSignals => Answer::of(self.client.drop_unreadable_signals(&id, REASON).await?.is_applied()),
            Verb::Discard => Answer::of(self.client.discard(&id, REASON).await?.is_applied()),
            Verb::Purge => Answer::of(self.client.purge_dead_letter(&id, REASON).await?.is_applied()),
        };
        Ok(Answer { announced, ..answer })
    }

    async fn apply_to_all(&self, verb: Verb, selection: Selection) -> Checked<Answer> {
        // The command line needs the queues, and rejects those that were never used.
        let mut queues = self.client.queues().await?;
        let mut statuses = verb.statuses();
        let mut tasks = self.client.tasks().max_scan(2);
        let mut flags = String::new();
        match selection {
            Selection::Everything => {}
            Selection::OfQueue(queue) => queues.retain(|name| name.as_str() == queue.name()),
            Selection::OfFunction(id) => {
                tasks = tasks.task(self.name_of(id));
                flags += &format!(" --task {}", self.name_of(id));
            }
            Selection::OfGroup(group) => {
                tasks = tasks.group(group.to_string());
                flags += &format!(" --group {group}");
            }
            Selection::OfStatus(number) => statuses = &statuses[number % statuses.len()..][..1],
        }
        if queues.is_empty() {
            return Ok(Answer::default());
        }
        for queue in &queues {
            tasks = tasks.queue(queue);
            flags += &format!(" --queue {queue}");
        }
        for status in statuses {
            tasks = tasks.status(*status);
            flags += &format!(" --status {status}");
        }

        let announced = self.dry_run(&verb.command(), &flags).await?;
        let report = match verb {
            Verb::Cancel => {
                let selected = self.client.tasks_matching(tasks.filter().clone()).list(self.listing.len()).await?;
                self.note_repeated_cancellations(|task| selected.iter().any(|other| other.id == task.id));
                tasks.cancel(REASON).await
            }
            Verb::RunNow => tasks.run_now(REASON).await,
            Verb::Requeue | Verb::DropSignals => {
                let command = verb.command();
                let arguments: Vec<_> =
                    command.split_whitespace().chain(["--yes"]).chain(flags.split_whitespace()).collect();
                return Ok(Answer { announced, ..self.act(&arguments).await? });
            }
            Verb::Amend(amendment) => tasks.change(amendment.changes(), REASON).await,
            Verb::Discard => tasks.discard(REASON).await,
            Verb::Purge => tasks.purge(REASON).await,
        };
        bulk_answer(report, announced)
    }

    /// Notes that the operator cancels tasks whose cancellation was already requested. The listing does not show that.
    fn note_repeated_cancellations(&self, is_selected: impl Fn(&TaskSummary) -> bool) {
        for task in self.listing.iter().filter(|task| task.cancel_requested && !task.status.is_terminal()) {
            self.run.ledger().task(&task.id).is_cancelled_on_purpose |= is_selected(task);
        }
    }

    async fn purge_queue(&self, name: &str) -> Checked<Answer> {
        if self.client.queues().await?.iter().all(|queue| queue.as_str() != name) {
            return Ok(Answer::default());
        }
        let announced = self.dry_run("queue purge", name).await?;
        bulk_answer(self.client.queue(name).tasks().purge_backlog(REASON).await, announced)
    }

    fn force_option(&self) -> Option<&'static str> {
        self.forces.then_some("--force")
    }

    /// Requeues with the command line, which has the functions of the latest version.
    async fn requeue(&self, id: Option<TaskId>, options: &[&str]) -> Checked<Answer> {
        let Some(id) = id else { return Ok(Answer::default()) };
        let answer = self.act(&[&["requeue", &id.to_string()], options].concat()).await?;
        let has_succeeded = self.listing.iter().any(|task| task.id == id && task.status == Status::Succeeded);
        if answer.changed == Some(1) && (has_succeeded || options.contains(&"--restart")) {
            let mut ledger = self.run.ledger();
            let now = ledger.note(format!("{id} is restarted"));
            ledger.task(&id).restarts.push((now, self.forces));
        }
        Ok(answer)
    }

    /// Runs the command of an action on one task or on a selection.
    async fn act(&self, arguments: &[&str]) -> Checked<Answer> {
        let reply = self.command_with(&[arguments, self.force_option().as_slice()].concat()).await?.remove(0);
        self.run.ledger().note(reply.to_string());
        let mut tasks = reply["refused"].as_array().into_iter().flatten().chain([&reply]);
        Ok(Answer {
            changed: reply["done"].as_u64().or(Some((reply["outcome"] == "done").into())),
            has_discarded: reply["discarded"].as_u64() > Some(0)
                || reply["message"].as_str().is_some_and(|message| message.starts_with("discarded")),
            needs_force: tasks.any(|task| task["outcome"] == "needs_force"),
            ..Answer::default()
        })
    }

    async fn correct(&self, target: Target) -> Checked<Answer> {
        let Some(id) = self.select_for(Verb::Requeue, target) else { return Ok(Answer::default()) };
        let Some(record) = self.client.get(&id).await? else { return Ok(Answer::default()) };
        let mut arguments: serde_json::Value = serde_json::from_slice(&record.payload).unwrap_or_default();
        if let Some(behaviour) = arguments.pointer_mut("/input/behaviour") {
            behaviour.take();
        }
        // The record has only the stored form of a secret.
        if let Some(input) = arguments.get_mut("input").and_then(serde_json::Value::as_object_mut) {
            input.remove("token");
        }
        // Every payload has the argument that only some versions take, and the others would reject its name.
        if let Some(arguments) = arguments.as_object_mut() {
            arguments.retain(|_, value| !value.is_null());
        }
        match self.requeue(Some(id), &["--restart", "--arguments", &arguments.to_string()]).await {
            // The latest version has rejected the arguments, or lacks the function that could protect their secrets.
            Err(error)
                if error.detail.contains(&format!("task {:?}: ", record.task))
                    || error.detail.contains("`input` is a secret") =>
            {
                self.run.ledger().note(error.detail);
                Ok(Answer::of(false))
            }
            answer => answer,
        }
    }

    /// Returns the name of a function in the latest version that has it.
    fn name_of(&self, id: FunctionId) -> &'static str {
        let mut programs =
            [self.version, Version::V1, Version::V2].into_iter().map(|version| self.run.program(version));
        programs.find_map(|program| program.task(id)).map_or("unknown", |task| task.def.name)
    }

    fn may_have_group_limits(&self, queue: Queue) -> bool {
        [Version::V1, Version::V2].into_iter().any(|version| self.run.scenario.shared_limits(version, queue).is_some())
    }

    /// Tells the monitor which limits an operation has set.
    fn record_limits(&mut self, operation: &Operation) {
        match *operation {
            Operation::PauseGroup(queue, group) => drop(self.limits.paused_groups.insert((queue, group))),
            Operation::ResumeGroup(queue, group) => drop(self.limits.paused_groups.remove(&(queue, group))),
            Operation::LimitGroup(queue, group, concurrency, rate) => {
                let bounds = Bounds { concurrency, rate: rate.map(Rate::per_minute), depth: None };
                self.limits.overrides.insert(Scope { queue, function: None, group: Some(group) }, bounds);
            }
            Operation::SetLimit(queue, limit) => self.record_limit(queue, limit),
            _ => {}
        }
    }

    fn record_limit(&mut self, queue: Queue, limit: Limit) {
        let bounds = match limit {
            Limit::TaskConcurrency(id, _) | Limit::TaskRatePerMinute(id, _) => {
                let name = self.name_of(id);
                self.limits.named_overrides.entry((queue, name)).or_default()
            }
            _ => self.limits.overrides.entry(Scope { queue, function: None, group: None }).or_default(),
        };
        match limit {
            Limit::Depth(depth) => bounds.depth = Some(depth),
            Limit::QueueConcurrency(limit) | Limit::TaskConcurrency(_, limit) => bounds.concurrency = Some(limit),
            Limit::QueueRatePerMinute(starts) | Limit::TaskRatePerMinute(_, starts) => {
                bounds.rate = Some(Rate::per_minute(starts));
            }
            Limit::NoLimits => {
                *bounds = Default::default();
                self.limits.named_overrides.retain(|(other, _), _| *other != queue);
            }
        }
    }

    pub(super) fn limit_changes(&self, limit: Limit) -> LimitChanges {
        let changes = LimitChanges::new();
        match limit {
            Limit::Depth(depth) => changes.depth(depth),
            Limit::QueueConcurrency(limit) => changes.concurrency(limit),
            Limit::QueueRatePerMinute(starts) => changes.rate(Rate::per_minute(starts)),
            Limit::TaskConcurrency(id, limit) => changes.task_concurrency(self.name_of(id), limit),
            Limit::TaskRatePerMinute(id, starts) => changes.task_rate(self.name_of(id), Rate::per_minute(starts)),
            Limit::NoLimits => {
                let tasks = [Version::V1, Version::V2].into_iter().flat_map(|version| &self.run.program(version).tasks);
                tasks.fold(changes.depth_as_declared().concurrency_as_declared().no_rate(), |changes, task| {
                    changes.task_concurrency_as_declared(task.def.name).task_rate_as_declared(task.def.name)
                })
            }
        }
    }

    /// Returns `None` if the call cannot be scheduled, for example because it has a key.
    async fn new_schedule(&self, call: &Call, schedule: Schedule) -> Checked<Option<NewSchedule>> {
        // Each of the short periods of a long pause would get a task.
        if self.run.versions_of(call.0).any(crate::scenario::Function::takes_period) {
            return Ok(None);
        }
        let Some(call) = self.run.prepare(self.version, call, self.client.store().now().await?) else {
            return Ok(None);
        };
        let recurrence = match schedule.every {
            Some(seconds) => Recurrence::every(Duration::from_secs(seconds)),
            None => Recurrence::cron(HOURLY, "UTC"),
        };
        let (missed, overlap) = policies(schedule);
        let new = NewSchedule::new("added", recurrence.unwrap(), &call.call()).ok();
        Ok(new.map(|new| new.missed(missed).overlap(overlap)))
    }

    /// Returns the definition of each schedule, and whether it is paused.
    async fn schedule_states(&self) -> Checked<Vec<(ScheduleSpec, bool)>> {
        let all = self.client.schedules().list().await?;
        Ok(all.into_iter().map(|info| (info.schedule.spec, info.schedule.paused)).collect())
    }

    async fn schedule(&self, number: usize) -> Checked<Option<ScheduleId>> {
        let all = self.client.schedules().list().await?;
        Ok(all.get(number % all.len().max(1)).map(|info| info.schedule.spec.id.clone()))
    }

    async fn look(&self, target: Target) -> Checked {
        for line in ["status", "doctor", "workers", "queue list", "schedule list", "failures", "audit"] {
            self.command(line).await?;
        }
        for queue in self.client.queues().await? {
            self.command(&format!("queue limits {queue}")).await?;
        }
        self.check_deployment().await?;
        for task in self.listing.iter().filter(|task| !task.status.is_terminal() || !self.platform.is_real_time()) {
            self.command(&format!("get {}", task.id)).await?;
        }
        if let Some(id) = self.select(target, |_| true) {
            self.client.history(&id).await?;
            self.client.export_history(&id).await?;
            let key = self.client.get(&id).await?.and_then(|record| record.idempotency_key);
            self.client.queue(id.queue()).find_by_key(&key.unwrap_or_default()).await?;
            let _ = self.client.handle::<String>(id).result(Duration::ZERO).await;
        }
        Ok(())
    }
}

fn bulk_answer(report: Result<BulkReport, BulkError>, announced: Option<u64>) -> Checked<Answer> {
    match report {
        Ok(report) => Ok(Answer {
            changed: Some(report.done + report.requested),
            announced,
            has_discarded: report.discarded > 0,
            ..Answer::default()
        }),
        // The remedy is to wait, and the action is not applied to anything.
        Err(BulkError::Store(StoreError::ClockBehind(_))) => Ok(Answer::of(false)),
        Err(error) => Err(Violation::new(Promise::CommandsWork, error)),
    }
}

fn is_applied(outcome: ActionOutcome) -> bool {
    matches!(outcome, ActionOutcome::Done | ActionOutcome::Requested)
}

fn schedule_answer<T>(result: Result<T, ScheduleError>) -> Checked<Answer> {
    match result {
        Err(ScheduleError::Store(error)) => Err(error.into()),
        result => Ok(Answer::of(result.is_ok())),
    }
}
