//! Enqueuing, and what the store keeps with a task.

mod delay;
mod metadata;
mod new_tasks;
mod payload;
mod secrets;
