//! Cancellations, changes and signals take effect at their commit, in the order of the calls.

use dtq::SignalError;
use dtq::admin::{ChangeRefusal, TaskChanges};
use dtq::database::ActionError;
use dtq::store::BATCH;
use dtq::types::Status;
use dtq_tests::{TIMEOUT, claim_request, eventually, promptly};

use crate::fixture::{Fixture, HOUR, PAID, assert_has, echo, hook, order, sync};

#[tokio::test]
async fn a_cancellation_reaches_the_tasks_before_it_and_none_after_it() -> anyhow::Result<()> {
    let f = Fixture::new().await;
    let (by_id, by_key, by_group) = (echo::enqueue(0).await?, sync::enqueue(7, 0).await?, hook::enqueue(7, 0).await?);
    let kept = echo::enqueue(1).group("7").await?;
    let mut tx = f.begin().await;
    kept.cancel("rolled back").in_transaction(&mut tx).await?;
    tx.rollback().await?;

    let mut tx = f.begin().await;
    let own = hook::enqueue(7, 0).in_transaction(&mut tx).await?;
    by_id.cancel("by id").in_transaction(&mut tx).await?;
    sync::by_key("user-7").cancel("by key").in_transaction(&mut tx).await?;
    hook::tasks().group("7").cancel("by group").in_transaction(&mut tx).await?;
    let concurrent = hook::enqueue(7, 0).await?;
    sync::enqueue(7, 1).in_transaction(&mut tx).await?;
    let later = hook::enqueue(7, 1).in_transaction(&mut tx).await?;
    tx.commit().await?;

    let cancelled = [by_id.id(), by_key.id(), by_group.id(), own.id(), concurrent.id()];
    assert_eq!(cancelled.map(|id| f.view(id, "cancel_requested")), ["t"; 5]);
    assert_eq!([kept.id(), later.id()].map(|id| f.view(id, "cancel_requested")), ["f"; 2]);
    f.assert_status(later.id(), Status::Queued).await;
    assert_eq!(cancelled.map(|id| f.view(id, "status")), ["cancelled"; 5]);
    let report = f.drain().await;
    assert_eq!(
        (report.results::<echo>(), report.results::<hook>(), report.results::<sync>()),
        (vec![1], vec![1], vec![(7, 1)])
    );
    assert_eq!(
        f.sql.run("SELECT reason || ' ' || tasks FROM audit ORDER BY number"),
        ["by id 1", "by key 1", "by group 3"]
    );
    Ok(())
}

#[tokio::test]
async fn before_its_commit_the_view_shows_a_cancellation_only_as_a_request() -> anyhow::Result<()> {
    let f = Fixture::new().await;
    let task = echo::enqueue(1).await?;
    f.sql.run(&format!("BEGIN; SELECT cancel('{}')", task.id()));
    assert_eq!(f.view(task.id(), "status || ' ' || cancel_requested"), "queued true");
    f.drain().await.assert_ran::<echo>(1);
    f.sql.run("COMMIT");
    f.assert_status(task.id(), Status::Succeeded).await;
    Ok(())
}

#[tokio::test]
async fn no_task_of_a_large_group_starts_after_its_cancellation() -> anyhow::Result<()> {
    let f = Fixture::new().await;
    let mut tx = f.begin().await;
    echo::enqueue_many([0; 5 * BATCH]).group("7").in_transaction(&mut tx).await?;
    hook::enqueue_many([(7, 0), (8, 1)]).in_transaction(&mut tx).await?;
    f.client().queue("default").tasks().group("7").cancel("all names").in_transaction(&mut tx).await?;
    tx.commit().await?;
    let claim = async || f.client().store().claim(claim_request(BATCH)).await.unwrap().deliveries;
    let started = eventually("a task starts", async || Some(claim().await).filter(|tasks| !tasks.is_empty())).await;
    assert_eq!(started.len(), 1);
    while !f.sql.run("SELECT number FROM requests").is_empty() {
        assert!(claim().await.is_empty());
    }
    assert_eq!(f.client().queue("default").stats().await?.unfinished(), 1);
    Ok(())
}

#[tokio::test]
async fn an_unrelated_read_needs_no_lock_while_a_large_group_is_being_cancelled() -> anyhow::Result<()> {
    let f = Fixture::new().await;
    let unrelated = echo::enqueue(1).await?;
    echo::enqueue_many([0; 3 * BATCH]).group("7").await?;
    echo::tasks().group("7").cancel("closed").in_transaction(&mut f.pool.acquire().await?).await?;
    f.client().store().claim(claim_request(0)).await?;
    assert_eq!(f.sql.run("SELECT kind FROM requests"), ["cancel"]);

    let blocker = f.schema.session();
    blocker.run("BEGIN; SELECT FROM queues FOR UPDATE");
    assert_eq!(promptly("the read", unrelated.status()).await?, Some(Status::Queued));
    blocker.run("COMMIT");
    Ok(())
}

#[tokio::test]
async fn a_cancellation_that_commits_during_a_claim_wins() -> anyhow::Result<()> {
    let f = Fixture::new().await;
    let task = echo::enqueue(1).await?;
    let blocker = f.schema.session();
    blocker.run("BEGIN; LOCK changes IN SHARE MODE");
    let cancel = async {
        f.store_waits().await;
        task.cancel("just in time").in_transaction(&mut f.pool.acquire().await.unwrap()).await.unwrap();
        blocker.run("COMMIT");
    };
    let (claimed, ()) = tokio::join!(f.client().store().claim(claim_request(1)), cancel);
    assert!(claimed?.deliveries.is_empty());
    f.assert_status(task.id(), Status::Cancelled).await;
    Ok(())
}

#[tokio::test]
async fn a_call_after_the_cancellation_of_its_running_task_is_not_lost() -> anyhow::Result<()> {
    let f = Fixture::new().await;
    let call = || echo::enqueue(1).idempotency_key("k");
    let running = call().await?;
    f.crash_worker().await;
    let mut tx = f.begin().await;
    running.cancel("start again").in_transaction(&mut tx).await?;
    let again = call().in_transaction(&mut tx).await?;
    tx.commit().await?;
    let record = again.record().await?.unwrap();
    assert!(record.id != *running.id() && record.status == Status::DeadLettered, "{record:?}");
    Ok(())
}

#[tokio::test]
async fn a_running_task_is_asked_to_stop() -> anyhow::Result<()> {
    let f = Fixture::new().await;
    let task = echo::enqueue(1).await?;
    f.crash_worker().await;
    task.cancel("stop").in_transaction(&mut f.pool.acquire().await?).await?;
    assert_eq!(f.view(task.id(), "status || ' ' || cancel_requested"), "running true");
    let query = dtq::store::CancellationQuery { queues: vec![task.id().queue().clone()], after: None, wait: TIMEOUT };
    assert_eq!(f.client().store().cancellations(query).await?.tasks, [task.id().clone()]);
    Ok(())
}

#[tokio::test]
async fn changes_apply_in_order_and_a_conflict_is_reported() -> anyhow::Result<()> {
    let f = Fixture::new().await;
    let (ordered, change) = (hook::enqueue(7, 1).await?, TaskChanges::new());
    let mut tx = f.begin().await;
    let task = echo::enqueue(1).group("7").idempotency_key("k").in_transaction(&mut tx).await?;
    task.change(change.priority(9).max_attempts(2), "").in_transaction(&mut tx).await?;
    echo::by_key("k").change(change.priority(1), "").in_transaction(&mut tx).await?;
    let refused = ordered.change(change.delay(HOUR), "").in_transaction(&mut tx).await;
    assert!(matches!(refused, Err(ActionError::Unchangeable(ChangeRefusal::Ordered))), "{refused:?}");
    let group = f.client().queue("default").tasks().group("7");
    group.change(change.delay(HOUR), "").in_transaction(&mut tx).await?;
    for unsupported in [group.clone().meta("a", "b"), group.status(Status::Queued), f.client().tasks().group("7")] {
        assert_has(unsupported.cancel("").in_transaction(&mut tx).await.unwrap_err(), "one group of one queue");
    }
    tx.commit().await?;

    let record = task.record().await?.unwrap();
    assert_eq!(
        (record.priority.level(), record.policy.max_attempts, record.due_at),
        (1, Some(2), Some(f.now().plus(HOUR)))
    );
    assert_has(
        f.sql.run("SELECT target FROM audit").concat(),
        &format!("1 refused, such as {} (ordered)", ordered.id()),
    );
    Ok(())
}

#[tokio::test]
async fn signals_reach_workflows_by_id_and_key() -> anyhow::Result<()> {
    let f = Fixture::new().await;
    let waiting = order::enqueue(1).await?;
    let _ = f.drain().await;
    let mut tx = f.begin().await;
    let unknown = order::by_key("order-2").signal(PAID, 0).in_transaction(&mut tx).await;
    assert!(matches!(unknown, Err(SignalError::NotFound { .. })), "{unknown:?}");
    let new = order::enqueue_many([2, 3]).in_transaction(&mut tx).await?;
    order::enqueue(1).in_transaction(&mut tx).await?.signal(PAID, 1).in_transaction(&mut tx).await?;
    order::by_key("order-2").signal(PAID, 2).in_transaction(&mut tx).await?;
    new[1].signal(PAID, 3).in_transaction(&mut tx).await?;
    tx.commit().await?;

    f.drain().await.assert_all_succeeded();
    assert_eq!(
        [waiting.result(TIMEOUT).await?, new[0].result(TIMEOUT).await?, new[1].result(TIMEOUT).await?],
        [1, 2, 3]
    );
    let late = waiting.signal(PAID, 0).in_transaction(&mut f.begin().await).await;
    assert!(matches!(late, Err(SignalError::Finished { status: Status::Succeeded, .. })), "{late:?}");
    Ok(())
}

#[tokio::test]
async fn an_ordinary_task_refuses_signals() -> anyhow::Result<()> {
    let f = Fixture::new().await;
    let stored = echo::enqueue(1).await?;
    let mut tx = f.begin().await;
    let requested = echo::enqueue(2).in_transaction(&mut tx).await?;
    let by_id = |task: &dtq::Handle<u32>| f.client().signal(task.id(), PAID, 1);
    for signal in [requested.signal(PAID, 1), by_id(&requested), by_id(&stored)] {
        let refused = signal.in_transaction(&mut tx).await;
        assert!(matches!(refused, Err(SignalError::NotAWorkflow { .. })), "{refused:?}");
    }
    Ok(tx.commit().await?)
}

#[dtq::task(unique)]
async fn till(flow: &dtq::Flow) -> u32 {
    flow.signal(PAID).await
}

#[tokio::test]
async fn a_signal_that_commits_too_late_becomes_a_dead_letter() -> anyhow::Result<()> {
    let f = Fixture::new().await;
    let workflow = till::enqueue().await?;
    let mut tx = f.begin().await;
    till::by_arguments().signal(PAID, 2).in_transaction(&mut tx).await?;
    workflow.signal(PAID, 1).await?;
    assert_eq!(f.drain().await.results::<till>(), [1]);
    tx.commit().await?;
    let letters = f.client().queue("default").dead_letters().list(9).await?;
    let payload = format!(r#"{{"workflow":"{}","name":"paid","value":2}}"#, workflow.id());
    let [letter] = &letters[..] else { panic!("{letters:?}") };
    assert_eq!((&*letter.task, &letter.payload_preview), ("dtq.unread_signal", &payload));
    Ok(())
}

#[tokio::test]
async fn a_thousand_signals_by_key_are_accepted() -> anyhow::Result<()> {
    let f = Fixture::new().await;
    order::enqueue(1).await?;
    let signal = "SELECT signal('paid', '1', task => 'order', key => 'order-1')";
    f.sql.run(&format!("{signal} FROM generate_series(1, 1000)"));
    assert!(format!("{:?}", f.sql.try_run(signal)).contains("1000 unread signals"));
    Ok(())
}

#[tokio::test]
async fn an_awaited_signal_is_accepted_behind_a_thousand_others() -> anyhow::Result<()> {
    let f = Fixture::new().await;
    order::enqueue(1).await?;
    let signal = |name: &str| format!("SELECT signal('{name}', '7', task => 'order', key => 'order-1')");
    f.sql.run(&format!("{} FROM generate_series(1, 1000)", signal("payed")));
    order::by_key("order-1").await?.unwrap().record().await?;
    let _ = f.drain().await;
    assert!(format!("{:?}", f.sql.try_run(&signal("payed"))).contains("1000 unread signals"));
    f.sql.run(&signal("paid"));
    assert_eq!(f.drain().await.results::<order>(), [7]);
    Ok(())
}
