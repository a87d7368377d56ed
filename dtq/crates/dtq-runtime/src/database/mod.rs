//! Changes tasks together with your own data, in one database transaction.
//!
//! If the store is your application's Postgres database, name your driver once with [`driver!`](crate::driver). Then
//! you can:
//!
//! - enqueue with [`Call::in_transaction`](crate::Call::in_transaction), which returns the task's handle;
//! - cancel and change tasks with [`ActionCall::in_transaction`](crate::ActionCall::in_transaction);
//! - send signals with [`SignalCall::in_transaction`](crate::SignalCall::in_transaction);
//! - commit a task's success together with its writes, with [`Context::complete_in`](crate::Context::complete_in).
//!
//! These calls take effect at the commit, in their order, and a rollback undoes them. They work at every isolation
//! level, and hold no lock while the transaction is open.
//!
//! ```
//! use dtq::database::Transaction;
//! use dtq::prelude::*;
//!
//! #[dtq::task]
//! async fn welcome(user: u64) {}
//!
//! /// With sqlx, the type of `tx` is `&mut sqlx::PgConnection`.
//! async fn after_insert<M>(tx: impl Transaction<M>, user: u64) -> Result<String, EnqueueError> {
//!     let task = welcome::enqueue(user).in_transaction(tx).await?;
//!     Ok(task.id().to_string())
//! }
//! ```
//!
//! If the store is anywhere else, use an [outbox](crate::outbox), which needs the `outbox` feature.

mod calls;
mod completion;
pub(crate) mod drivers;
pub(crate) mod statement;

pub use calls::ActionError;
pub use drivers::{BlockingTransaction, Database, DatabaseFuture, Transaction};
pub use dtq_core::store::outbox_sql::Dialect;
pub use dtq_core::types::DatabaseError;
