//! The common imports of a program with tasks: `use dtq::prelude::*;`.

#[cfg(feature = "sqlite")]
pub use crate::testing::TestApp;
pub use crate::types::{QueueName, TaskId};
pub use crate::{
    App, Call, Client, Context, EnqueueError, FailedTask, Flow, Handle, Outcome, ResultExt, Secret, Signal, Task,
    TaskError, TaskOutput,
};
#[cfg(feature = "subscribers")]
pub use crate::{Fields, Json, Message};
pub use dtq_macros::{implement, subscriber, task};
