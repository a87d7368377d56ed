//! The harness that all test tiers and the tools share. CONTRIBUTING.md describes the tiers.
//!
//! To add a check, write `async fn what_must_hold(w: &World)` in the file of its topic, and add its name to the
//! [`on_both_stores!`] list at the end of that file. Instead of sleeping, a check calls [`World::advance`], or waits with
//! [`eventually`].
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, reason = "a harness fails by panicking")]

mod bench;
mod checks;
mod drive;
mod ends;
mod eventually;
mod folders;
#[cfg(feature = "standard")]
pub mod http;
#[cfg(doctest)]
mod pages;
mod processes;
mod queues;
mod replies;
mod schedules;
mod servers;
mod tasks;
mod transitions;
mod verbs;
mod world;

pub use bench::{Bench, Probe, RealTime, failures};
pub use checks::*;
pub use drive::{Brought, LIFE};
pub use eventually::{PATIENCE, eventually, lasting, promptly};
pub use folders::{temp_dir, workspace_dir};
pub use processes::*;
pub use queues::{all_pages, applied};
pub use replies::{Reply, existing, in_progress};
pub use schedules::{NIGHTLY, due_run, every};
pub use servers::*;
pub use tasks::{
    DEFAULT, LEASE, RETENTION, SILENCE, TaskBuilder, failure, info, queue, task, unknown_id, want, worker,
};
pub use transitions::TRANSITIONS;
pub use verbs::Snapshot;
pub use world::{World, assert_sound};
