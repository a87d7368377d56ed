//! The command line as a subcommand of another program.

use std::ffi::{OsStr, OsString};
use std::path::Path;
use std::process::ExitCode;

use clap::builder::TypedValueParser;
use clap::error::ErrorKind;
use clap::{Arg, ArgMatches, Args, Command, FromArgMatches, value_parser};
use dtq_runtime::client::Client;
use dtq_runtime::task::set_up_result::SetUpResult;
use dtq_runtime::worker::app::App;

use super::args::{ProgramArgs, command_line};
use super::error::CliError;
use super::set_up::SetUpFn;
use super::{DEFAULT_CONNECT, Program, collisions, finish, help, run_program};

/// The argument that collects everything after the subcommand, for dtq to parse later.
const WORDS: &str = "dtq-command";
/// A hidden argument whose default is the name of the subcommand.
const MOUNT: &str = "dtq-mount";

/// The worker and the commands of [`#[dtq::main]`](https://docs.rs/dtq/latest/dtq/attr.main.html), as a subcommand of a
/// program that has its own `main` and its own [clap] command line.
///
/// dtq parses everything from its command on, so write the program's global flags first, as in
/// `shop --verbose jobs status`. If one of them is also a flag of dtq, such as `--config` or `-y`, or reads a `DTQ_*`
/// variable, parsing the subcommand fails with an error that names it.
///
/// To set the store in code, call [`Client::make_current`] before you run any of the program's subcommands.
///
/// ```no_run
/// use std::process::ExitCode;
/// use clap::Parser;
///
/// #[derive(Parser)]
/// enum Command {
///     /// Migrate the database
///     Migrate,
///     /// Run and manage background tasks
///     Jobs(dtq::Cli),
/// }
///
/// #[tokio::main]
/// async fn main() -> ExitCode {
///     match Command::parse() {
///         Command::Migrate => ExitCode::SUCCESS,
///         Command::Jobs(jobs) => jobs.version(env!("CARGO_PKG_VERSION")).run(set_up).await,
///     }
/// }
///
/// async fn set_up(app: &mut dtq::App) {
///     app.state(String::from("Hello"));
/// }
/// ```
#[derive(Clone)]
#[must_use = "call `run` or `run_blocking`"]
pub struct Cli {
    words: Vec<OsString>,
    name: String,
    version: Option<String>,
}

impl Cli {
    /// Sets the command that help texts and remedies show, such as `shop admin jobs`. The default is the name of the
    /// executable and that of the subcommand.
    pub fn name(self, name: impl Into<String>) -> Self {
        Self { name: name.into(), ..self }
    }

    /// Sets the version that the worker reports, unless `DTQ_VERSION` is set. By default it has none.
    pub fn version(self, version: impl Into<String>) -> Self {
        Self { version: Some(version.into()), ..self }
    }

    /// Runs the command, prints its errors, and returns its exit code.
    ///
    /// `set_up` is like the function under `#[dtq::main]`: it returns `()` or a `Result`, and runs only if the command
    /// needs it. The command has its own threads and its own Tokio runtime, so dropping this future does not stop it.
    pub async fn run<R: SetUpResult<M>, M>(self, set_up: impl AsyncFnOnce(&mut App) -> R + Send + 'static) -> ExitCode {
        const MAIN_STACK_SIZE: usize = 8 << 20;
        let name = self.name.clone();
        let (sender, receiver) = tokio::sync::oneshot::channel();
        let thread = std::thread::Builder::new().name("dtq-main".into()).stack_size(MAIN_STACK_SIZE);
        match thread.spawn(move || sender.send(self.run_blocking(set_up))) {
            // Without a code, the set-up function has panicked, and its message is printed.
            Ok(_) => receiver.await.unwrap_or(ExitCode::FAILURE),
            Err(error) => finish(&name, Err(CliError::failure(error))),
        }
    }

    /// Like [`run`](Self::run), for a `main` that is not async. It fails with exit code 2 inside a Tokio runtime.
    pub fn run_blocking<R: SetUpResult<M>, M>(self, set_up: impl AsyncFnOnce(&mut App) -> R + 'static) -> ExitCode {
        self.run_boxed(Box::new(|app| Box::pin(async move { set_up(app).await.into_result() })))
    }

    fn run_boxed(self, set_up: SetUpFn<'_>) -> ExitCode {
        let name: &'static str = self.name.leak();
        if tokio::runtime::Handle::try_current().is_ok() {
            return finish(
                name,
                Err(CliError::usage("`run_blocking` was called inside a Tokio runtime: await `run` instead")),
            );
        }
        let command = command_line::<ProgramArgs>(name).no_binary_name(true);
        let mut command = help::with_sections(command.mut_subcommand("completions", |command| command.hide(true)));
        if let Some(client) = Client::of_process() {
            let store = &client.store().location().unique_name;
            let help = format!("The store that this program has set; others are refused\n[default: {store}]");
            command = command.mut_arg("url", |url| url.help(help));
        }
        let args = match command
            .try_get_matches_from_mut(self.words)
            .map_err(|error| help::suggest_nested(&command, error))
            .and_then(|matches| ProgramArgs::from_arg_matches(&matches))
        {
            Ok(args) => args,
            Err(error) => {
                let _ = error.print();
                return u8::try_from(error.exit_code()).map_or(ExitCode::FAILURE, ExitCode::from);
            }
        };
        let program = Program { name, version: self.version.as_deref(), connect: DEFAULT_CONNECT, command_line: None };
        finish(name, run_program(program, args, set_up))
    }
}

dtq_core::impl_debug!(
    /// Leaves out the arguments, which may contain passwords.
    Cli { name: self.name, .. }
);

/// Refuses a subcommand in which the program would consume a flag that is meant for dtq.
///
/// It parses the default of [`MOUNT`], because only a value parser sees the finished subcommand, with the global flags
/// of its parents and the flags that were added after mounting.
#[derive(Clone)]
struct CollisionCheck;

impl TypedValueParser for CollisionCheck {
    type Value = String;

    fn parse_ref(&self, command: &Command, _: Option<&Arg>, mount: &OsStr) -> Result<String, clap::Error> {
        let mount = mount.to_string_lossy().into_owned();
        match collisions::find(command.get_arguments(), &command_line::<ProgramArgs>("dtq")) {
            Some(name) => Err(collision(&name, &mount)),
            None => Ok(mount),
        }
    }
}

/// Refuses a flag of dtq that the program has consumed before the subcommand. clap does not show a subcommand the flags
/// of its parents unless they are global, so this reads the command line of the process.
fn check_earlier_flags(mount: &str, words: &[OsString]) -> Result<(), clap::Error> {
    let all: Vec<_> = std::env::args_os().skip(1).collect();
    // The program may have parsed other arguments than those of the process. Then there is nothing to check.
    let Some(earlier) = all.strip_suffix(words) else { return Ok(()) };
    if words.is_empty() && !earlier.iter().any(|word| word == mount) {
        return Ok(());
    }
    match collisions::find_in_words(earlier, &command_line::<ProgramArgs>("dtq")) {
        Some(name) => Err(collision(&name, mount)),
        None => Ok(()),
    }
}

fn collision(name: &str, mount: &str) -> clap::Error {
    let message = format!(
        "this program's `{name}` collides with the one of its `{mount}` commands: rename it, or define it only on the \
         program's other subcommands\n"
    );
    clap::Error::raw(ErrorKind::ArgumentConflict, message)
}

impl Args for Cli {
    fn augment_args(command: Command) -> Command {
        let mount = Arg::new(MOUNT).long(MOUNT).hide(true).default_value(command.get_name().to_owned());
        let words = Arg::new(WORDS)
            .value_name("COMMAND")
            .help("A command such as worker or status; --help lists them")
            .num_args(..)
            .trailing_var_arg(true)
            .allow_hyphen_values(true)
            .value_parser(value_parser!(OsString));
        command.disable_help_flag(true).arg(mount.value_parser(CollisionCheck)).arg(words)
    }

    fn augment_args_for_update(command: Command) -> Command {
        Self::augment_args(command)
    }
}

impl FromArgMatches for Cli {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        let path = std::env::args_os().next().unwrap_or_default();
        let executable = Path::new(&path).file_stem().unwrap_or_default().display();
        let mount = matches.get_one::<String>(MOUNT).map_or("", String::as_str);
        let words: Vec<_> = matches.get_many(WORDS).unwrap_or_default().cloned().collect();
        check_earlier_flags(mount, &words)?;
        Ok(Self { words, name: format!("{executable} {mount}"), version: None })
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        Self::from_arg_matches(matches).map(|new| self.words = new.words)
    }
}
