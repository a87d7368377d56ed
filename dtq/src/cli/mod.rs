//! The command line of a program with `#[dtq::main]`, and of the command `dtq`. Both have the same commands.

mod args;
mod commands;
mod confirm;
mod failure;
mod filter;
mod output;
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

use tokio::runtime::{Builder, Runtime};

use crate::admin::unavailable::Unavailable;
use crate::client::Client;
use crate::registry::{Registry, RegistryError};
use crate::store::connect;
use crate::worker::app::App;

use args::{Command, ProgramArgs, StoreArgs, ToolArgs, WorkerArgs, parse_as};
use commands::Verb;
use failure::{Done, Failure};
use output::{Output, note};
use session::Session;
use settings::{Found, Settings, Sources};
use web::Web;

pub use set_up::{SetUp, setup_result};

/// Creates the client for a URL.
pub type Connect = fn(&str) -> Result<Client, crate::store::StoreError>;

/// The default of the `connect` option of `#[dtq::main]`.
pub const DEFAULT_CONNECT: Connect = Client::connect;

/// Runs a program with `#[dtq::main]`: parses the command line, reads the settings, and runs the worker or another
/// command. `version` is that of the program's package.
pub fn main(
    program: &'static str,
    version: Option<&str>,
    connect: Connect,
    set_up: impl for<'a> FnOnce(&'a mut App) -> SetUp<'a>,
) -> ExitCode {
    finish(program, run_program(program, version, connect, parse_as(program), set_up))
}

/// Runs the command `dtq`.
pub fn tool() -> ExitCode {
    const NAME: &str = "dtq";
    finish(NAME, run_tool(NAME, parse_as(NAME)))
}

fn finish(program: &str, ended: Done<ExitCode>) -> ExitCode {
    ended.unwrap_or_else(|failure| {
        for line in failure.message.lines() {
            note(&format!("{program}: {line}"));
        }
        ExitCode::from(failure.code)
    })
}

fn run_program(
    program: &'static str,
    version: Option<&str>,
    connect: Connect,
    args: ProgramArgs,
    set_up: impl for<'a> FnOnce(&'a mut App) -> SetUp<'a>,
) -> Done<ExitCode> {
    let choice = StoreChoice::read(&args.store, connect);
    match args.command.unwrap_or_else(|| Command::Worker(WorkerArgs::default())) {
        Command::Completions(completions) => completions.run::<ProgramArgs>(program)?,
        Command::Worker(flags) => {
            let choice = choice?;
            let mut settings = Settings::read(&choice.sources, flags.or(args.worker)).map_err(Failure::usage)?;
            if settings.worker.version.is_empty() {
                settings.worker.version = version.unwrap_or_default().to_owned();
            }
            return worker::run(settings, || choice.client(), set_up);
        }
        Command::Serve(flags) => {
            serve(&choice?, flags.listen.or(args.worker.listen), flags.label.or(args.worker.label))?;
        }
        Command::Key(key) => web::create_key(&key)?,
        Command::Tasks(tasks) => {
            let choice = choice?;
            let registry = registry(&choice, set_up, tasks.set_up)?;
            match tasks.check {
                true => on_store(program, &choice, None, async |session| tasks.check(session, &registry).await)?,
                false => tasks.list(&registry, &mut Output::standard())?,
            }
        }
        Command::Verb(verb) => {
            let choice = choice?;
            let registry = match &verb {
                // The set-up function may open connections that such a command does not need.
                verb if verb.task().is_none() => App::new().registry().ok(),
                _ => Some(registry(&choice, set_up, false)?),
            };
            run_verb(program, verb, &choice, registry)?;
        }
    }
    Ok(ExitCode::SUCCESS)
}

fn run_tool(name: &'static str, args: ToolArgs) -> Done<ExitCode> {
    let without_tasks = |command| {
        Failure::usage(format!(
            "{name} has no tasks: `{command}` is a command of the program that has them (the one with #[dtq::main])"
        ))
    };
    match args.command {
        Command::Worker(_) => return Err(without_tasks("worker")),
        Command::Tasks(_) => return Err(without_tasks("tasks")),
        Command::Completions(completions) => completions.run::<ToolArgs>(name)?,
        Command::Serve(flags) => serve(&StoreChoice::read(&args.store, Client::connect)?, flags.listen, flags.label)?,
        Command::Key(key) => web::create_key(&key)?,
        Command::Verb(verb) => run_verb(name, verb, &StoreChoice::read(&args.store, Client::connect)?, None)?,
    }
    Ok(ExitCode::SUCCESS)
}

/// Runs the HTTP API without a worker, until a signal arrives.
fn serve(choice: &StoreChoice, listen: Option<String>, label: Option<String>) -> Done {
    let web = Web::listen(&choice.sources.web(listen, label, "127.0.0.1:8420").map_err(Failure::usage)?)?;
    choice.exists()?;
    let _ = tracing::dispatcher::set_global_default(settings::logging(false));
    let runtime = Builder::new_current_thread().enable_all().build().map_err(Failure::work)?;
    runtime.block_on(async { web.serve(choice.client()?).await })
}

/// Runs one command that needs the store.
fn run_verb(program: &'static str, verb: Verb, choice: &StoreChoice, registry: Option<Registry>) -> Done {
    let creates = verb.creates();
    let work = async |session: &mut Session| verb.run(session).await;
    if creates { with_session(program, choice, registry, work) } else { on_store(program, choice, registry, work) }
}

/// Runs a command on a store that must exist.
fn on_store(
    program: &'static str,
    choice: &StoreChoice,
    registry: Option<Registry>,
    work: impl AsyncFnOnce(&mut Session) -> Done,
) -> Done {
    choice.exists()?;
    with_session(program, choice, registry, work)
}

fn with_session(
    program: &'static str,
    choice: &StoreChoice,
    registry: Option<Registry>,
    work: impl AsyncFnOnce(&mut Session) -> Done,
) -> Done {
    let runtime = Builder::new_current_thread().enable_all().build().map_err(Failure::work)?;
    runtime.block_on(async {
        let unavailable = Unavailable::default();
        let mut session = Session { program, client: choice.client()?, registry, out: Output::standard(), unavailable };
        work(&mut session).await?;
        session.check_complete()
    })
}

/// The URL of the store, with the settings that it comes from.
struct StoreChoice {
    sources: Sources,
    url: Found<String>,
    connect: Connect,
}

impl StoreChoice {
    fn read(args: &StoreArgs, connect: Connect) -> Done<Self> {
        let sources = Sources::read(args).map_err(Failure::usage)?;
        let url = sources.url(args).map_err(Failure::usage)?;
        Ok(Self { sources, url, connect })
    }

    /// Returns an error if the file of an embedded store does not exist.
    fn exists(&self) -> Done {
        let Some(file) = connect::missing_file(&self.url.value) else { return Ok(()) };
        let (file, source) = (file.display(), &self.url.source);
        Err(Failure::work(format!(
            "there is no store at {file} (from {source}): no task was enqueued there yet. Select another one with --url or \
             DTQ_URL"
        )))
    }

    fn client(&self) -> Done<Client> {
        let source = &self.url.source;
        (self.connect)(&self.url.value).map_err(|error| Failure::usage(format!("url (from {source}): {error}")))
    }
}

/// Returns the program's tasks, for commands other than the worker. The set-up function may enqueue tasks and open
/// connections. It runs only if `with_set_up` is true, or if the program has no other tasks than those that it registers.
fn registry(
    choice: &StoreChoice,
    set_up: impl for<'a> FnOnce(&'a mut App) -> SetUp<'a>,
    with_set_up: bool,
) -> Done<Registry> {
    let mut app = App::new();
    match app.registry() {
        Ok(registry) if !with_set_up => return Ok(registry),
        Ok(_) | Err(RegistryError::Empty) => {}
        Err(error) => return Err(Failure::usage(error)),
    }
    choice.client()?.make_current();
    let runtime = Runtime::new().map_err(Failure::work)?;
    // What set-up returned may need the runtime when it is dropped.
    let _entered = runtime.enter();
    let _kept = runtime.block_on(set_up(&mut app)).map_err(Failure::set_up)?;
    app.registry().map_err(Failure::usage)
}
