//! Groups of a task, which take turns and have limits of their own.

use std::collections::{HashMap, HashSet};
use std::time::Duration;

use dtq::store::{Claim, DeclaredLimits, ListOrder, TaskQuery, Transition};
use dtq::types::event::EventKind;
use dtq::types::limits::{GroupLimits, LimitChanges, Rate};
use dtq::types::{Delivery, Status, TaskId};
use dtq_tests::{DEFAULT, LEASE, TaskBuilder, World, claim_request, on_all_stores, queue, sized, task, worker};
use futures_util::future::join_all;

const MINUTE: Duration = Duration::from_secs(60);
const DAY: Duration = Duration::from_secs(24 * 3600);

/// Declares that task `a` has groups with these limits.
pub(super) async fn declare(w: &World, concurrency: Option<u32>, rate: Option<Rate>) {
    let groups = Some(GroupLimits::new(concurrency, rate));
    w.declare_limits("a", DeclaredLimits { groups, ..DeclaredLimits::default() }).await;
}

/// Enqueues tasks of a group, and notes the group of each.
pub(super) async fn enqueue(w: &World, groups: &mut HashMap<TaskId, String>, group: &str, count: usize) -> Vec<TaskId> {
    let ids = w.enqueue_many(count, || task("a").group(group)).await;
    groups.extend(ids.iter().map(|id| (id.clone(), group.to_owned())));
    ids
}

pub(super) fn groups_of(held: &[Delivery], groups: &HashMap<TaskId, String>) -> String {
    held.iter().map(|delivery| groups.get(&delivery.lease.task_id).map_or("-", |group| group.as_str())).collect()
}

async fn a_group_with_many_tasks_does_not_delay_the_others(w: &World) {
    declare(w, None, None).await;
    let mut groups = HashMap::new();
    enqueue(w, &mut groups, "A", 2_500).await;
    enqueue(w, &mut groups, "B", 1).await;
    enqueue(w, &mut groups, "C", 3).await;
    let mut order = String::new();
    for _ in 0..8 {
        let held = w.claim(1).await;
        order += &groups_of(&held, &groups);
        w.succeed(&held[0]).await;
    }
    assert_eq!(order, "ABCACACA");
    // A new group has its turn after those that wait.
    enqueue(w, &mut groups, "D", 2).await;
    assert_eq!(groups_of(&w.claim(5).await, &groups), "ADADA");
}

async fn tasks_of_a_group_keep_their_order_and_priority(w: &World) {
    declare(w, None, None).await;
    let mut groups = HashMap::new();
    let a = enqueue(w, &mut groups, "A", 2).await;
    let b = enqueue(w, &mut groups, "B", 2).await;
    let urgent = w.enqueue(task("a").group("A").priority(9)).await;
    let ids: Vec<_> = w.claim(10).await.into_iter().map(|delivery| delivery.lease.task_id).collect();
    assert_eq!(ids.len(), 5);
    let place = |id: &TaskId| ids.iter().position(|other| other == id).unwrap();
    assert!(place(&urgent) < place(&a[0]) && place(&a[0]) < place(&a[1]) && place(&b[0]) < place(&b[1]), "{ids:?}");
}

async fn a_group_runs_no_more_tasks_than_its_limit(w: &World) {
    declare(w, Some(2), None).await;
    let mut groups = HashMap::new();
    enqueue(w, &mut groups, "A", 5).await;
    enqueue(w, &mut groups, "B", 1).await;
    w.enqueue(task("b")).await;
    let held = w.claim(10).await;
    let mut started: Vec<_> = groups_of(&held, &groups).chars().collect();
    started.sort_unstable();
    assert_eq!(started, ['-', 'A', 'A', 'B']);
    let none = w.claim_with(claim_request(10)).await;
    assert!(none.deliveries.is_empty() && !none.more);
    let of_a: Vec<_> = held.iter().filter(|one| groups_of(std::slice::from_ref(one), &groups) == "A").collect();
    w.retry(of_a[0], Duration::ZERO).await;
    assert_eq!(groups_of(&w.claim(10).await, &groups), "A", "the retry has the same group");
    assert!(w.claim(10).await.is_empty());
    // A reclaimed task counts once.
    w.advance(LEASE * 2);
    let again = w.sweep(10).await;
    assert_eq!((again.len(), groups_of(&again, &groups).matches('A').count()), (4, 2));
    assert!(w.claim(10).await.is_empty());
}

/// On Redis, several of these claims are in one millisecond.
async fn claims_at_the_same_time_keep_the_turns(w: &World) {
    declare(w, None, None).await;
    let mut groups = HashMap::new();
    for group in ["C", "B", "A"] {
        enqueue(w, &mut groups, group, 20).await;
    }
    join_all((0..60).map(|_| w.claim(1))).await;
    let started = w.events(&[queue(DEFAULT)]).await.into_iter().filter(|event| event.kind == EventKind::Started);
    let order: String = started.map(|event| groups[&event.task.unwrap()].as_str()).collect();
    assert_eq!(order, "CBA".repeat(20));
}

async fn each_group_has_its_own_rate(w: &World) {
    declare(w, None, Some(Rate::per_hour(6))).await;
    let mut groups = HashMap::new();
    enqueue(w, &mut groups, "A", 3).await;
    enqueue(w, &mut groups, "B", 2).await;
    for expected in ["AB", "AB", "A", ""] {
        let held = w.claim(10).await;
        assert_eq!(groups_of(&held, &groups), expected);
        for delivery in &held {
            w.succeed(delivery).await;
        }
        let claimed = w.claim_with(claim_request(10)).await;
        assert!(claimed.deliveries.is_empty() && !claimed.more);
        let waits = claimed.next_due.is_some_and(|due| due > 9 * MINUTE && due <= 11 * MINUTE);
        assert!(waits || expected.len() < 2, "{:?}", claimed.next_due);
        w.advance(11 * MINUTE);
    }
}

async fn the_limits_of_the_name_apply_too(w: &World) {
    let groups = Some(GroupLimits::new(Some(2), None));
    w.declare_limits("a", DeclaredLimits { concurrency: Some(3), groups, ..DeclaredLimits::default() }).await;
    let mut groups = HashMap::new();
    for group in ["A", "B", "C"] {
        enqueue(w, &mut groups, group, 3).await;
    }
    let held = w.claim(10).await;
    assert_eq!(groups_of(&held, &groups), "ABC");
    w.succeed(&held[1]).await;
    assert_eq!(groups_of(&w.claim(10).await, &groups), "A");
    w.succeed(&held[0]).await;
    w.succeed(&held[2]).await;
    assert_eq!(groups_of(&w.claim(10).await, &groups), "BC");
}

async fn tasks_with_and_without_a_group_take_turns(w: &World) {
    declare(w, None, None).await;
    let mut groups = HashMap::new();
    enqueue(w, &mut groups, "A", 3).await;
    w.enqueue_many(2, || task("b")).await;
    w.enqueue(task("a")).await;
    let mut order = String::new();
    for _ in 0..6 {
        order += &groups_of(&w.claim(1).await, &groups);
    }
    assert_eq!(order, "A-A-A-");
}

async fn a_rate_of_groups_does_not_delay_tasks_without_one(w: &World) {
    declare(w, None, Some(Rate::per_hour(1))).await;
    let mut groups = HashMap::new();
    enqueue(w, &mut groups, "A", 2).await;
    assert_eq!(w.claim(10).await.len(), 1);
    w.enqueue(task("a")).await;
    assert_eq!(groups_of(&w.claim(10).await, &groups), "-");
}

async fn a_worker_that_does_not_know_the_task_changes_no_group(w: &World) {
    declare(w, Some(1), None).await;
    let mut groups = HashMap::new();
    enqueue(w, &mut groups, "A", 3).await;
    enqueue(w, &mut groups, "B", 2).await;
    let old = Claim { worker: worker("old"), unknown: vec!["a".into()], ..claim_request(10) };
    assert!(w.drain(old).await.is_empty());
    assert_eq!(groups_of(&w.claim(10).await, &groups), "AB");
    assert!(w.claim(10).await.is_empty());
}

async fn waiting_tasks_can_be_cancelled(w: &World) {
    declare(w, Some(1), None).await;
    let mut groups = HashMap::new();
    let a = enqueue(w, &mut groups, "A", 3).await;
    enqueue(w, &mut groups, "B", 2).await;
    let held = w.claim(10).await;
    assert_eq!(held.len(), 2);
    w.cancel(&a[1]).await;
    w.succeed(&held[0]).await;
    let next = w.claim(10).await;
    assert_eq!((next.len(), &next[0].lease.task_id), (1, &a[2]));
    assert_eq!(w.cancel_backlog().await, 1);
    w.succeed(&next[0]).await;
    w.succeed(&held[1]).await;
    assert!(w.claim(10).await.is_empty());
    enqueue(w, &mut groups, "B", 1).await;
    assert_eq!(w.claim(10).await.len(), 1);
}

async fn a_new_version_without_groups_starts_the_tasks_that_wait(w: &World) {
    declare(w, Some(1), None).await;
    let mut groups = HashMap::new();
    enqueue(w, &mut groups, "A", 3).await;
    let held = w.claim(10).await;
    assert_eq!(held.len(), 1);
    w.declare_limits("a", DeclaredLimits::default()).await;
    w.succeed(&held[0]).await;
    enqueue(w, &mut groups, "B", 1).await;
    assert_eq!(w.claim(10).await.len(), 3);
}

async fn a_refused_call(w: &World, rate: Option<Rate>) {
    declare(w, None, rate).await;
    let mut groups = HashMap::new();
    let a = enqueue(w, &mut groups, "A", 4).await;
    enqueue(w, &mut groups, "B", 2).await;
    let held = w.claim(2).await;
    assert_eq!(groups_of(&held, &groups), "AB");
    w.rate_limit(&held[0], 20 * MINUTE).await;
    w.succeed(&held[1]).await;
    w.advance(2 * MINUTE);
    let held = w.claim(10).await;
    assert_eq!(groups_of(&held, &groups), "B");
    w.succeed(&held[0]).await;
    let claimed = w.claim_with(claim_request(10)).await;
    let due = claimed.next_due.unwrap();
    assert!(claimed.deliveries.is_empty() && due > 17 * MINUTE && due <= 18 * MINUTE, "{claimed:?}");
    // The group is known although it has no other tasks.
    let shown = w.limits().await.tasks.remove(0);
    let busiest = &shown.busiest_groups[0];
    assert_eq!((shown.queued_groups, busiest.group.as_str(), busiest.queued), (1, "A", 4));
    assert!(busiest.rate_limited_until.is_some());
    w.advance(18 * MINUTE + MINUTE / 2);
    let next = w.claim(10).await;
    assert_eq!((&next[0].lease.task_id, next[0].lease.attempt), (&a[0], 1), "the refused call is repeated first");
    assert_eq!(next.len(), if rate.is_some() { 3 } else { 4 }, "at most a burst starts");
    assert_eq!(
        w.limits().await.tasks.remove(0).busiest_groups.iter().filter_map(|group| group.rate_limited_until).count(),
        0
    );
    if rate.is_none() {
        w.rate_limit(&next[0], 60 * MINUTE).await;
        assert!(w.claim(10).await.is_empty());
        assert!(w.resume(DEFAULT).await);
        assert!(!w.resume(DEFAULT).await);
        assert_eq!(w.claim(10).await.len(), 1);
    }
}

async fn a_cooldown_stops_its_group_only(w: &World) {
    a_refused_call(w, None).await;
}

async fn a_group_keeps_its_rate_after_a_refused_call(w: &World) {
    a_refused_call(w, Some(Rate::per_minute(1).burst(3))).await;
}

async fn new_groups_do_not_delay_an_old_one(w: &World) {
    declare(w, None, Some(Rate::per_minute(1))).await;
    let mut groups = HashMap::new();
    enqueue(w, &mut groups, "old", 3).await;
    assert_eq!(groups_of(&w.claim(1).await, &groups), "old");
    w.advance(2 * MINUTE);
    enqueue(w, &mut groups, "X", 1).await;
    // New groups never end. Only those that came before the old one's time may start before it.
    let mut order = Vec::new();
    for n in 0..4 {
        enqueue(w, &mut groups, &format!("new {n}"), 2).await;
        order.push(groups_of(&w.claim(1).await, &groups));
        w.advance(Duration::from_secs(1));
    }
    assert!(order[..2].contains(&"old".to_owned()), "{order:?}");
}

async fn two_tasks_with_groups_share_a_queue(w: &World) {
    for name in ["a", "b"] {
        let groups = Some(GroupLimits::default());
        w.declare_limits(name, DeclaredLimits { groups, ..DeclaredLimits::default() }).await;
        w.enqueue_many(3, || task(name).group("A")).await;
        w.enqueue_many(3, || task(name).group("B")).await;
    }
    let held = w.claim(20).await;
    let names: String = held.iter().map(|delivery| delivery.task.as_str()).collect();
    assert_eq!((names.len(), names.matches('a').count()), (12, 6), "{names}");
}

async fn a_group_in_a_cooldown_delays_no_other_task(w: &World) {
    declare(w, Some(3), None).await;
    let mut groups = HashMap::new();
    enqueue(w, &mut groups, "A", 5).await;
    let held = w.claim(2).await;
    w.rate_limit(&held[0], DAY).await;
    w.enqueue(task("a")).await;
    enqueue(w, &mut groups, "B", 1).await;
    assert_eq!(groups_of(&w.claim(10).await, &groups), "-B");
    // The worker of a running task of the group dies: its next attempt waits, too.
    w.advance(LEASE * 2);
    let again = w.claim_with(Claim { worker: worker("w2"), sweep: true, ..claim_request(10) }).await.deliveries;
    assert!(!groups_of(&again, &groups).contains('A'), "{}", groups_of(&again, &groups));
}

async fn a_task_of_low_priority_delays_no_other_group(w: &World) {
    declare(w, None, None).await;
    let mut groups = HashMap::new();
    let low = w.enqueue(task("a").group("A").priority(0)).await;
    groups.insert(low, "A".to_owned());
    // Within one ms, Redis does not know the order of tasks with different priorities.
    w.advance(Duration::from_millis(2));
    let high = w.enqueue(task("a").group("B").priority(9)).await;
    groups.insert(high, "B".to_owned());
    w.advance(Duration::from_millis(2));
    w.enqueue_many(4, || task("b")).await;
    assert_eq!(groups_of(&w.claim(4).await, &groups), "B---");
}

async fn nothing_is_left_when_a_new_version_has_no_groups(w: &World) {
    declare(w, Some(1), None).await;
    let mut groups = HashMap::new();
    enqueue(w, &mut groups, "A", 2).await;
    for _ in 0..2 {
        let held = w.claim(10).await;
        w.declare_limits("a", DeclaredLimits::default()).await;
        for delivery in &held {
            w.succeed(delivery).await;
        }
    }
    w.declare_limits("a", DeclaredLimits::default()).await;
    assert!(w.claim(10).await.is_empty());
    assert_eq!(w.limits().await.tasks, []);
}

/// Random calls, from a fixed seed for each round. No group exceeds its limit, and every task ends.
async fn any_sequence_of_calls_keeps_the_limits(w: &World) {
    for seed in 0..sized(2, 4) {
        let mut rng = fastrand::Rng::with_seed(seed);
        let rate = (seed % 2 == 1).then(|| Rate::per_hour(60).burst(2));
        declare(w, Some(2), rate).await;
        w.set_limits(LimitChanges::new().task_concurrency("a", 5)).await;
        let mut groups = HashMap::new();
        let mut ids = Vec::new();
        let mut held: Vec<Delivery> = Vec::new();
        for round in 0..400 {
            let is_ending = round >= 150;
            match rng.u8(..if is_ending { 5 } else { 10 }) {
                0 => w.advance(Duration::from_secs(rng.u64(1..200))),
                1 | 2 => {
                    let claim = Claim { lease: DAY, ..claim_request(rng.usize(1..8)) };
                    let unknown = if !is_ending && rng.u8(..4) == 0 { vec!["a".to_owned()] } else { Vec::new() };
                    held.extend(w.claim_with(Claim { unknown, ..claim }).await.deliveries);
                    let mut running: HashMap<&str, usize> = HashMap::new();
                    for delivery in &held {
                        *running.entry(groups.get(&delivery.lease.task_id).map_or("", String::as_str)).or_default() +=
                            1;
                    }
                    let is_within = running.iter().all(|(group, count)| group.is_empty() || *count <= 2);
                    assert!(is_within && held.len() <= 5, "seed {seed}, round {round}: {running:?}");
                }
                3 | 4 if !held.is_empty() => {
                    let one = held.swap_remove(rng.usize(..held.len()));
                    match rng.u8(..if is_ending { 1 } else { 6 }) {
                        0 => w.succeed(&one).await,
                        5 => w.rate_limit(&one, Duration::from_secs(rng.u64(..300))).await,
                        1 => w.retry(&one, Duration::from_secs(rng.u64(..100))).await,
                        2 => w.snooze(&one, Duration::from_secs(rng.u64(..100))).await,
                        3 => w.release(&one).await,
                        _ => w.fail(&one).await,
                    }
                }
                5..=7 => {
                    let group = ["A", "B", "C", "D"][rng.usize(..4)];
                    let count = rng.usize(1..4);
                    ids.extend(enqueue(w, &mut groups, group, count).await);
                }
                8 if rng.bool() => drop(w.enqueue(task("a").priority(rng.u8(..10))).await),
                8 => drop(w.resume(DEFAULT).await),
                9 if !ids.is_empty() => {
                    let id = &ids[rng.usize(..ids.len())];
                    if held.iter().all(|delivery| delivery.lease.task_id != *id) {
                        w.cancel(id).await;
                    }
                }
                _ => {}
            }
        }
        for delivery in held.drain(..) {
            w.succeed(&delivery).await;
        }
        for _ in 0..1000 {
            if w.stats().await.unfinished() == 0 {
                break;
            }
            w.advance(MINUTE);
            for delivery in w.claim(10).await {
                w.succeed(&delivery).await;
            }
        }
        assert_eq!(w.stats().await.unfinished(), 0, "seed {seed}: {:?}", w.limits().await);
    }
}

async fn a_new_group_starts_although_many_are_at_their_limit(w: &World) {
    declare(w, Some(1), None).await;
    for n in 0..200 {
        w.enqueue_many(2, || task("a").group(format!("g{n}"))).await;
    }
    assert_eq!(w.drain(claim_request(100)).await.len(), 200);
    w.enqueue(task("a").group("new")).await;
    assert_eq!(w.claim(10).await.len(), 1);
}

async fn only_limited_tasks_are_listed(w: &World) {
    declare(w, None, None).await;
    w.succeed(&w.running(task("b")).await).await;
    let names: Vec<_> = w.limits().await.tasks.into_iter().map(|limits| limits.task).collect();
    assert_eq!(names, ["a"]);
}

async fn a_cooldown_stops_a_group_with_a_concurrency_limit(w: &World) {
    declare(w, Some(2), None).await;
    w.enqueue_many(2, || task("a").group("A")).await;
    let first = w.claim_one().await;
    w.rate_limit(&first, 60 * MINUTE).await;
    assert_eq!(w.claim(10).await.len(), 0);
}

async fn limits_of_groups_apply_to_tasks_that_waited_before(w: &World) {
    w.declare_limit("a", Some(1)).await;
    w.enqueue_many(5, || task("a").group("A")).await;
    assert_eq!(w.claim(10).await.len(), 1);
    declare(w, Some(1), None).await;
    assert_eq!(w.claim(10).await.len(), 0, "one of the group runs");
}

async fn a_reclaimed_task_waits_for_the_cooldown_of_its_group(w: &World) {
    declare(w, None, None).await;
    w.enqueue_many(2, || task("a").group("A")).await;
    let held = w.claim(2).await;
    w.rate_limit(&held[0], 600 * MINUTE).await;
    w.advance(LEASE * 2);
    assert_eq!(w.sweep(10).await.len(), 0);
}

async fn a_group_continues_after_its_consumer_group_was_deleted(w: &World) {
    if w.slack().is_zero() {
        return;
    }
    declare(w, Some(1), None).await;
    w.enqueue_many(3, || task("a").group("A")).await;
    w.claim_one().await;
    assert_eq!(w.claim(10).await.len(), 0);
    w.server().command::<i64>(&["XGROUP", "DESTROY", "dtq:{default}:p25", "workers"]);
    for _ in 0..5 {
        for delivery in w.sweep(10).await {
            w.settle(&delivery, Transition::Succeeded { result: None }).await;
        }
    }
    assert_eq!(w.stats().await.unfinished(), 0);
}

async fn the_first_claim_serves_every_kind_behind_a_backlog(w: &World) {
    // No worker has declared the groups yet.
    let mut groups = HashMap::new();
    w.enqueue_many(1_500, || task("b")).await;
    enqueue(w, &mut groups, "A", 1_500).await;
    enqueue(w, &mut groups, "B", 1).await;
    groups.insert(w.enqueue(task("b").priority(9)).await, "!".into());
    groups.insert(w.enqueue(task("b").priority(4)).await, "?".into());
    assert_eq!(groups_of(&w.claim(7).await, &groups), "!ABA---");
    assert_eq!(groups_of(&w.claim(5).await, &groups), "---AA");
    assert_eq!(w.limits().await.tasks.iter().map(|limit| limit.throttled).sum::<u64>(), 0, "no plain task is parked");
}

async fn groups_start_before_lower_priorities(w: &World) {
    let mut groups = HashMap::new();
    w.enqueue_many(3, || task("b").priority(4)).await;
    groups.insert(w.enqueue(task("a").group("A").priority(5)).await, "A".into());
    assert_eq!(groups_of(&w.claim(2).await, &groups), "A-");
}

async fn an_expired_task_does_not_use_the_turn_of_its_group(w: &World) {
    let mut groups = HashMap::new();
    w.enqueue_many(3, || task("a").group("A").ttl(MINUTE)).await;
    enqueue(w, &mut groups, "A", 1).await;
    enqueue(w, &mut groups, "B", 3).await;
    w.advance(2 * MINUTE);
    assert_eq!(groups_of(&w.claim(1).await, &groups), "A");
}

async fn tasks_of_every_kind_in_one_call_have_their_own_ids(w: &World) {
    let kinds = || [task("a").group("A"), task("b"), task("b"), task("c").delay(MINUTE), task("a").group("B")];
    let mut ids = Vec::new();
    for _ in 0..10 {
        ids.extend(w.enqueue_new(kinds().into_iter().chain(kinds()).map(TaskBuilder::build).collect()).await);
    }
    for (id, name) in ids.iter().zip(["a", "b", "b", "c", "a"].iter().cycle()) {
        assert_eq!(w.record(id).await.task, *name);
    }
    assert_eq!(ids.iter().collect::<HashSet<_>>().len(), 100);
}

async fn groups_start_while_a_backlog_of_limited_tasks_is_parked(w: &World) {
    w.declare_limit("b", Some(1)).await;
    w.enqueue_many(1_500, || task("b")).await;
    for _ in 0..4 {
        let id = w.enqueue(task("a").group("A")).await;
        assert!(w.claim(4).await.iter().any(|delivery| delivery.lease.task_id == id));
    }
}

async fn the_groups_of_all_names_get_the_same_share(w: &World) {
    let mut groups = HashMap::new();
    for (name, group) in [("a", "A"), ("b", "B"), ("a", "C"), ("b", "D"), ("a", "E")] {
        groups
            .extend(w.enqueue_many(12, || task(name).group(group)).await.into_iter().map(|id| (id, group.to_owned())));
    }
    let mut order = String::new();
    for slots in [7, 3, 7, 7, 2, 13, 7, 4] {
        order += &groups_of(&w.claim(slots).await, &groups);
    }
    assert_eq!(order, "ABCDE".repeat(10));
}

async fn tasks_with_and_without_a_group_are_listed_in_one_order(w: &World) {
    let mut ids = Vec::new();
    for is_grouped in [true, false, false, false, true, true, false, true] {
        ids.push(w.enqueue(if is_grouped { task("a").group("A") } else { task("b") }).await);
    }
    for order in [ListOrder::OldestFirst, ListOrder::NewestFirst] {
        for page_size in [1, 3, 50] {
            let listed = w.list(TaskQuery { order, ..TaskQuery::new(queue(DEFAULT), Status::Queued, page_size) }).await;
            assert_eq!(Vec::from_iter(listed.into_iter().map(|task| task.id)), ids);
        }
        ids.reverse();
    }
}

async fn a_reclaimed_task_does_not_wait_for_the_turn_of_its_group(w: &World) {
    declare(w, Some(1), None).await;
    let lost = w.running(task("a").group("A")).await.lease.task_id;
    w.enqueue(task("a").group("B")).await;
    w.enqueue(task("a").group("A")).await;
    w.enqueue(task("b").priority(9)).await;
    w.advance(LEASE * 2);
    assert_eq!(w.sweep(1).await[0].lease.task_id, lost);
    assert_eq!(w.claim(10).await.len(), 2, "it has the permit of its group");
}

async fn an_expired_backlog_does_not_stop_other_groups(w: &World) {
    w.enqueue_many(1_000, || task("a").group("A").ttl(MINUTE)).await;
    let live = w.enqueue(task("a").group("B")).await;
    w.advance(2 * MINUTE);
    let started = [w.claim(1).await, w.claim(1).await].concat();
    assert_eq!(started[0].lease.task_id, live);
}

async fn a_retry_does_not_wait_for_the_delayed_backlog_of_another_group(w: &World) {
    let failed = w.running(task("a").group("B")).await;
    w.enqueue_many(1_000, || task("a").group("A").delay(MINUTE)).await;
    w.retry(&failed, 2 * MINUTE).await;
    w.advance(3 * MINUTE);
    assert_eq!(w.claim(2).await[1].lease.task_id, failed.lease.task_id);
}

async fn priority_comes_before_fairness(w: &World) {
    let mut groups = HashMap::new();
    for (priority, group, count) in
        [(0, "a", 1), (0, "b", 1), (6, "", 2), (6, "a", 2), (9, "A", 2), (9, "B", 2), (7, "", 1)]
    {
        let new = || if group.is_empty() { task("b") } else { task("a").group(group) };
        let ids = w.enqueue_many(count, || new().priority(priority)).await;
        groups.extend(ids.into_iter().map(|id| (id, format!("{priority}{group} "))));
    }
    let mut order = String::new();
    for _ in 0..11 {
        order += &groups_of(&w.claim(1).await, &groups);
    }
    assert_eq!(order, "9A 9B 9A 9B 7 6a 6 6a 6 0a 0b ");
}

async fn the_limits_of_a_group_span_its_priorities(w: &World) {
    declare(w, Some(1), Some(Rate::per_hour(6))).await;
    let mut ids = Vec::new();
    for priority in [1, 5, 9] {
        ids.push(w.enqueue(task("a").group("A").priority(priority)).await);
    }
    while let Some(id) = ids.pop() {
        let [held] = &w.claim(10).await[..] else { panic!("{id} must start alone") };
        assert_eq!(held.lease.task_id, id);
        w.succeed(held).await;
        let claimed = w.claim_with(claim_request(10)).await;
        assert!(claimed.deliveries.is_empty() && !claimed.more);
        w.advance(11 * MINUTE);
    }
}

async fn a_refused_call_keeps_its_priority(w: &World) {
    let low = w.running(task("a").group("A").priority(1)).await;
    let later = w.enqueue(task("a").group("A").priority(1)).await;
    let urgent = w.enqueue(task("a").group("A").priority(8)).await;
    w.rate_limit(&low, MINUTE).await;
    w.advance(2 * MINUTE);
    let ids: Vec<_> = w.claim(3).await.into_iter().map(|held| held.lease.task_id).collect();
    assert_eq!(ids, [urgent, low.lease.task_id, later]);
}

async fn each_worker_gets_a_whole_batch_of_a_group_in_one_turn(w: &World) {
    let limits =
        DeclaredLimits { groups: Some(GroupLimits::default()), batch_size: Some(5), ..DeclaredLimits::default() };
    w.declare_limits("a", limits).await;
    let mut groups = HashMap::new();
    for group in ["A", "B", "C", "D"] {
        enqueue(w, &mut groups, group, 6).await;
    }
    let mut orders = [String::new(), String::new()];
    for number in [0, 1].repeat(3) {
        let claim = Claim { worker: worker(&format!("w{number}")), ..claim_request(3) };
        orders[number] += &groups_of(&w.claim_with(claim).await.deliveries, &groups);
    }
    assert_eq!(orders, ["AAAAACCCC", "BBBBBDDDD"]);
}

async fn more_groups_than_one_call_visits_continue_when_their_rate_or_cooldown_ends(w: &World) {
    const GROUPS: usize = 300;
    declare(w, None, Some(Rate::per_day(1))).await;
    w.enqueue_new((0..2 * GROUPS).map(|n| task("a").group((n / 2).to_string()).build()).collect()).await;
    assert_eq!(w.drain(claim_request(100)).await.len(), GROUPS);
    declare(w, None, None).await;
    let held = w.drain(claim_request(100)).await;
    assert_eq!(held.len(), GROUPS);

    for delivery in &held {
        w.rate_limit(delivery, DAY).await;
    }
    assert!(w.resume(DEFAULT).await);
    assert_eq!(w.drain(claim_request(100)).await.len(), GROUPS);
}

on_all_stores! {
    priority_comes_before_fairness,
    the_limits_of_a_group_span_its_priorities,
    a_refused_call_keeps_its_priority,
    each_worker_gets_a_whole_batch_of_a_group_in_one_turn,
    more_groups_than_one_call_visits_continue_when_their_rate_or_cooldown_ends,
    only_limited_tasks_are_listed,
    a_new_group_starts_although_many_are_at_their_limit,
    a_cooldown_stops_a_group_with_a_concurrency_limit,
    limits_of_groups_apply_to_tasks_that_waited_before,
    a_reclaimed_task_waits_for_the_cooldown_of_its_group,
    a_group_continues_after_its_consumer_group_was_deleted,
    two_tasks_with_groups_share_a_queue,
    a_group_in_a_cooldown_delays_no_other_task,
    a_task_of_low_priority_delays_no_other_group,
    nothing_is_left_when_a_new_version_has_no_groups,
    a_cooldown_stops_its_group_only,
    a_group_keeps_its_rate_after_a_refused_call,
    new_groups_do_not_delay_an_old_one,
    any_sequence_of_calls_keeps_the_limits,
    a_group_with_many_tasks_does_not_delay_the_others,
    tasks_of_a_group_keep_their_order_and_priority,
    a_group_runs_no_more_tasks_than_its_limit,
    claims_at_the_same_time_keep_the_turns,
    each_group_has_its_own_rate,
    the_limits_of_the_name_apply_too,
    tasks_with_and_without_a_group_take_turns,
    a_rate_of_groups_does_not_delay_tasks_without_one,
    a_worker_that_does_not_know_the_task_changes_no_group,
    waiting_tasks_can_be_cancelled,
    a_new_version_without_groups_starts_the_tasks_that_wait,
    the_first_claim_serves_every_kind_behind_a_backlog,
    groups_start_before_lower_priorities,
    an_expired_task_does_not_use_the_turn_of_its_group,
    tasks_of_every_kind_in_one_call_have_their_own_ids,
    groups_start_while_a_backlog_of_limited_tasks_is_parked,
    the_groups_of_all_names_get_the_same_share,
    tasks_with_and_without_a_group_are_listed_in_one_order,
    a_reclaimed_task_does_not_wait_for_the_turn_of_its_group,
    an_expired_backlog_does_not_stop_other_groups,
    a_retry_does_not_wait_for_the_delayed_backlog_of_another_group,
}
