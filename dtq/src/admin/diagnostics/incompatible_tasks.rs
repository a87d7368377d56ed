//! Finds stored tasks that a program cannot run, for `tasks --check`.

use std::collections::BTreeMap;

use futures_util::{StreamExt, TryStreamExt, stream};

use crate::admin::Tasks;
use crate::admin::views::IncompatibleTasksView;
use crate::client::Client;
use crate::handler;
use crate::registry::Registry;
use crate::store::StoreError;
use crate::types::{QueueName, Status, TaskSummary};

const PAGE_SIZE: usize = 512;

/// The number of payloads that are read at the same time.
const CONCURRENT_READS: usize = 16;

/// The statuses of unfinished tasks, in the order in which most tasks pass through them. A task whose status changes
/// during the check is then found.
const UNFINISHED: [Status; 5] = [Status::Retrying, Status::Delayed, Status::Waiting, Status::Queued, Status::Running];

/// Returns the unfinished tasks of a queue that `registry` cannot run, grouped by name and reason.
pub(crate) async fn find(
    client: &Client,
    registry: &Registry,
    queue: &QueueName,
) -> Result<Vec<IncompatibleTasksView>, StoreError> {
    let unfinished = UNFINISHED.into_iter().fold(client.queue(queue).tasks(), Tasks::status);
    let mut groups = BTreeMap::new();
    let mut after = None;
    loop {
        let page = unfinished.page(after.as_deref(), PAGE_SIZE).await?;
        let reasons = stream::iter(page.tasks).map(|task| async move {
            let reason = incompatibility(client, registry, &task).await?;
            Ok::<_, StoreError>(reason.map(|reason| (task, reason)))
        });
        let found: Vec<_> = reasons.buffered(CONCURRENT_READS).try_collect().await?;

        for (TaskSummary { id, task, .. }, reason) in found.into_iter().flatten() {
            let key = (task.clone(), reason.clone());
            let group = IncompatibleTasksView { queue: queue.clone(), task, count: 0, reason, example: id };
            groups.entry(key).or_insert(group).count += 1;
        }
        after = page.next;
        if after.is_none() {
            return Ok(groups.into_values().collect());
        }
    }
}

/// Returns why the program cannot run a task; `None` when it can.
async fn incompatibility(
    client: &Client,
    registry: &Registry,
    task: &TaskSummary,
) -> Result<Option<String>, StoreError> {
    let Some(registration) = registry.get(&task.task) else {
        return Ok(Some(
            "this program has no task of this name; if it was renamed, add the old name to its `aliases`".into(),
        ));
    };
    if registration.def.arguments.is_empty() {
        return Ok(None);
    }
    let record = client.get(&task.id).await?;
    Ok(record
        .and_then(|record| (registration.keys)(&record.payload).err())
        .map(|error| handler::undecodable_message(&error)))
}
