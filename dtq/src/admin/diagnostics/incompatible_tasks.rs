//! Finds stored tasks that a program cannot run, for `tasks --check`.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::{StreamExt, TryStreamExt, stream};

use crate::admin::Tasks;
use crate::admin::views::IncompatibleTasksView;
use crate::admin::workflows::is_workflow;
use crate::client::Client;
use crate::handler;
use crate::internal::decode_errors::without_values;
use crate::registry::Registry;
use crate::registry::signature::Signature;
use crate::store::StoreError;
use crate::types::{QueueName, Status, TaskSummary};
use crate::workflow::runtime::Runtime;

const PAGE_SIZE: usize = 512;

/// The number of payloads or histories that are read at the same time.
const CONCURRENT_READS: usize = 16;

/// The statuses of unfinished tasks, in the order in which most tasks pass through them. A task whose status changes
/// during the check is then found.
const UNFINISHED: [Status; 5] = [Status::Retrying, Status::Delayed, Status::Waiting, Status::Queued, Status::Running];

/// Returns the unfinished tasks of a queue that `registry` cannot run, grouped by name and reason. Workflows are replayed
/// on `runtime`.
pub(crate) async fn find(
    client: &Client,
    registry: &Registry,
    runtime: &Runtime,
    queue: &QueueName,
) -> Result<Vec<IncompatibleTasksView>, StoreError> {
    let unfinished = UNFINISHED.into_iter().fold(client.queue(queue).tasks(), Tasks::status);
    let mut groups = BTreeMap::new();
    let mut workflows = BTreeSet::new();
    let mut after = None;
    loop {
        let page = unfinished.page(after.as_deref(), PAGE_SIZE).await?;
        let reasons = stream::iter(page.tasks).map(|task| async move {
            let reason = incompatibility(client, registry, runtime, &task).await?;
            Ok::<_, StoreError>(reason.map(|reason| (task, reason)))
        });
        let found: Vec<_> = reasons.buffered(CONCURRENT_READS).try_collect().await?;

        for (TaskSummary { id, task, max_attempts, .. }, reason) in found.into_iter().flatten() {
            let is_workflow = is_workflow(max_attempts) || registry.get(&task).is_some_and(|task| task.def.workflow);
            let key = (task.clone(), reason.clone());
            let group = groups.entry(key).or_insert_with(|| IncompatibleTasksView {
                queue: queue.clone(),
                task,
                count: 0,
                reason,
                example: id.clone(),
                workflows: Vec::new(),
            });
            // A workflow that changes its status during the check is listed twice.
            if is_workflow && !workflows.insert(id.clone()) {
                continue;
            }
            group.count += 1;
            group.workflows.extend(is_workflow.then_some(id));
        }
        after = page.next;
        if after.is_none() {
            return Ok(groups.into_values().filter(|group| group.count > 0).collect());
        }
    }
}

/// Returns why the program cannot run a task; `None` when it can.
async fn incompatibility(
    client: &Client,
    registry: &Registry,
    runtime: &Runtime,
    task: &TaskSummary,
) -> Result<Option<String>, StoreError> {
    let Some(registration) = registry.get(&task.task) else {
        return Ok(Some(match Signature::declared(&task.task) {
            Some(_) => "this program declares the task, but has no function with `#[dtq::implement]` for it".into(),
            None => {
                "this program has no task with this name; if it was renamed, add the old name to its `aliases`".into()
            }
        }));
    };
    if !registration.def.arguments.is_empty()
        && let Some(record) = client.get(&task.id).await?
        && let Err(error) = client.with_secrets(|| (registration.keys)(&record.payload))
    {
        return Ok(Some(handler::undecodable_message(&without_values(&error))));
    }

    if !is_workflow(task.max_attempts) && !registration.def.workflow {
        return Ok(None);
    }
    let Some(history) = client.export_history(&task.id).await? else { return Ok(None) };
    Ok(client
        .scope(registration.replay(history, runtime))
        .await
        .err()
        .map(|error| format!("it would be blocked: {error}")))
}
