//! What `#[dtq::task]` describes: the definition of a task, its arguments, its keys, and what its function may return.

pub(crate) mod arguments;
pub(crate) mod comparison;
pub mod config;
pub mod definition;
pub(crate) mod erased;
pub(crate) mod failed_task;
pub(crate) mod generated;
pub(crate) mod implementation;
pub(crate) mod keys;
pub(crate) mod outcome;
mod secrets;
pub mod set_up_result;
pub(crate) mod shared_options;
mod unknown_fields;
