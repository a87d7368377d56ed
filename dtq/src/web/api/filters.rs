//! Filters of tasks and dead letters. A list and a bulk action take the same fields.

use super::fields::Fields;
use crate::internal::times::{duration, when};
use crate::types::{DeadLetterFilter, Status, TaskFilter, Timestamp};
use crate::web::errors::HttpError;

/// Takes statuses that are separated by commas. The default is those of unfinished tasks.
pub(super) fn statuses(it: &mut Fields) -> Result<Vec<Status>, HttpError> {
    let given = it.parse("status", |text| text.split(',').map(str::parse::<Status>).collect())?;
    Ok(given.unwrap_or_else(|| Status::UNFINISHED.to_vec()))
}

/// Reads a filter of tasks. A time such as `2h` counts back from `now`.
pub(super) fn tasks(it: &mut Fields, now: Timestamp) -> Result<TaskFilter, HttpError> {
    let time = |text: &str| when(text).map(|when| when.by(now));
    Ok(TaskFilter {
        task: it.take("task")?,
        text: it.take("text")?,
        enqueued_from: it.parse("enqueued_from", time)?,
        enqueued_before: it.parse("enqueued_before", time)?,
        finished_from: it.parse("finished_from", time)?,
        finished_before: it.parse("finished_before", time)?,
        older_than: it.parse("older_than", duration)?,
    })
}

pub(super) fn dead_letters(it: &mut Fields) -> Result<DeadLetterFilter, HttpError> {
    Ok(DeadLetterFilter {
        task: it.take("task")?,
        kind: it.parse("kind", str::parse)?,
        text: it.take("saying")?,
        pattern: it.take("pattern")?,
        older_than: it.parse("older_than", duration)?,
        newer_than: it.parse("newer_than", duration)?,
    })
}
