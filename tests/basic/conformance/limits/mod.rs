//! Concurrency limits, rate limits and depth limits.

mod backlogs;
mod changes;
mod declared_queues;
mod depth;
mod parked;
mod queue_concurrency;
mod rate;
mod task_concurrency;
mod under_load;
