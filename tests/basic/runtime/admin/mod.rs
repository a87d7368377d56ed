//! Operator actions through a client.

mod bulk;
mod counting;
mod purge;
mod requeue;
mod typed;
