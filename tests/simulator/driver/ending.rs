//! What happens after every script: the deployment is completed, the remaining work is finished with the help of `doctor`, and
//! all retentions pass.

use std::collections::BTreeSet;
use std::time::Duration;

use dtq::types::event::EventKind;
use dtq::types::{Status, TaskId, TaskSummary};
use tokio::time::Instant;

use super::Driver;
use crate::ledger::Tick;
use crate::promises::{Checked, Promise, Violation};
use crate::scenario::{Limit, Operation, Queue, Selection, Verb};

const SECOND: Duration = Duration::from_secs(1);

/// Longer than every delay, timer, retention and key in a scenario.
const LONG: Duration = Duration::from_secs(3 * 3600);

/// Longer than dead letters and the receipts of the outbox are kept.
const VERY_LONG: Duration = Duration::from_secs(91 * 24 * 3600);

/// The number of rounds without progress after which a running task is stuck. It takes 35 seconds at most, and so does its lease.
const MAX_IDLE_ROUNDS: u32 = 30;

/// What `tasks --check` saw before the last worker started.
struct Check {
    has_passed: bool,
    at: Tick,
    tasks: BTreeSet<TaskId>,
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

    async fn check_deployment(&self) -> Checked<Check> {
        let queues: String = self.client.queues().await?.iter().map(|queue| format!(" --queue {queue}")).collect();
        let found = self.command(&format!("tasks --check{queues}")).await?;
        let mut ledger = self.run.ledger();
        let at = ledger.note(format!("tasks --check: {found:?}"));
        Ok(Check { has_passed: found.is_empty(), at, tasks: ledger.tasks.keys().cloned().collect() })
    }

    /// Runs one worker until no task is left. Skips time and sends signals as needed, and follows `doctor` if that does not help.
    async fn finish_work(&mut self, check: &Check) -> Checked {
        let mut idle_rounds = 0;
        let mut patience = Patience::new(self, MAX_IDLE_ROUNDS);
        loop {
            let progress = (self.run.ledger().progress(), self.database.rows());
            self.pause_schedules().await?;
            self.run_worker(if idle_rounds == 0 { SECOND / 4 } else { 3 * SECOND }).await;
            self.inspect().await?;
            self.compare_with(check);

            let unfinished: Vec<_> = self.listing.iter().filter(|task| !task.status.is_terminal()).cloned().collect();
            if unfinished.is_empty() && self.database.rows() == self.rows_without_workflow() {
                return self.pause_schedules().await;
            }
            if progress != (self.run.ledger().progress(), self.database.rows()) {
                (idle_rounds, patience) = (0, Patience::new(self, MAX_IDLE_ROUNDS));
            } else {
                idle_rounds += 1;
            }
            if patience.is_over() {
                let tasks = unfinished.iter().map(|task| format!("{} ({}) is {}", task.id, task.task, task.status));
                let stuck: Vec<_> = tasks.chain(self.database.errors()).collect();
                return Err(Violation::new(Promise::DoctorNamesWhatIsStuck, stuck.join("; ")));
            }
            if unfinished.iter().all(|task| task.status != Status::Running) {
                self.send_awaited_signals(&unfinished).await?;
                if idle_rounds >= 2 && self.follow_doctor(&unfinished).await? {
                    continue;
                }
                self.platform.skip(LONG).await;
            }
        }
    }

    /// Lets time pass with one worker of the latest version, which is restarted if a task has crashed it.
    async fn run_worker(&mut self, time: Duration) {
        if self.fleet.is_empty() {
            self.fleet.start(0, self.version, &[]).await;
        }
        self.wait(time).await;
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
                self.send_signal(&task.id, signal, false).await?;
            }
        }
        Ok(())
    }

    /// Returns the number of signals in the outbox whose workflow no longer exists.
    fn rows_without_workflow(&self) -> i64 {
        self.database.errors().iter().filter(|error| error.contains("is unknown")).count().try_into().unwrap()
    }

    /// Reports the tasks that the worker cannot run, if `tasks --check` said that there would be none.
    fn compare_with(&self, check: &Check) {
        if !check.has_passed {
            return;
        }
        let program = self.run.program(self.version);
        let mut ledger = self.run.ledger();
        let unknown = self.listing.iter().filter(|task| !task.status.is_terminal() && !program.knows(&task.task));
        let unknown = unknown.map(|task| (task.id.clone(), format!("no worker knows {}", task.task)));
        let mismatches = ledger.mismatches.iter().filter(|mismatch| mismatch.at > check.at);
        let stuck: Vec<_> =
            unknown.chain(mismatches.map(|found| (found.task.clone(), found.message.clone()))).collect();
        for (id, reason) in stuck {
            let promise = if check.tasks.contains(&id) {
                Promise::CheckedDeploymentRuns
            } else {
                Promise::CheckCoversFutureTasks
            };
            ledger.report(promise, format!("{id}: {reason}"));
        }
    }

    /// Removes the first obstacle that `doctor` names. Returns false if it names none.
    async fn follow_doctor(&mut self, unfinished: &[TaskSummary]) -> Checked<bool> {
        for finding in self.command("doctor").await?.iter().filter(|finding| finding["level"] == "problem") {
            let message = finding["message"].as_str().unwrap_or_default();
            let remedy = finding["remedy"].as_str().unwrap_or_default();
            self.run.ledger().note(format!("doctor: {message} -> {remedy}"));
            let says = |words: &str| remedy.split([' ', '`']).collect::<Vec<_>>().join(" ").contains(words);
            let queue = Queue::ALL.into_iter().find(|queue| says(&format!(" {}", queue.name())));
            let named =
                self.listing.iter().find(|task| remedy.contains(&format!("{}`", task.id))).map(|task| task.id.clone());

            match (queue, named) {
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
                _ => {
                    // Nobody will deploy the missing function, so the operator gives up on its tasks.
                    let is_named =
                        |task: &&TaskSummary| message.contains(&format!("No worker can run the task {}.", task.task));
                    let Some(task) = unfinished.iter().find(is_named) else { continue };
                    self.mark(&task.id, true);
                    self.client.force_cancel(&task.id, remedy).await?;
                }
            }
            return Ok(true);
        }
        Ok(false)
    }

    /// Records that the operator is about to change a task.
    fn mark(&self, id: &TaskId, cancels: bool) {
        let mut ledger = self.run.ledger();
        let now = ledger.note(format!("the operator changes {id}"));
        ledger.task(id).operations.push(now);
        ledger.task(id).is_cancelled_on_purpose |= cancels;
    }

    async fn pass_retentions(&mut self) -> Checked {
        self.operate(&Operation::Bulk(Verb::Purge, Selection::Everything)).await?;
        // Discarded dead letters are not listed.
        let ledger = self.run.ledger();
        let dead_letters = ledger.tasks.iter().filter(|(_, task)| task.first(EventKind::DeadLettered).is_some());
        let dead_letters: Vec<_> = dead_letters.map(|(id, _)| id.clone()).collect();
        drop(ledger);
        for id in dead_letters {
            self.client.purge_dead_letter(&id, "the scenario has ended").await?;
        }

        self.run_worker(SECOND / 4).await;
        self.platform.skip(LONG).await;
        self.inspect().await?;
        if let Some(TaskSummary { id, task, status, .. }) = self.listing.first() {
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
        }
        if self.database.rows() > 0 {
            self.report(Promise::OutboxBecomesEmpty, format!("{:?}", self.database.errors()));
        }
        self.inspect().await.map(drop)
    }
}

/// Limits how often the driver waits for something. In real time it also waits for long enough that a busy machine does not matter.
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
