//! Command line arguments.

use std::collections::HashMap;
use std::path::PathBuf;

use clap::{Arg, ArgAction, ArgMatches, Args, CommandFactory, FromArgMatches, Parser, Subcommand};
use dtq_runtime::environment::worker_settings::{SETTINGS, WorkerSetting};

use super::commands::SessionCommand;
use super::commands::completions::Completions;
use super::commands::store::StoreCommand;
use super::commands::tasks::Tasks;
use super::help;
use super::settings::variable;

/// The help section for settings that only a worker reads.
const WORKER: &str = "Worker settings";
/// The help section for settings that every command reads.
const STORE: &str = "Store";

/// The end of `worker --help`.
const WORKER_NOTES: &str = "\
These flags also work without the word `worker`. They override environment
variables (DTQ_*), which override dtq.toml, which overrides the defaults.
The keys that encrypt secrets are read from DTQ_ENCRYPTION_KEYS.

Exit codes:
  0    success
  1    the store or a service failed
  2    an option, a setting or a task is invalid
  3    set-up failed
  4    the worker stopped with unfinished or unsettled tasks, or a signal
       stopped it before the end of --until-idle
  5    --until-idle has left new dead letters
  130  a second signal ended the shutdown early";

/// The command line of a program with tasks.
#[derive(Debug, Parser)]
#[command(version = None, mut_args(hide_worker_flag))]
pub(super) struct ProgramArgs {
    #[command(subcommand)]
    pub(super) command: Option<Command>,
    #[command(flatten)]
    pub(super) store: StoreArgs,
    #[command(flatten)]
    pub(super) worker: WorkerArgs,
}

/// Hides a flag that only `worker --help` shows. The flags that every command accepts are global.
fn hide_worker_flag(flag: Arg) -> Arg {
    if flag.is_global_set() { flag } else { flag.hide(true) }
}

/// The command line of `dtq`: all commands that do not need the tasks of a program.
#[derive(Debug, Parser)]
#[command(name = "dtq", version)]
// These two are hidden but still parsed, so that their error can explain that they need a program with tasks.
#[command(
    mut_subcommand("worker", |command| command.hide(true)),
    mut_subcommand("tasks", |command| command.hide(true))
)]
pub(super) struct ToolArgs {
    #[command(subcommand)]
    pub(super) command: Command,
    #[command(flatten)]
    pub(super) store: StoreArgs,
}

/// Options that select the store.
#[derive(Debug, Clone, Default, Args)]
pub(super) struct StoreArgs {
    /// The store: sqlite:FILE, postgres://... or redis://...
    /// [env: DTQ_URL] [default under Cargo: sqlite:dtq.db]
    #[arg(long, help_heading = STORE, global = true, verbatim_doc_comment)]
    pub(super) url: Option<String>,

    /// The settings file [env: DTQ_CONFIG] [default: dtq.toml]
    #[arg(long, value_name = "FILE", help_heading = STORE, global = true)]
    pub(super) config: Option<PathBuf>,
}

/// Worker options.
#[derive(Debug, Clone, Default, Args)]
#[command(next_help_heading = WORKER)]
pub(super) struct WorkerArgs {
    #[command(flatten)]
    pub(super) config: ConfigArgs,

    /// Exit when no task is ready or running; delayed tasks and retries stay in the store
    #[arg(long)]
    pub(super) until_idle: bool,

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

    /// Copy a task's log lines from this level, such as warn, to its record [env: DTQ_TASK_LOG_LEVEL] [default: off]
    #[arg(long, value_name = "LEVEL")]
    pub(super) task_log_level: Option<String>,
}

impl WorkerArgs {
    /// Returns these arguments, with missing ones taken from `others`. Flags may stand before or after the word
    /// `worker`.
    pub(super) fn or(self, others: Self) -> Self {
        Self {
            config: ConfigArgs(others.config.0.into_iter().chain(self.config.0).collect()),
            until_idle: self.until_idle || others.until_idle,
            ready_file: self.ready_file.or(others.ready_file),
            listen: self.listen.or(others.listen),
            label: self.label.or(others.label),
            log_format: self.log_format.or(others.log_format),
            task_log_level: self.task_log_level.or(others.task_log_level),
        }
    }
}

/// The flags of the worker's [`SETTINGS`], by name.
#[derive(Debug, Clone, Default)]
pub(super) struct ConfigArgs(HashMap<&'static str, String>);

impl ConfigArgs {
    pub(super) fn get(&self, name: &str) -> Option<String> {
        self.0.get(name).cloned()
    }
}

impl Args for ConfigArgs {
    fn augment_args(command: clap::Command) -> clap::Command {
        command.args(SETTINGS.iter().map(|setting @ &WorkerSetting { name, help, default, .. }| {
            Arg::new(name)
                .long(name)
                .value_name(setting.value_name())
                .help(format!("{help} [env: {}] [default: {default}]", variable(name)))
                .action(if setting.is_list() { ArgAction::Append } else { ArgAction::Set })
        }))
    }

    fn augment_args_for_update(command: clap::Command) -> clap::Command {
        Self::augment_args(command)
    }
}

impl FromArgMatches for ConfigArgs {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        let mut flags = HashMap::new();
        for setting in SETTINGS {
            if let Some(values) = matches.get_many::<String>(setting.name) {
                // A repeated flag becomes a comma-separated list, as in an environment variable.
                flags.insert(setting.name, Vec::from_iter(values.cloned()).join(","));
            }
        }
        Ok(Self(flags))
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        Self::from_arg_matches(matches).map(|new| self.0.extend(new.0))
    }
}

/// Options of `serve`.
#[derive(Debug, Clone, Default, Args)]
pub(super) struct ServeArgs {
    #[command(subcommand)]
    pub(super) command: Option<ServeCommand>,

    /// The address to listen on [env: DTQ_LISTEN] [default: 127.0.0.1:8420]
    #[arg(long, value_name = "ADDRESS")]
    pub(super) listen: Option<String>,

    /// A name to show in the dashboard header, such as production [env: DTQ_LABEL]
    #[arg(long, value_name = "TEXT")]
    pub(super) label: Option<String>,
}

#[derive(Debug, Clone, Subcommand)]
pub(super) enum ServeCommand {
    /// Create an API key for the dashboard and the HTTP API
    Key(KeyArgs),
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

    /// A task that a submit key may enqueue; can be repeated
    #[arg(long = "task", value_name = "NAME")]
    pub(super) tasks: Vec<String>,

    /// Let a submit key enqueue every task, including those of later versions
    #[arg(long, conflicts_with = "tasks")]
    #[cfg_attr(not(feature = "web"), allow(dead_code, reason = "only the HTTP API has keys"))]
    pub(super) all_tasks: bool,

    /// Restrict a submit key to tasks in this group; a final * matches any text; can be repeated [default: all groups]
    #[arg(long = "group", value_name = "GROUP")]
    #[cfg_attr(not(feature = "web"), allow(dead_code, reason = "only the HTTP API has keys"))]
    pub(super) groups: Vec<String>,
}

#[derive(Debug, Subcommand)]
#[allow(clippy::large_enum_variant, reason = "a process has only one")]
pub(super) enum Command {
    /// Run a worker (the default); `worker --help` lists its flags
    #[command(after_help = WORKER_NOTES)]
    Worker(WorkerArgs),
    /// List the registered tasks with their options
    Tasks(Tasks),
    #[command(flatten)]
    Session(SessionCommand),
    /// Serve the dashboard and the HTTP API, or create an API key
    Serve(ServeArgs),
    /// Migrate or import a store, or print the tables of an outbox
    #[command(subcommand)]
    Store(StoreCommand),
    /// Print shell completions
    Completions(Completions),
}

/// Returns the definition of the command line for a program with this name.
pub(super) fn command_line<A: CommandFactory>(program: &'static str) -> clap::Command {
    help::with_sections(A::command().name(program).bin_name(program))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_command_lines_are_sound() {
        command_line::<ProgramArgs>("app").debug_assert();
        command_line::<ToolArgs>("dtq").debug_assert();
    }

    #[test]
    fn flags_of_the_worker_stand_before_or_after_its_name() {
        let args = ProgramArgs::parse_from(["app", "--concurrency=7", "--lease=1m", "worker", "--lease", "2m"]);
        let Some(Command::Worker(flags)) = args.command else { panic!("{args:?}") };
        let flags = flags.or(args.worker);
        assert_eq!(
            (flags.config.get("concurrency").as_deref(), flags.config.get("lease").as_deref()),
            (Some("7"), Some("2m"))
        );
    }
}
