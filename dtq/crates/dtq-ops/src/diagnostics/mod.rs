//! Finds the problems of a store, its queues and its workers. `doctor` and the dashboard show the same ones.
//! docs/operations/runbook.md has a section for each kind.

mod change;
pub(crate) mod doctor;
pub(crate) mod failures;
mod groups;
pub(crate) mod incident;
#[cfg(feature = "cli")]
pub(crate) mod incompatible_tasks;
mod outbox;
mod queues;
pub(crate) mod recovery;
pub(crate) mod store;
mod workers;
pub(crate) mod workflows;

use dtq_core::store::StoreError;
use dtq_core::types::{QueueName, TaskId};
use dtq_runtime::client::Client;
use failures::{Failures, OngoingError};
use incident::{Cause, Incident};
use workflows::FailedWorkflows;

use crate::common::overview::{Overview, read_each};
use crate::text::shell;

/// The kinds of problems, the most urgent first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Kind {
    /// The store rejects the writes of all its users, for example because its disk is full.
    RejectedWrites,
    /// The store's configuration keeps workers from starting.
    Unusable,
    /// This process cannot write, although workers with other credentials may be able to.
    DeniedWrites,
    /// One queue of a cluster has an outage.
    Unavailable,
    Unreadable,
    /// The statements of a relay fail.
    OutboxUnusable,
    NoWorker,
    /// A worker reports a stall in its heartbeat.
    StalledWorker,
    /// Tasks are ready, but idle workers do not start them.
    Stalled,
    /// An error occurs only on a new version.
    FailingVersion,
    /// A large share of the attempts in a queue fails.
    Failing,
    /// One task name fails in a queue that works otherwise.
    FailingTask,
    /// An error occurs almost only in one group.
    FailingGroup,
    /// Workflows cannot be replayed by the workers that run now.
    BlockedWorkflow,
    /// Workflows have signals that their workers could not decode or decrypt.
    UnreadableSignal,
    /// Dead letters have failed cleanups, or steps in doubt.
    UnfinishedSaga,
    /// Dead letters hold ordered groups.
    HeldGroup,
    /// Tasks wait for a worker that has the key of their secrets.
    MissingKey,
    /// Tasks wait for a worker that can decode them.
    Undecodable,
    /// Rows of an outbox cannot be applied.
    OutboxFailing,
    /// Rows of an outbox wait for their first delivery.
    OutboxBehind,
    /// A queue is at its depth limit.
    Full,
    Expiring,
    Behind,
    /// The cause of an error seems to be gone, but its tasks are still in their backoff.
    AwaitingRetry,
    Paused,
    /// The concurrency limit of a queue is zero.
    Stopped,
    /// A paused group has queued tasks.
    PausedGroup,
    /// The concurrency limit of a group with queued tasks is zero.
    StoppedGroup,
    /// A queue failed earlier, and dead letters are left.
    Failed,
    UnknownTask,
    FailingForLong,
    StuckWorkflow,
    BlockedWorker,
    LongRunning,
    LateSchedule,
    OutboxSlow,
    Memory,
    /// A warning from the store's own check.
    StoreWarning,
    MixedVersions,
}

impl Kind {
    const fn concerns_outbox(self) -> bool {
        matches!(self, Self::OutboxUnusable | Self::OutboxFailing | Self::OutboxBehind | Self::OutboxSlow)
    }

    /// Returns true for problems whose remedy is to start or restart workers.
    const fn blames_workers(self) -> bool {
        matches!(self, Self::NoWorker | Self::Stalled | Self::Expiring | Self::Behind | Self::LateSchedule)
    }
}

/// A problem that a check found.
#[derive(Debug, Clone)]
pub(crate) struct Finding {
    pub(crate) kind: Kind,
    pub(crate) queue: Option<QueueName>,
    /// The task name, if the problem concerns only one.
    #[cfg_attr(not(feature = "web"), allow(dead_code, reason = "it selects a link of the dashboard"))]
    pub(crate) task: Option<String>,
    /// The group, if the problem concerns only one.
    pub(crate) group: Option<String>,
    /// What is wrong, such as `emails has been paused since 01:12`.
    pub(crate) headline: String,
    /// The text that follows the headline.
    pub(crate) detail: String,
    /// The remedy, for the kinds where it depends on an error or on the store.
    reported_remedy: Option<String>,
    /// The task that the commands of the remedy name.
    pub(crate) example: Option<TaskId>,
    /// The start, for [`Kind::Failing`] and [`Kind::Failed`].
    pub(crate) incident: Option<Incident>,
    /// The most frequent error.
    pub(crate) cause: Option<Cause>,
    /// The tasks that are being retried, if the problem is one error.
    pub(crate) error: Option<OngoingError>,
    /// The workflows to requeue, if the failing tasks are steps.
    pub(crate) workflows: Option<FailedWorkflows>,
}

impl Finding {
    fn new(kind: Kind, headline: impl Into<String>, detail: impl Into<String>) -> Self {
        Self {
            kind,
            queue: None,
            task: None,
            group: None,
            headline: headline.into(),
            detail: detail.into(),
            reported_remedy: None,
            example: None,
            incident: None,
            cause: None,
            error: None,
            workflows: None,
        }
    }

    fn in_queue(self, queue: &QueueName) -> Self {
        Self { queue: Some(queue.clone()), ..self }
    }

    /// Returns what to do. `program` is the name of the command.
    pub(crate) fn remedy(&self, program: &str) -> String {
        let queue = self.queue.as_ref().map_or("", QueueName::as_str);
        let group = self.group.as_ref().map(|group| format!(" {}", shell::flag("group", group))).unwrap_or_default();
        let id = self.example.as_ref().map(TaskId::to_string).unwrap_or_default();
        let dead_letters = self.incident.as_ref().map_or(0, |incident| incident.dead_letters);
        let workflows = self.workflows.as_ref().map(|workflows| workflows.requeue_command(program));
        if let Some(error) = &self.error {
            return self.remedy_for_retries(error, program);
        }
        match self.kind {
            Kind::RejectedWrites
            | Kind::Unusable
            | Kind::DeniedWrites
            | Kind::Unavailable
            | Kind::Unreadable
            | Kind::StoreWarning => self.reported_remedy.clone().unwrap_or_default(),
            Kind::OutboxUnusable => {
                format!("{}; no committed row is lost", self.reported_remedy.as_deref().unwrap_or_default())
            }
            Kind::OutboxFailing => {
                "list the rows with `SELECT * FROM dtq_outbox WHERE error IS NOT NULL`, then fix the cause, or correct or delete the \
                 rows; the relays keep retrying those that have not expired"
                    .into()
            }
            Kind::OutboxBehind => {
                "if the relays report an error, fix its cause; otherwise wait for them to catch up".into()
            }
            Kind::OutboxSlow => {
                "give the relay its own small pool if it shares the application's; otherwise end any long-running transactions in \
                 the database, because they prevent it from cleaning up deleted rows; on Postgres, then run \
                 `VACUUM ANALYZE dtq_outbox`"
                    .into()
            }
            Kind::NoWorker => format!("start a worker with --queues {queue}"),
            Kind::Stalled => "check the logs of the idle workers for store errors, then restart them".into(),
            Kind::Failing | Kind::FailingVersion | Kind::FailingGroup => {
                let scope = if self.group.is_some() { "group" } else { "queue" };
                let change = self.incident.as_ref().and_then(|incident| incident.change.as_ref());
                let suspect = change.filter(|change| change.is_version);
                let roll_back = suspect.map(|version| format!("roll back {} or ", version.subject)).unwrap_or_default();
                let requeue = match workflows {
                    Some(command) => format!(" and requeue the workflows: {command}"),
                    None if dead_letters > 0 => " and requeue its dead letters".into(),
                    None => return format!("{roll_back}fix the cause; pause the {scope} only if that takes longer than the retries last"),
                };
                format!("pause the {scope}, {roll_back}fix the cause, then resume the {scope}{requeue}")
            }
            Kind::FailingTask => match workflows {
                Some(command) => format!("fix the task, then requeue the workflows: {command}"),
                None => "fix the task, then requeue its dead letters if it has any".into(),
            },
            Kind::FailingForLong | Kind::AwaitingRetry => format!(
                "`{program} failures --queue {queue}` shows the errors; once the cause is fixed, the tasks continue by themselves; to \
                 skip the wait, run `{program} run-now --queue {queue} --status retrying`, or `{program} queue resume {queue}` \
                 for rate-limited tasks"
            ),
            Kind::BlockedWorkflow => format!(
                "deploy a version that passes `tasks --check`, then run `{program} run-now --queue {queue} --error-kind blocked`; \
                 to abandon a workflow, use a command such as `{program} cancel --force {id}`"
            ),
            Kind::UnreadableSignal => format!(
                "`{program} get {id}` shows the error; deploy a version that has the signal's type or encryption key, or run \
                 `{program} signal drop {id}` and send a correct one"
            ),
            Kind::UnfinishedSaga => format!(
                "list them with `{program} dlq list --queue {queue} --error-kind cleanup`; \
                 `{program} get {id}` says what is left to do"
            ),
            Kind::HeldGroup => format!(
                "fix the cause, then run `{program} requeue {id}`; to skip the task, run `{program} dlq discard {id}`; \
                 `{program} queue limits {queue}` lists the groups"
            ),
            Kind::MissingKey => {
                "add the key to DTQ_ENCRYPTION_KEYS on every worker of the queue; the tasks resume within ten \
                 seconds"
                    .into()
            }
            Kind::Undecodable => format!(
                "deploy a version that can decode them before they become dead letters, by default after 24 hours; list them with \
                 `{program} list --queue {queue} --status delayed --error-kind undecodable`; to abandon a task, run \
                 `{program} cancel ID`"
            ),
            Kind::Full => format!(
                "let the backlog drain, or raise the limit if the store has room: {program} queue limits {queue} --max-depth N"
            ),
            Kind::Expiring | Kind::Behind => {
                self.reported_remedy.as_deref().unwrap_or("start more workers, or raise the queue's limits").into()
            }
            Kind::Paused | Kind::PausedGroup => format!("{program} queue resume {queue}{group}"),
            Kind::Stopped | Kind::StoppedGroup => match &self.task {
                Some(task) => format!("{program} queue limits {queue}{group} --task-concurrency {task}=declared"),
                None => format!("{program} queue limits {queue}{group} --concurrency declared"),
            },
            Kind::Failed => {
                let since = self.incident.as_ref().map(Incident::dead_letters_since).unwrap_or_default();
                let own = format!("{program} dlq requeue --queue {queue} --finished-since {since}");
                let elsewhere = self.workflows.as_ref().is_some_and(|workflows| workflows.queue.as_str() != queue);
                let mut commands = Vec::new();
                if dead_letters > 0 {
                    commands.push(own);
                }
                // The first command already covers the workflows in this queue.
                if elsewhere {
                    commands.extend(workflows);
                }
                commands.join("; ")
            }
            Kind::UnknownTask => format!(
                "start a worker that has these task functions; if a task was renamed, add the old name to its \
                 `aliases`; to abandon a task, run `{program} cancel --force ID` (for a workflow, cancel its steps first)"
            ),
            Kind::StuckWorkflow => {
                "fix the workflow's code, then requeue any workflow that has become a dead letter".into()
            }
            Kind::BlockedWorker => {
                "restart the worker, and add timeouts to the blocking calls in the task functions that its \
                 log names"
                    .into()
            }
            Kind::StalledWorker => "restart the worker, and check whether async task functions block their \
                                    thread"
                .into(),
            Kind::LongRunning => "cancel the tasks if they are stuck, and set a `timeout` on the task function".into(),
            Kind::LateSchedule => format!("start a worker with --queues {queue}: only workers run schedules"),
            Kind::Memory => {
                format!(
                    "run `{program} queue prune`, purge dead letters, shorten the `retention` of tasks, or raise maxmemory; \
                     `{program} queue purge` deletes a backlog that you do not need"
                )
            }
            Kind::MixedVersions => "finish the deployment, or roll it back".into(),
        }
    }

    fn remedy_for_retries(&self, error: &OngoingError, program: &str) -> String {
        let mut retry = format!("`{program} {}`", error.retry_command());
        if let Some(excess) = error.describe_excess() {
            retry += &format!(" (which {excess})");
        }
        if self.kind == Kind::AwaitingRetry {
            return format!("retry them now with {retry}");
        }
        let repair = error.repair();
        let pause = error.pause_command();
        format!("{repair}, then retry the tasks with {retry}; to pause them until then, run `{program} {pause}`")
    }
}

/// Returns all problems, the most urgent first. Returns an error if the store does not reply.
pub(crate) async fn find(
    client: &Client,
    overview: &Overview,
    failures: &Failures,
) -> Result<Vec<Finding>, StoreError> {
    let mut found = store::find(client, overview).await?;
    for (queue, error) in overview.unreadable.iter().chain(&failures.unreadable) {
        found.push(store::unreadable_queue(client, queue, error));
    }
    let failed_workflows = workflows::failed(client, overview).await?;
    let by_queue =
        read_each(&overview.queues, |queue| queues::find(client, overview, queue, failures, &failed_workflows)).await;
    for (queue, findings) in overview.queues.iter().zip(by_queue) {
        match findings {
            Ok(findings) => found.extend(findings),
            Err(error) if error.is_transient() => return Err(error),
            Err(error) => found.push(store::unreadable_queue(client, &queue.name, &error)),
        }
    }
    found.extend(workers::find(overview));
    found.extend(outbox::find(overview));
    if rejects_all_writes(&found) {
        found.retain(|finding| !finding.kind.blames_workers());
    }
    // Of several failing queues, the one that failed first is the likely cause.
    found.sort_by_key(|finding| (finding.kind, finding.incident.as_ref().map(|incident| incident.start)));
    Ok(found)
}

/// Returns true if the store rejects the writes of all its users. Workers can then neither send heartbeats nor claim tasks,
/// although they may be running.
fn rejects_all_writes(findings: &[Finding]) -> bool {
    findings.iter().any(|finding| finding.kind == Kind::RejectedWrites)
}
