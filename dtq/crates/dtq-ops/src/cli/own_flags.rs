//! The flags that a program adds to the command line of `#[dtq::main]`.

use clap::error::ErrorKind;
use clap::parser::ValueSource;
use clap::{Arg, ArgGroup, ArgMatches, Args, Command};

use super::collisions;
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
    /// Returns a command that has only these flags.
    fn alone(self) -> Command {
        self.0(Command::new(""))
    }

    /// Adds the flags to the program and to its `worker` command. Other commands do not require them.
    pub(super) fn add_to(self, program: Command) -> CliResult<Command> {
        let own = self.alone();
        if own.get_arguments().next().is_none() {
            return Ok(program);
        }
        check_names(&own, program.clone())?;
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

/// Returns an error if the program's flags use a name that dtq uses.
fn check_names(own: &Command, mut dtq: Command) -> CliResult {
    // This adds `--help` and `-h`.
    dtq.build();
    // clap tells arguments apart by the names of their fields, and groups by the names of their types.
    let is_taken = |flag: &&Arg| {
        let others = if flag.is_global_set() { collisions::all_arguments(&dtq) } else { dtq.get_arguments().collect() };
        others.iter().any(|other| other.get_id() == flag.get_id())
    };
    let field = own.get_arguments().find(is_taken).map(Arg::get_id);
    let group = own.get_groups().map(ArgGroup::get_id).find(|&id| dtq.get_groups().any(|other| other.get_id() == id));
    match collisions::find(own.get_arguments(), &dtq).or(field.or(group).map(ToString::to_string)) {
        Some(name) => {
            Err(CliError::usage(format!("this program's flags use `{name}`, which belongs to dtq: rename it")))
        }
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;
    use crate::cli::args::ProgramArgs;

    #[test]
    fn colliding_flags_are_refused() {
        for (own, name) in [
            (Command::new("").arg(Arg::new("host").short('h')), "`-h`"),
            (Command::new("").arg(Arg::new("pretend").long("dry-run")), "`--dry-run`"),
            (Command::new("").arg(Arg::new("url").long("site")), "`url`"),
            (Command::new("").arg(Arg::new("yes").long("agree").global(true)), "`yes`"),
            (Command::new("").group(ArgGroup::new("StoreArgs")), "`StoreArgs`"),
        ] {
            let error = check_names(&own, ProgramArgs::command()).unwrap_err();
            assert!(error.message.contains(name), "{error:?}");
        }
    }
}
