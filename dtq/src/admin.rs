//! Listing tasks, and cancelling, changing, running, requeuing, discarding or purging them in bulk.
//!
//! [`Client::tasks`](crate::Client::tasks) returns a selection of [`Tasks`]. Narrow it with filters, then read it or
//! apply an action. The CLI, the HTTP API and the dashboard are built on this module and use the same names. Every
//! action takes a reason, which is recorded in the [audit log](crate::Queue::audit).
//!
//! ```
//! # async fn example(client: &dtq::Client) -> Result<(), Box<dyn std::error::Error>> {
//! // Requeue the dead letters that timed out.
//! let dead_letters = client.queue("billing").dead_letters();
//! let report = dead_letters.error_contains("timed out").requeue("the gateway is back").await?;
//! println!("requeued {} tasks", report.done);
//! # Ok(()) }
//! ```
//!
//! # The audit log
//!
//! Each entry is written in the same atomic step as its action, and an action that changes nothing writes none. On
//! Postgres, each call of the SQL function `dtq.cancel` adds an entry, so cancelling many tasks that way displaces
//! older entries. The actor is the first of these that exists:
//!
//! | Source of the action | Actor |
//! |---|---|
//! | Rust | The name passed to `Client::acting_as`, `DTQ_ACTOR`, or the name of the program |
//! | Command line | `DTQ_ACTOR`, the logged-in user, or the name of the program |
//! | Dashboard and HTTP API | The name of the API key or of the visitor, or `http` |

pub use dtq_runtime::admin::{
    ActionOutcome, BulkError, BulkReport, ChangeError, ChangeRefusal, InvalidChanges, KeyConflict, ParseFilterError,
    RefusedTask, Requeue, RequeueError, TaskChanges, TaskFilter, TaskPage, Tasks, TimeBound,
};
