//! An open transaction holds nothing up, and calls cause no serialization failure.

use std::time::Duration;

use dtq::admin::TaskChanges;
use dtq::types::Lease;
use dtq_tests::{promptly, sized};
use tokio::time::Instant;

use crate::fixture::{Fixture, PAID, Transaction, echo, hook, order, sync};
use crate::program::ISOLATION_LEVELS;

/// Makes each kind of call. All such transactions use the same keys and groups, and a queue that is new at first.
async fn begin_with_calls(f: &Fixture, level: &str, lease: &Lease) -> anyhow::Result<Transaction> {
    let mut tx = f.begin_at(level).await;
    sqlx::query("SET CONSTRAINTS ALL IMMEDIATE").execute(&mut *tx).await?;
    sync::by_key("user-7").change(TaskChanges::new().priority(9), "").in_transaction(&mut tx).await?;
    sync::by_key("user-7").cancel("").in_transaction(&mut tx).await?;
    sync::enqueue(7, 1).in_transaction(&mut tx).await?;
    hook::tasks().group("7").cancel("").in_transaction(&mut tx).await?;
    hook::enqueue(7, 1).in_transaction(&mut tx).await?;
    echo::enqueue(1).queue("new").in_transaction(&mut tx).await?;
    order::by_key("order-1").signal(dtq::Signal::new("ignored"), ()).in_transaction(&mut tx).await?;
    f.complete(&mut tx, lease).await?;
    sqlx::query("SET CONSTRAINTS ALL IMMEDIATE").execute(&mut *tx).await?;
    Ok(tx)
}

#[tokio::test]
async fn open_transactions_delay_no_task_and_no_other_transaction() -> anyhow::Result<()> {
    let f = Fixture::new().await;
    let workflow = order::enqueue(1).await?;
    let _ = f.drain().await;
    let mut open = Vec::new();
    for level in ISOLATION_LEVELS.repeat(2) {
        open.push(promptly(level, begin_with_calls(&f, level, &f.running().await)).await?);
    }

    assert_eq!(f.sql.run("SELECT running_calls()"), ["{}"]);

    let end = Instant::now() + Duration::from_secs(sized(0, 60));
    for (round, level) in ISOLATION_LEVELS.iter().cycle().enumerate() {
        if round >= ISOLATION_LEVELS.len() && Instant::now() > end {
            break;
        }
        let tx = promptly(level, begin_with_calls(&f, level, &f.running().await)).await?;
        promptly("its commit", tx.commit()).await?;
        promptly("its tasks", f.drain()).await.assert_ran::<sync>(1).assert_ran::<hook>(1).assert_ran::<echo>(1);
        dtq_tests::lasting(Duration::from_millis(100)).await;
    }

    for tx in open {
        tx.commit().await?;
    }
    workflow.signal(PAID, 1).await?;
    f.drain().await.assert_ran::<sync>(1).assert_ran::<hook>(1).assert_ran::<echo>(6);
    assert_eq!(f.client().queue("default").stats().await?.unfinished(), 0);
    Ok(())
}
