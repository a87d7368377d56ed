//! Clusters of one, two and three nodes, with one queue and one worker for each node.

use std::sync::Arc;

use dtq::types::QueueName;
use dtq::{App, Worker, WorkerConfig};
use dtq_tests::{Appendonly, Cluster, ServerConfig};
use futures_util::future::{join_all, try_join_all};

use super::load::CHUNK;
use super::tasks::{Gate, padding, plain};
use super::{Span, Spent};
use crate::ledger::Ledger;
use crate::options::{Args, Persistence};
use crate::report::Line;
use crate::setting::Setting;

pub(super) async fn run(args: &Args) -> anyhow::Result<Vec<Line>> {
    let args = Args { persistence: Persistence::None, round_trip: 0.0, ..args.clone() };
    let mut lines = Vec::new();
    for nodes in 1..=3 {
        lines.extend(measure(&args, nodes).await?.map(|line| line.with("nodes", nodes as f64)));
    }
    Ok(lines)
}

/// Enqueues `--tasks` tasks for each node in batches, then drains all queues at the same time.
async fn measure(args: &Args, nodes: usize) -> anyhow::Result<[Line; 3]> {
    let cluster = Cluster::launch(&ServerConfig::default().appendonly(Appendonly::No), nodes, 0)?;
    let mut queues = Vec::new();
    for node in 0..nodes {
        let queue = format!("bench-{node}");
        cluster.move_slot(&queue, node)?;
        queues.push(QueueName::new(&queue)?);
    }
    let setting = Setting::Cluster(cluster);
    let tasks = args.tasks * nodes;
    let span = Span::begin(&setting)?;
    try_join_all(queues.iter().enumerate().map(|(node, queue)| enqueue(args, &setting, queue, node * args.tasks)))
        .await?;
    let enqueued = span.end(&setting)?;

    let ledger = Ledger::new(tasks);
    let mut workers = Vec::new();
    let span = Span::begin(&setting)?;
    for queue in queues {
        let mut app = App::new();
        app.state(ledger.clone()).state(Arc::new(Gate::new()));
        let config = WorkerConfig::new().weighted_queues([(queue, 1)]).concurrency(args.concurrency);
        workers.push(Worker::new(setting.client()?, app, config)?.start().await?);
    }
    ledger.all_ran().await;
    join_all(workers.into_iter().map(dtq::RunningWorker::stop)).await;
    let drained = span.end(&setting)?;

    let both = Spent::both(&enqueued, &drained);
    Ok([
        enqueued.line("cluster-in", args, tasks).with("bytes_per_queued_task", enqueued.bytes / tasks as f64),
        drained.line("cluster-out", args, tasks).reconciled(ledger.reconcile()),
        both.line("cluster", args, tasks).with("bytes_per_finished_task", both.bytes / tasks as f64),
    ])
}

async fn enqueue(args: &Args, setting: &Setting, queue: &QueueName, first: usize) -> anyhow::Result<()> {
    let client = setting.client()?;
    let padding = padding(args.payload);
    let end = first + args.tasks;
    for start in (first..end).step_by(CHUNK) {
        let calls = (start..end.min(start + CHUNK)).map(|n| (n, padding.clone()));
        plain::enqueue_many(calls).queue(queue.as_str()).on(&client).await?;
    }
    Ok(())
}
