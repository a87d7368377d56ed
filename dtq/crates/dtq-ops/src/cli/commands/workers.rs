//! The `workers` command: lists live workers.

use clap::Args;
use dtq_core::types::{QueueName, Timestamp, WorkerInfo};

use crate::cli::error::CliResult;
use crate::cli::output::{Table, ago, instant, name_cell, text_cell};
use crate::cli::session::Session;
use crate::views;

/// Output options.
#[derive(Debug, Clone, Args)]
pub(in crate::cli) struct Workers {
    /// Print one JSON object per line
    #[arg(long)]
    json: bool,
}

impl Workers {
    pub(super) async fn run(&self, session: &mut Session) -> CliResult {
        let workers = session.client.workers().await?;
        if self.json {
            return workers.iter().try_for_each(|worker| session.out.json(&views::WorkerView::new(worker)));
        }
        let table = table(&workers, session.now().await?);
        session.out.table(&table, "no live workers")
    }
}

/// Formats workers as a table.
pub(super) fn table(workers: &[WorkerInfo], now: Timestamp) -> Table {
    let mut table = Table::default();
    for worker in workers {
        table.row([
            name_cell("worker", &worker.id),
            name_cell("running", slots(worker)),
            name_cell("started", instant(worker.started_at, now)),
            name_cell("heartbeat", ago(worker.last_heartbeat_at, now)),
            text_cell("queues", worker.queues.iter().map(QueueName::as_str).collect::<Vec<_>>().join(", ")),
            text_cell("tasks", worker.tasks.join(", ")),
        ]);
    }
    table
}

/// Formats the used slots and threads, the hanging functions, and a stall.
pub(super) fn slots(worker: &WorkerInfo) -> String {
    let WorkerInfo { running, concurrency, busy_threads, threads, hanging, .. } = *worker;
    let mut parts = vec![format!("{running} of {concurrency}")];
    if busy_threads > 0 {
        parts.push(format!("{busy_threads} of {threads} threads"));
    }
    if hanging > 0 {
        parts.push(format!("{hanging} hanging"));
    }
    if worker.stalled.is_some() {
        parts.push("stalled".to_owned());
    }
    parts.join(", ")
}
