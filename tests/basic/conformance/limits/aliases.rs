//! A task and its aliases share their limits.

use std::time::Duration;

use dtq::store::{Declaration, DeclaredLimits, ManifestPart, QueueManifest};
use dtq::types::limits::{GroupLimits, LimitChanges, Rate};
use dtq_tests::{DEFAULT, TaskBuilder, World, claim_request, on_all_stores, queue, task};

const HOUR: Duration = Duration::from_secs(3600);

/// Renames the task `old` to `new`.
async fn rename(w: &World, limits: &DeclaredLimits) {
    for name in ["new", "old"] {
        w.declare_limits(name, DeclaredLimits { counted_as: Some("new".into()), ..limits.clone() }).await;
    }
}

async fn run_one_at_a_time(w: &World, limits: DeclaredLimits, new_task: fn(&str) -> TaskBuilder) {
    w.declare_limits("old", limits.clone()).await;
    let mut held = vec![w.running(new_task("old")).await];
    rename(w, &limits).await;
    for name in ["new", "old", "old", "new"] {
        w.enqueue(new_task(name)).await;
    }
    for _ in 0..4 {
        assert!(w.claim(10).await.is_empty());
        w.succeed(&held[0]).await;
        held = w.claim(10).await;
        assert_eq!(held.len(), 1);
    }
}

async fn they_share_the_concurrency_limit(w: &World) {
    run_one_at_a_time(w, DeclaredLimits { concurrency: Some(1), ..DeclaredLimits::default() }, task).await;
}

async fn they_share_the_concurrency_limit_of_a_group(w: &World) {
    let groups = Some(GroupLimits::new(Some(1), None));
    run_one_at_a_time(w, DeclaredLimits { groups, ..DeclaredLimits::default() }, |name| task(name).group("A")).await;
}

async fn they_share_their_rates(w: &World) {
    let rate = Rate::per_day(1);
    let groups = Some(GroupLimits::new(None, Some(rate)));
    rename(w, &DeclaredLimits { rate: Some(rate.burst(2)), groups, ..DeclaredLimits::default() }).await;
    for new_task in [|name| task(name).group("A"), |name| task(name)] {
        w.enqueue(new_task("old")).await;
        w.enqueue(new_task("new")).await;
        assert_eq!(w.claim(10).await.len(), 1);
        assert!(w.claim(10).await.is_empty());
    }
}

async fn a_later_start_under_one_name_does_not_refill_the_burst_of_the_other(w: &World) {
    let limits = DeclaredLimits { rate: Some(Rate::per_day(1).burst(3)), ..DeclaredLimits::default() };
    for (name, starts) in [("old", 3), ("new", 1)] {
        w.declare_limits(name, limits.clone()).await;
        for _ in 0..starts {
            w.succeed(&w.running(task(name)).await).await;
        }
        w.advance(Duration::from_secs(1));
    }
    stays_stopped(w, &limits, task("new")).await;
}

async fn the_strictest_declaration_and_an_override_apply_to_both_names(w: &World) {
    for (name, concurrency) in [("old", Some(1)), ("new", Some(8))] {
        w.declare_limits(
            name,
            DeclaredLimits { concurrency, counted_as: Some("new".into()), ..DeclaredLimits::default() },
        )
        .await;
    }
    let limits = async || Vec::from_iter(w.limits().await.tasks.iter().map(|task| task.concurrency().bound()));
    assert_eq!(limits().await, [Some(1); 2]);

    w.client().queue(DEFAULT).set_limits(LimitChanges::new().task_concurrency("new", 3), "a test").await.unwrap();
    assert_eq!(limits().await, [Some(3); 2]);
}

/// Renames the task, and checks that a call of its new name does not start.
async fn stays_stopped(w: &World, limits: &DeclaredLimits, new: TaskBuilder) {
    w.enqueue(new).await;
    rename(w, limits).await;
    let claimed = w.drain(claim_request(10)).await;
    assert!(claimed.is_empty(), "{claimed:?}");
}

async fn an_override_outlasts_the_rename_and_the_alias(w: &World) {
    w.set_limits(LimitChanges::new().task_concurrency("old", 0)).await;
    stays_stopped(w, &DeclaredLimits::default(), task("new")).await;
    w.declare_limits("new", DeclaredLimits::default()).await;
    assert!(w.claim(10).await.is_empty());
}

async fn the_override_of_a_group_outlasts_the_rename(w: &World) {
    let group = w.client().queue(DEFAULT).group("A");
    group.set_limits(LimitChanges::new().task_concurrency("old", 0), "a test").await.unwrap();
    stays_stopped(w, &DeclaredLimits::default(), task("new").group("A")).await;
    group.set_limits(LimitChanges::new().task_concurrency_as_declared("new"), "a test").await.unwrap();
    assert_eq!((w.claim(10).await.len(), group.overrides().await.unwrap()), (1, None));
}

async fn start_cooldown_and_rename(w: &World, new_task: fn(&str) -> TaskBuilder) {
    w.rate_limit(&w.running(new_task("old")).await, HOUR).await;
    stays_stopped(w, &DeclaredLimits::default(), new_task("new")).await;
    w.advance(2 * HOUR);
    w.rate_limit(&w.claim(1).await[0], HOUR).await;
    assert!(w.claim(10).await.is_empty());
    w.resume(DEFAULT).await;
    assert_eq!(w.claim(10).await.len(), 2);
}

async fn they_share_a_cooldown(w: &World) {
    start_cooldown_and_rename(w, task).await;
}

async fn they_share_the_cooldown_of_a_group(w: &World) {
    start_cooldown_and_rename(w, |name| task(name).group("A")).await;
}

async fn start_and_rename(w: &World, limits: DeclaredLimits) {
    w.declare_limits("old", limits.clone()).await;
    w.succeed(&w.running(task("old").group("A")).await).await;
    stays_stopped(w, &limits, task("new").group("A")).await;
    w.advance(25 * HOUR);
    assert_eq!(w.claim(10).await.len(), 1);
}

async fn a_start_before_the_rename_counts_towards_the_rate(w: &World) {
    start_and_rename(w, DeclaredLimits { rate: Some(Rate::per_day(1)), ..DeclaredLimits::default() }).await;
}

async fn it_counts_towards_the_rate_of_its_group(w: &World) {
    let groups = Some(GroupLimits::new(None, Some(Rate::per_day(1))));
    start_and_rename(w, DeclaredLimits { groups, ..DeclaredLimits::default() }).await;
}

async fn the_names_stay_linked_until_both_are_tasks_of_their_own(w: &World) {
    let declare = async |names: &[&str], counted_as: Option<&str>| {
        let own = DeclaredLimits { counted_as: counted_as.map(str::to_owned), ..DeclaredLimits::default() };
        let limits = names.iter().map(|name| (name.to_string(), own.clone())).collect();
        let part = ManifestPart::Queue(QueueManifest { limits, ..QueueManifest::new(queue(DEFAULT)) });
        w.store().declare(Declaration { manifest: "program".into(), part, stamp: None }).await.unwrap();
    };
    let set = async |limit| {
        w.set_limits(LimitChanges::new().task_concurrency("old", limit)).await;
        Vec::from_iter(w.limits().await.tasks.iter().map(|task| task.concurrency().bound()))
    };
    declare(&["new", "old"], Some("new")).await;
    declare(&["old"], None).await;
    assert_eq!(set(1).await, [Some(1); 2]);
    declare(&["new", "old"], None).await;
    assert_eq!(set(2).await, [Some(1), Some(2)]);
}

on_all_stores! {
    the_names_stay_linked_until_both_are_tasks_of_their_own,
    an_override_outlasts_the_rename_and_the_alias,
    the_override_of_a_group_outlasts_the_rename,
    they_share_a_cooldown,
    they_share_the_cooldown_of_a_group,
    a_start_before_the_rename_counts_towards_the_rate,
    it_counts_towards_the_rate_of_its_group,
    the_strictest_declaration_and_an_override_apply_to_both_names,
    they_share_the_concurrency_limit,
    they_share_the_concurrency_limit_of_a_group,
    they_share_their_rates,
    a_later_start_under_one_name_does_not_refill_the_burst_of_the_other,
}
