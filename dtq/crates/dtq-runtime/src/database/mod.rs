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
//! These calls take effect at the commit, in their order, and a rollback undoes them. Within a queue, transactions take
//! effect in the order of their commits. The calls work at every isolation level and in savepoints, and hold no lock
//! while the transaction is open. Two-phase commit is not supported.
//!
//! A call takes the store's schema, its limits and its encryption keys from the [current
//! client](crate::Client::current). If you create your own client, make it the current one, or pass it to
//! [`Call::on`](crate::Call::on).
//!
//! At `SERIALIZABLE`, the calls avoid reading each other's rows, because transactions would then abort each other. So
//! the limits on depth and signals count a committed call only once a worker or a client has used its queue. A signal
//! to a workflow that is just as new does read those rows, and so does the `dtq.task_records` view.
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
