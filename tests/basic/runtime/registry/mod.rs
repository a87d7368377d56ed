//! The tasks that a program knows.

mod payload_check;
mod redaction;
mod registration;
