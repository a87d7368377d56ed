//! What happens after every script: the deployment is completed, the remaining work is finished with the help of
//! `doctor`, and all retentions pass.

use std::collections::BTreeSet;
use std::time::Duration;

use dtq::store::KeptStep;
use dtq::types::{ErrorKind, Status, TaskId, TaskSummary};
use dtq_core::store::RELEASED_RECEIPT_RETENTION;
use tokio::time::Instant;

use super::Driver;
use crate::ledger::{Cancellation, Tick};
use crate::platform::LONG_WAIT;
use crate::program::ON_PURPOSE;
use crate::promises::{self, Checked, Promise, Violation};
use crate::scenario::{Limit, Operation, Queue, Selection, Verb};

const SECOND: Duration = Duration::from_secs(1);

/// Longer than every delay, timer, retention and key in a scenario.
const LONG: Duration = Duration::from_secs(3 * 3600);

/// Longer than tasks are kept, apart from dead letters. The task of a paused schedule is kept for a week.
const RETENTION: Duration = Duration::from_secs(8 * 24 * 3600);

/// Longer than dead letters and the receipts of the outbox are kept.
const VERY_LONG: Duration = Duration::from_secs(91 * 24 * 3600);

/// The number of rounds without progress after which a task is stuck.
const MAX_IDLE_ROUNDS: u32 = 30;

/// The number of rounds in which a running task ends or is reclaimed, unless its queue is paused.
const RUNNING_ROUNDS: u32 = 6;

/// What `tasks --check` saw before the last worker started.
pub(super) struct Check {
    has_passed: bool,
    at: Tick,
    finished: BTreeSet<TaskId>,
}

impl Driver<'_> {
    pub(super) async fn end(&mut self) -> Checked {
        self.run.ledger().note("> the end".to_owned());
        self.stop_workers().await?;
        let check = self.check_deployment().await?;
        self.finish_work(&check).await?;
        self.pass_retentions().await
    }

    async fn stop_workers(&mut self) -> Checked {
        self.fleet.heal();
        self.fleet.stop_all();
        let mut patience = Patience::new(self, 2 * MAX_IDLE_ROUNDS);
        self.wait(SECOND / 50).await;
        while !self.fleet.is_empty() {
            if patience.is_over() {
                return Err(Violation::new(Promise::WorkersStop, "a worker is still running"));
            }
            self.wait(SECOND).await;
        }
        self.inspect().await.map(drop)
    }

    /// Runs `tasks --check`, which also replays what cached executions have recorded.
    pub(super) async fn check_deployment(&self) -> Checked<Check> {
        let queues: String = self.client.queues().await?.iter().map(|queue| format!(" --queue {queue}")).collect();
        let found = self.command(&format!("tasks --check{queues}")).await?;
        let mut ledger = self.run.ledger();
        let at = ledger.note(format!("tasks --check: {found:?}"));
        for tasks in &found {
            let reason = tasks["reason"].as_str().unwrap_or_default();
            let workflows: Vec<TaskId> = serde_json::from_value(tasks["workflows"].clone()).unwrap_or_default();
            let is_deterministic = workflows.iter().any(|id| !ledger.in_unbiased_race.contains(id));
            let is_blocked = reason.contains("would be blocked") && !reason.contains(ON_PURPOSE);
            if is_blocked && is_deterministic && promises::can_replay_all(self.run, &ledger, self.version) {
                ledger.report(Promise::SafeCodeIsNeverBlocked, format!("tasks --check: {reason}"));
            }
        }
        let finished = self.listing.iter().filter(|task| task.status.is_terminal()).map(|task| task.id.clone());
        // The command reads only the store.
        let has_passed = found.is_empty() && self.database.rows() == 0;
        Ok(Check { has_passed, at, finished: finished.collect() })
    }

    /// Runs one worker until no task is left. Skips time and sends signals as needed, and follows `doctor` if that does
    /// not help.
    async fn finish_work(&mut self, check: &Check) -> Checked {
        let mut idle_rounds = 0;
        let mut patience = Patience::new(self, MAX_IDLE_ROUNDS);
        loop {
            let progress = (self.run.ledger().progress(), self.database.rows(), self.attempts_left());
            self.pause_schedules().await?;
            let time = match idle_rounds {
                0 => SECOND / 4,
                3.. if self.has_running_tasks() => LONG_WAIT,
                _ => 3 * SECOND,
            };
            self.run_worker(time).await;
            self.inspect().await?;
            self.compare_with(check);

            let unfinished: Vec<_> = self.listing.iter().filter(|task| !task.status.is_terminal()).cloned().collect();
            if unfinished.is_empty() && self.database.rows() == 0 && self.has_declared_schedules().await? {
                return self.pause_schedules().await;
            }
            if progress != (self.run.ledger().progress(), self.database.rows(), self.attempts_left()) {
                (idle_rounds, patience) = (0, Patience::new(self, MAX_IDLE_ROUNDS));
            } else {
                idle_rounds += 1;
            }
            if patience.is_over() {
                let tasks = unfinished.iter().map(|task| format!("{} ({}) is {}", task.id, task.task, task.status));
                let stuck: Vec<_> = tasks.chain(self.database.errors()).collect();
                return Err(Violation::new(Promise::DoctorNamesWhatIsStuck, stuck.join("; ")));
            }
            if self.has_running_tasks() {
                if idle_rounds > RUNNING_ROUNDS {
                    self.follow_doctor(&unfinished, check).await?;
                }
                continue;
            }
            self.send_awaited_signals(&unfinished).await?;
            if idle_rounds < 2 || !self.follow_doctor(&unfinished, check).await? {
                self.platform.skip(LONG).await;
            }
        }
    }

    /// Returns how many retries the unfinished tasks have left. Under a rate limit, many can pass before the first task
    /// ends.
    fn attempts_left(&self) -> u32 {
        let unfinished = self.listing.iter().filter(|task| !task.status.is_terminal());
        unfinished.filter_map(|task| Some(task.policy.max_attempts?.saturating_sub(task.attempt))).sum()
    }

    fn has_running_tasks(&self) -> bool {
        self.listing.iter().any(|task| task.status == Status::Running)
    }

    /// Lets time pass with one worker of the latest version, which is restarted if a task has crashed it.
    async fn run_worker(&mut self, time: Duration) {
        if self.fleet.is_empty() {
            self.fleet.start(0, self.version, &[]).await;
        }
        self.wait(time).await;
    }

    /// Returns true if the store has the schedules of the latest version, so that they can be paused.
    async fn has_declared_schedules(&self) -> Checked<bool> {
        let stored: Vec<_> =
            self.client.schedules().list().await?.into_iter().map(|info| info.schedule.spec.id).collect();
        let mut scheduled =
            self.run.program(self.version).tasks.iter().filter(|task| task.function.schedule().is_some());
        Ok(scheduled
            .all(|task| stored.iter().any(|id| id.name() == task.def.name && id.queue().as_str() == task.def.queue)))
    }

    async fn pause_schedules(&self) -> Checked {
        let schedules = self.client.schedules();
        for info in schedules.list().await?.iter().filter(|info| !info.schedule.paused) {
            schedules
                .pause(&info.schedule.spec.id)
                .await
                .map_err(|error| Violation::new(Promise::CommandsWork, error))?;
        }
        Ok(())
    }

    async fn send_awaited_signals(&self, unfinished: &[TaskSummary]) -> Checked {
        for task in unfinished {
            let is_awaited =
                |signal: &u8| task.waits_for.as_ref().is_some_and(|text| text.contains(&format!("s{signal}")));
            for signal in (0..2).filter(is_awaited) {
                self.send_signal(&task.id, signal).await?;
            }
        }
        Ok(())
    }

    /// Reports the tasks that the worker cannot run, if `tasks --check` said that there would be none.
    fn compare_with(&self, check: &Check) {
        if !check.has_passed {
            return;
        }
        let is_unknown = |task: &&TaskSummary| {
            if !task.status.is_terminal() {
                return !self.run.program(self.version).knows(&task.task);
            }
            let has_failed_since = task.status == Status::DeadLettered && !check.finished.contains(&task.id);
            has_failed_since && task.last_failure.as_ref().is_some_and(|failure| failure.kind == ErrorKind::UnknownTask)
        };
        let mut ledger = self.run.ledger();
        let unknown = self.listing.iter().filter(is_unknown);
        let unknown = unknown.map(|task| (task.id.clone(), format!("no worker knows {}", task.task)));
        let mismatches = ledger.mismatches.iter().filter(|mismatch| mismatch.at > check.at);
        let stuck: Vec<_> =
            unknown.chain(mismatches.map(|found| (found.task.clone(), found.message.clone()))).collect();
        for (id, reason) in stuck {
            ledger.report(Promise::CheckedDeploymentRuns, format!("{id}: {reason}"));
        }
    }

    /// Removes the obstacles that `doctor` names. Returns false if it names none.
    async fn follow_doctor(&mut self, unfinished: &[TaskSummary], check: &Check) -> Checked<bool> {
        let mut has_followed = false;
        for finding in self.command("doctor").await?.iter().filter(|finding| finding["remedy"].is_string()) {
            let message = format!("{} {}", finding["message"].as_str().unwrap_or_default(), finding["facts"]);
            let remedy = finding["remedy"].as_str().unwrap_or_default();
            let says = |words: &str| remedy.split([' ', '`']).collect::<Vec<_>>().join(" ").contains(words);
            let queue = Queue::ALL.into_iter().find(|queue| says(&format!(" {}", queue.name())));
            let named =
                self.listing.iter().find(|task| remedy.contains(&format!("{}`", task.id))).map(|task| task.id.clone());

            match (queue, named) {
                // A depth limit does not keep accepted tasks from finishing.
                _ if says("--max-depth") => continue,
                // The operator cannot fix the cause of a failure, and lets the tasks use up their attempts.
                _ if says("to pause them until then") || says("to save their attempts") => continue,
                (Some(queue), _) if says("queue resume") && says("--group") => {
                    let group = u8::from(says("--group 1"));
                    self.operate(&Operation::ResumeGroup(queue, group)).await?;
                }
                (Some(queue), _) if says("queue resume") => self.operate(&Operation::ResumeQueue(queue)).await?,
                (_, Some(id)) if says("dlq discard") => {
                    self.mark(&id, false);
                    self.client.discard(&id, remedy).await?;
                }
                (_, Some(id)) if says("cancel --force") => {
                    self.mark(&id, true);
                    self.client.force_cancel(&id, remedy).await?;
                }
                (Some(queue), _) if says("queue limits") => {
                    self.operate(&Operation::SetLimit(queue, Limit::NoLimits)).await?;
                }
                // Nobody will deploy the missing functions, so the operator gives up on their tasks.
                _ if says("to abandon a task") => {
                    let is_named =
                        |task: &&TaskSummary| message.split([' ', '.', ',', '"']).any(|word| word == task.task);
                    for task in unfinished.iter().filter(is_named) {
                        if check.has_passed && !self.run.program(self.version).knows(&task.task) {
                            self.report(Promise::CheckedDeploymentRuns, format!("{}: {message}", task.id));
                        }
                        self.mark(&task.id, true);
                        self.client.force_cancel(&task.id, remedy).await?;
                    }
                }
                _ => continue,
            }
            self.run.ledger().note(format!("followed doctor: {message} -> {remedy}"));
            has_followed = true;
        }
        Ok(has_followed)
    }

    /// Records that the operator is about to change a task. Any cancellation is forced.
    fn mark(&self, id: &TaskId, cancels: bool) {
        let mut ledger = self.run.ledger();
        let now = ledger.note(format!("the operator changes {id}"));
        ledger.task(id).operations.push(now);
        ledger.task(id).is_cancelled_on_purpose |= cancels;
        if cancels {
            ledger.note_cancellation(id, Cancellation::Forced);
        }
    }

    /// Returns a listed task, unless all are steps whose workflow still exists. A discarded dead letter is not listed,
    /// but it can be requeued.
    async fn first_unneeded(&self) -> Checked<Option<&TaskSummary>> {
        for task in &self.listing {
            match self.client.get(&task.id).await?.and_then(|record| record.parent) {
                Some(workflow) if self.client.get(&workflow).await?.is_some() => {}
                _ => return Ok(Some(task)),
            }
        }
        Ok(None)
    }

    async fn pass_retentions(&mut self) -> Checked {
        self.platform.skip(RETENTION).await;
        self.inspect().await?;
        self.operate(&Operation::Bulk(Verb::Purge, Selection::Everything)).await?;
        // A worker deletes the kept steps of a workflow once that is gone, which takes a round for each level of
        // nesting.
        let mut patience = Patience::new(self, 5);
        while self.first_unneeded().await?.is_some() && !patience.is_over() {
            self.fleet.kill(0);
            self.run_worker(if patience.rounds > 0 { SECOND / 4 } else { LONG_WAIT }).await;
            self.platform.skip(KeptStep::MAX_PAUSE).await;
            self.inspect().await?;
        }
        if let Some(TaskSummary { id, task, status, .. }) = self.first_unneeded().await? {
            self.report(
                Promise::RetentionsEnd,
                format!("{id} ({task}, {status}) is kept for longer than its retention"),
            );
        }

        self.platform.skip(VERY_LONG).await;
        let mut patience = Patience::new(self, 5);
        loop {
            self.run_worker(SECOND).await;
            let left = self.platform.task_data().await?;
            if left.is_empty() {
                break;
            } else if patience.is_over() {
                return Err(Violation::new(Promise::StoreBecomesEmpty, format!("{left:?}")));
            }
            // In real time, a relay's release of its receipts can arrive after the skip, and their retention starts
            // only then.
            if self.platform.is_real_time() && left.iter().all(|name| name.contains(":released:") || name == "receipts")
            {
                self.platform.skip(RELEASED_RECEIPT_RETENTION).await;
            }
        }
        if self.database.rows() > 0 {
            self.report(Promise::OutboxBecomesEmpty, format!("{:?}", self.database.errors()));
        }
        self.inspect().await.map(drop)
    }
}

/// Limits how often the driver waits for something. In real time it also waits for long enough that a busy machine does
/// not matter.
struct Patience {
    rounds: u32,
    until: Instant,
}

impl Patience {
    fn new(driver: &Driver<'_>, rounds: u32) -> Self {
        let time = if driver.platform.is_real_time() { dtq_tests::TIMEOUT } else { Duration::ZERO };
        Self { rounds, until: Instant::now() + time }
    }

    fn is_over(&mut self) -> bool {
        self.rounds = self.rounds.saturating_sub(1);
        self.rounds == 0 && Instant::now() >= self.until
    }
}
