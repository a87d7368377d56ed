//! Values at the limits of their types, and texts that a store did not write.

use std::time::Duration;

use dtq::store::{
    ActionRequest, Claim, ClaimKind, EventQuery, RenewOutcome, Renewal, TaskQuery, Transition, WaitRequest,
};
use dtq::types::event::EventCursor;
use dtq::types::worker::WorkerInfo;
use dtq::types::{Actor, Status, UniqueMode};
use dtq_tests::{World, claim_request, failure, on_all_stores, promptly, queue, task, with, worker};

fn info(name: &str) -> WorkerInfo {
    with!(WorkerInfo::new(worker(name)), concurrency = u32::MAX, running = u32::MAX, hanging = u32::MAX)
}

async fn a_policy_without_ends_is_kept_and_obeyed(w: &World) {
    let endless = task("a").ttl(Duration::MAX).timeout(Duration::MAX).retention(Duration::MAX).max_attempts(u32::MAX);
    for transition in [Transition::Succeeded { result: Some("1".into()) }, Transition::Failed { failure: failure("x") }]
    {
        let delivery = w.running(endless.clone()).await;
        let status = transition.status(true);
        w.settle_to(&delivery, transition, status).await;
        w.advance(Duration::from_secs(86_400));
        assert_eq!(w.status(&delivery.lease.task_id).await, status);
    }
    let id = w.enqueue(endless.clone()).await;
    w.cancel(&id).await;
    assert_eq!(w.status(&id).await, Status::Cancelled);
}

async fn an_endless_retry_or_snooze_waits(w: &World) {
    let one = w.running(task("a")).await;
    let two = w.running(task("b")).await;
    w.retry(&one, Duration::MAX).await;
    w.snooze(&two, Duration::MAX).await;
    w.advance(Duration::from_secs(86_400));
    assert!(w.sweep(10).await.is_empty());
    assert_eq!((w.stats().await.retrying, w.stats().await.delayed), (1, 1));
}

async fn an_endless_lease_is_owned_and_renewed(w: &World) {
    let id = w.enqueue(task("a")).await;
    let claim = Claim { lease: Duration::MAX, sweep: true, ..claim_request(1) };
    let held = w.claim_with(claim.clone()).await.deliveries.remove(0);
    w.advance(Duration::from_secs(86_400));
    assert!(w.claim_with(claim).await.deliveries.is_empty());
    let renewal = Renewal { worker: worker("w1"), leases: vec![held.lease.clone()], lease: Duration::MAX };
    assert_eq!(w.store().renew(renewal).await.unwrap(), [RenewOutcome::Renewed]);
    w.succeed(&held).await;
    assert_eq!(w.status(&id).await, Status::Succeeded);
}

async fn a_claim_may_want_everything(w: &World) {
    w.enqueue_many(3, || task("a")).await;
    assert_eq!(w.claim(usize::MAX).await.len(), 3);
}

async fn a_page_may_be_of_any_size(w: &World) {
    let delivery = w.running(task("a")).await;
    w.fail(&delivery).await;
    let letters = TaskQuery::new(queue("default"), Status::DeadLettered, usize::MAX);
    assert_eq!(w.store().list(letters).await.unwrap().tasks.len(), 1);
    let events = EventQuery::new(vec![queue("default")], EventCursor::start()).limit(usize::MAX);
    assert_eq!(w.store().events(events).await.unwrap().events.len(), 3);
}

async fn a_page_of_none_is_empty(w: &World) {
    let delivery = w.running(task("a")).await;
    w.fail(&delivery).await;
    assert_eq!(w.tasks().status(Status::DeadLettered).list(0).await.unwrap(), []);
}

async fn an_endless_wait_ends_with_a_task(w: &World) {
    let wait =
        |timeout| WaitRequest { kind: ClaimKind::Tasks, queues: vec![queue("default")], timeout, unknown: Vec::new() };
    for timeout in [Duration::MAX, Duration::from_secs(u64::from(u32::MAX)), Duration::from_secs(1 << 55)] {
        let store = w.store();
        let waiter = tokio::spawn(async move { store.wait(wait(timeout)).await });
        // The endless wait begins while this short one is running.
        w.store().wait(wait(Duration::from_millis(30))).await.unwrap();
        w.enqueue(task("a")).await;
        promptly("the wait ends", waiter).await.unwrap().unwrap();
        w.claim_one().await;
    }
}

async fn a_wait_of_no_time_returns(w: &World) {
    for timeout in [Duration::ZERO, Duration::from_nanos(1), Duration::from_micros(999)] {
        let wait = WaitRequest { kind: ClaimKind::Tasks, queues: vec![queue("default")], timeout, unknown: Vec::new() };
        promptly("the wait ends", w.store().wait(wait)).await.unwrap();
    }
}

async fn many_queues_can_be_watched_and_one_of_them_twice(w: &World) {
    let mut queues: Vec<_> = (0..50).map(|n| queue(&format!("q{n}"))).collect();
    queues.push(queue("q49"));
    w.enqueue(task("a").queue("q49")).await;
    let wait = WaitRequest { kind: ClaimKind::Tasks, queues, timeout: Duration::from_secs(60), unknown: Vec::new() };
    promptly("the wait ends", w.store().wait(wait)).await.unwrap();
    assert_eq!(w.stats_of("q49").await.queued, 1);
}

async fn an_endless_wait_for_events_ends_with_one(w: &World) {
    w.enqueue(task("a")).await;
    let query = EventQuery::new(vec![queue("default")], EventCursor::start()).limit(10).wait(Duration::MAX);
    let page = promptly("the wait ends", w.store().events(query)).await.unwrap();
    assert_eq!(page.events.len(), 1);
}

async fn a_position_that_no_store_gave_is_no_panic(w: &World) {
    let delivery = w.running(task("a")).await;
    w.fail(&delivery).await;
    for text in ["garbage", "-1", "1-", "\0", "99999999999999999999999", "é", " ", "0-0 0-0", "{}"] {
        let letters =
            TaskQuery { after: Some(text.into()), ..TaskQuery::new(queue("default"), Status::DeadLettered, 10) };
        // The store returns a result, or an error that is not retried.
        if let Err(error) = w.store().list(letters).await {
            assert!(!error.is_transient(), "dead letters after {text:?}: {error:?}");
        }
        let events = EventQuery::new(vec![queue("default")], EventCursor::from_text(text)).limit(10);
        if let Err(error) = w.store().events(events).await {
            assert!(!error.is_transient(), "events after {text:?}: {error:?}");
        }
    }
    assert_eq!(w.dead_letters().await.len(), 1);
}

async fn odd_worker_names_work_like_any(w: &World) {
    for name in ["with space", "line\nbreak\r\n", "nul\0", "é🦀", "a,b:c{d}", "\\n", "-", "$"] {
        w.heartbeat(info(name), Duration::from_secs(60)).await;
        let listed = w.store().fleet().await.unwrap().workers;
        assert!(listed.iter().any(|info| info.id == worker(name)), "{name:?} is not among {listed:?}");
        w.enqueue(task("a")).await;
        let claim = Claim { worker: worker(name), ..claim_request(1) };
        let held = w.claim_with(claim).await.deliveries.remove(0);
        assert_eq!(w.renew_as(name, &[&held.lease]).await, [RenewOutcome::Renewed], "{name:?}");
        w.advance(dtq_tests::LEASE * 2);
        let taken = w.sweep(1).await.remove(0);
        assert_eq!(w.record(&held.lease.task_id).await.attempts.len(), 1, "{name:?}");
        w.succeed(&taken).await;
        w.store().deregister(name).await.unwrap();
    }
    assert_eq!(w.store().fleet().await.unwrap().workers, []);
}

async fn a_worker_of_no_queue_and_of_many_survives(w: &World) {
    w.heartbeat(info("none"), Duration::MAX).await;
    let many = with!(info("many"), queues = (0..300).map(|n| queue(&format!("q{n}"))).collect());
    w.advance(Duration::from_secs(1));
    w.heartbeat(many.clone(), Duration::MAX).await;
    w.advance(Duration::from_secs(86_400));
    let listed = w.store().fleet().await.unwrap().workers;
    assert_eq!(listed.len(), 2);
    assert_eq!((&listed[0].queues, listed[0].concurrency, listed[0].running), (&vec![], u32::MAX, u32::MAX));
    assert_eq!(listed[1].queues, many.queues);
}

async fn a_long_reason_and_a_long_result_are_kept_whole(w: &World) {
    let held = w.running(task("a")).await;
    let reason = "because ".repeat(500);
    let request = ActionRequest::cancel(&held.lease.task_id, false, Actor::new("tests", reason.clone()));
    request.send_one(&*w.store()).await.unwrap();
    assert_eq!(w.renew(&[&held.lease]).await, [RenewOutcome::CancelRequested(reason)]);
    let result = bytes::Bytes::from(vec![b'1'; 3_000_000]);
    w.settle_to(&held, Transition::Succeeded { result: Some(result.clone()) }, Status::Succeeded).await;
    assert_eq!(w.record(&held.lease.task_id).await.result, Some(result));
}

async fn a_large_batch_of_large_payloads_is_accepted_and_delivered(w: &World) {
    let batch: Vec<_> = (0..130).map(|_| task("a").payload(vec![7_u8; 100_000]).build()).collect();
    w.enqueue_new(batch).await;
    let got = w.drain(claim_request(128)).await;
    assert_eq!(got.len(), 130);
    assert!(got.iter().all(|delivery| delivery.payload.len() == 100_000));
}

async fn keys_can_be_kept_forever(w: &World) {
    let running = w
        .running(
            task("a")
                .key(dtq::Idempotency::new("k").keep(Duration::MAX))
                .unique_as("u", UniqueMode::Period(Duration::MAX)),
        )
        .await;
    w.fail(&running).await;
    w.requeue(&running.lease.task_id).await;
    w.succeed(&w.claim_one().await).await;
    assert_eq!(w.find_by_key("k").await, Some(running.lease.task_id));
}

on_all_stores! {
    keys_can_be_kept_forever,
    a_policy_without_ends_is_kept_and_obeyed,
    an_endless_retry_or_snooze_waits,
    an_endless_lease_is_owned_and_renewed,
    a_claim_may_want_everything,
    a_page_may_be_of_any_size,
    a_page_of_none_is_empty,
    an_endless_wait_ends_with_a_task,
    a_wait_of_no_time_returns,
    many_queues_can_be_watched_and_one_of_them_twice,
    an_endless_wait_for_events_ends_with_one,
    a_position_that_no_store_gave_is_no_panic,
    odd_worker_names_work_like_any,
    a_worker_of_no_queue_and_of_many_survives,
    a_long_reason_and_a_long_result_are_kept_whole,
    a_large_batch_of_large_payloads_is_accepted_and_delivered,
}
