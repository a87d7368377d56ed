//! The keys of the Redis store, and its behaviour when the server misbehaves. These tests use raw keys.

mod actions;
mod command_counts;
mod connections;
mod due_times;
mod duplicates;
mod fast_path;
mod foreign_writes;
mod idle_workers;
mod key_lifetimes;
mod large_payloads;
mod limits;
mod listing;
mod lost_history;
mod lua_errors;
mod notifications;
mod requeue;
mod server_failures;
mod settings;
mod shared_round_trips;
mod task_keys;
mod tls;
mod write_order;
