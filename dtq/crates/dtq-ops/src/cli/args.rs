//! Command line arguments.

use std::path::PathBuf;

use clap::{Args, CommandFactory, FromArgMatches, Parser, Subcommand};

use super::commands::StoreCommand;
use super::commands::completions::{Completions, named};
use super::commands::outbox::OutboxCommand;
use super::commands::tasks::Tasks;

/// The help section for settings that only a worker reads.
const WORKER: &str = "Worker settings";
/// The help section for settings that every command reads.
const STORE: &str = "Store";

/// The end of the help text.
pub(super) const EXIT_CODES: &str = "\
Flags override environment variables (DTQ_*), which override dtq.toml, which overrides the defaults.
The keys that encrypt secrets are read from DTQ_ENCRYPTION_KEYS.

Exit codes:
  0    success
  1    the store failed, or the requested item does not exist;
       `doctor` or `tasks --check` found a problem;
       a confirmation was declined
  2    an option, a setting or a task is invalid, or a confirmation
       was needed without a terminal; nothing was done
  3    set-up failed
  4    the worker stopped and released unfinished tasks
  130  a second signal ended the worker's shutdown early";

/// The command line of a program with tasks.
#[derive(Debug, Parser)]
#[command(version = None, about = "Runs this program's tasks and manages their queues", after_help = EXIT_CODES)]
pub(super) struct ProgramArgs {
    #[command(subcommand)]
    pub(super) command: Option<Command>,
    #[command(flatten)]
    pub(super) store: StoreArgs,
    #[command(flatten)]
    pub(super) worker: WorkerArgs,
}

/// The command line of `dtq`: all commands that do not need the tasks of a program.
#[derive(Debug, Parser)]
#[command(name = "dtq", version, about = "Manages a dtq store: its queues, tasks and workers", after_help = EXIT_CODES)]
#[command(mut_subcommand("worker", |command| command.hide(true)), mut_subcommand("tasks", |command| command.hide(true)))]
pub(super) struct ToolArgs {
    #[command(subcommand)]
    pub(super) command: Command,
    #[command(flatten)]
    pub(super) store: StoreArgs,
}

/// Options that select the store.
#[derive(Debug, Clone, Default, Args)]
pub(super) struct StoreArgs {
    /// The store: sqlite:FILE, redis://HOST:PORT/DB or unix:PATH [env: DTQ_URL] [default: sqlite:dtq.db]
    #[arg(long, help_heading = STORE, global = true)]
    pub(super) url: Option<String>,

    /// The settings file [env: DTQ_CONFIG] [default: dtq.toml, if there is one]
    #[arg(long, value_name = "FILE", help_heading = STORE, global = true)]
    pub(super) config: Option<PathBuf>,
}

/// Worker options.
#[derive(Debug, Clone, Default, Args)]
#[command(next_help_heading = WORKER)]
pub(super) struct WorkerArgs {
    /// The queues to claim tasks from, in order of preference; write NAME=WEIGHT to serve them by weight instead [env:
    /// DTQ_QUEUES] [default: the queues of the program's tasks]
    #[arg(long, value_delimiter = ',', value_name = "NAME,...")]
    pub(super) queues: Option<Vec<String>>,

    /// The maximum number of tasks that run at once [env: DTQ_CONCURRENCY] [default: 64]
    #[arg(long, value_name = "N")]
    pub(super) concurrency: Option<String>,

    /// The maximum number of blocking (non-async) task functions that run at once [env: DTQ_THREADS] [default: the
    /// number of CPU cores]
    #[arg(long, value_name = "N")]
    pub(super) threads: Option<String>,

    /// How long a lease lasts without renewal, such as 30s [env: DTQ_LEASE] [default: 30s]
    #[arg(long, value_name = "DURATION")]
    pub(super) lease: Option<String>,

    /// How long a shutdown waits for running tasks, such as 30s [env: DTQ_DRAIN_TIMEOUT] [default: 30s]
    #[arg(long, value_name = "DURATION")]
    pub(super) drain_timeout: Option<String>,

    /// How long a task may keep running after it is cancelled or loses its lease [env: DTQ_CANCEL_GRACE] [default:
    /// 10s]
    #[arg(long, value_name = "DURATION")]
    pub(super) cancel_grace: Option<String>,

    /// The server that subscribers read messages from, as redis://HOST:PORT/DB [env: DTQ_SUBSCRIBE_URL] [default: the
    /// store]
    #[arg(long, value_name = "URL")]
    pub(super) subscribe_url: Option<String>,

    /// How often to poll an outbox that has no due rows [env: DTQ_OUTBOX_POLL] [default: 100ms]
    #[arg(long, value_name = "DURATION")]
    pub(super) outbox_poll: Option<String>,

    /// The worker fails its readiness probe after being unable to claim tasks for this long [env: DTQ_READY_THRESHOLD]
    /// [default: 10s]
    #[arg(long, value_name = "DURATION")]
    pub(super) ready_threshold: Option<String>,

    /// The worker fails its liveness probe when one of its loops is stuck for this long [env: DTQ_STALL_TIMEOUT]
    /// [default: 2m]
    #[arg(long, value_name = "DURATION")]
    pub(super) stall_timeout: Option<String>,

    /// How much space the records of finished tasks may use in each queue, such as 100MiB [env: DTQ_RETENTION_SIZE]
    /// [default: 512MiB, or a tenth of Redis's maxmemory]
    #[arg(long, value_name = "SIZE")]
    pub(super) retention_size: Option<String>,

    /// How long a task may wait for a worker that has its task function before it becomes a dead letter [env:
    /// DTQ_UNKNOWN_TASK_TIMEOUT] [default: 24h]
    #[arg(long, value_name = "DURATION")]
    pub(super) unknown_task_timeout: Option<String>,

    /// A file that exists only while the worker is ready, for probes [env: DTQ_READY_FILE] [default: none]
    #[arg(long, value_name = "FILE")]
    pub(super) ready_file: Option<PathBuf>,

    /// Serve the dashboard and the HTTP API on this address, such as 127.0.0.1:8420 [env: DTQ_LISTEN] [default: none]
    #[arg(long, value_name = "ADDRESS")]
    pub(super) listen: Option<String>,

    /// A name to show in the dashboard header, such as production [env: DTQ_LABEL]
    #[arg(long, value_name = "TEXT")]
    pub(super) label: Option<String>,

    /// The log format, text or json [env: DTQ_LOG_FORMAT] [default: text]; RUST_LOG sets the level [default: info]
    #[arg(long, value_name = "FORMAT")]
    pub(super) log_format: Option<String>,
}

impl WorkerArgs {
    /// Returns these arguments, with missing ones taken from `others`. Flags may stand before or after the word
    /// `worker`.
    pub(super) fn or(self, others: Self) -> Self {
        Self {
            queues: self.queues.or(others.queues),
            concurrency: self.concurrency.or(others.concurrency),
            threads: self.threads.or(others.threads),
            lease: self.lease.or(others.lease),
            drain_timeout: self.drain_timeout.or(others.drain_timeout),
            cancel_grace: self.cancel_grace.or(others.cancel_grace),
            subscribe_url: self.subscribe_url.or(others.subscribe_url),
            outbox_poll: self.outbox_poll.or(others.outbox_poll),
            ready_threshold: self.ready_threshold.or(others.ready_threshold),
            stall_timeout: self.stall_timeout.or(others.stall_timeout),
            retention_size: self.retention_size.or(others.retention_size),
            unknown_task_timeout: self.unknown_task_timeout.or(others.unknown_task_timeout),
            ready_file: self.ready_file.or(others.ready_file),
            listen: self.listen.or(others.listen),
            label: self.label.or(others.label),
            log_format: self.log_format.or(others.log_format),
        }
    }
}

/// Options of `serve`.
#[derive(Debug, Clone, Default, Args)]
pub(super) struct ServeArgs {
    /// The address to listen on [env: DTQ_LISTEN] [default: 127.0.0.1:8420]
    #[arg(long, value_name = "ADDRESS")]
    pub(super) listen: Option<String>,

    /// A name to show in the dashboard header, such as production [env: DTQ_LABEL]
    #[arg(long, value_name = "TEXT")]
    pub(super) label: Option<String>,
}

/// The key to create.
#[derive(Debug, Clone, Args)]
pub(super) struct KeyArgs {
    /// The person or service that will use the key; the audit log shows this name, and submit keys with the same name
    /// can see each other's tasks
    pub(super) name: String,

    /// The key's role: read, submit or operate
    #[arg(long)]
    pub(super) role: String,

    /// Restrict a submit key to this task name; can be repeated [default: all tasks]
    #[arg(long = "task", value_name = "NAME")]
    pub(super) tasks: Vec<String>,

    /// Restrict a submit key to tasks in this group; a final * matches any text; can be repeated [default: all groups]
    #[arg(long = "group", value_name = "GROUP")]
    #[cfg_attr(not(feature = "web"), allow(dead_code, reason = "only the HTTP API has keys"))]
    pub(super) groups: Vec<String>,
}

#[derive(Debug, Subcommand)]
pub(super) enum Command {
    /// Run the worker; this is the default command
    Worker(WorkerArgs),
    /// List the registered tasks with their options
    Tasks(Tasks),
    #[command(flatten)]
    Store(StoreCommand),
    /// Serve the dashboard and the HTTP API without a worker
    Serve(ServeArgs),
    /// Create an API key for the dashboard and the HTTP API
    Key(KeyArgs),
    /// Set up the outbox, which enqueues tasks inside database transactions
    #[command(subcommand)]
    Outbox(OutboxCommand),
    /// Print shell completions
    Completions(Completions),
}

/// Parses the arguments of the process. Prints the help or an error and exits, where necessary.
pub(super) fn parse_as<A: CommandFactory + FromArgMatches>(program: &'static str) -> A {
    let matches = named::<A>(program).get_matches();
    A::from_arg_matches(&matches).unwrap_or_else(|error| error.exit())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_command_lines_are_sound() {
        named::<ProgramArgs>("app").debug_assert();
        named::<ToolArgs>("dtq").debug_assert();
    }

    #[test]
    fn flags_of_the_worker_stand_before_or_after_its_name() {
        let args = ProgramArgs::parse_from(["app", "--concurrency=7", "--lease=1m", "worker", "--lease", "2m"]);
        let Some(Command::Worker(flags)) = args.command else { panic!("{args:?}") };
        let flags = flags.or(args.worker);
        assert_eq!((flags.concurrency.as_deref(), flags.lease.as_deref()), (Some("7"), Some("2m")));
    }
}
