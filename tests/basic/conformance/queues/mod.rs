//! Operations on a whole queue.

mod pause;
mod purge;
mod stats;
