//! The worker process.

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use dtq::types::QueueName;
use dtq::{App, Client, Worker, WorkerConfig};
use dtq_tests::{AppDatabase, connect_pool};
use tokio::signal::unix::{SignalKind, signal};

use crate::database::Database;
use crate::ledger::{Event, Ledger};
use crate::plan::{Feature, Plan};
use crate::run::eventually;
use crate::{handlers, servers, soak, stalls};

pub(crate) const CONCURRENCY: usize = 32;

/// The time limit of calls and the lease, unless the run uses the defaults.
pub(crate) const SHORT: Duration = Duration::from_secs(2);

/// The arguments of a worker or of the producer.
#[derive(Debug, Args)]
pub(crate) struct Arguments {
    pub(crate) folder: PathBuf,
    /// The name of this process in the ledger
    name: String,
    url: String,
    messages_url: String,
}

impl Arguments {
    /// Sets up the process, and connects to the store.
    pub(crate) async fn open(&self) -> anyhow::Result<(Plan, Client, Ledger)> {
        tracing_subscriber::fmt().with_writer(std::io::stderr).with_ansi(false).init();
        dtq_tests::end_with_parent();
        let plan = Plan::read(&self.folder)?;
        Database::open(&self.folder)?;
        let client = eventually(async || servers::connect(&plan, &self.url)).await?;
        Ok((plan, client, Ledger::open(&self.folder, &self.name)?))
    }
}

pub(crate) async fn run(arguments: &Arguments) -> anyhow::Result<()> {
    let Arguments { folder, name, url, messages_url } = arguments;
    let mut terminate = signal(SignalKind::terminate())?;
    let (plan, client, ledger) = arguments.open().await?;
    stalls::watch(folder, name, || ())?;
    stalls::watch_runtime(folder, name)?;
    if servers::has_locks(plan.store) {
        for queue in plan.queues() {
            tokio::spawn(stalls::watch_lock(client.clone(), QueueName::new(queue)?, Ledger::open(folder, name)?));
        }
    }

    let mut app = App::new();
    handlers::register(app.state(Ledger::open(folder, name)?), &plan.features);
    if plan.has(Feature::Outbox) {
        app.outbox(connect_pool(&AppDatabase::sqlite_url(folder)));
    }
    let config = config(&plan)?.subscribe_url(if messages_url == url { "" } else { messages_url });
    let running = Worker::new(client, app, config)?.start().await?;
    ledger.write(Event::Started(running.id().to_string()));
    terminate.recv().await;
    running.stop().await;
    Ok(())
}

fn config(plan: &Plan) -> anyhow::Result<WorkerConfig> {
    let queues = plan.queues().into_iter().map(|name| Ok((QueueName::new(name)?, 1)));
    let config = WorkerConfig::new().weighted_queues(queues.collect::<anyhow::Result<Vec<_>>>()?);
    let mut config = config.concurrency(CONCURRENCY).threads(4);
    if plan.soak.is_some() {
        config = config.workflow_cache(soak::WORKFLOW_CACHE);
    }
    Ok(if plan.defaults { config } else { config.lease(SHORT).drain_timeout(SHORT / 20).cancel_grace(SHORT / 4) })
}
