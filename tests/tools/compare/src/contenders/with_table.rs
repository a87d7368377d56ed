//! A hand-written table: one statement claims a batch with SKIP LOCKED, and one marks it as done.

use std::ops::Range;

use anyhow::Result;
use tokio::task::JoinSet;
use tokio_postgres::{Client, NoTls, Statement};
use tokio_util::sync::CancellationToken;

use super::{CONCURRENCY, Charge, Endpoint, POLL_INTERVAL, Plan, handle};

const TABLE: &str = "CREATE TABLE IF NOT EXISTS jobs (id bigserial PRIMARY KEY, status text NOT NULL DEFAULT 'queued',
        attempts int NOT NULL DEFAULT 0, run_at timestamptz NOT NULL DEFAULT now(), payload text NOT NULL);
    CREATE INDEX IF NOT EXISTS jobs_by_status ON jobs (status, run_at, id)";
const INSERT: &str = "INSERT INTO jobs (payload) SELECT unnest($1::text[])";
const FINISH: &str = "UPDATE jobs SET status = 'done', run_at = now() WHERE id = ANY ($1)";

pub(super) struct Table {
    client: Client,
    insert: Statement,
    batch_size: usize,
}

impl Endpoint for Table {
    async fn connect(plan: &Plan) -> Result<Self> {
        let (client, connection) = tokio_postgres::connect(&plan.url, NoTls).await?;
        tokio::spawn(connection);
        client.batch_execute(TABLE).await?;
        Ok(Self { insert: client.prepare(INSERT).await?, client, batch_size: plan.concurrency.unwrap_or(CONCURRENCY) })
    }

    async fn enqueue(&self, numbers: Range<usize>) -> Result<()> {
        let payloads =
            numbers.map(|number| serde_json::to_string(&Charge::new(number))).collect::<Result<Vec<_>, _>>()?;
        self.client.execute(&self.insert, &[&payloads]).await?;
        Ok(())
    }

    async fn work(self, _: String, stop: CancellationToken) -> Result<()> {
        let Self { client, batch_size, .. } = self;
        let claim = format!(
            "UPDATE jobs SET status = 'running', attempts = attempts + 1, run_at = now() + interval '10 s'
             WHERE id = ANY (ARRAY(SELECT id FROM jobs WHERE status = 'queued' AND run_at <= now()
                                   ORDER BY run_at, id LIMIT {batch_size} FOR UPDATE SKIP LOCKED))
             RETURNING id, payload"
        );
        let (claim, finish) = (client.prepare(&claim).await?, client.prepare(FINISH).await?);
        while !stop.is_cancelled() {
            let mut running = JoinSet::new();
            for row in client.query(&claim, &[]).await? {
                let charge: Charge = serde_json::from_str(row.get("payload"))?;
                running.spawn(async move {
                    handle(charge.order).await;
                    row.get::<_, i64>("id")
                });
            }
            if running.is_empty() {
                tokio::time::sleep(POLL_INTERVAL).await;
            } else {
                client.execute(&finish, &[&running.join_all().await]).await?;
            }
        }
        Ok(())
    }
}
