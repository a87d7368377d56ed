//! The commands, one file each. A command reads its options, calls the client, and prints a table, or with `--json` one
//! JSON object per line.

mod actions;
mod audit;
mod check;
pub(super) mod completions;
mod dlq;
mod doctor;
mod enqueue;
mod events;
mod failures;
mod get;
mod list;
mod queue;
mod schedule;
mod signal;
mod status;
pub(super) mod store;
pub(super) mod tasks;
mod workers;

use clap::Subcommand;
use dtq_core::internal::boxed_local;
use dtq_runtime::admin::bulk::Action;

use super::error::CliResult;
use super::session::Session;

/// The commands that run in a [`Session`].
#[derive(Debug, Subcommand)]
pub(super) enum SessionCommand {
    /// Enqueue one task and print its id
    Enqueue(enqueue::Enqueue),
    /// Show a task's status, arguments, result, errors and history
    Get(get::Get),
    /// List the tasks that match a filter
    List(list::List),
    /// Cancel tasks by id, by key or by filter
    Cancel(actions::Cancel),
    /// Queue delayed and retrying tasks before they are due
    RunNow(actions::Selection),
    /// Change the priority, due time or other options of pending tasks
    ///
    /// --ttl and --retention only extend: a task that has more keeps it. --dead-letter can only be turned on. Running
    /// tasks are not changed.
    Change(actions::Change),
    /// Requeue finished tasks; their attempt count restarts at 1
    Requeue(actions::Requeue),
    /// List, requeue, discard and purge dead letters
    #[command(subcommand)]
    Dlq(dlq::DlqCommand),
    /// List, pause, purge and limit queues
    #[command(subcommand)]
    Queue(queue::QueueCommand),
    /// List and manage schedules
    #[command(subcommand)]
    Schedule(schedule::ScheduleCommand),
    /// Send a signal to a workflow, or drop unreadable signals
    #[command(subcommand)]
    Signal(signal::SignalCommand),
    /// List the live workers
    Workers(workers::Workers),
    /// Print or follow task and worker events
    Events(events::Events),
    /// Show the audit log: who changed what, when and why
    Audit(audit::Audit),
    /// Show queues, workers and their tasks on one screen
    Status(status::Status),
    /// Show what is failing now, grouped by error
    Failures(failures::Failures),
    /// Check the store, workers and queues for problems
    #[command(after_help = "The exit code is 1 if there is a problem.")]
    Doctor(doctor::Doctor),
}

impl SessionCommand {
    /// Returns the name of the task that the command enqueues, if any.
    pub(super) fn task(&self) -> Option<&str> {
        match self {
            Self::Enqueue(command) => Some(&command.call.task),
            Self::Schedule(command) => command.task(),
            _ => None,
        }
    }

    /// Returns true for commands that create the store when it does not exist.
    pub(super) fn creates_store(&self) -> bool {
        match self {
            Self::Queue(command) => command.creates_store(),
            command => command.task().is_some(),
        }
    }

    pub(super) async fn run(self, session: &mut Session) -> CliResult {
        match self {
            Self::Enqueue(command) => boxed_local(command.run(session)).await,
            Self::Get(command) => boxed_local(command.run(session)).await,
            Self::List(command) => boxed_local(command.run(session)).await,
            Self::Cancel(command) => boxed_local(command.run(session)).await,
            Self::RunNow(selection) => boxed_local(selection.run(session, Action::RunNow)).await,
            Self::Change(command) => boxed_local(command.run(session)).await,
            Self::Requeue(command) => boxed_local(command.run(session)).await,
            Self::Dlq(command) => boxed_local(command.run(session)).await,
            Self::Queue(command) => boxed_local(command.run(session)).await,
            Self::Schedule(command) => boxed_local(command.run(session)).await,
            Self::Signal(command) => boxed_local(command.run(session)).await,
            Self::Workers(command) => boxed_local(command.run(session)).await,
            Self::Events(command) => boxed_local(command.run(session)).await,
            Self::Audit(command) => boxed_local(command.run(session)).await,
            Self::Status(command) => boxed_local(command.run(session)).await,
            Self::Failures(command) => boxed_local(command.run(session)).await,
            Self::Doctor(command) => boxed_local(command.run(session)).await,
        }
    }
}

/// What to do with a queue, a group or a schedule.
#[derive(Clone, Copy, PartialEq, Eq)]
enum PauseAction {
    Pause,
    Resume,
}
