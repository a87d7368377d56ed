//! Cron expressions, durations and spelling suggestions, which the macros need at compile time and the library at run
//! time. They have a crate of their own so that the macros can be built without waiting for `dtq-core`.
//!
//! This crate is an internal part of [dtq](https://docs.rs/dtq), and has no stable API. Depend on `dtq` instead.

pub mod cron;
pub mod duration;
pub mod suggest;
