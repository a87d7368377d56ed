//! What a check has found, how urgent that is, and its remedy.

use dtq_core::types::{ErrorKind, QueueName, TaskId};
use dtq_runtime::registry::IF_RENAMED;

use super::failures::{CommonError, ErrorState, Selection};
use crate::text::phrases::list;
use crate::text::shell;

/// How urgent something is. Only a `problem` is red, makes `doctor` fail, and fires an alert.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, serde::Serialize)]
#[cfg_attr(feature = "web", derive(utoipa::ToSchema))]
#[serde(rename_all = "lowercase")]
pub(crate) enum Level {
    /// A person must act.
    Problem,
    /// Something is unusual, but it is intended, ends by itself, or can wait.
    Warning,
    /// Something happens that a healthy service can expect.
    Note,
    /// All is well.
    Ok,
}

/// The kinds of findings, the most harmful first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Kind {
    // The store does not work.
    /// The store rejects the writes of all its users, for example because its disk is full.
    RejectedWrites,
    /// The store's configuration keeps workers from starting.
    Unusable,
    /// This process cannot write, although workers with other credentials may be able to.
    DeniedWrites,
    /// Data is damaged, or a node of a cluster is down.
    Unreadable,

    // Work is stalled or owed.
    /// The store's own check has found something that stalls work, such as a lock.
    StoreStalled,
    /// The statements of a relay fail.
    OutboxUnusable,
    NoWorker,
    /// A worker reports a stall in its heartbeat.
    StalledWorker,
    /// Hanging functions use all slots of a worker.
    BlockedWorker,
    /// Tasks are ready, but idle workers do not start them.
    Stalled,
    /// A compensation or a final step has failed, or the effect of a step is in doubt.
    UnfinishedSaga,
    /// Workflows cannot be replayed by the workers that run now.
    BlockedWorkflow,
    /// Workflows have signals that their workers could not decode or decrypt.
    UnreadableSignal,
    /// Dead letters hold ordered groups.
    HeldGroup,
    /// Tasks wait for a worker that has the key of their secrets.
    MissingKey,
    /// Tasks wait for a worker that can decode them.
    Undecodable,
    UnknownTask,
    /// Rows of an outbox cannot be applied.
    OutboxFailing,
    /// Rows of an outbox wait for their first delivery.
    OutboxBehind,
    LateSchedule,

    // Work fails, or is slow.
    /// A version fails more than the older ones.
    FailingVersion,
    /// Tasks fail with the same error, and neither a version nor a few groups are to blame.
    FailingTask,
    /// A queue is at its depth limit.
    Full,
    Expiring,
    Behind,
    Memory,
    /// An error has stopped, but its dead letters are left.
    DeadLetters,

    // Warnings.
    /// The cause of an error seems to be gone, but its tasks are still in their backoff.
    AwaitingRetry,
    Paused,
    /// The concurrency limit of a queue or a task is zero.
    Stopped,
    LongRunning,
    OutboxSlow,
    /// A warning from the store's own check.
    StoreWarning,
    MixedVersions,

    // Notes.
    /// A few groups fail while the others succeed.
    FailingGroups,
    /// A paused group has queued tasks.
    PausedGroup,
    /// The concurrency limit of a group with queued tasks is zero.
    StoppedGroup,
    /// Workflows have handled the errors of their steps, or were undone.
    Handled,
}

impl Kind {
    /// Returns its name in `doctor`, in the metrics and beside a queue.
    pub(crate) const fn label(self) -> &'static str {
        match self {
            Self::RejectedWrites | Self::DeniedWrites => "writes",
            Self::Unusable | Self::Unreadable | Self::StoreStalled | Self::StoreWarning => "store",
            Self::OutboxUnusable | Self::OutboxFailing | Self::OutboxBehind | Self::OutboxSlow => "outbox",
            Self::NoWorker => "no worker",
            Self::StalledWorker | Self::BlockedWorker | Self::Stalled => "stalled",
            Self::UnfinishedSaga => "cleanup owed",
            Self::BlockedWorkflow | Self::UnreadableSignal => "blocked",
            Self::HeldGroup => "held groups",
            Self::MissingKey => "missing key",
            Self::Undecodable => "undecodable",
            Self::UnknownTask => "unknown task",
            Self::LateSchedule => "late",
            Self::FailingVersion => "bad version",
            Self::FailingTask => "failing",
            Self::Full => "full",
            Self::Expiring => "expiring",
            Self::Behind => "behind",
            Self::Memory => "memory",
            Self::DeadLetters => "dead letters",
            Self::AwaitingRetry => "recovering",
            Self::Paused | Self::Stopped => "paused",
            Self::LongRunning => "slow tasks",
            Self::MixedVersions => "versions",
            Self::FailingGroups | Self::PausedGroup | Self::StoppedGroup => "groups",
            Self::Handled => "handled",
        }
    }

    fn level(self) -> Level {
        if self < Self::AwaitingRetry {
            Level::Problem
        } else if self < Self::FailingGroups {
            Level::Warning
        } else {
            Level::Note
        }
    }

    pub(super) const fn concerns_outbox(self) -> bool {
        matches!(self, Self::OutboxUnusable | Self::OutboxFailing | Self::OutboxBehind | Self::OutboxSlow)
    }

    /// Returns true for problems whose remedy is to start or restart workers.
    pub(super) const fn blames_workers(self) -> bool {
        matches!(self, Self::NoWorker | Self::Stalled | Self::Expiring | Self::Behind | Self::LateSchedule)
    }
}

/// A label and its value, such as `Queued` and `1,204`.
pub(crate) type Fact = (&'static str, String);

/// What a check has found.
#[derive(Debug, Clone)]
pub(crate) struct Finding {
    pub(crate) kind: Kind,
    pub(crate) level: Level,
    pub(crate) queue: Option<QueueName>,
    /// The task name, if it concerns only one.
    pub(crate) task: Option<String>,
    /// The groups that its remedy acts on.
    pub(crate) groups: Vec<String>,
    /// One short sentence, such as `emails is paused.`
    pub(crate) headline: String,
    /// The message of the error behind it, which may be only one of several.
    pub(crate) cause: Option<String>,
    pub(crate) facts: Vec<Fact>,
    /// The remedy, for the kinds where it depends on the store. For a pause, what must be done before it ends.
    pub(crate) reported_remedy: Option<String>,
    /// The task that has the error, and that the commands of the remedy name.
    pub(crate) example: Option<TaskId>,
    /// Set if it is about this error alone. The remedy and the buttons then act on its tasks.
    pub(crate) error: Option<CommonError>,
}

impl Finding {
    pub(super) fn new(kind: Kind, headline: impl Into<String>) -> Self {
        Self {
            kind,
            level: kind.level(),
            queue: None,
            task: None,
            groups: Vec::new(),
            headline: headline.into(),
            cause: None,
            facts: Vec::new(),
            reported_remedy: None,
            example: None,
            error: None,
        }
    }

    pub(super) fn fact(mut self, label: &'static str, value: impl Into<String>) -> Self {
        self.facts.push((label, value.into()));
        self
    }

    /// Adds the latest failure with an error.
    pub(super) fn caused_by(self, error: &CommonError) -> Self {
        Self { cause: Some(error.message.clone()), example: Some(error.example.clone()), ..self }
    }

    pub(super) fn in_queue(self, queue: &QueueName) -> Self {
        Self { queue: Some(queue.clone()), ..self }
    }

    /// Returns what to do, if anything. `program` is the name of the command.
    pub(crate) fn remedy(&self, program: &str) -> Option<String> {
        let queue = self.queue.as_ref().map_or("", QueueName::as_str);
        let groups: String = self.groups.iter().map(|group| format!(" {}", shell::flag("group", group))).collect();
        let id = self.example.as_ref().map(TaskId::to_string).unwrap_or_default();
        let repair = self.reported_remedy.as_ref().map(|repair| format!("{repair}, then ")).unwrap_or_default();
        if let Some(error) = &self.error {
            return Some(remedy_for_error(error, program));
        }
        Some(match self.kind {
            Kind::Handled | Kind::AwaitingRetry | Kind::DeadLetters => return None,
            Kind::RejectedWrites
            | Kind::Unusable
            | Kind::DeniedWrites
            | Kind::Unreadable
            | Kind::StoreStalled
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
            Kind::NoWorker => format!("start a worker with `--queues {queue}`"),
            Kind::Stalled => "check the logs of the idle workers for store errors, then restart them".into(),
            Kind::FailingVersion | Kind::FailingTask => "find the error in the logs of the workers, and fix it".into(),
            Kind::FailingGroups => {
                format!("to save their attempts until they are repaired, run `{program} queue pause {queue}{groups}`")
            }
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
                "let the backlog drain, or raise the limit if the store has room: `{program} queue limits {queue} \
                 --max-depth N`"
            ),
            Kind::Expiring => "start more workers, or lift the pause or limit that holds the tasks back".into(),
            Kind::Behind => "start more workers, or raise the queue's limits".into(),
            Kind::Paused | Kind::PausedGroup => format!("{repair}run `{program} queue resume {queue}{groups}`"),
            Kind::Stopped | Kind::StoppedGroup => match &self.task {
                Some(task) => {
                    format!("{repair}run `{program} queue limits {queue}{groups} --task-concurrency {task}=declared`")
                }
                None => format!("run `{program} queue limits {queue}{groups} --concurrency declared`"),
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
            Kind::LateSchedule => format!("start a worker with `--queues {queue}`: only workers run schedules"),
            Kind::Memory => {
                format!(
                    "run `{program} queue prune`, purge dead letters, shorten the `retention` of tasks, or raise \
                     maxmemory; `{program} queue purge QUEUE` deletes a backlog that you do not need"
                )
            }
            Kind::MixedVersions => "finish the deployment, or roll it back".into(),
        })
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
