//! The tasks that a program knows.

mod payload_check;
mod redaction;
pub(crate) mod registration;
