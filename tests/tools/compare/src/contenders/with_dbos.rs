//! DBOS with default settings. It runs a workflow in the process that starts it, so it needs no workers.

use std::ops::Range;

use anyhow::Result;
use dbos::{Config, DBOS, WorkflowRef};
use tokio_util::sync::CancellationToken;

use super::{Endpoint, Plan, WORKFLOW_STEPS, handle};

pub(super) struct Dbos {
    instance: DBOS,
    workflow: WorkflowRef<usize, (), dbos::EngineOnly>,
}

async fn five_steps(number: usize) -> dbos::Result<()> {
    for _ in 0..WORKFLOW_STEPS {
        dbos::step("empty", || async { dbos::Result::<()>::Ok(()) }).await?;
    }
    handle(number).await;
    Ok(())
}

impl Endpoint for Dbos {
    const NEEDS_WORKERS: bool = false;

    async fn connect(plan: &Plan) -> Result<Self> {
        let instance = DBOS::new(Config { app_version: Some("1".into()), ..Config::new("compare", &plan.url) });
        let workflow = instance.register_workflow("five_steps", five_steps)?;
        instance.launch().await?;
        Ok(Self { instance, workflow })
    }

    async fn enqueue(&self, numbers: Range<usize>) -> Result<()> {
        self.workflow.start(numbers.start).await?;
        Ok(())
    }

    async fn work(self, _: String, stop: CancellationToken) -> Result<()> {
        stop.cancelled().await;
        self.instance.shutdown().await;
        Ok(())
    }
}
