//! Prints what a store has, in a form that is the same for each version of dtq.

use anyhow::{Context as _, Result};
use dtq::Client;
use dtq::types::{Record, Status};

/// Prints one line with some fields of a value.
macro_rules! show {
    ($indent:literal, $value:expr, $($($field:ident).+),+) => {{
        let fields = [$(format!("{}={:?}", [$(stringify!($field)),+].join("."), $value.$($field).+)),+];
        println!("{}{}", $indent, fields.join(" "));
    }};
}

pub(crate) async fn print(client: &Client) -> Result<()> {
    for name in client.queues().await? {
        let queue = client.queue(name.as_str());
        println!("queue {name}");
        let (stats, limits) = (queue.stats().await?, queue.limits().await?);
        show!("", stats, queued, delayed, retrying, waiting, running, succeeded, failed, cancelled, dead_letters);
        show!("", limits, concurrency, rate, max_depth, paused, held_group_count, paused_group_count);
        for group in queue.group_overrides(None, 100).await? {
            show!("", group, group, paused, concurrency, rate);
        }
        for info in queue.schedules().await? {
            show!("", info.schedule, spec.id, spec.task, spec.payload, spec.timing, spec.overlap, paused, next_run_at);
        }
        for entry in queue.audit(None, 100).await? {
            show!("", entry, at, action, target, tasks);
        }
        for status in Status::ALL {
            for summary in queue.tasks().status(status).list(1000).await? {
                print_task(client, &client.get(&summary.id).await?.context("a listed task is missing")?).await?;
            }
        }
    }
    Ok(())
}

async fn print_task(client: &Client, task: &Record) -> Result<()> {
    show!("", task, id, task, status, attempt, payload, result);
    show!("  ", task, priority, group, idempotency_key, unique_key, metadata, parent, cancel_requested, checkpoint);
    show!("  ", task, enqueued_at, due_at, finished_at, policy.ttl, policy.retention, policy.max_attempts);
    for attempt in &task.attempts {
        show!("  ", attempt, number, failure.kind, failure.message);
    }
    for line in &task.log {
        show!("  ", line, position, is_first, text);
    }
    if let Some(progress) = &task.progress {
        show!("  ", progress, done, message);
    }
    if task.policy.workflow {
        let history = client.history(&task.id).await?;
        println!("  events={} steps={}", history.events.len(), history.steps().count());
        show!("  ", history, round, has_compensated, has_passed_pivot);
    }
    Ok(())
}
