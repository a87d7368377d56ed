//! The ways in which an attempt can end.

mod long_failures;
mod on_failure;
mod release;
mod retry;
mod settlements;
mod snooze;
mod transitions;
