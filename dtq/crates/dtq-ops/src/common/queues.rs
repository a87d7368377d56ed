//! Reads several queues at once. In each function, an empty list of `queues` selects all queues.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use dtq_core::store::StoreError;
use dtq_core::types::{AuditEntry, QueueName, QueueStats, TaskId};
#[cfg(feature = "web")]
use dtq_core::{store::SCHEDULES_PER_PAGE, types::ScheduleId};
use dtq_runtime::admin::unavailable::Unavailable;
use dtq_runtime::{Client, Queue, ScheduleInfo};
use futures_util::FutureExt;

use super::overview::read_each;

/// Returns the selected queues.
pub(crate) async fn queues_or_all(client: &Client, queues: &[QueueName]) -> Result<Vec<QueueName>, StoreError> {
    if queues.is_empty() { client.queues().await } else { Ok(queues.to_vec()) }
}

/// Returns the tasks with a key, newest first, in one list for each queue and task name.
pub(crate) async fn find_by_key(
    client: &Client,
    queues: &[QueueName],
    key: &str,
    task: Option<&str>,
) -> Result<BTreeMap<Vec<TaskId>, String>, StoreError> {
    let queues = queues_or_all(client, queues).await?;
    let mut names_by_id = BTreeMap::new();
    for found in read_each(&queues, |queue| client.store().find_by_key(queue, key)).await {
        let selected = found?.by_name().into_iter().filter(|(name, _)| task.is_none_or(|task| task == name));
        names_by_id.extend(selected.map(|(name, ids)| (ids, name)));
    }
    Ok(names_by_id)
}

/// Returns the counts of each queue.
pub(crate) async fn list_stats(
    client: &Client,
    queues: &[QueueName],
    unavailable: &mut Unavailable,
) -> Result<Vec<(QueueName, QueueStats)>, StoreError> {
    read_available(client, queues, unavailable, |queue| async move { queue.stats().await }).await
}

/// Returns the schedules of these queues that follow `after`, fewer than two pages of them, and the cursor of the next
/// ones.
#[cfg(feature = "web")]
pub(crate) async fn schedule_page(
    client: &Client,
    queues: &[QueueName],
    after: Option<&ScheduleId>,
    unavailable: &mut Unavailable,
) -> Result<(Vec<ScheduleInfo>, Option<ScheduleId>), StoreError> {
    const QUEUES_PER_READ: usize = 16;
    let mut queues = if queues.is_empty() { unavailable.queues(client).await? } else { queues.to_vec() };
    queues.retain(|queue| after.is_none_or(|after| queue >= after.queue()));
    queues.sort();
    let mut found: Vec<ScheduleInfo> = Vec::new();
    // Most queues have no schedules, so several are read at once.
    for some in queues.chunks(QUEUES_PER_READ) {
        let read = |queue: Queue| async move {
            let after = after.filter(|after| queue.name().is_ok_and(|name| name == after.queue()));
            queue.schedule_page(after.map(ScheduleId::name)).await
        };
        for (name, page) in read_available(client, some, unavailable, read).await? {
            if found.len() >= SCHEDULES_PER_PAGE {
                let next = found.last().map(|info| info.schedule.spec.id.clone());
                return Ok((found, next));
            }
            found.extend(page.schedules);
            if let Some(last) = page.next {
                return Ok((found, Some(ScheduleId::new(name, &last)?)));
            }
        }
    }
    Ok((found, None))
}

pub(crate) async fn list_schedules(
    client: &Client,
    queues: &[QueueName],
    unavailable: &mut Unavailable,
) -> Result<Vec<ScheduleInfo>, StoreError> {
    let found = read_available(client, queues, unavailable, |queue| async move { queue.schedules().await }).await?;
    Ok(found.into_iter().flat_map(|(_, schedules)| schedules).collect())
}

/// Returns the latest `limit` entries of the audit logs, newest first.
pub(crate) async fn list_audit_entries(
    client: &Client,
    queues: &[QueueName],
    limit: usize,
    unavailable: &mut Unavailable,
) -> Result<Vec<AuditEntry>, StoreError> {
    let mut entries = audit_logs(client, queues, limit, unavailable).await?;
    // The sort is stable: entries of one queue with the same time stay in order.
    entries.sort_by_key(|entry| Reverse(entry.at));
    entries.truncate(limit);
    Ok(entries)
}

/// Returns the latest `limit` entries of each queue's audit log, one queue after another.
pub(crate) async fn audit_logs(
    client: &Client,
    queues: &[QueueName],
    limit: usize,
    unavailable: &mut Unavailable,
) -> Result<Vec<AuditEntry>, StoreError> {
    let logs =
        read_available(client, queues, unavailable, |queue| async move { queue.audit(None, limit).await }).await?;
    Ok(logs.into_iter().flat_map(|(_, entries)| entries).collect())
}

/// Calls `read` for each queue. Queues whose cluster node is down are added to `unavailable`.
async fn read_available<T: Send, F: Future<Output = Result<T, StoreError>> + Send>(
    client: &Client,
    queues: &[QueueName],
    unavailable: &mut Unavailable,
    read: impl Fn(Queue) -> F,
) -> Result<Vec<(QueueName, T)>, StoreError> {
    let queues = if queues.is_empty() { unavailable.queues(client).await? } else { queues.to_vec() };
    let results = read_each(&queues, |queue| {
        read(client.queue(queue)).map(|result| match result {
            Err(error) if !client.is_node_outage(&error) => Err(error),
            // The outage of one node must not end the reads.
            result => Ok(result),
        })
    })
    .await;

    let mut found = Vec::new();
    for (queue, result) in queues.into_iter().zip(results) {
        found.extend(unavailable.skip(client, &queue, result?)?.map(|value| (queue, value)));
    }
    Ok(found)
}
