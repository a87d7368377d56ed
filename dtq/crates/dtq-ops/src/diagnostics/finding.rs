//! A problem that a check has found, and its remedy.

use dtq_core::types::{ErrorKind, QueueName, TaskId};
use dtq_runtime::registry::IF_RENAMED;

use super::failures::{CommonError, ErrorState, Selection};
use crate::text::phrases::list;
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
    /// Many tasks fail with the same error, and neither a version nor a group is to blame.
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
    /// An error has stopped, but its dead letters are left.
    Failed,
    UnknownTask,
    FailingForLong,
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
    pub(super) const fn concerns_outbox(self) -> bool {
        matches!(self, Self::OutboxUnusable | Self::OutboxFailing | Self::OutboxBehind | Self::OutboxSlow)
    }

    /// Returns true for problems whose remedy is to start or restart workers.
    pub(super) const fn blames_workers(self) -> bool {
        matches!(self, Self::NoWorker | Self::Stalled | Self::Expiring | Self::Behind | Self::LateSchedule)
    }
}

/// A problem that a check found.
#[derive(Debug, Clone)]
pub(crate) struct Finding {
    pub(crate) kind: Kind,
    pub(crate) queue: Option<QueueName>,
    /// The task name, if the problem concerns only one.
    pub(crate) task: Option<String>,
    /// The group, if the problem concerns only one.
    pub(crate) group: Option<String>,
    /// What is wrong, such as `emails has been paused since 01:12`.
    pub(crate) headline: String,
    /// The text that follows the headline.
    pub(crate) detail: String,
    /// The remedy, for the kinds where it depends on an error or on the store.
    pub(super) reported_remedy: Option<String>,
    /// The task that the commands of the remedy name.
    pub(crate) example: Option<TaskId>,
    /// The error to show, which may be only one of several.
    pub(crate) cause: Option<Cause>,
    /// Set if the problem is this error. The remedy and the buttons then act on its tasks.
    pub(crate) error: Option<CommonError>,
}

/// The error behind a problem.
#[derive(Debug, Clone)]
pub(crate) struct Cause {
    /// The message, or its pattern.
    pub(crate) error: String,
    /// Where the error occurs, to follow the word "in": `18 charge and refund tasks`.
    pub(crate) tasks: String,
    /// The latest of them.
    pub(crate) latest: TaskId,
}

impl Cause {
    /// Quotes what the messages of the tasks have in common.
    pub(super) fn pattern_of(error: &CommonError) -> Self {
        Self { error: error.describe_error(), tasks: error.describe_tasks(), latest: error.example.clone() }
    }

    /// Quotes the latest message in full, for errors whose numbers and later lines matter.
    pub(super) fn message_of(error: &CommonError) -> Self {
        Self { error: error.message.clone(), ..Self::pattern_of(error) }
    }
}

impl Finding {
    pub(super) fn new(kind: Kind, headline: impl Into<String>, detail: impl Into<String>) -> Self {
        Self {
            kind,
            queue: None,
            task: None,
            group: None,
            headline: headline.into(),
            detail: detail.into(),
            reported_remedy: None,
            example: None,
            cause: None,
            error: None,
        }
    }

    pub(super) fn in_queue(self, queue: &QueueName) -> Self {
        Self { queue: Some(queue.clone()), ..self }
    }

    /// Returns what to do. `program` is the name of the command.
    pub(crate) fn remedy(&self, program: &str) -> String {
        let queue = self.queue.as_ref().map_or("", QueueName::as_str);
        let group = self.group.as_ref().map(|group| format!(" {}", shell::flag("group", group))).unwrap_or_default();
        let id = self.example.as_ref().map(TaskId::to_string).unwrap_or_default();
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
                "list the rows with `SELECT * FROM dtq_outbox WHERE error IS NOT NULL`, then fix the cause, or correct \
                 or delete the rows; the relays keep retrying them"
                    .into()
            }
            Kind::OutboxBehind => {
                "if the relays report an error, fix its cause; otherwise end any transaction that has locked \
                 the rows, or wait for the relays to catch up"
                    .into()
            }
            Kind::OutboxSlow => {
                "give the relay its own small pool if it shares the application's; otherwise end any long-running \
                 transactions in the database, because they prevent it from cleaning up deleted rows; on Postgres, \
                 then run `VACUUM ANALYZE dtq_outbox`"
                    .into()
            }
            Kind::NoWorker => format!("start a worker with --queues {queue}"),
            Kind::Stalled => "check the logs of the idle workers for store errors, then restart them".into(),
            Kind::FailingVersion | Kind::FailingTask | Kind::FailingGroup | Kind::AwaitingRetry | Kind::Failed => {
                let without_records = || "find the error in the logs of the workers, and fix its cause".into();
                self.error.as_ref().map_or_else(without_records, |error| remedy_for_error(error, program))
            }
            Kind::FailingForLong => format!(
                "`{program} failures --queue {queue}` shows the errors; once the cause is fixed, the tasks continue by \
                 themselves; to skip the wait, run `{program} run-now --queue {queue} --status retrying`"
            ),
            Kind::BlockedWorkflow => format!(
                "deploy a version that passes `tasks --check`, then run `{program} run-now --queue {queue} \
                 --error-kind blocked`; to abandon a workflow, use a command such as `{program} cancel --force {id}`"
            ),
            Kind::UnreadableSignal => format!(
                "`{program} get {id}` shows the error; deploy a version that has the signal's type or encryption key, \
                 or run `{program} signal drop {id}` and send a correct one"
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
                "deploy a version that can decode them before they become dead letters, by default after 24 hours; \
                 list them with `{program} list --queue {queue} --status delayed --error-kind \
                 undecodable`; to abandon a task, run `{program} cancel ID`"
            ),
            Kind::Full => format!(
                "let the backlog drain, or raise the limit if the store has room: {program} queue limits {queue} \
                 --max-depth N"
            ),
            Kind::Expiring => "start more workers, or lift the pause or limit that holds the tasks back".into(),
            Kind::Behind => "start more workers, or raise the queue's limits".into(),
            Kind::Paused | Kind::PausedGroup => format!("{program} queue resume {queue}{group}"),
            Kind::Stopped | Kind::StoppedGroup => match &self.task {
                Some(task) => format!("{program} queue limits {queue}{group} --task-concurrency {task}=declared"),
                None => format!("{program} queue limits {queue}{group} --concurrency declared"),
            },
            Kind::UnknownTask => format!(
                "start a worker that has these task functions; {IF_RENAMED}; to abandon a task, run \
                 `{program} cancel --force ID` (for a workflow, cancel its steps first)"
            ),
            Kind::BlockedWorker => {
                "restart the worker, and add timeouts to the blocking calls in the task functions that its \
                 log names"
                    .into()
            }
            Kind::StalledWorker => "read its log: if its store calls fail, check its network and credentials; \
                                    otherwise restart it, and look for async task functions that block their thread"
                .into(),
            Kind::LongRunning => "cancel the tasks if they are stuck, and set a `timeout` on the task function".into(),
            Kind::LateSchedule => format!("start a worker with --queues {queue}: only workers run schedules"),
            Kind::Memory => {
                format!(
                    "run `{program} queue prune`, purge dead letters, shorten the `retention` of tasks, or raise \
                     maxmemory; `{program} queue purge QUEUE` deletes a backlog that you do not need"
                )
            }
            Kind::MixedVersions => "finish the deployment, or roll it back".into(),
        }
    }
}

fn remedy_for_error(error: &CommonError, program: &str) -> String {
    let command = |name, tasks: &Selection| {
        let excess = tasks.describe_excess().map(|excess| format!(" (which {excess})")).unwrap_or_default();
        format!("`{program} {}`{excess}", tasks.command(name))
    };
    let mut actions = Vec::new();
    if error.retries.count > 0 {
        actions.push(format!("retry the tasks with {}", command("run-now", &error.retries)));
    }
    if error.kind == ErrorKind::RateLimited {
        actions.push(format!("end the cooldowns with `{program} queue resume {}`", error.queue));
    }
    if error.can_requeue {
        actions.push(format!("requeue the dead letters with {}", command("requeue", &error.dead_letters)));
    }
    if let Some(saga) = &error.unfinished_saga {
        actions.push(format!(
            "requeue each saga once it is a dead letter (`{program} get {saga}` shows the steps that it still waits \
             for)"
        ));
    } else if error.failed_steps > 0 {
        actions.push(format!("see `{program} failures` for any workflows that have failed as a result"));
    }
    if error.state == ErrorState::Recovering {
        return list(&actions);
    }
    let then = if actions.is_empty() { String::new() } else { format!(", then {}", list(&actions)) };
    let pause = error
        .may_need_pause()
        .then(|| format!("; to pause them until then, run `{program} {}`", error.pause_command()));
    format!("{}{then}{}", error.repair(), pause.unwrap_or_default())
}
