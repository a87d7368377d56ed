//! The top-level `--help`, which fits on one screen, and the hint for an unknown command.
//!
//! clap cannot list subcommands under headings, so this module writes them into a help template.

use clap::Command;
use clap::error::{ContextKind, ContextValue};

/// The headings, each with the names of its commands.
const SECTIONS: &[(&str, &[&str])] = &[
    ("Run", &["worker", "serve"]),
    ("Inspect", &["status", "failures", "doctor", "workers", "tasks", "events", "audit"]),
    ("Tasks", &["enqueue", "get", "list", "cancel", "run-now", "change", "requeue", "signal"]),
    ("Manage", &["dlq", "queue", "schedule", "store", "completions"]),
];

/// Makes the help of `program` list its visible commands under headings. Call it again after hiding a command.
pub(super) fn with_sections(program: Command) -> Command {
    // A style is switched on by `{style}`, and off by `{style:#}`.
    let header = *program.get_styles().get_header();
    let literal = *program.get_styles().get_literal();
    let width = program.get_subcommands().map(|command| command.get_name().len()).max().unwrap_or_default();

    let mut template = String::from("{usage-heading} {usage}\n\n");
    for (heading, names) in SECTIONS {
        template += &format!("{header}{heading}:{header:#}\n");
        for name in *names {
            if let Some(command) = program.find_subcommand(*name)
                && !command.is_hide_set()
            {
                let about = command.get_about().cloned().unwrap_or_default();
                template += &format!("  {literal}{name:width$}{literal:#}  {about}\n");
            }
        }
    }
    template += &format!("{header}Options:{header:#}\n{{options}}");
    program.help_template(template)
}

/// Makes the error for an unknown command such as `migrate` suggest `store migrate`.
pub(super) fn suggest_nested(program: &Command, mut error: clap::Error) -> clap::Error {
    let Some(ContextValue::String(word)) = error.get(ContextKind::InvalidSubcommand) else { return error };
    let nested: Vec<_> = program
        .get_subcommands()
        .filter(|parent| parent.get_name() != "help" && parent.find_subcommand(word).is_some())
        .map(|parent| format!("{} {word}", parent.get_name()))
        .collect();
    if !nested.is_empty() {
        error.insert(ContextKind::SuggestedSubcommand, ContextValue::Strings(nested));
    }
    error
}

#[cfg(test)]
mod tests {
    use crate::cli::args::{ProgramArgs, ToolArgs, command_line};

    #[test]
    fn the_help_lists_each_visible_command() {
        for program in [command_line::<ProgramArgs>("app"), command_line::<ToolArgs>("dtq")] {
            let help = program.clone().render_help().to_string();
            for command in program.get_subcommands() {
                let name = command.get_name();
                let is_listed = help.contains(&format!("\n  {name} "));
                assert_eq!(is_listed, !command.is_hide_set(), "{name} in SECTIONS:\n{help}");
            }
        }
    }
}
