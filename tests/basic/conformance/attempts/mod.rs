//! What the store records during an attempt.

mod details;
mod once;
pub(crate) mod progress;
