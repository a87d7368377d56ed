//! graphile_worker with a local queue and batched completions. It deletes finished tasks.

use std::ops::Range;
use std::time::Duration;

use anyhow::Result;
use graphile_worker::{
    IntoTaskHandlerResult, JobSpec, LocalQueueConfig, TaskHandler, Worker, WorkerContext, WorkerOptions,
};
use tokio_util::sync::CancellationToken;

use super::{CONCURRENCY, Charge, Endpoint, Plan, handle};

impl TaskHandler for Charge {
    const IDENTIFIER: &'static str = "charge";

    async fn run(self, _: WorkerContext) -> impl IntoTaskHandlerResult {
        handle(self.order).await;
    }
}

pub(super) struct Graphile(Worker);

impl Endpoint for Graphile {
    async fn connect(plan: &Plan) -> Result<Self> {
        let options = options(plan.concurrency.unwrap_or(CONCURRENCY));
        Ok(Self(options.define_job::<Charge>().database_url(&plan.url).init().await?))
    }

    async fn enqueue(&self, numbers: Range<usize>) -> Result<()> {
        let spec = JobSpec::default();
        let jobs: Vec<_> = numbers.map(|number| (Charge::new(number), &spec)).collect();
        self.0.create_utils().add_jobs(&jobs).await?;
        Ok(())
    }

    async fn work(self, _: String, stop: CancellationToken) -> Result<()> {
        run_until(&self.0, stop).await
    }
}

pub(crate) fn options(concurrency: usize) -> WorkerOptions {
    WorkerOptions::default()
        .concurrency(concurrency)
        .listen_os_shutdown_signals(false)
        .local_queue(LocalQueueConfig::default())
        .complete_job_batch_delay(Duration::from_millis(2))
}

pub(crate) async fn run_until(worker: &Worker, stop: CancellationToken) -> Result<()> {
    let shut_down = async {
        stop.cancelled().await;
        worker.request_shutdown();
        Ok(())
    };
    tokio::try_join!(worker.run(), shut_down)?;
    Ok(())
}
