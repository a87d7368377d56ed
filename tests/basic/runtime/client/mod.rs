//! Typed calls and their handles.

mod calls;
mod deadlock;
mod defaults;
mod metadata;
pub(crate) mod results;
mod send_futures;
pub(crate) mod task_keys;
mod validation;
mod watch;
