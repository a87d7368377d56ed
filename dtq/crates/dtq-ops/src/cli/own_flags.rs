//! The flags that a program adds to the command line of `#[dtq::main]`.

use clap::error::ErrorKind;
use clap::parser::ValueSource;
use clap::{Arg, ArgMatches, Args, Command};

use super::error::{CliError, CliResult};

/// The type of the second parameter of `main`.
#[diagnostic::on_unimplemented(
    message = "`{Self}` cannot be the flags of `main`",
    label = "use a struct with `#[derive(clap::Args)]`"
)]
pub trait ProgramFlags: Args {}

#[diagnostic::do_not_recommend]
impl<F: Args> ProgramFlags for F {}

/// The flags of a program that has none.
#[derive(Debug, Args)]
pub struct NoFlags {}

/// The definition of the flags, without their type.
#[derive(Clone, Copy)]
pub(super) struct OwnFlags(pub(super) fn(Command) -> Command);

impl OwnFlags {
    fn alone(self) -> Command {
        self.0(Command::new(""))
    }

    /// Adds the flags to the program and to its `worker` command. Other commands do not require them.
    pub(super) fn add_to(self, program: Command) -> CliResult<Command> {
        let own = self.alone();
        let is_taken = |flag: &&Arg| {
            program.get_arguments().any(|other| other.get_id() == flag.get_id() || other.get_long() == flag.get_long())
        };
        if let Some(flag) = own.get_arguments().find(is_taken) {
            return Err(CliError::usage(format!(
                "dtq already has a flag named like the field `{}` of this program's flags: rename the field and its flag",
                flag.get_id()
            )));
        }
        let add = |command: Command| command.next_help_heading(None).args(own.get_arguments()).groups(own.get_groups());
        Ok(add(program).subcommand_negates_reqs(true).mut_subcommand("worker", add))
    }

    /// Returns the part of a command line that has the flags.
    pub(super) fn find(self, matches: &ArgMatches) -> Result<&ArgMatches, clap::Error> {
        let Some(worker) = matches.subcommand_matches("worker") else { return Ok(matches) };
        let is_given = |flag: &&Arg| {
            !flag.is_global_set() && matches.value_source(flag.get_id().as_str()) == Some(ValueSource::CommandLine)
        };
        match self.alone().get_arguments().find(is_given) {
            Some(flag) => Err(clap::Error::raw(
                ErrorKind::ArgumentConflict,
                format!("write the `{}` flag after `worker`\n", flag.get_id()),
            )),
            None => Ok(worker),
        }
    }
}
