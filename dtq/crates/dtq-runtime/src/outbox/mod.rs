//! Enqueues tasks inside a transaction of the application's database, with the transactional outbox pattern.
//!
//! [`Call::via_outbox`](crate::Call::via_outbox) inserts a row into the *outbox*, the `dtq_outbox` table in
//! your Postgres or SQLite database. A [`Relay`] in the workers enqueues the committed rows. So a commit creates
//! exactly one task, and a rollback creates none. In the other direction, [`first_time`] lets a handler apply its
//! database writes only once.
//!
//! If the store is your Postgres database, you need none of this: see [`database`](crate::database). Otherwise:
//!
//! 1. Enable the `outbox` feature, and create the tables with your own migration. `dtq store outbox-schema postgres`
//!    and [`Dialect::schema`] have the statements.
//! 2. Name your database driver once in the program, with [`driver!`](crate::driver).
//! 3. Give the worker a small connection pool of its own, with [`App::outbox`](crate::App::outbox).
//!
//! ```
//! use dtq::database::Transaction;
//! use dtq::prelude::*;
//!
//! #[dtq::task]
//! async fn welcome(user: u64) {}
//!
//! /// With sqlx, the type of `tx` is `&mut sqlx::Transaction<'_, Postgres>`.
//! async fn after_insert<M>(tx: impl Transaction<M>, user: u64) -> Result<(), EnqueueError> {
//!     welcome::enqueue(user).via_outbox(tx).await
//! }
//! ```
//!
//! With sqlx and Postgres, step 2 is `dtq::driver!(sqlx::Postgres);` and step 3 is `app.outbox(relay_pool)`. Without
//! a relay, committed rows wait in the table. An idle relay polls every 100 ms by default, and the task then runs at
//! least once, like any other.
//!
//! The "The outbox" chapter of the dtq book has a complete program, and explains how to operate relays.
//!
//! # Tables
//! The table names are fixed. On Postgres, the connection's `search_path` selects the schema. A relay logs a warning if
//! row-level security policies apply to its role.
//!
//! On SQLite, do not continue a transaction after an error, because SQLite may have rolled it back.
//!
//! # Rows from other programs
//! A row has the task's `queue`, its name in `task`, its arguments in `payload`, and optionally the `options` of the
//! call, such as `{"delay": "10m", "meta": {"request": "f3a9"}}`. To use a queue other than the task's own, name it in
//! the options too.
//!
//! A row waits while it has a field that the task's types do not have, has an option of a newer dtq, or exceeds the
//! `max_payload` of the relay's client. A row whose `at` is beyond its `ttl` fails.

// In the application's transaction.
mod inbox;
mod insert;
mod row_format;

// The relay.
mod delivery;
mod in_flight;
mod ownership;
mod relay;
mod resolve;
mod status;
mod table;
#[cfg(feature = "sqlite")]
mod test_relay;

pub use crate::database::drivers::Database;
pub use dtq_core::store::outbox_sql::Dialect;
pub use dtq_core::types::outbox::{Backlog, DatabaseProblem, RelayInfo};
pub use inbox::{InboxError, InboxKey, first_time, first_time_blocking};
pub use relay::Relay;
pub(crate) use table::Outbox;
