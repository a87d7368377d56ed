//! Workers that release tasks at a shutdown.

use dtq::store::{Claim, RenewOutcome, SettleOutcome, Transition};
use dtq::types::event::EventKind;
use dtq::types::{OnDeadLetter, Status};
use dtq_tests::{LEASE, TaskBuilder, World, claim_request, on_all_stores, task, worker};

async fn a_released_task_is_queued_again_at_once(w: &World) {
    let first = w.running(task("a")).await;
    assert_eq!(w.settle(&first, Transition::Release).await, SettleOutcome::Applied(Status::Queued));
    assert_eq!(
        (w.status(&first.lease.task_id).await, w.record(&first.lease.task_id).await.due_at),
        (Status::Queued, None)
    );
    assert_eq!((w.stats().await.queued, w.stats().await.running), (1, 0));
    let claim = Claim { worker: worker("w2"), ..claim_request(1) };
    assert_eq!(w.claim_with(claim).await.deliveries.len(), 1);
}

async fn a_release_is_as_if_it_never_started(w: &World) {
    let first = w.running(task("a")).await;
    w.release(&first).await;
    let second = w.claim_one().await;
    assert_eq!((second.lease.attempt, second.reclaimed, &second.payload), (1, false, &first.payload));
    let record = w.record(&first.lease.task_id).await;
    assert_eq!((record.attempt, record.attempts), (1, vec![]));
    assert_eq!(w.stats().await.retries, 0);
}

async fn every_grant_of_one_attempt_has_its_own_token(w: &World) {
    let mut tokens = std::collections::HashSet::new();
    let mut delivery = w.running(task("a")).await;
    for _ in 0..10 {
        assert!(tokens.insert(delivery.lease.token.clone()), "a token was granted twice");
        w.release(&delivery).await;
        delivery = w.claim_one().await;
    }
}

async fn a_release_writes_an_event(w: &World) {
    use EventKind::{Queued, Released, Started};
    let first = w.running(task("a")).await;
    w.release(&first).await;
    w.claim_one().await;
    assert_eq!(w.events_of(&first.lease.task_id).await, [Queued, Started, Released, Started]);
}

async fn the_last_attempt_survives_a_release(w: &World) {
    let first = w.running(task("a").max_attempts(1)).await;
    w.release(&first).await;
    let second = w.claim_one().await;
    w.succeed(&second).await;
}

async fn the_lease_before_a_release_is_stale_although_the_attempt_is_the_same(w: &World) {
    let first = w.running(task("a")).await;
    w.release(&first).await;
    let second = w.claim_one().await;
    assert_eq!(w.settle(&first, Transition::Succeeded { result: None }).await, SettleOutcome::Stale);
    assert_eq!(w.renew(&[&first.lease, &second.lease]).await, [RenewOutcome::Lost, RenewOutcome::Renewed]);
    w.succeed(&second).await;
}

async fn a_released_task_cannot_be_lost(w: &World) {
    let first = w.running(task("a").max_attempts(1)).await;
    w.release(&first).await;
    w.advance(LEASE * 2);
    let second = w.sweep(1).await.remove(0);
    assert_eq!((second.lease.attempt, second.reclaimed), (1, false));
}

async fn a_reclaimed_task_can_be_released_and_keeps_its_attempt(w: &World) {
    w.running(task("a")).await;
    w.advance(LEASE * 2);
    let taken = w.sweep(1).await.remove(0);
    w.release(&taken).await;
    assert_eq!(w.claim_one().await.lease.attempt, 2);
}

async fn a_renamed_task_keeps_its_keys_and_its_order(w: &World) {
    let options: [fn(TaskBuilder) -> TaskBuilder; 4] = [
        |task| task.key("a"),
        |task| task.unique("b").group("g"),
        |task| task.latest("c"),
        |task| task.ordered("d", OnDeadLetter::Hold),
    ];
    for with_options in options {
        let first = w.running(with_options(task("new").alias("old"))).await;
        let id = &first.lease.task_id;
        assert_eq!(w.record(id).await.aliases, ["old"]);
        w.settle_to(&first, Transition::Rename("old".into()), Status::Queued).await;
        assert_eq!(w.record(id).await.aliases, ["new"]);

        w.store().enqueue(vec![with_options(task("new")).build()]).await.unwrap();
        let claim_without = |name: &str| w.claim_with(Claim { unknown: vec![name.into()], ..claim_request(9) });
        assert!(claim_without("old").await.deliveries.is_empty());
        let second = claim_without("new").await.deliveries.remove(0);
        assert_eq!((&second.lease.task_id, &*second.task, second.lease.attempt), (id, "old", 1));
        w.settle_to(&second, Transition::Succeeded { result: None }, Status::Succeeded).await;
    }
    assert_eq!(w.claim_one().await.task, "new", "the next task of the ordered group");
}

async fn a_task_without_keys_can_get_any_name(w: &World) {
    for new in [task("new"), task("new").group("g")] {
        let first = w.running(new).await;
        w.settle_to(&first, Transition::Rename("old".into()), Status::Queued).await;
        let second = w.claim_with(Claim { unknown: vec!["new".into()], ..claim_request(1) }).await.deliveries.remove(0);
        assert_eq!((second.lease.task_id, &*second.task), (first.lease.task_id, "old"));
    }
}

async fn a_task_without_keys_keeps_its_aliases(w: &World) {
    let first = w.running(task("new").alias("old").alias("older")).await;
    let id = &first.lease.task_id;
    assert_eq!(w.record(id).await.aliases, ["old", "older"]);
    w.settle_to(&first, Transition::Rename("old".into()), Status::Queued).await;
    let listed = w.client().queue(id.queue()).tasks().page(None, 1).await.unwrap().tasks;
    assert_eq!(listed[0].aliases, ["new", "older"]);

    w.settle_to(&w.claim_one().await, Transition::Succeeded { result: None }, Status::Succeeded).await;
    assert_eq!(w.record(id).await.aliases, ["new", "older"]);
}

on_all_stores! {
    a_task_without_keys_keeps_its_aliases,
    a_task_without_keys_can_get_any_name,
    a_renamed_task_keeps_its_keys_and_its_order,
    a_released_task_is_queued_again_at_once,
    a_release_is_as_if_it_never_started,
    every_grant_of_one_attempt_has_its_own_token,
    a_release_writes_an_event,
    the_last_attempt_survives_a_release,
    the_lease_before_a_release_is_stale_although_the_attempt_is_the_same,
    a_released_task_cannot_be_lost,
    a_reclaimed_task_can_be_released_and_keeps_its_attempt,
}
