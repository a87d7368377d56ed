//! Lists tasks and applies actions to them. `dtq::admin` exports the public part.

pub mod bulk;
mod by_id;
mod counting;
mod dry_run;
mod edited_arguments;
pub mod enqueue_by_name;
pub mod error_pattern;
pub mod filter;
mod key_arguments;
pub mod outcomes;
mod requeue_guard;
pub mod scan;
mod series;
mod tasks;
mod typed;
pub mod unavailable;

pub use crate::client::changes::{ChangeError, InvalidChanges, TaskChanges};
pub use bulk::{BulkError, BulkReport, KeyConflict, RefusedTask};
pub use by_id::{Requeue, RequeueError};
pub use dtq_core::internal::times::TimeBound;
pub use dtq_core::store::{ActionOutcome, ChangeRefusal};
pub use filter::{ParseFilterError, TaskFilter};
pub use scan::TaskPage;
pub use tasks::Tasks;
pub use typed::{DecodeError, RowPage, TaskList, TaskRow};
