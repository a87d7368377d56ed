//! What the store records during an attempt.

mod details;
mod once;
mod progress;
