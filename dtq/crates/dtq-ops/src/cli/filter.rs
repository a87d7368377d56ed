//! The flags that select tasks. There is one for each field of a [`TaskFilter`].

use clap::error::ErrorKind;
use clap::{Arg, ArgAction, ArgMatches, Args, Command, FromArgMatches};
use dtq_runtime::admin::TaskFilter;
use dtq_runtime::admin::filter::{FIELDS, Field};

/// A filter, as flags.
#[derive(Debug, Clone, Default)]
pub(super) struct FilterArgs(pub(super) TaskFilter);

impl FilterArgs {
    /// Returns the ids of the flags, except for some.
    pub(super) fn ids_except(excluded: &[&str]) -> Vec<&'static str> {
        FIELDS.iter().map(|field| field.name).filter(|name| !excluded.contains(name)).collect()
    }
}

fn flag(field: &'static Field) -> Arg {
    let check = |text: &str| (field.set)(&mut TaskFilter::default(), text).map(|()| text.to_owned());
    Arg::new(field.name)
        .long(field.name.replace('_', "-"))
        .value_name(field.value_name)
        .help(field.help)
        .help_heading("Filter")
        .action(if field.is_list { ArgAction::Append } else { ArgAction::Set })
        .value_parser(check)
}

impl Args for FilterArgs {
    fn augment_args(command: Command) -> Command {
        command.args(FIELDS.iter().map(flag))
    }

    fn augment_args_for_update(command: Command) -> Command {
        Self::augment_args(command)
    }
}

impl FromArgMatches for FilterArgs {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        let mut args = Self::default();
        args.update_from_arg_matches(matches)?;
        Ok(args)
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        for field in FIELDS {
            for text in matches.get_many::<String>(field.name).into_iter().flatten() {
                (field.set)(&mut self.0, text).map_err(|error| clap::Error::raw(ErrorKind::InvalidValue, error))?;
            }
        }
        Ok(())
    }
}
