//! Operator actions through a client.

mod bulk;
mod purge;
mod requeue;
mod typed;
