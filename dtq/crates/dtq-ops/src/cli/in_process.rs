//! Runs a command on the caller's runtime and client, so that the simulator can use the command line.

use std::cell::RefCell;
use std::io::Write;
use std::rc::Rc;

use clap::Parser;
use dtq_runtime::admin::unavailable::Unavailable;
use dtq_runtime::client::Client;
use dtq_runtime::worker::app::App;

use super::commands::SessionCommand;
use super::commands::tasks::Tasks;
use super::error::CliResult;
use super::output::Output;
use super::session::Session;

/// The commands that work on a store.
#[derive(Parser)]
#[command(no_binary_name = true)]
enum Command {
    Tasks(Tasks),
    #[command(flatten)]
    Session(Box<SessionCommand>),
}

/// Runs a command of a program with these tasks, and returns its standard output.
///
/// # Errors
/// Returns the error message of the command. A command that only reports problems and exits with 1 is not an error.
pub async fn run_command(client: &Client, app: &App, arguments: &[&str]) -> Result<String, String> {
    let command = Command::try_parse_from(arguments).map_err(|error| error.to_string())?;
    let registry = app.registry().map_err(|error| error.to_string())?;
    let output = Captured::default();
    let mut session = Session {
        program: "app",
        client: client.clone(),
        registry: Some(registry.clone()),
        out: Output::plain(output.clone()),
        unavailable: Unavailable::default(),
    };
    let ended: CliResult = match command {
        Command::Tasks(tasks) if tasks.check => tasks.check(&mut session, &registry).await,
        Command::Tasks(tasks) => tasks.list(&registry, &mut session.out),
        Command::Session(command) => command.run(&mut session).await,
    };
    match ended {
        Err(error) if !error.message.is_empty() => Err(error.message),
        _ => Ok(String::from_utf8_lossy(&output.0.borrow()).into_owned()),
    }
}

#[derive(Clone, Default)]
struct Captured(Rc<RefCell<Vec<u8>>>);

impl Write for Captured {
    fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
        self.0.borrow_mut().write(bytes)
    }

    fn flush(&mut self) -> std::io::Result<()> {
        Ok(())
    }
}
