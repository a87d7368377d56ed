//! Which tasks a claim delivers, and how a worker waits for them.

mod begun_work;
mod may_start;
mod next_work;
mod order;
mod quota;
mod ready_tasks;
mod redelivery;
mod time_to_live;
mod unknown_tasks;
mod wait;
