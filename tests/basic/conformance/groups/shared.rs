//! Queues with group limits, which all task names share.

use std::time::Duration;

use dtq::store::{Declaration, DeclaredLimits, ManifestPart, QueueManifest};
use dtq::types::limits::{DeclaredQueueLimits, GroupLimits, LimitChanges, Rate};
use dtq::types::{Delivery, OnDeadLetter};
use dtq_tests::{DEFAULT, LEASE, World, on_all_stores, queue, task, with};

const MINUTE: Duration = Duration::from_secs(60);

pub(super) async fn declare(w: &World, concurrency: Option<u32>, rate: Option<Rate>) {
    let limits = with!(DeclaredQueueLimits::default(), groups = GroupLimits::new(concurrency, rate));
    let manifest = QueueManifest { queue_limits: Some(limits), ..QueueManifest::new(queue(DEFAULT)) };
    let declaration = Declaration { manifest: "shared".into(), part: ManifestPart::Queue(manifest), stamp: None };
    w.store().declare(declaration).await.unwrap();
}

/// Enqueues `count` tasks with each of the names, which are single letters.
async fn enqueue(w: &World, names: &str, group: &str, count: usize) {
    for name in names.chars() {
        w.advance(Duration::from_millis(2));
        w.enqueue_many(count, || task(&name.to_string()).group(group)).await;
    }
}

fn names(started: &[Delivery]) -> String {
    started.iter().map(|delivery| delivery.task.as_str()).collect()
}

/// Claims and finishes tasks, and returns their names.
async fn run_one_by_one(w: &World, count: usize) -> String {
    let mut order = String::new();
    for _ in 0..count {
        let started = w.claim(10).await;
        order += &names(&started);
        w.succeed(&started[0]).await;
    }
    order
}

async fn all_names_share_the_permits_of_a_group(w: &World) {
    declare(w, Some(2), None).await;
    enqueue(w, "a", "7", 1).await;
    enqueue(w, "bc", "7", 3).await;
    let started = w.claim(10).await;
    assert_eq!(started.len(), 2);
    assert_eq!(w.limits().await.of_groups("b"), GroupLimits::new(Some(2), None));

    enqueue(w, "a", "8", 1).await;
    w.enqueue_many(3, || task("a")).await;
    assert_eq!(names(&w.claim(10).await), "aaaa", "neither other groups nor tasks without one wait");
    w.succeed(started.iter().find(|delivery| delivery.task == "a").unwrap()).await;
    assert_eq!(w.claim(10).await.len(), 1, "another name gets the permit");
    assert!(w.claim(10).await.is_empty());
}

async fn names_take_turns_at_a_permit(w: &World) {
    declare(w, Some(1), None).await;
    enqueue(w, "abc", "7", 4).await;
    assert_eq!(run_one_by_one(w, 9).await, "abcabcabc");
}

async fn names_take_turns_at_a_rate(w: &World) {
    declare(w, None, Some(Rate::per_minute(1))).await;
    enqueue(w, "abc", "7", 4).await;
    let mut order = String::new();
    for _ in 0..9 {
        order += &run_one_by_one(w, 1).await;
        assert!(w.claim(10).await.is_empty());
        w.advance(MINUTE + Duration::from_secs(1));
    }
    assert_eq!(order, "abcabcabc");
}

async fn a_name_that_keeps_arriving_does_not_overtake_a_backlog(w: &World) {
    for (group, concurrency) in [("7", None), ("8", Some(1))] {
        declare(w, concurrency, Some(Rate::per_minute(1))).await;
        enqueue(w, "a", group, 1).await;
        enqueue(w, "b", group, 3).await;
        let mut order = String::new();
        for round in 0..6 {
            let started = w.claim(10).await;
            order += &names(&started);
            w.succeed(&started[0]).await;
            if started[0].task == "a" && round < 4 {
                enqueue(w, "a", group, 1).await;
            }
            w.advance(MINUTE + Duration::from_secs(1));
        }
        assert_eq!(order, "ababab", "{concurrency:?}");
    }
}

async fn an_ordered_group_does_not_keep_the_permit(w: &World) {
    declare(w, Some(1), None).await;
    w.enqueue_many(4, || task("a").ordered("7", OnDeadLetter::Release)).await;
    enqueue(w, "b", "7", 4).await;
    assert_eq!(run_one_by_one(w, 6).await, "ababab");
}

async fn neither_strays_nor_overrides_for_one_task_change_the_shared_limit(w: &World) {
    let group = w.client().queue(DEFAULT).group("7");
    group.set_limits(LimitChanges::new().task_concurrency("a", 9), "a test").await.unwrap();
    let groups = Some(GroupLimits::new(Some(1), None));
    w.declare_limits("stray", DeclaredLimits { groups, ..DeclaredLimits::default() }).await;
    declare(w, Some(2), None).await;
    enqueue(w, "a", "7", 5).await;
    assert_eq!(w.claim(10).await.len(), 2);
}

async fn a_cooldown_stops_every_name_of_its_group(w: &World) {
    declare(w, Some(5), None).await;
    enqueue(w, "a", "7", 1).await;
    let refused = w.claim_one().await;
    enqueue(w, "b", "7", 2).await;
    let claimed = w.claim_one().await;
    w.rate_limit(&refused, 10 * MINUTE).await;
    enqueue(w, "c", "7", 1).await;
    enqueue(w, "d", "8", 1).await;
    assert_eq!(names(&w.claim(10).await), "d");
    assert_eq!(w.store().may_start(vec![claimed]).await.unwrap(), [false]);
    let limits = w.limits().await;
    let of_b = limits.tasks.iter().find(|task| task.task == "b").unwrap();
    assert!(of_b.busiest_groups[0].rate_limited_until.is_some());

    assert!(w.client().queue(DEFAULT).group("7").resume("a test").await.unwrap());
    assert_eq!(w.claim(10).await.len(), 3);
}

async fn an_override_replaces_the_shared_limit(w: &World) {
    declare(w, Some(1), None).await;
    let group = w.client().queue(DEFAULT).group("7");
    group.set_limits(LimitChanges::new().concurrency(3), "a test").await.unwrap();
    enqueue(w, "ab", "7", 4).await;
    assert_eq!(w.claim(10).await.len(), 3);

    let error = group.set_limits(LimitChanges::new().task_concurrency("a", 9), "a test").await.unwrap_err();
    assert!(error.to_string().contains("leave out the task's name"), "{error}");
    group.set_limits(LimitChanges::new().task_concurrency_as_declared("a"), "a test").await.unwrap();
}

async fn running_tasks_count_when_the_scope_changes(w: &World) {
    let declare_for_a = async |limit| {
        let limits =
            vec![("a".into(), DeclaredLimits { groups: Some(GroupLimits::new(limit, None)), ..Default::default() })];
        let queue_limits = Some(DeclaredQueueLimits::default());
        w.declare_part(ManifestPart::Queue(QueueManifest {
            queue_limits,
            limits,
            ..QueueManifest::new(queue(DEFAULT))
        }))
        .await;
    };
    declare_for_a(Some(2)).await;
    enqueue(w, "a", "7", 6).await;
    let first = w.claim(10).await;
    enqueue(w, "b", "7", 2).await;

    // While both versions are live, the strictest limit applies to all names.
    declare(w, Some(3), None).await;
    assert!(w.claim(10).await.is_empty());
    declare_for_a(None).await;
    let third = w.claim(10).await;
    assert_eq!((first.len(), third.len()), (2, 1));

    declare_for_a(Some(2)).await;
    declare(w, None, None).await;
    for delivery in first.iter().chain(&third) {
        w.succeed(delivery).await;
    }
    let separate = w.claim(10).await;
    assert_eq!(names(&separate).matches('a').count(), 2);
    for delivery in &separate {
        w.succeed(delivery).await;
    }
    declare(w, Some(1), None).await;
    assert_eq!(w.claim(10).await.len(), 1, "no permit is left over from the earlier scope");
}

async fn a_reclaimed_task_counts_once(w: &World) {
    declare(w, Some(1), None).await;
    enqueue(w, "ab", "7", 1).await;
    w.claim_one().await;
    w.advance(2 * LEASE);
    let next = w.sweep(10).await;
    assert_eq!(next.len(), 1);
    w.succeed(&next[0]).await;
    assert_eq!(w.claim(10).await.len(), 1);
}

async fn a_name_with_groups_can_be_paused_but_not_limited(w: &World) {
    declare(w, Some(1), None).await;
    w.declare_limits("a", DeclaredLimits { groups: Some(GroupLimits::default()), ..DeclaredLimits::default() }).await;
    enqueue(w, "b", "7", 1).await;
    let set = async |changes| w.client().queue(DEFAULT).set_limits(changes, "a test").await;
    let changes = LimitChanges::new;
    for limit in [changes().task_concurrency("a", 1), changes().task_rate("b", Rate::per_minute(1))] {
        assert!(matches!(set(limit).await, Err(dtq::StoreError::ConflictingLimit(_))));
    }

    set(changes().task_concurrency("b", 0).task_concurrency("without_groups", 1)).await.unwrap();
    assert!(w.claim(10).await.is_empty());
    set(changes().task_concurrency_as_declared("b").no_task_rate("b")).await.unwrap();
    assert_eq!(names(&w.claim(10).await), "b");
}

on_all_stores! {
    a_name_with_groups_can_be_paused_but_not_limited,
    all_names_share_the_permits_of_a_group,
    names_take_turns_at_a_permit,
    names_take_turns_at_a_rate,
    a_name_that_keeps_arriving_does_not_overtake_a_backlog,
    an_ordered_group_does_not_keep_the_permit,
    neither_strays_nor_overrides_for_one_task_change_the_shared_limit,
    a_cooldown_stops_every_name_of_its_group,
    an_override_replaces_the_shared_limit,
    running_tasks_count_when_the_scope_changes,
    a_reclaimed_task_counts_once,
}
