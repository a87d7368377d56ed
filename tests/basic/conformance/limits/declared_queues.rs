//! The limits of a queue that workers declare, and the overrides of an operator.

use dtq::store::{DECLARATION_TTL, ManifestPart, QueueManifest};
use dtq::types::limits::{DeclaredQueueLimits, LimitChanges, Rate};
use dtq_tests::{World, on_all_stores, queue, task, with};

async fn declare(w: &World, limits: DeclaredQueueLimits) {
    let manifest = QueueManifest { queue_limits: Some(limits), ..QueueManifest::new(queue("default")) };
    w.declare_part(ManifestPart::Queue(manifest)).await;
}

fn concurrency(max: u32) -> DeclaredQueueLimits {
    with!(DeclaredQueueLimits::default(), concurrency = Some(max))
}

async fn declared_limits_apply_and_count_the_running_tasks(w: &World) {
    let running = w.running(task("a")).await;
    w.enqueue_many(2, || task("b")).await;
    let declared = with!(concurrency(1), max_depth = Some(7), rate = Some(Rate::per_second(500)));
    declare(w, declared).await;
    let limits = w.limits().await;
    assert_eq!((limits.declared, limits.max_depth, limits.rate), (declared, declared.max_depth, declared.rate));
    assert!(w.claim(10).await.is_empty());
    w.succeed(&running).await;
    assert_eq!(w.claim(10).await.len(), 1);
}

async fn an_override_outlasts_declarations_until_it_is_removed(w: &World) {
    let change = LimitChanges::new;
    for (changes, expected) in [
        // There is nothing to override yet.
        (change().no_concurrency(), Some(1)),
        (change().concurrency(4), Some(4)),
        (change().no_concurrency(), None),
        (change().concurrency_as_declared(), Some(1)),
    ] {
        w.set_limits(changes).await;
        declare(w, concurrency(2)).await;
        declare(w, concurrency(1)).await;
        assert_eq!(w.limits().await.concurrency, expected);
    }
}

async fn a_worker_that_only_names_the_queue_removes_limits_that_nobody_declares(w: &World) {
    declare(w, concurrency(1)).await;
    for expected in [Some(1), Some(1), None] {
        let (queue_limits, limits) = (Some(Default::default()), vec![("a".into(), Default::default())]);
        w.declare_part(ManifestPart::Queue(QueueManifest {
            queue_limits,
            limits,
            ..QueueManifest::new(queue("default"))
        }))
        .await;
        assert_eq!(w.limits().await.concurrency, expected);
        w.advance(DECLARATION_TTL);
    }
}

on_all_stores! {
    declared_limits_apply_and_count_the_running_tasks,
    an_override_outlasts_declarations_until_it_is_removed,
    a_worker_that_only_names_the_queue_removes_limits_that_nobody_declares,
}
