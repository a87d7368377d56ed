//! A task and its aliases share their limits.

use dtq::store::{DeclaredLimits, ManifestPart};
use dtq::types::limits::{GroupLimits, LimitChanges, Rate};
use dtq_tests::{DEFAULT, TaskBuilder, World, on_all_stores, task};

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

    w.declare_part(ManifestPart::Definitions([("new".into(), r#"{"name":"new","aliases":["old"]}"#.into())].into()))
        .await;
    w.client().queue(DEFAULT).set_limits(LimitChanges::new().task_concurrency("new", 3), "a test").await.unwrap();
    assert_eq!(limits().await, [Some(3); 2]);
}

on_all_stores! {
    the_strictest_declaration_and_an_override_apply_to_both_names,
    they_share_the_concurrency_limit,
    they_share_the_concurrency_limit_of_a_group,
    they_share_their_rates,
}
