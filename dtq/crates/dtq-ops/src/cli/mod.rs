//! The command line of a program with `#[dtq::main]`, and of the command `dtq`. Both have the same commands.

mod args;
mod call_options;
mod collisions;
mod commands;
mod confirm;
mod error;
mod filter;
#[cfg(feature = "simulation")]
mod in_process;
mod log_escaping;
mod mounted;
mod output;
mod own_flags;
mod progress;
mod ready_file;
mod session;
mod set_up;
mod settings;
mod systemd;
#[cfg_attr(not(feature = "web"), path = "no_web.rs")]
mod web;
mod worker;

use std::process::ExitCode;

use args::{Command, ProgramArgs, StoreArgs, ToolArgs, WorkerArgs, parse_as};
use clap::{ArgMatches, FromArgMatches};
use commands::StoreCommand;
use commands::completions::named;
use dtq_core::internal::{boxed_local, suggest};
use dtq_core::store::{SchemaState, ServerSchema};
use dtq_runtime::admin::unavailable::Unavailable;
use dtq_runtime::client::Client;
use dtq_runtime::environment::connect;
use dtq_runtime::outbox::Outbox;
use dtq_runtime::registry::{Registry, RegistryError};
use dtq_runtime::worker::app::App;
use error::{CliError, CliResult};
#[cfg(feature = "simulation")]
pub use in_process::run_command;
pub use mounted::Cli;
use output::{Output, note};
pub use own_flags::NoFlags;
use own_flags::OwnFlags;
use session::Session;
use set_up::SetUpFn;
pub use set_up::{SetUp, setup_result};
use settings::{Setting, Settings, Sources};
use tokio::runtime::{Builder, Runtime};
use web::Web;

/// Creates the client for a URL.
pub type Connect = fn(&str) -> Result<Client, dtq_core::store::StoreError>;

/// The default of the `connect` option of `#[dtq::main]`.
pub const DEFAULT_CONNECT: Connect = Client::connect;

/// Runs a program with `#[dtq::main]`: parses the command line, reads the settings, and runs the worker or another
/// command. `version` is that of the program's package.
pub fn main<F: own_flags::ProgramFlags>(
    name: &'static str,
    version: Option<&str>,
    connect: Connect,
    set_up: impl for<'a> FnOnce(&'a mut App, F) -> SetUp<'a>,
) -> ExitCode {
    log_escaping::escape_panics();
    let ended = parse_with(name, OwnFlags(F::augment_args)).and_then(|(command_line, args, own)| {
        let program = Program { name, version, connect, command_line: Some(command_line) };
        run_program(
            program,
            args,
            Box::new(|app| set_up(app, F::from_arg_matches(&own).unwrap_or_else(|error| error.exit()))),
        )
    });
    finish(name, ended)
}

/// Parses the arguments of the process. Returns the definition of its command line, the arguments of dtq, and those of the program.
fn parse_with(name: &'static str, flags: OwnFlags) -> CliResult<(clap::Command, ProgramArgs, ArgMatches)> {
    let mut command_line = flags.add_to(named::<ProgramArgs>(name))?;
    let matches = command_line.get_matches_mut();
    let args = ProgramArgs::from_arg_matches(&matches).unwrap_or_else(|error| error.exit());
    Ok((command_line, args, flags.find(&matches).unwrap_or_else(|error| error.exit()).clone()))
}

/// A program with tasks.
struct Program<'a> {
    name: &'static str,
    version: Option<&'a str>,
    connect: Connect,
    /// `None` if dtq is only one of its subcommands.
    command_line: Option<clap::Command>,
}

/// Runs the command `dtq`.
pub fn tool() -> ExitCode {
    const NAME: &str = "dtq";
    finish(NAME, run_tool(NAME, parse_as(NAME)))
}

fn finish(program: &str, ended: CliResult<ExitCode>) -> ExitCode {
    ended.unwrap_or_else(|failure| {
        for line in failure.message.lines() {
            note(&format!("{program}: {line}"));
        }
        ExitCode::from(failure.code)
    })
}

fn run_program(program: Program<'_>, args: ProgramArgs, set_up: SetUpFn<'_>) -> CliResult<ExitCode> {
    let Program { name: program, version, connect, command_line } = program;
    let store = StoreSettings::read(&args.store, connect);
    match args.command.unwrap_or_else(|| Command::Worker(WorkerArgs::default())) {
        Command::Completions(completions) => {
            let missing = || {
                CliError::usage(
                    "a subcommand has no completions of its own: generate those of the whole program with `clap_complete`",
                )
            };
            completions.run(command_line.ok_or_else(missing)?, program)?;
        }
        Command::Worker(flags) => {
            let store = store?;
            let mut settings = Settings::read(&store.sources, flags.or(args.worker)).map_err(CliError::usage)?;
            if settings.worker.version.is_empty() {
                settings.worker.version = version.unwrap_or_default().to_owned();
            }
            return worker::run(program, settings, || store.client(), set_up);
        }
        Command::Serve(flags) => {
            serve(program, &store?, flags.listen.or(args.worker.listen), flags.label.or(args.worker.label))?;
        }
        Command::Key(key) => {
            warn_about_unknown_tasks(&key.tasks);
            web::create_key(&key)?;
        }
        Command::Outbox(command) => command.run()?,
        Command::Schema(command) => command.run(store?.postgres_client()?.as_ref())?,
        Command::Tasks(tasks) => {
            let store = store?;
            with_app(&store, set_up, tasks.set_up, |registry, outboxes| {
                if tasks.check {
                    store.exists()?;
                    with_session(program, &store, None, async |session| {
                        boxed_local(tasks.check(session, &registry, outboxes)).await
                    })
                } else {
                    tasks.list(&registry, &mut Output::standard())
                }
            })?;
        }
        Command::Store(command) => {
            let store = store?;
            let registry = match &command {
                // The set-up function may open connections that such a command does not need.
                command if command.task().is_none() => App::new().registry().ok(),
                _ => Some(with_app(&store, set_up, false, |registry, _| Ok(registry))?),
            };
            run_store_command(program, command, &store, registry)?;
        }
    }
    Ok(ExitCode::SUCCESS)
}

fn run_tool(name: &'static str, args: ToolArgs) -> CliResult<ExitCode> {
    let without_tasks = |command| {
        CliError::usage(format!(
            "{name} has no task functions: run `{command}` with the program that defines them (the one with \
             #[dtq::main])"
        ))
    };
    match args.command {
        Command::Worker(_) => return Err(without_tasks("worker")),
        Command::Tasks(_) => return Err(without_tasks("tasks")),
        Command::Completions(completions) => completions.run(named::<ToolArgs>(name), name)?,
        Command::Serve(flags) => {
            serve(name, &StoreSettings::read(&args.store, Client::connect)?, flags.listen, flags.label)?;
        }
        Command::Schema(command) => {
            command.run(StoreSettings::read(&args.store, Client::connect)?.postgres_client()?.as_ref())?;
        }
        Command::Key(key) => web::create_key(&key)?,
        Command::Outbox(command) => command.run()?,
        Command::Store(command) => {
            run_store_command(name, command, &StoreSettings::read(&args.store, Client::connect)?, None)?;
        }
    }
    Ok(ExitCode::SUCCESS)
}

/// Prints a warning for each name that no linked task has. It may still be a task of another program.
fn warn_about_unknown_tasks(names: &[String]) {
    let Ok(registry) = App::new().registry() else { return };
    let known: Vec<_> = registry.iter().flat_map(|task| task.def.names()).collect();
    for name in names.iter().filter(|name| !known.contains(&name.as_str())) {
        let suggestion = suggest::nearest(name, &known).map(|nearest| format!("; did you mean {nearest:?}?"));
        note(&format!("this program has no task named {name:?}{}", suggestion.unwrap_or_default()));
    }
}

/// Runs the HTTP API without a worker, until a signal arrives.
fn serve(program: &'static str, store: &StoreSettings, listen: Option<String>, label: Option<String>) -> CliResult {
    let web = Web::listen(program, &store.sources.web(listen, label, "127.0.0.1:8420").map_err(CliError::usage)?)?;
    store.exists()?;
    settings::install_logging(settings::logging(false));
    let runtime = Builder::new_current_thread().enable_all().build().map_err(CliError::failure)?;
    runtime.block_on(async { web.serve(store.client()?).await })
}

/// Runs one command that needs the store.
fn run_store_command(
    program: &'static str,
    command: StoreCommand,
    store: &StoreSettings,
    registry: Option<Registry>,
) -> CliResult {
    if !command.creates_store() {
        store.exists()?;
    }
    with_session(program, store, registry, async |session| command.run(session).await)
}

fn with_session(
    program: &'static str,
    store: &StoreSettings,
    registry: Option<Registry>,
    work: impl AsyncFnOnce(&mut Session) -> CliResult,
) -> CliResult {
    let runtime = Builder::new_current_thread().enable_all().build().map_err(CliError::failure)?;
    runtime.block_on(async {
        let unavailable = Unavailable::default();
        let mut session = Session { program, client: store.client()?, registry, out: Output::standard(), unavailable };
        work(&mut session).await?;
        session.check_complete()
    })
}

/// The URL of the store, with the settings that it comes from.
struct StoreSettings {
    sources: Sources,
    url: Setting<String>,
    connect: Connect,
}

impl StoreSettings {
    fn read(args: &StoreArgs, connect: Connect) -> CliResult<Self> {
        let sources = Sources::read(args).map_err(CliError::usage)?;
        let url = match Client::of_process() {
            Some(client) => sources.url_of(&client, args),
            None => sources.url(args),
        };
        let url = url.map_err(CliError::usage)?;
        Ok(Self { sources, url, connect })
    }

    fn postgres_client(&self) -> CliResult<Option<Client>> {
        connect::is_postgres(&self.url.value).then(|| self.client()).transpose()
    }

    /// Returns an error if the file or the tables of the store do not exist, so that a mistyped URL creates none.
    fn exists(&self) -> CliResult {
        let missing = match self.postgres_client()? {
            Some(client) => match client.store().schema().map(ServerSchema::state) {
                Some(Ok(SchemaState::Missing)) => Some(client.store().location().address.clone()),
                Some(Ok(SchemaState::Outdated)) => {
                    return Err(CliError::failure(
                        "the store is older than this program: use the version that your workers run, or upgrade it with `migrate`",
                    ));
                }
                // The command itself reports a database that cannot be used.
                _ => None,
            },
            None => connect::missing_file(&self.url.value).map(|file| file.display().to_string()),
        };
        let Some(place) = missing else { return Ok(()) };
        let migrate = if connect::is_postgres(&self.url.value) { ", or create its tables with `migrate`" } else { "" };
        let source = &self.url.source;
        Err(CliError::failure(format!(
            "there is no store at {place} (from {source}): no task has been enqueued there yet. Select another store \
             with --url{migrate}"
        )))
    }

    fn client(&self) -> CliResult<Client> {
        if let Some(client) = Client::of_process() {
            return Ok(client);
        }
        let source = &self.url.source;
        (self.connect)(&self.url.value).map_err(|error| CliError::usage(format!("url (from {source}): {error}")))
    }
}

/// Calls `work` with the program's tasks and outboxes, for commands other than the worker. The set-up function may enqueue tasks
/// and open connections. It runs only if `with_set_up` is true, or if the program has no other tasks than those that it registers.
fn with_app<T>(
    store: &StoreSettings,
    set_up: SetUpFn<'_>,
    with_set_up: bool,
    work: impl FnOnce(Registry, &[Outbox]) -> CliResult<T>,
) -> CliResult<T> {
    match App::new().registry() {
        Ok(registry) if !with_set_up => return work(registry, &[]),
        Ok(_) | Err(RegistryError::Empty) => {}
        Err(error) => return Err(CliError::usage(error)),
    }
    store.client()?.set_for_process();
    let runtime = Runtime::new().map_err(CliError::failure)?;
    // What set-up returned may need the runtime when it is dropped.
    let _entered = runtime.enter();
    let mut app = App::new();
    let _kept = runtime.block_on(set_up(&mut app)).map_err(CliError::set_up)?;
    work(app.registry().map_err(CliError::usage)?, &app.outboxes())
}
