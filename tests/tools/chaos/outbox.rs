//! Tasks that are committed to an outbox, which every worker relays. They have no keys, so only receipts prevent duplicates.
//!
//! A failover takes back a task together with its receipt, and the second delivery restores both. So under every fault, the store
//! must end with exactly one task for each commit.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use dtq::prelude::*;
use dtq::types::Status;
use dtq_tests::{AppDatabase, all_pages};
use fastrand::Rng;
use tokio::time::{sleep, sleep_until};

use crate::args::Options;
use crate::plan::QUEUES;

/// The metadata key with the number of a transaction.
const TRANSACTION: &str = "transaction";

#[dtq::task(max_attempts = 1000)]
async fn relayed() {}

/// Runs one transaction for every four planned tasks, and rolls a tenth of them back. Returns the numbers of the committed ones.
pub(crate) async fn commit_all(database: &AppDatabase, client: &Client, options: &Options) -> anyhow::Result<Vec<u32>> {
    let mut rng = Rng::with_seed(options.seed);
    let count = u32::try_from(options.tasks.div_ceil(4))?;
    let began = Instant::now();
    let mut committed = Vec::new();
    for number in 0..count {
        sleep_until((began + options.span() * number / count).into()).await;
        let mut tx = database.pool.begin().await?;
        let call = relayed::enqueue().queue(QUEUES[rng.usize(..QUEUES.len())]).meta(TRANSACTION, number.to_string());
        call.on(client).in_transaction(&mut tx).await?;
        if rng.u8(..10) == 0 {
            tx.rollback().await?;
        } else {
            tx.commit().await?;
            committed.push(number);
        }
    }
    Ok(committed)
}

/// Brings the second delivery forward instead of waiting a minute, and waits for it. Returns false after the time limit.
pub(crate) async fn deliver_again(database: &AppDatabase, within: Duration) -> bool {
    let deadline = Instant::now() + within;
    // The first round may only end the deliveries that began before the last fault.
    for _ in 0..2 {
        database.make_due().await;
        while database.due_rows().await > 0 {
            if Instant::now() >= deadline {
                return false;
            }
            sleep(Duration::from_millis(50)).await;
        }
    }
    true
}

/// Returns the problems, after the workers have stopped.
pub(crate) async fn check(database: &AppDatabase, client: &Client, committed: &[u32]) -> anyhow::Result<Vec<String>> {
    let mut tasks = HashMap::<u32, Vec<Status>>::new();
    for task in all_pages(&client.tasks().task(relayed::DEF.name), 500).await {
        tasks.entry(task.metadata.get(TRANSACTION).unwrap_or_default().parse()?).or_default().push(task.status);
    }

    let mut problems = database.errors().await;
    for number in committed {
        let statuses = tasks.remove(number).unwrap_or_default();
        if statuses != [Status::Succeeded] {
            problems.push(format!("transaction {number} was committed, and has these tasks: {statuses:?}"));
        }
    }
    problems.extend(tasks.keys().map(|number| format!("transaction {number} was rolled back, and has a task")));
    Ok(problems)
}
