//! The command line of a program with `#[dtq::main]`, and of the command `dtq`. Both have the same commands.

mod args;
mod call_options;
mod collisions;
mod commands;
mod confirm;
mod error;
mod filter;
mod help;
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
mod store_settings;
mod systemd;
#[cfg_attr(not(feature = "web"), path = "no_web.rs")]
mod web;
mod worker;

use std::process::ExitCode;

use args::{Command, ProgramArgs, ServeCommand, ToolArgs, WorkerArgs, command_line};
use clap::error::{ContextKind, ContextValue};
use clap::{ArgMatches, FromArgMatches};
use commands::SessionCommand;
use dtq_core::internal::boxed_local;
use dtq_runtime::admin::unavailable::Unavailable;
use dtq_runtime::client::Client;
use dtq_runtime::registry::{Registry, RegistryError};
use dtq_runtime::worker::app::App;
use error::{CliError, CliResult};
#[cfg(feature = "simulation")]
pub use in_process::run_command;
pub use mounted::Cli;
use output::{Output, note};
pub use own_flags::NoFlags;
use own_flags::OwnFlags;
use session::{Session, did_you_mean};
pub use set_up::SetUp;
use set_up::SetUpFn;
use settings::Settings;
use store_settings::StoreSettings;
use tokio::runtime::{Builder, Runtime};
use web::Web;

use crate::text::error_line;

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
    let ended = parse_with(name, OwnFlags(F::augment_args)).and_then(|Parsed { command_line, args, own_flags }| {
        let program = Program { name, version, connect, command_line: Some(command_line) };
        run_program(
            program,
            args,
            Box::new(|app| set_up(app, F::from_arg_matches(&own_flags).unwrap_or_else(|error| error.exit()))),
        )
    });
    finish(name, ended)
}

/// The parsed arguments of a program with `#[dtq::main]`.
struct Parsed {
    command_line: clap::Command,
    args: ProgramArgs,
    own_flags: ArgMatches,
}

/// Parses the arguments of the process. Prints the help or an error and exits, where necessary.
fn parse_with(name: &'static str, flags: OwnFlags) -> CliResult<Parsed> {
    let mut command_line = flags.add_to(command_line::<ProgramArgs>(name))?;
    let matches = matches_or_exit(&mut command_line);
    let args = ProgramArgs::from_arg_matches(&matches).unwrap_or_else(|error| error.exit());
    let own_flags = flags.find(&matches).unwrap_or_else(|error| error.exit()).clone();
    Ok(Parsed { command_line, args, own_flags })
}

fn matches_or_exit(command_line: &mut clap::Command) -> ArgMatches {
    let matches = command_line.try_get_matches_from_mut(std::env::args_os());
    matches.unwrap_or_else(|error| exit_with(help::suggest_nested(command_line, error)))
}

/// Like [`clap::Error::exit`], which would repeat an invalid argument whole and unescaped.
fn exit_with(mut error: clap::Error) -> ! {
    if !error.use_stderr() {
        error.exit();
    }
    for kind in [ContextKind::InvalidValue, ContextKind::InvalidArg, ContextKind::InvalidSubcommand] {
        if let Some(ContextValue::String(text)) = error.get(kind) {
            error.insert(kind, ContextValue::String(error_line(text)));
        }
    }
    error.to_string().lines().for_each(|line| note(&error_line(line)));
    std::process::exit(error.exit_code())
}

/// A program with tasks.
struct Program<'a> {
    name: &'static str,
    version: Option<&'a str>,
    connect: Connect,
    /// The definition of the command line, for completions. `None` if dtq is only one of the program's subcommands.
    command_line: Option<clap::Command>,
}

/// Runs the command `dtq`.
pub fn tool() -> ExitCode {
    const NAME: &str = "dtq";
    let matches = matches_or_exit(&mut command_line::<ToolArgs>(NAME));
    let args = ToolArgs::from_arg_matches(&matches).unwrap_or_else(|error| error.exit());
    finish(NAME, run_tool(NAME, args))
}

/// Prints the error of a command, if any, and returns its exit code.
fn finish(program: &str, ended: CliResult<ExitCode>) -> ExitCode {
    ended.unwrap_or_else(|failure| {
        for line in failure.message.lines() {
            note(&format!("{program}: {}", error_line(line)));
        }
        ExitCode::from(failure.code)
    })
}

fn run_program(program: Program<'_>, args: ProgramArgs, set_up: SetUpFn<'_>) -> CliResult<ExitCode> {
    let Program { name: program, version, connect, command_line } = program;
    // Invalid settings are an error only for the commands that use the store.
    let store = StoreSettings::read(&args.store, connect);
    match args.command.unwrap_or_else(|| Command::Worker(WorkerArgs::default())) {
        Command::Completions(completions) => {
            let Some(command_line) = command_line else {
                return Err(CliError::usage(
                    "a subcommand has no completions of its own: generate those of the whole program with \
                     `clap_complete`",
                ));
            };
            completions.run(command_line, program)?;
        }
        Command::Worker(flags) => {
            let store = store?;
            let mut settings = Settings::read(&store.sources, flags.or(args.worker)).map_err(CliError::usage)?;
            if settings.worker.version.is_empty() {
                settings.worker.version = version.unwrap_or_default().to_owned();
            }
            return worker::run(program, settings, || store.client(), set_up);
        }
        Command::Serve(flags) => match flags.command {
            Some(ServeCommand::Key(key)) => {
                warn_about_unknown_tasks(&key.tasks);
                web::create_key(&key)?;
            }
            None => serve(program, &store?, flags.listen.or(args.worker.listen), flags.label.or(args.worker.label))?,
        },
        Command::Store(command) => command.run(store)?,
        Command::Tasks(tasks) => {
            let store = store?;
            if tasks.check {
                // The old programs must still start after the check, whatever the set-up function does.
                dtq_core::internal::migrations::forbid();
                store.check_exists()?;
            }
            with_app(&store, set_up, tasks.set_up, |registry| {
                registry.check_configured_names().map_err(CliError::usage)?;
                if tasks.check {
                    with_session(program, &store, None, async |session| {
                        boxed_local(tasks.check(session, &registry)).await
                    })
                } else {
                    tasks.list(&registry, &mut Output::standard())
                }
            })?;
        }
        Command::Session(command) => {
            let store = store?;
            let registry = if command.task().is_some() {
                let force_set_up = false;
                Some(with_app(&store, set_up, force_set_up, Ok)?)
            } else {
                // The set-up function may open connections that this command does not need.
                App::new().registry().ok()
            };
            run_session_command(program, command, &store, registry)?;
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
    let store = StoreSettings::read(&args.store, Client::connect);
    match args.command {
        Command::Worker(_) => return Err(without_tasks("worker")),
        Command::Tasks(_) => return Err(without_tasks("tasks")),
        Command::Completions(completions) => completions.run(command_line::<ToolArgs>(name), name)?,
        Command::Serve(flags) => match flags.command {
            Some(ServeCommand::Key(key)) => web::create_key(&key)?,
            None => serve(name, &store?, flags.listen, flags.label)?,
        },
        Command::Store(command) => command.run(store)?,
        Command::Session(command) => run_session_command(name, command, &store?, None)?,
    }
    Ok(ExitCode::SUCCESS)
}

/// Prints a warning for each name that no linked task has. It may still be a task of another program.
fn warn_about_unknown_tasks(names: &[String]) {
    let Ok(registry) = App::new().registry() else { return };
    let known: Vec<_> = registry.iter().flat_map(|task| task.def.names()).collect();
    for name in names.iter().filter(|name| !known.contains(&name.as_str())) {
        note(&format!("this program has no task named {name:?}{}", did_you_mean(name, &known)));
    }
}

/// Runs the HTTP API without a worker, until a signal arrives.
fn serve(program: &'static str, store: &StoreSettings, listen: Option<String>, label: Option<String>) -> CliResult {
    let web = Web::listen(program, &store.sources.web(listen, label, "127.0.0.1:8420").map_err(CliError::usage)?)?;
    store.check_exists()?;
    let log_format = store.sources.log_format(None).map_err(CliError::usage)?;
    settings::install_logging(settings::logging(log_format, None));
    let runtime = Builder::new_current_thread().enable_all().build().map_err(CliError::failure)?;
    runtime.block_on(async { web.serve(store.client()?).await })
}

/// Runs one command that needs the store.
fn run_session_command(
    program: &'static str,
    command: SessionCommand,
    store: &StoreSettings,
    registry: Option<Registry>,
) -> CliResult {
    if !command.creates_store() {
        store.check_exists()?;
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

/// Calls `work` with the program's tasks, for commands other than the worker. The set-up function may enqueue tasks
/// and open connections. It runs only if `force_set_up` is true, or if the program has no other tasks than those that
/// it registers.
fn with_app<T>(
    store: &StoreSettings,
    set_up: SetUpFn<'_>,
    force_set_up: bool,
    work: impl FnOnce(Registry) -> CliResult<T>,
) -> CliResult<T> {
    match App::new().registry() {
        Ok(registry) if !force_set_up => return work(registry),
        Ok(_) | Err(RegistryError::Empty) => {}
        Err(error) => return Err(CliError::usage(error)),
    }
    store.client()?.set_for_process();
    let runtime = Runtime::new().map_err(CliError::failure)?;
    // What set-up returned may need the runtime when it is dropped.
    let _entered = runtime.enter();
    let mut app = App::new();
    let _set_up_value = runtime.block_on(set_up(&mut app)).map_err(CliError::set_up)?;
    work(app.registry().map_err(CliError::usage)?)
}
