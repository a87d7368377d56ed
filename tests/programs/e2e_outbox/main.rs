//! A worker with a relay for the database at `DATABASE_URL`. With `PRODUCER_STOPS`, it is a producer that waits to be
//! killed.

mod tasks;

use dtq::prelude::*;

#[dtq::main]
async fn main(app: &mut App) -> anyhow::Result<()> {
    let pool = dtq_tests::connect_pool(&std::env::var("DATABASE_URL")?);
    if let Ok(moment) = std::env::var("PRODUCER_STOPS") {
        let mut tx = pool.begin().await?;
        tasks::numbered::enqueue(0, 0).via_outbox(&mut tx).await?;
        if moment == "after the commit" {
            tx.commit().await?;
        }
        tracing::info!("the producer waits");
        return std::future::pending().await;
    }

    app.state(pool.clone()).outbox(pool);
    Ok(())
}
