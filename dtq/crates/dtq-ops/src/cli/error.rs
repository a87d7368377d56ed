//! Errors of a command, with their exit codes.

use dtq_core::store::StoreError;
use dtq_core::types::task_error::BoxError;

/// Exit codes. They are stable for scripts and supervisors, and docs/reference/configuration.md lists them.
pub(super) mod exit {
    /// The store or the command failed, or a confirmation was declined.
    pub(in crate::cli) const FAILURE: u8 = 1;
    /// A setting, an option or a task definition is invalid.
    pub(in crate::cli) const USAGE: u8 = 2;
    /// The set-up function failed.
    pub(in crate::cli) const SET_UP: u8 = 3;
    /// Some tasks were released unfinished or could not be settled, or a signal ended `--until-idle` early.
    pub(in crate::cli) const NOT_DRAINED: u8 = 4;
    /// `--until-idle` has left new dead letters.
    pub(in crate::cli) const DEAD_LETTERS: u8 = 5;
    /// A second signal ended the shutdown early.
    pub(in crate::cli) const INTERRUPTED: u8 = 130;
}

/// The result of a command.
pub(super) type CliResult<T = ()> = Result<T, CliError>;

/// An error with its exit code.
#[derive(Debug)]
pub(super) struct CliError {
    pub(super) code: u8,
    /// The message; empty when the command has already printed it.
    pub(super) message: String,
}

impl CliError {
    pub(super) fn usage(error: impl ToString) -> Self {
        Self { code: exit::USAGE, message: error.to_string() }
    }

    pub(super) fn set_up(error: BoxError) -> Self {
        Self { code: exit::SET_UP, message: format!("set-up: {error}") }
    }

    pub(super) fn failure(error: impl ToString) -> Self {
        Self { code: exit::FAILURE, message: error.to_string() }
    }

    /// Creates an error that prints nothing.
    pub(super) fn silent(code: u8) -> Self {
        Self { code, message: String::new() }
    }
}

impl From<StoreError> for CliError {
    fn from(error: StoreError) -> Self {
        match error {
            StoreError::InvalidGroup { .. } | StoreError::ConflictingLimit(_) => Self::usage(error),
            _ => Self::failure(error),
        }
    }
}
