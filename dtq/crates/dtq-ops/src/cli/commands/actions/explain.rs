//! The texts that explain an action: what it will change, and why it has left a task unchanged.

use std::collections::BTreeMap;

use dtq_core::types::TaskId;
use dtq_runtime::admin::bulk::{Action, Preview};
use dtq_runtime::admin::{ActionOutcome, BulkReport, TaskFilter};

use crate::cli::error::CliResult;
use crate::cli::output::note;
use crate::cli::session::Session;
use crate::text::phrases::count;

/// Explains why an action was not applied to `subject`, which names one or more tasks.
pub(super) fn note_refusal(subject: &str, action: Action, outcome: &ActionOutcome) {
    note(&format!("{subject}: {}", action.describe(outcome)));
}

/// Explains each distinct refusal of a bulk action once.
pub(super) fn note_refusals(action: Action, report: &BulkReport) {
    let mut groups = BTreeMap::new();
    for refused in &report.refused {
        let (_first, tasks) = groups.entry(refused.outcome.to_string()).or_insert((refused, 0));
        *tasks += 1;
    }
    for (first, tasks) in groups.into_values() {
        let others = if tasks > 1 { format!(" and {} more", tasks - 1) } else { String::new() };
        note_refusal(&format!("{}{others}", first.id), action, &first.outcome);
    }
}

/// Explains what a cancellation means for a workflow. Returns nothing for other tasks.
pub(super) async fn workflow_hint(session: &Session, id: &TaskId, outcome: &ActionOutcome) -> &'static str {
    // The cancellation has succeeded, so a failed read only omits the hint.
    if *outcome == ActionOutcome::Requested
        && let Ok(Some(task)) = session.client.get(id).await
        && task.policy.workflow
    {
        "; a worker will cancel the workflow's steps and end it (without `--force`, it compensates first, or continues \
         if a running pivot succeeds)"
    } else {
        ""
    }
}

/// Describes tasks for a confirmation.
pub(super) async fn describe_ids(session: &Session, action: Action, ids: &[TaskId]) -> CliResult<String> {
    let mut lines = vec![format!("{} will be {}:", count(ids.len() as u64, "task"), action.past_participle())];
    for id in ids {
        lines.push(match session.client.get(id).await? {
            Some(record) => format!("  {id}  {}  {}", record.task, record.status),
            None => format!("  {id}  (not found)"),
        });
    }
    Ok(lines.join("\n"))
}

/// Describes a bulk action for a confirmation: the number of tasks in each queue.
pub(super) fn describe_preview(action: Action, filter: &TaskFilter, preview: &Preview) -> String {
    let tasks = count(preview.counts.values().sum(), "task");
    let mut lines = vec![format!("{tasks} will be {} ({filter}):", action.past_participle())];
    for (queue, tasks) in &preview.counts {
        lines.push(format!("  {tasks:>6}  in {queue}"));
    }
    if preview.after_on_failure > 0 {
        let tasks = count(preview.after_on_failure, "task");
        lines.push(format!("{tasks} had enqueued an `on_failure` task, whose work a requeue does not undo."));
    }
    if preview.skipped.discarded > 0 {
        let letters = count(preview.skipped.discarded, "dead letter");
        lines.push(format!("{letters} will be discarded (superseded by a later call)."));
    }
    lines.join("\n")
}
