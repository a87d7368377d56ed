//! A changed or removed limit applies at once to the tasks that wait for it.

use std::time::Duration;

use dtq::store::{AuditQuery, DeclaredLimits};
use dtq::types::AuditAction;
use dtq::types::limits::{GroupLimits, LimitChanges, Rate};
use dtq_tests::{DEFAULT, World, claim_request, on_all_stores, queue, task};

const HOURLY: Rate = Rate::per_hour(1);
const MINUTE: Duration = Duration::from_secs(60);
const BACKLOG: usize = 10;

/// What a limit applies to.
#[derive(Debug, Clone, Copy)]
enum Scope {
    Queue,
    NameByHand,
    DeclaredName,
    Group,
}

impl Scope {
    const ALL: [Self; 4] = [Self::Queue, Self::NameByHand, Self::DeclaredName, Self::Group];

    async fn set(self, w: &World, concurrency: Option<u32>, rate: Option<Rate>) {
        let changes = LimitChanges::new();
        match self {
            Self::Queue => {
                let changes = match concurrency {
                    Some(most) => changes.concurrency(most),
                    None => changes.no_concurrency(),
                };
                let changes = match rate {
                    Some(rate) => changes.rate(rate),
                    None => changes.no_rate(),
                };
                w.set_limits(changes).await;
            }
            Self::NameByHand => {
                let changes = match concurrency {
                    Some(most) => changes.task_concurrency("a", most),
                    None => changes.task_concurrency_as_declared("a"),
                };
                let changes = match rate {
                    Some(rate) => changes.task_rate("a", rate),
                    None => changes.task_rate_as_declared("a"),
                };
                w.set_limits(changes).await;
            }
            Self::DeclaredName => {
                w.declare_limits("a", DeclaredLimits { concurrency, rate, ..DeclaredLimits::default() }).await;
            }
            Self::Group => {
                let groups = Some(GroupLimits::new(concurrency, rate));
                w.declare_limits("a", DeclaredLimits { groups, ..DeclaredLimits::default() }).await;
            }
        }
    }
}

/// Returns the number of tasks that start now. They keep running.
async fn started(w: &World) -> usize {
    w.drain(claim_request(100)).await.len()
}

/// Returns the number of tasks that start now. They succeed at once.
async fn completed(w: &World) -> usize {
    let deliveries = w.drain(claim_request(100)).await;
    for delivery in &deliveries {
        w.succeed(delivery).await;
    }
    deliveries.len()
}

/// Enqueues a backlog, of which the limits let one task start.
async fn start_one(w: &World) {
    w.enqueue_many(BACKLOG, || task("a").group("A")).await;
    assert_eq!(started(w).await, 1);
}

/// Cancels the backlog, removes the limits, and waits until no earlier start counts.
async fn reset(w: &World, scope: Scope) {
    w.cancel_backlog().await;
    scope.set(w, None, None).await;
    w.declare_limits("a", DeclaredLimits::default()).await;
    w.advance(Duration::from_secs(7 * 24 * 3600));
    for delivery in w.sweep(100).await {
        w.succeed(&delivery).await;
    }
}

async fn a_changed_rate_applies_at_once(w: &World) {
    let changes =
        [(None, BACKLOG - 1), (Some(Rate::per_hour(6)), 0), (Some(HOURLY.burst(3)), 2), (Some(Rate::per_day(1)), 0)];
    for scope in Scope::ALL {
        for (rate, expected) in changes {
            scope.set(w, None, Some(HOURLY)).await;
            start_one(w).await;
            scope.set(w, None, rate).await;
            assert_eq!(started(w).await, expected, "{scope:?} with {rate:?}");
            reset(w, scope).await;
        }
    }
}

async fn a_raised_rate_gives_no_extra_burst(w: &World) {
    for scope in Scope::ALL {
        scope.set(w, None, Some(HOURLY.burst(3))).await;
        w.enqueue_many(BACKLOG, || task("a").group("A")).await;
        assert_eq!(completed(w).await, 3);

        scope.set(w, None, Some(Rate::per_hour(6).burst(3))).await;
        for (minutes, expected) in [(0, 0), (11, 1), (11, 1), (60, 3)] {
            w.advance(MINUTE * minutes);
            assert_eq!(completed(w).await, expected, "{scope:?} after {minutes} more minutes");
        }
        reset(w, scope).await;
    }
}

async fn a_lowered_rate_gives_no_extra_burst(w: &World) {
    for scope in Scope::ALL {
        scope.set(w, None, Some(Rate::per_hour(6).burst(3))).await;
        w.enqueue_many(BACKLOG, || task("a").group("A")).await;
        assert_eq!(completed(w).await, 3);

        scope.set(w, None, Some(HOURLY.burst(3))).await;
        // The next start keeps its time, and the new rate applies from then on.
        for (minutes, expected) in [(0, 0), (11, 1), (30, 0), (30, 1), (200, 3)] {
            w.advance(MINUTE * minutes);
            assert_eq!(completed(w).await, expected, "{scope:?} after {minutes} more minutes");
        }
        reset(w, scope).await;
    }
}

async fn a_changed_rate_keeps_the_unused_part_of_its_burst(w: &World) {
    for scope in Scope::ALL {
        for rate in [Rate::per_hour(6), Rate::per_day(1)] {
            scope.set(w, None, Some(HOURLY.burst(5))).await;
            w.enqueue_many(2, || task("a").group("A")).await;
            assert_eq!(completed(w).await, 2);

            scope.set(w, None, Some(rate.burst(5))).await;
            w.enqueue_many(BACKLOG, || task("a").group("A")).await;
            assert_eq!(completed(w).await, 3, "{scope:?} with {rate}");
            reset(w, scope).await;
        }
    }
}

async fn a_cooldown_that_is_ended_early_leaves_the_rate_as_it_was(w: &World) {
    for scope in Scope::ALL {
        for delay in [20 * MINUTE, 600 * MINUTE] {
            scope.set(w, None, Some(HOURLY.burst(3))).await;
            let delivery = w.running(task("a").group("A")).await;
            w.rate_limit(&delivery, delay).await;
            w.enqueue_many(BACKLOG, || task("a").group("A")).await;
            assert_eq!(completed(w).await, 0);

            assert!(w.resume(DEFAULT).await);
            assert_eq!(completed(w).await, 2, "{scope:?} with {delay:?}");
            reset(w, scope).await;
        }
    }
}

async fn a_cooldown_outlasts_a_raised_rate_and_a_shorter_cooldown(w: &World) {
    Scope::Group.set(w, None, Some(HOURLY.burst(3))).await;
    let first = w.running(task("a").group("A")).await;
    let second = w.running(task("a").group("A")).await;
    w.rate_limit(&first, 30 * MINUTE).await;
    w.enqueue_many(BACKLOG, || task("a").group("A")).await;

    Scope::Group.set(w, None, Some(Rate::per_hour(6).burst(3))).await;
    w.rate_limit(&second, MINUTE).await;
    // The burst refills at the new rate during the cooldown.
    for (minutes, expected) in [(0, 0), (25, 0), (6, 3), (11, 1)] {
        w.advance(MINUTE * minutes);
        assert_eq!(completed(w).await, expected, "after {minutes} more minutes");
    }
}

async fn a_changed_concurrency_limit_applies_at_once(w: &World) {
    for scope in Scope::ALL {
        for (concurrency, expected) in [(None, BACKLOG - 1), (Some(3), 2)] {
            scope.set(w, Some(1), None).await;
            start_one(w).await;
            scope.set(w, concurrency, None).await;
            assert_eq!(started(w).await, expected, "{scope:?} with {concurrency:?}");
            reset(w, scope).await;
        }
    }
}

async fn earlier_starts_count_when_a_rate_is_removed_and_set_again(w: &World) {
    for scope in Scope::ALL {
        scope.set(w, None, Some(HOURLY)).await;
        w.succeed(&w.running(task("a").group("A")).await).await;
        scope.set(w, None, None).await;
        assert_eq!(started(w).await, 0);
        scope.set(w, None, Some(HOURLY)).await;
        w.enqueue(task("a").group("A")).await;
        assert_eq!(started(w).await, 0, "{scope:?}");
        reset(w, scope).await;
    }
}

async fn removing_the_groups_releases_their_backlog(w: &World) {
    for (concurrency, rate) in [(Some(1), None), (None, Some(HOURLY))] {
        Scope::Group.set(w, concurrency, rate).await;
        start_one(w).await;
        w.declare_limits("a", DeclaredLimits::default()).await;
        assert_eq!(started(w).await, BACKLOG - 1, "{concurrency:?} and {rate:?}");
        reset(w, Scope::Group).await;
    }
}

async fn a_cooldown_outlasts_the_removal_of_a_rate(w: &World) {
    for scope in Scope::ALL {
        scope.set(w, None, Some(HOURLY)).await;
        let delivery = w.running(task("a").group("A")).await;
        let delay = Duration::from_secs(600);
        w.rate_limit(&delivery, delay).await;
        assert_eq!(started(w).await, 0);

        scope.set(w, None, None).await;
        assert_eq!(started(w).await, 0, "{scope:?}");
        w.advance(delay);
        assert_eq!(started(w).await, 1, "{scope:?}");
        reset(w, scope).await;
    }
}

async fn changes_are_in_the_audit_log_and_no_changes_are_not(w: &World) {
    let changes = LimitChanges::new().depth(1000).concurrency(10).task_concurrency("charge", 2);
    w.set_limits(changes.clone()).await;
    w.set_limits(changes).await;
    w.declare_limit("charge", Some(5)).await;
    w.set_limits(LimitChanges::new().no_depth().task_concurrency_as_declared("charge")).await;
    let entries = w.store().audit(AuditQuery { queue: queue(DEFAULT), before: None, limit: 9 }).await.unwrap();
    let actions: Vec<_> = entries.iter().map(|entry| (entry.action, entry.target.as_str())).collect();
    assert_eq!(
        actions,
        [
            (AuditAction::SetLimits, "depth=none charge=declared"),
            (AuditAction::SetLimits, "depth=1000 concurrency=10 charge=2"),
        ]
    );
    let limits = w.limits().await;
    assert_eq!((limits.max_depth, limits.concurrency, limits.tasks[0].declared_concurrency), (None, Some(10), Some(5)));
    assert_eq!(limits.tasks[0].concurrency_override, None);
}

async fn a_queue_that_is_not_there_yet_can_be_limited(w: &World) {
    w.set_limits(LimitChanges::new().concurrency(1)).await;
    assert_eq!(w.store().queues().await.unwrap(), [queue(DEFAULT)]);
    w.enqueue_many(2, || task("a")).await;
    assert_eq!(w.claim(2).await.len(), 1);
}

on_all_stores! {
    a_changed_rate_applies_at_once,
    a_raised_rate_gives_no_extra_burst,
    a_lowered_rate_gives_no_extra_burst,
    a_changed_rate_keeps_the_unused_part_of_its_burst,
    a_cooldown_that_is_ended_early_leaves_the_rate_as_it_was,
    a_cooldown_outlasts_a_raised_rate_and_a_shorter_cooldown,
    a_changed_concurrency_limit_applies_at_once,
    earlier_starts_count_when_a_rate_is_removed_and_set_again,
    removing_the_groups_releases_their_backlog,
    a_cooldown_outlasts_the_removal_of_a_rate,
    changes_are_in_the_audit_log_and_no_changes_are_not,
    a_queue_that_is_not_there_yet_can_be_limited,
}
