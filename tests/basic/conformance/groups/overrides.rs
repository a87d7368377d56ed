//! Pauses and limits that an operator sets for one group.

use std::collections::HashMap;
use std::time::Duration;

use dtq::store::{BATCH, Declaration, DeclaredLimits, ManifestPart, QueueManifest};
use dtq::types::limits::{Limit, LimitChanges, Rate};
use dtq::{Group, StoreError};
use dtq_tests::{DEFAULT, LEASE, World, claim_request, on_all_stores, queue, task};

use super::round_robin::{declare, enqueue, groups_of};

const HOUR: Duration = Duration::from_secs(3600);

fn group(w: &World, name: &str) -> Group {
    w.client().queue(DEFAULT).group(name)
}

async fn a_paused_group_starts_no_task_of_any_name_or_priority(w: &World) {
    w.enqueue(task("a").group("A")).await;
    assert!(group(w, "A").pause("it is down").await.unwrap());
    assert!(!group(w, "A").pause("again").await.unwrap());
    w.enqueue(task("b").group("A").priority(9)).await;
    let other = w.enqueue(task("a").group("B")).await;
    declare(w, Some(5), None).await;
    w.resume(DEFAULT).await;

    let claimed = w.claim_with(claim_request(10)).await;
    assert_eq!((claimed.deliveries.len(), &claimed.deliveries[0].lease.task_id, claimed.more), (1, &other, false));
    let limits = w.limits().await;
    let [paused] = &limits.paused_groups[..] else { panic!("{limits:?}") };
    assert_eq!((paused.group.as_str(), paused.queued, paused.pause.actor.reason.as_str()), ("A", 2, "it is down"));
    assert_eq!((limits.paused_group_count, limits.overridden_group_count, limits.throttled()), (1, 1, 2));

    assert!(group(w, "A").resume("it is back").await.unwrap());
    assert!(!group(w, "A").resume("again").await.unwrap());
    assert_eq!(w.claim(10).await.len(), 2);
    assert_eq!(group(w, "A").overrides().await.unwrap(), None);
    let audit = w.client().queue(DEFAULT).audit(None, 10).await.unwrap();
    assert_eq!(Vec::from_iter(audit.iter().map(|entry| entry.target.as_str())), ["group A", "group A"]);
}

async fn a_pause_stops_claimed_retried_and_reclaimed_tasks(w: &World) {
    w.enqueue_many(2, || task("a").group("A")).await;
    let held = w.claim(2).await;
    // The store then no longer expects groups for this name.
    w.declare_limit("a", None).await;
    group(w, "A").pause("it is down").await.unwrap();
    assert_eq!(w.store().may_start(held.clone()).await.unwrap(), [false, false]);
    w.retry(&held[0], 24 * HOUR).await;
    for wait in [2 * LEASE, 24 * HOUR] {
        w.advance(wait);
        assert!(w.sweep(10).await.is_empty());
    }
    group(w, "A").resume("it is back").await.unwrap();
    assert_eq!(w.claim(10).await.len(), 2);
}

async fn resuming_a_group_ends_only_its_own_cooldown(w: &World) {
    let mut groups = HashMap::new();
    enqueue(w, &mut groups, "A", 1).await;
    enqueue(w, &mut groups, "B", 1).await;
    for delivery in w.claim(2).await {
        w.rate_limit(&delivery, HOUR).await;
    }
    assert!(group(w, "B").resume("the quota was raised").await.unwrap());
    assert_eq!(groups_of(&w.claim(10).await, &groups), "B");
}

async fn a_group_has_its_own_concurrency_until_the_override_is_removed(w: &World) {
    declare(w, Some(1), None).await;
    let mut groups = HashMap::new();
    enqueue(w, &mut groups, "A", 6).await;
    enqueue(w, &mut groups, "B", 6).await;
    assert_eq!(groups_of(&w.claim(10).await, &groups), "AB");
    let change = LimitChanges::new;
    for (changes, started) in [
        (change().concurrency(3), "AA"),
        (change().task_concurrency("b", 9), ""),
        (change().task_concurrency("a", 4), "A"),
        (change().task_concurrency_as_declared("a").no_concurrency(), "AA"),
    ] {
        group(w, "A").set_limits(changes, "premium").await.unwrap();
        declare(w, Some(1), None).await;
        assert_eq!(groups_of(&w.claim(10).await, &groups), started);
    }
    let own = group(w, "A").overrides().await.unwrap().unwrap();
    assert_eq!(
        (own.concurrency, own.task_concurrency),
        (Some(Limit::Unlimited), [("b".into(), Limit::AtMost(9))].into())
    );

    group(w, "A")
        .set_limits(change().concurrency_as_declared().task_concurrency_as_declared("b"), "ended")
        .await
        .unwrap();
    enqueue(w, &mut groups, "A", 1).await;
    assert!(w.claim(10).await.is_empty());
    assert_eq!(w.limits().await.overridden_group_count, 0);
}

async fn a_new_limit_counts_the_tasks_that_are_running(w: &World) {
    w.enqueue_many(5, || task("a").group("A")).await;
    let held = w.claim(2).await;
    group(w, "A").set_limits(LimitChanges::new().concurrency(2), "it is slow").await.unwrap();
    assert!(w.claim(10).await.is_empty());
    w.succeed(&held[0]).await;
    assert_eq!(w.claim(10).await.len(), 1);
    assert!(w.claim(10).await.is_empty());
}

async fn a_group_has_its_own_rate(w: &World) {
    let mut groups = HashMap::new();
    enqueue(w, &mut groups, "A", 3).await;
    enqueue(w, &mut groups, "B", 2).await;
    group(w, "A").set_limits(LimitChanges::new().rate(Rate::per_hour(1)), "it is slow").await.unwrap();
    assert_eq!(groups_of(&w.claim(10).await, &groups).matches('A').count(), 1);
    assert!(w.claim(10).await.is_empty());
    group(w, "A").set_limits(LimitChanges::new().rate_as_declared(), "it is fast").await.unwrap();
    assert_eq!(groups_of(&w.claim(10).await, &groups), "AA");
}

async fn many_paused_groups_are_listed_and_delay_no_other(w: &World) {
    let mut names: Vec<_> = (0..BATCH + 20).map(|n| format!("tenant é {n}")).collect();
    w.enqueue_new(names.iter().map(|name| task("a").group(name).build()).collect()).await;
    for name in &names {
        group(w, name).pause("unpaid").await.unwrap();
    }
    let id = w.enqueue(task("a").group("paid")).await;
    assert_eq!(w.claim(1).await[0].lease.task_id, id);

    names.sort();
    let listed = async |after, limit| {
        let page = w.client().queue(DEFAULT).group_overrides(after, limit).await.unwrap();
        Vec::from_iter(page.into_iter().map(|own| own.group))
    };
    assert_eq!(listed(None, 1000).await, names);
    assert_eq!(listed(Some(&names[3]), 2).await, names[4..6]);
}

async fn an_invalid_change_is_refused(w: &World) {
    assert!(matches!(group(w, "").pause("x").await, Err(StoreError::InvalidGroup { .. })));
    let error = group(w, "A").set_limits(LimitChanges::new().depth(5), "x").await.unwrap_err();
    assert!(error.to_string().contains("the whole queue"), "{error}");
}

async fn a_concurrency_limit_leaves_room_for_whole_batches(w: &World) {
    let limits = DeclaredLimits { groups: Some(Default::default()), batch_size: Some(5), ..DeclaredLimits::default() };
    w.declare_limits("a", limits).await;
    group(w, "A").set_limits(LimitChanges::new().concurrency(2), "it is slow").await.unwrap();
    w.enqueue_many(20, || task("a").group("A")).await;
    assert_eq!(w.claim(20).await.len(), 10);
}

async fn a_concurrency_limit_counts_tasks_while_a_version_has_no_batches(w: &World) {
    for (manifest, batch_size) in [("first", Some(5)), ("second", None), ("third", Some(4))] {
        let limits = DeclaredLimits { groups: Some(Default::default()), batch_size, ..DeclaredLimits::default() };
        let limits = vec![("a".into(), limits)];
        let part = ManifestPart::Queue(QueueManifest { limits, ..QueueManifest::new(queue(DEFAULT)) });
        w.store().declare(Declaration { manifest: manifest.into(), part, stamp: None }).await.unwrap();
    }
    group(w, "A").set_limits(LimitChanges::new().concurrency(2), "it is slow").await.unwrap();
    w.enqueue_many(20, || task("a").group("A")).await;
    assert_eq!(w.claim(20).await.len(), 2);
}

on_all_stores! {
    a_concurrency_limit_counts_tasks_while_a_version_has_no_batches,
    a_concurrency_limit_leaves_room_for_whole_batches,
    a_paused_group_starts_no_task_of_any_name_or_priority,
    a_pause_stops_claimed_retried_and_reclaimed_tasks,
    resuming_a_group_ends_only_its_own_cooldown,
    a_group_has_its_own_concurrency_until_the_override_is_removed,
    a_new_limit_counts_the_tasks_that_are_running,
    a_group_has_its_own_rate,
    many_paused_groups_are_listed_and_delay_no_other,
    an_invalid_change_is_refused,
}
