//! What the program does to a store.

use std::sync::atomic::Ordering;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use dtq::prelude::*;
use dtq::types::limits::{LimitChanges, Rate};
use dtq::{NewSchedule, Recurrence};
use sqlx::{PgPool, SqlitePool};

use crate::tasks::Act::{Dies, Hangs, Retries, Succeeds};
use crate::tasks::*;
use crate::workflows::*;

const REASON: &str = "for the recording";

/// Shorter than the time between `fill` and `produce`.
const TTL: Duration = Duration::from_secs(30 * 60);

/// Runs beside a worker, which is killed afterwards.
pub(crate) async fn fill(client: &Client, database: &SqlitePool) -> Result<()> {
    client.queue("paused").pause(REASON).await?;
    let limited = client.queue("limited");
    limited.set_limits(LimitChanges::new().concurrency(5).rate(Rate::per_second(50)).depth(99), REASON).await?;
    limited.group("paused tenant").pause(REASON).await?;
    limited.group("busy tenant").set_limits(LimitChanges::new().rate(Rate::per_second(20)), REASON).await?;

    let schedules = client.schedules();
    for name in ["added schedule", "paused schedule"] {
        let nightly = Recurrence::cron("0 3 * * *", "Europe/Berlin")?;
        schedules.add(NewSchedule::new(&name.replace(' ', "-"), nightly, &call(name, Succeeds))?).await?;
    }
    schedules.pause(&"default:paused-schedule".parse()?).await?;

    let mut tx = database.begin().await?;
    call("relayed", Succeeds).via_outbox(&mut tx).await?;
    tx.commit().await?;

    enqueue_tasks().await?;
    enqueue_workflows().await?;
    wait_for_the_worker(client).await?;
    // These merge, and supersede the lost attempt of the first.
    for version in [2, 3] {
        unique::enqueue(1, version).await?;
    }
    Ok(())
}

async fn enqueue_tasks() -> Result<()> {
    call("finished", Succeeds).meta("request", "17").await?;
    call("finished and kept", Succeeds).retention(12 * LONG).await?;
    call("running", Hangs).await?;
    call("cancelled while running", Hangs).idempotency_key("running").await?;
    call("retrying", Retries).await?;
    call("failed", Dies).dead_letter(false).await?;
    call("requeued", Dies).ttl(TTL).idempotency_key("requeued").await?;
    call("cancelled", Succeeds).delay(LONG).await?.cancel(REASON).await?;
    for priority in [0, 1, 5, 9] {
        call(format!("delayed with priority {priority}"), Succeeds).priority(priority).delay(LONG).await?;
    }
    watched::enqueue("dead".into(), Dies).await?;
    resumes::enqueue().await?;
    unique::enqueue(1, 1).await?;
    unique::enqueue(2, 1).await?;
    batched::enqueue_many([1, 2]).await?;
    keyed::enqueue("small key".into(), String::new()).await?;
    keyed::enqueue("large key".into(), "x".repeat(300)).await?;
    with_secret::enqueue(Secret::new("of a finished task".into())).await?;
    with_secret::enqueue(Secret::new("of a delayed task".into())).delay(LONG).await?;
    in_paused_queue::enqueue("paused".into()).await?;
    in_paused_queue::enqueue("expired".into()).ttl(TTL).await?;
    for place in 1..=3 {
        let first = |act| if place == 1 { act } else { Succeeds };
        in_order::enqueue("ordered".into(), place, first(Hangs)).await?;
        in_order::enqueue("held".into(), place, first(Dies)).await?;
        limited::enqueue("busy tenant".into(), place, first(Hangs)).await?;
        limited::enqueue("paused tenant".into(), place, Succeeds).await?;
        debounced::enqueue(1, place).await?;
    }
    Ok(())
}

async fn enqueue_workflows() -> Result<()> {
    sleeps::enqueue("sleeper".into()).await?;
    sleeps::enqueue("cancelled sleeper".into()).idempotency_key("sleeper").await?;
    times_out::enqueue().await?;
    for name in ["early", "late", "lonely"] {
        listens::enqueue(name.into()).await?;
    }
    fans_out::enqueue().await?;
    parent::enqueue().await?;
    continues::enqueue(1).await?;
    saga::enqueue("undone saga".into(), Succeeds, Succeeds).await?;
    saga::enqueue("running saga".into(), Hangs, Succeeds).await?;
    saga::enqueue("compensating saga".into(), Succeeds, Hangs).await?;
    saga::enqueue("unfinished saga".into(), Succeeds, Dies).await?;
    fails_after_its_pivot::enqueue().await?;
    for act in [Succeeds, Hangs, Retries] {
        has_inline_steps::enqueue(act).await?;
    }
    Ok(())
}

/// Waits until nothing has changed for a second, and only hanging tasks run.
async fn wait_for_the_worker(client: &Client) -> Result<()> {
    let mut before = None;
    loop {
        tokio::time::sleep(Duration::from_secs(1)).await;
        let stats = client.queue("default").stats().await?;
        let running = stats.running + client.queue("limited").stats().await?.running;
        let is_settled = stats.queued == 0 && running == HANGING.load(Ordering::SeqCst);
        if before.replace(stats) == Some(stats) && is_settled {
            return Ok(());
        }
    }
}

/// Leaves things that no worker has seen.
pub(crate) async fn produce(client: &Client, database: &SqlitePool) -> Result<()> {
    let queue = client.queue("default");
    client.requeue(queue.find_by_key("requeued").await?).send(REASON).await?;
    for key in ["running", "sleeper"] {
        client.cancel(queue.find_by_key(key).await?.first().context("the task is missing")?, REASON).await?;
    }
    call("queued", Succeeds).await?;
    batched::enqueue_many([3, 4]).await?;
    listens::by_key("early").signal(GO, "a word".into()).await?;
    listens::enqueue("unstarted".into()).await?;

    let mut tx = database.begin().await?;
    call("in the outbox", Succeeds).via_outbox(&mut tx).await?;
    tx.commit().await?;

    let (call, signal) = (call("committed", Succeeds), listens::by_key("unstarted").signal(GO, "a word".into()));
    let url = std::env::var("DTQ_URL")?;
    if url.starts_with("postgres") {
        // These stay requests, because no other call follows.
        let mut tx = PgPool::connect(&url).await?.begin().await?;
        call.in_transaction(&mut tx).await?;
        signal.in_transaction(&mut tx).await?;
        tx.commit().await?;
    } else {
        call.await?;
        signal.await?;
    }
    Ok(())
}

/// Does what the stored tasks wait for, except for moving the clock.
pub(crate) async fn release(client: &Client) -> Result<()> {
    for (name, padding) in [("small key", String::new()), ("large key", "x".repeat(300))] {
        let repeated = keyed::enqueue(name.into(), padding.clone()).await?;
        ensure!(repeated.is_duplicate() && repeated.result(LONG).await? == padding, "the {name} was forgotten");
    }
    client.queue("paused").resume(REASON).await?;
    client.queue("limited").group("paused tenant").resume(REASON).await?;
    client.schedules().resume(&"default:paused-schedule".parse()?).await?;
    listens::by_key("late").signal(GO, "a late word".into()).await?;
    client.queue("default").dead_letters().requeue(REASON).await?;
    Ok(())
}

/// Enqueues tasks and workflows from the number `FIRST` on, until the file `stop` exists.
pub(crate) async fn load() -> Result<()> {
    for number in (std::env::var("FIRST")?.parse::<u64>()?..).step_by(3) {
        if std::fs::exists("stop")? {
            break;
        }
        numbered::enqueue(number).await?;
        write_to_ledger(&format!("accepted {number}"));
        two_numbers::enqueue(number + 1).await?;
        write_to_ledger(&format!("accepted {}\naccepted {}", number + 1, number + 2));
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    Ok(())
}

/// Enqueues a million tasks, of which half are delayed.
pub(crate) async fn million() -> Result<()> {
    for first in (0..500_000).step_by(10_000) {
        nothing::enqueue_many(first..first + 10_000).await?;
        nothing::enqueue_many(first..first + 10_000).delay(12 * LONG).await?;
    }
    Ok(())
}
