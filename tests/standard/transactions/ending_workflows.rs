//! A transaction enqueues a workflow and signals it, while the workflow that has the key is ending.

use std::time::Duration;

use dtq::SignalError;
use dtq::prelude::*;
use dtq::store::AdvanceRequest;
use dtq::types::{Status, UniqueMode};
use dtq_tests::{TIMEOUT, claim_request};

use crate::fixture::{Fixture, HOUR, PAID, order};

#[dtq::task]
async fn close_till() {}

/// Returns at once if `waits` is false. Its final step then keeps it unfinished for an hour.
#[dtq::task(unique(key = "till", until = "finished"))]
async fn shift(flow: &Flow, waits: bool) -> u32 {
    if waits {
        return flow.signal(PAID).await;
    }
    flow.finally(close_till::enqueue().delay(HOUR));
    0
}

async fn status<T>(task: &Handle<T>) -> Status {
    task.record().await.unwrap().unwrap().status
}

#[tokio::test]
async fn a_new_workflow_follows_one_that_has_returned_and_gets_the_signals() -> anyhow::Result<()> {
    let f = Fixture::new().await;
    for mode in [UniqueMode::UntilFinished, UniqueMode::Latest] {
        for delay in [Duration::ZERO, HOUR / 4] {
            let old = shift::enqueue(false).unique_mode(mode).await?;
            let _ = f.drain().await;
            let mut new = Vec::new();
            for amount in [1, 2] {
                let mut tx = f.begin().await;
                new.push(shift::enqueue(true).unique_mode(mode).delay(delay).in_transaction(&mut tx).await?);
                shift::by_key("till").signal(PAID, amount).in_transaction(&mut tx).await?;
                tx.commit().await?;
            }
            assert_eq!(new[1].merged_into().await?.as_ref(), Some(new[0].id()), "{mode:?} {delay:?}");

            f.advance(HOUR / 2).await;
            let _ = f.drain().await;
            assert_eq!([status(&old).await, status(&new[0]).await], [Status::Waiting; 2], "{mode:?} {delay:?}");
            f.advance(HOUR).await;
            let _ = f.drain().await;
            assert_eq!([old.result(TIMEOUT).await?, new[0].result(TIMEOUT).await?], [0, 1]);
        }
    }
    Ok(())
}

#[tokio::test]
async fn one_transaction_replaces_a_workflow_and_signals_the_new_one() -> anyhow::Result<()> {
    let f = Fixture::new().await;
    for mode in [UniqueMode::UntilFinished, UniqueMode::Latest] {
        let old = shift::enqueue(true).unique_mode(mode).await?;
        let _ = f.drain().await;
        let mut tx = f.begin().await;
        shift::by_key("till").cancel("replaced").in_transaction(&mut tx).await?;
        let new = shift::enqueue(true).unique_mode(mode).in_transaction(&mut tx).await?;
        shift::by_key("till").signal(PAID, 7).in_transaction(&mut tx).await?;
        tx.commit().await?;

        assert_eq!(status(&new).await, Status::Waiting, "{mode:?}");
        let _ = f.drain().await;
        assert_eq!((status(&old).await, status(&new).await), (Status::Cancelled, Status::Succeeded), "{mode:?}");
        assert_eq!(new.result(TIMEOUT).await?, 7);
    }
    Ok(())
}

#[tokio::test]
async fn a_signal_is_refused_if_the_enqueue_before_it_is_a_duplicate_of_a_finished_workflow() -> anyhow::Result<()> {
    let f = Fixture::new().await;
    let daily = || shift::enqueue(true).unique_mode(UniqueMode::Period(24 * HOUR));
    order::enqueue(1).await?.signal(PAID, 1).await?;
    daily().await?.signal(PAID, 1).await?;
    f.drain().await.assert_all_succeeded();

    let mut tx = f.begin().await;
    let outcomes = [
        order::enqueue(1).in_transaction(&mut tx).await?.signal(PAID, 2).in_transaction(&mut tx).await,
        order::by_key("order-1").signal(PAID, 2).in_transaction(&mut tx).await,
        daily().in_transaction(&mut tx).await?.signal(PAID, 2).in_transaction(&mut tx).await,
        shift::by_key("till").signal(PAID, 2).in_transaction(&mut tx).await,
    ];
    for outcome in outcomes {
        assert!(matches!(outcome, Err(SignalError::Finished { status: Status::Succeeded, .. })), "{outcome:?}");
    }
    Ok(())
}

#[tokio::test]
async fn a_signal_that_commits_while_the_ending_waits_for_its_lock_wins() -> anyhow::Result<()> {
    let f = Fixture::new().await;
    let workflow = order::enqueue(1).await?;
    let ending = AdvanceRequest {
        awaited_signals: Vec::new(),
        lease: f.client().store().claim(claim_request(1)).await?.deliveries.remove(0).lease,
        read: Default::default(),
        writes: 0,
        handled_signals: 0,
        has_unreadable_signals: false,
        unless_cancelled: true,
        closes_after: Some(0),
        milestone: None,
        entry: Default::default(),
        tasks: Vec::new(),
        replace: None,
    };
    let blocker = f.schema.session();
    blocker.run("BEGIN; SELECT FROM queues FOR UPDATE");
    let signal = async {
        f.store_waits().await;
        workflow.signal(PAID, 1).in_transaction(&mut f.pool.acquire().await.unwrap()).await.unwrap();
        blocker.run("COMMIT");
    };
    let (is_applied, ()) = tokio::join!(f.client().store().advance(ending), signal);
    assert!(!is_applied?);
    Ok(())
}

#[tokio::test]
async fn a_call_that_meets_a_cancelled_workflow_with_a_period_is_kept_as_a_dead_letter() -> anyhow::Result<()> {
    let f = Fixture::new().await;
    let daily = || shift::enqueue(true).unique_mode(UniqueMode::Period(24 * HOUR));
    let old = daily().await?;
    let _ = f.drain().await;
    let mut tx = f.begin().await;
    shift::by_key("till").cancel("replaced").in_transaction(&mut tx).await?;
    let new = daily().in_transaction(&mut tx).await?;
    tx.commit().await?;

    let record = new.record().await?.unwrap();
    assert_eq!((&record.id, record.status), (new.id(), Status::DeadLettered));
    assert!(record.last_failure().unwrap().message.contains(&old.id().to_string()), "{record:?}");
    Ok(())
}
