//! Enqueues one job with River, and runs a worker.

use riverqueue::migrate::PostgresMigrator;
use riverqueue::{BoxError, Client, Job, JobArgs, QueueConfig, WorkContext, WorkOutcome, Workers, sqlx};

#[derive(Clone, Debug, serde::Serialize, serde::Deserialize, JobArgs)]
#[river(kind = "charge")]
struct Charge {
    order: u64,
}

async fn charge(_: WorkContext, job: Job<Charge>) -> Result<WorkOutcome, BoxError> {
    println!("order {}", job.args.order);
    Ok(WorkOutcome::Complete)
}

#[tokio::main]
async fn main() -> Result<(), BoxError> {
    let pool = sqlx::PgPool::connect(&std::env::var("DATABASE_URL")?).await?;
    PostgresMigrator::new(pool.clone()).migrate_up().await?;
    let mut workers = Workers::new();
    workers.add_fn(charge)?;
    let client = Client::builder(pool).workers(workers).queue("default", QueueConfig::new(64)).build()?;
    client.insert(Charge { order: 17 }).await?;
    let _running = client.start()?;
    Ok(tokio::signal::ctrl_c().await?)
}
