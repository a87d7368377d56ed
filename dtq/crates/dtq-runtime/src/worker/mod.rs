//! The worker: claims tasks, runs them, renews their leases and settles them. It uses the store only through
//! the `Store` trait.

pub mod app;
pub(crate) mod attempt;
mod by_queue;
mod claim;
pub(crate) mod errors;
pub mod health;
mod idle;
mod kept_steps;
mod leases;
pub mod lifecycle;
#[cfg(feature = "sqlite")]
mod manual;
mod pruning;
pub(crate) mod services;
pub(crate) mod state;
#[cfg_attr(not(feature = "subscribers"), path = "no_subscriptions.rs")]
mod subscriptions;
mod unreadable_workflows;

pub use errors::WorkerError;
pub use health::liveness::Liveness;
pub use health::readiness::Readiness;
pub use health::subscriber_stats::SubscriberStats;
pub use lifecycle::{RunningWorker, ShutdownReport, Worker};
#[cfg(feature = "sqlite")]
pub(crate) use manual::{Amount, Claimed, ManualWorker, declare_for_producers, run_due_schedules};
pub use state::postponements::MAX_UNDECODABLE_DELAY;

pub use crate::environment::worker_config::WorkerConfig;
