//! Detects that a task waits for a result that cannot exist until that task has finished.

use dtq_core::types::{Record, Status};

use super::{Client, ResultError};
use crate::context::current;

/// Returns an error if the caller is a task that keeps the unfinished task `awaited` from finishing.
pub(super) async fn detect(client: &Client, awaited: &Record) -> Option<ResultError> {
    let ctx = current::get()?;
    let is_same_store = ctx.store()?.location().unique_name == client.store().location().unique_name;
    if !is_same_store || ctx.task_id().queue() != awaited.id.queue() {
        return None;
    }
    let deadlock = |reason| Some(ResultError::Deadlock { id: awaited.id.clone(), reason });
    if *ctx.task_id() == awaited.id {
        return deadlock("it is the current task");
    }

    let waits_for_group = awaited.waits_for.as_deref() == Some(Record::WAITS_FOR_GROUP);
    let waits_for_key = awaited.waits_for.as_deref() == Some(Record::WAITS_FOR_KEY);
    if !waits_for_group && !waits_for_key {
        return None;
    }
    // If this read fails, the wait continues, and its next check of the record repeats the read.
    let Ok(Some(caller)) = client.get(ctx.task_id()).await else { return None };
    // A function can outlast its task, for example after `complete_in`.
    if caller.status != Status::Running {
        return None;
    }
    // A caller that was enqueued before its task became `ordered` does not block its group.
    if waits_for_group && caller.is_ordered && caller.order == awaited.order && caller.group == awaited.group {
        return deadlock("it comes after the current task in their ordered group");
    }
    if waits_for_key && caller.task == awaited.task && caller.unique_key == awaited.unique_key {
        return deadlock("it has the unique key of the current task, and starts only after it");
    }
    None
}
