//! Operator actions through a client.

mod bulk;
mod requeue;
