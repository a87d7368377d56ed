//! Typed calls and their handles.

mod arguments;
mod calls;
mod keys;
mod payload;
mod requeue;
mod send;
