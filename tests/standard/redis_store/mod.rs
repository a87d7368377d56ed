//! The keys of the Redis store, and its behaviour when the server misbehaves. These tests use raw keys.

mod by_hand;
mod connections;
mod counts;
mod duplicates;
mod fast_path;
mod foreign_writes;
mod gather;
mod idle_workers;
mod keys;
mod large_payloads;
mod limits;
mod listing;
mod lost_history;
mod notifications;
mod order;
mod server_failures;
mod settings;
mod task_keys;
mod tls;
mod watch;
