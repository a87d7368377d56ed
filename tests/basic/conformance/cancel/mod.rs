//! Cancelling tasks.

mod bulk;
mod by_id;
mod races;
mod requests;
