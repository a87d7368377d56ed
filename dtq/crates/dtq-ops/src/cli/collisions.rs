//! Finds the flags of a program that could be mistaken for those of dtq.

use std::ffi::OsString;

use clap::{Arg, Command};

/// Returns the arguments of a command and of all its subcommands.
pub(super) fn all_arguments(command: &Command) -> Vec<&Arg> {
    command.get_arguments().chain(command.get_subcommands().flat_map(all_arguments)).collect()
}

/// Returns a flag or an environment variable of the program's arguments that belongs to `dtq` or to one of its
/// subcommands.
pub(super) fn find<'a>(own: impl IntoIterator<Item = &'a Arg>, dtq: &Command) -> Option<String> {
    let taken: Vec<_> = all_arguments(dtq).into_iter().flat_map(spellings).collect();
    own.into_iter().flat_map(spellings).find(|name| name.starts_with("DTQ_") || taken.contains(name))
}

/// Returns a flag of `dtq` or of one of its subcommands that occurs in the program's part of a command line.
pub(super) fn find_in_words(words: &[OsString], dtq: &Command) -> Option<String> {
    let is_given = |flag: &String| words.iter().any(|word| sets_flag(&word.to_string_lossy(), flag));
    all_arguments(dtq).into_iter().flat_map(spellings).find(is_given)
}

/// Returns true if `word` is the flag, alone or with a value, as in `--url`, `--url=x` or `-qx`.
fn sets_flag(word: &str, flag: &str) -> bool {
    let Some(rest) = word.strip_prefix(flag) else { return false };
    let is_short = !flag.starts_with("--");
    is_short || rest.is_empty() || rest.starts_with('=')
}

/// Returns all ways to set an argument, such as `--yes` and `-y`.
fn spellings(argument: &Arg) -> Vec<String> {
    let long = argument.get_long().into_iter().chain(argument.get_all_aliases().unwrap_or_default());
    let short = argument.get_short().into_iter().chain(argument.get_all_short_aliases().unwrap_or_default());
    let variable = argument.get_env().map(|name| name.to_string_lossy().into_owned());
    long.map(|name| format!("--{name}")).chain(short.map(|name| format!("-{name}"))).chain(variable).collect()
}
