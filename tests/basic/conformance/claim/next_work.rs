//! Finding the queues that need a claim.

use std::time::Duration;

use dtq::store::{BATCH, Claim, ClaimKind, WorkQuery};
use dtq::types::QueueName;
use dtq::types::limits::LimitChanges;
use dtq_tests::{DEFAULT, LEASE, World, claim_request, on_all_stores, queue, task};

const HOUR: Duration = Duration::from_secs(3600);
const NOW: Option<Duration> = Some(Duration::ZERO);

fn query(queues: Vec<QueueName>) -> WorkQuery {
    WorkQuery { kind: ClaimKind::Tasks, queues, unknown: Vec::new() }
}

async fn next_work(w: &World) -> Option<Duration> {
    w.store().next_work(query(vec![queue(DEFAULT)])).await.unwrap()[0]
}

/// A cluster leaves the question to the claims.
async fn assert_no_work_now(w: &World, query: WorkQuery) {
    let times = w.store().next_work(query).await.unwrap();
    assert!(w.store().location().is_cluster || !times.contains(&NOW), "{times:?}");
}

async fn a_ready_task_is_found_among_many_queues(w: &World) {
    let names: Vec<_> = (0..2 * BATCH + 1).map(|number| format!("q{number}")).collect();
    w.succeed(&w.running(task("a")).await).await;
    w.enqueue(task("a").queue("q0").priority(0)).await;
    w.enqueue(task("a").queue("q200").priority(9)).await;

    let queues = names.iter().map(|name| queue(name)).chain([queue(DEFAULT)]).collect();
    let mut times = w.store().next_work(query(queues)).await.unwrap();
    assert_eq!((times.len(), times.remove(200), times.remove(0)), (names.len() + 1, NOW, NOW));
    assert!(w.store().location().is_cluster || times.iter().all(Option::is_none), "{times:?}");
}

async fn a_delayed_task_is_work_when_it_is_due(w: &World) {
    w.enqueue(task("a").delay(HOUR)).await;
    if !w.store().location().is_cluster {
        w.assert_left(next_work(w).await, HOUR);
    }
    w.advance(2 * HOUR);
    assert_eq!(next_work(w).await, NOW);
}

async fn a_lost_task_is_work(w: &World) {
    w.running(task("a")).await;
    w.advance(2 * LEASE);
    assert_eq!(next_work(w).await, NOW);
}

async fn a_running_task_is_checked_long_before_its_lease_ends(w: &World) {
    w.running(task("a")).await;
    w.advance(Duration::from_secs(1));
    assert!(next_work(w).await.is_some_and(|time| time <= Duration::from_secs(1)));
}

async fn tasks_that_may_not_start_are_no_work(w: &World) {
    let default = || query(vec![queue(DEFAULT)]);
    w.enqueue(task("a")).await;
    w.pause(DEFAULT).await;
    assert_no_work_now(w, default()).await;
    w.resume(DEFAULT).await;

    w.set_limits(LimitChanges::new().concurrency(0)).await;
    assert_no_work_now(w, default()).await;
    w.set_limits(LimitChanges::new().no_concurrency()).await;
    assert_eq!(next_work(w).await, NOW);

    let unknown = vec!["a".to_owned()];
    assert!(w.claim_with(Claim { unknown: unknown.clone(), ..claim_request(1) }).await.deliveries.is_empty());
    assert_no_work_now(w, WorkQuery { unknown, ..default() }).await;
    assert_eq!(next_work(w).await, NOW);
}

on_all_stores! {
    a_running_task_is_checked_long_before_its_lease_ends,
    tasks_that_may_not_start_are_no_work,
    a_ready_task_is_found_among_many_queues,
    a_delayed_task_is_work_when_it_is_due,
    a_lost_task_is_work,
}
