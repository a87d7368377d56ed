//! The cost of a task on a Redis server: commands of clients, and commands that the library calls. The counts do not
//! depend on the machine, so only a change of the code can raise them. Explain a higher count in the commit message.

use std::collections::BTreeMap;
use std::time::Duration;

use dtq::store::{AdvanceRequest, Claim, ClaimKind, DeclaredLimits, Settlement, Transition, WaitRequest};
use dtq::types::limits::GroupLimits;
use dtq::types::{Delivery, NewTask, Status, WorkflowStep};
use dtq_tests::workflow_requests::{first_advance, json};
use dtq_tests::{DEFAULT, RedisServer, TaskBuilder, World, claim_request, failure, queue, task};

/// The number of tasks of one step.
const BATCH: usize = 128;
/// The command that clients send. All others count as calls of the library.
const SENT: &str = "fcall";
/// Commands of this test, and of each new connection.
const OWN: [&str; 5] = ["info", "hello", "client|setinfo", "ping", "select"];

#[derive(Debug, Default)]
struct Counts {
    sent: u64,
    called: u64,
    /// By command.
    each: BTreeMap<String, u64>,
}

fn calls(server: &RedisServer) -> BTreeMap<String, u64> {
    let about: String = server.command(&["INFO", "commandstats"]);
    let line = |line: &str| {
        let (name, rest) = line.strip_prefix("cmdstat_")?.split_once(":calls=")?;
        Some((name.to_owned(), rest.split(',').next()?.parse().ok()?))
    };
    about.lines().filter_map(line).filter(|(name, _)| !OWN.contains(&name.as_str())).collect()
}

/// The commands that the server runs for `work`.
async fn counted<T>(w: &World, work: impl Future<Output = T>) -> (T, Counts) {
    let before = calls(w.server());
    let value = work.await;
    let mut counts = Counts::default();
    for (name, calls) in calls(w.server()) {
        let more = calls - before.get(&name).unwrap_or(&0);
        if name == SENT {
            counts.sent += more;
        } else {
            counts.called += more;
        }
        if more > 0 {
            counts.each.insert(name, more);
        }
    }
    (value, counts)
}

fn forgotten() -> TaskBuilder {
    task("counted").retention(Duration::ZERO)
}

fn batch(count: usize, one: impl Fn() -> TaskBuilder) -> Vec<NewTask> {
    (0..count).map(|_| one().build()).collect()
}

async fn settled(w: &World, deliveries: Vec<Delivery>, transition: Transition) -> Counts {
    let settlements =
        deliveries.into_iter().map(|delivery| Settlement { delivery, transition: transition.clone() }).collect();
    counted(w, async { w.store().settle(settlements).await.unwrap() }).await.1
}

/// A world whose queue has had a task, so that no call is the first of its kind. A worker has taken the notification.
async fn settled_in() -> World {
    let w = World::redis().await;
    let delivery = w.running(forgotten()).await;
    w.succeed(&delivery).await;
    let wait = WaitRequest {
        kind: ClaimKind::Tasks,
        queues: vec![queue(DEFAULT)],
        timeout: Duration::from_secs(10),
        unknown: Vec::new(),
    };
    w.store().wait(wait).await.unwrap();
    w
}

/// Enqueues, claims and settles `count` tasks, and returns the commands of each step.
async fn round(count: usize, one: impl Fn() -> TaskBuilder, transition: Transition) -> [Counts; 3] {
    let w = settled_in().await;
    let (_, enqueue) = counted(&w, w.enqueue_all(batch(count, one))).await;
    let (claimed, claim) = counted(&w, w.claim(count)).await;
    assert_eq!(claimed.len(), count);
    [enqueue, claim, settled(&w, claimed, transition).await]
}

fn assert_within(counts: &[Counts; 3], recorded: [u64; 3]) {
    for ((counts, recorded), verb) in counts.iter().zip(recorded).zip(["enqueue", "claim", "settle"]) {
        assert_eq!(counts.sent, 1, "{verb}: one call a step");
        // One command reads all entries of the same millisecond.
        let called = counts.called - counts.each.get("xrange").map_or(0, |ranges| ranges - 1);
        assert!(called <= recorded, "{verb}: {recorded} recorded, {counts:?}");
    }
}

#[tokio::test]
async fn a_batch_that_keeps_nothing() {
    let counts = round(BATCH, forgotten, Transition::Succeeded { result: None }).await;
    assert_within(&counts, [134, 8, 8]);
}

#[tokio::test]
async fn a_batch_with_results() {
    let counts = round(BATCH, || task("counted"), Transition::Succeeded { result: Some("7".into()) }).await;
    // Two writes for the records of each tenth of a second, and two for their size.
    assert_within(&counts, [134, 8, 14]);
}

#[tokio::test]
async fn a_batch_of_retries() {
    let transition = Transition::Retry { delay: Duration::from_secs(60), failure: failure("not yet") };
    assert_within(&round(BATCH, || task("counted"), transition).await, [134, 8, 145]);
}

#[tokio::test]
async fn one_task() {
    let counts = round(1, forgotten, Transition::Succeeded { result: None }).await;
    assert_within(&counts, [6, 8, 8]);
}

/// A task with default settings, and a worker with free slots. With the three calls and the wait for the notification
/// these are 28 commands.
#[tokio::test]
async fn an_everyday_task() {
    let w = settled_in().await;
    let (_, enqueue) = counted(&w, w.enqueue_all(batch(1, || task("counted")))).await;
    let (claimed, claim) = counted(&w, w.claim_with(claim_request(BATCH))).await;
    let settle = settled(&w, claimed.deliveries, Transition::Succeeded { result: None }).await;
    // One more command in a claim after half a second: it restarts the heartbeat timeout of the worker.
    assert_within(&[enqueue, claim, settle], [6, 7, 12]);
}

/// No worker takes the notification of the first tasks, so the next ones need none.
#[tokio::test]
async fn tasks_without_a_worker() {
    let w = settled_in().await;
    w.enqueue_all(batch(1, || task("counted"))).await;
    w.enqueue_all(batch(1, || task("counted"))).await;
    // An entry in the same millisecond as the previous one also reads the clock.
    w.advance(Duration::from_millis(2));
    let (_, counts) = counted(&w, w.enqueue_all(batch(1, || task("counted")))).await;
    assert!(counts.called <= 5, "{counts:?}");
}

/// Each key adds one read and one write when the task is created, and when it ends. An enqueue call also adds the names
/// of tasks with idempotency keys to a set.
#[tokio::test]
async fn one_task_with_two_keys() {
    let counts = round(1, || forgotten().key("k").unique("u"), Transition::Succeeded { result: None }).await;
    assert_within(&counts, [11, 9, 12]);
}

#[tokio::test]
async fn a_claim_takes_no_more_commands_with_many_groups() {
    let claim = async |count: usize| {
        let w = World::redis().await;
        let groups = Some(GroupLimits::default());
        w.declare_limits("counted", DeclaredLimits { groups, ..DeclaredLimits::default() }).await;
        w.enqueue_all((0..2 * count).map(|n| forgotten().group((n % count).to_string()).build()).collect()).await;
        // The first claims read the new tasks into their groups.
        while w.claim(1).await.is_empty() {}
        // Both counts include the work that a claim does from time to time.
        w.advance(Duration::from_secs(3600));
        let (claimed, counts) = counted(&w, w.claim_with(Claim { reclaim_until: None, ..claim_request(4) })).await;
        assert_eq!(claimed.deliveries.len(), 4);
        counts.each
    };
    assert_eq!(claim(2_000).await, claim(10).await);
}

#[tokio::test]
async fn a_claim_that_finds_nothing() {
    let w = settled_in().await;
    let (claimed, counts) = counted(&w, w.claim_with(claim_request(BATCH))).await;
    assert!(claimed.deliveries.is_empty());
    assert!(counts.called <= 5, "{counts:?}");
}

#[tokio::test]
async fn a_requeue_rewrites_each_batch_of_finished_tasks_once() {
    let w = settled_in().await;
    let ids = w.enqueue_new(batch(BATCH, || task("counted"))).await;
    w.cancel_backlog().await;
    let (_, requeue) = counted(&w, async { w.client().requeue(ids[1..].to_vec()).send("").await.unwrap() }).await;
    assert_eq!([requeue.each["zrangebyscore"], requeue.each["zrem"]], [2, 1], "{requeue:?}");
    assert_eq!(w.tasks().status(Status::Cancelled).count().await.unwrap(), 1);
}

#[tokio::test]
async fn a_listing_without_matches_needs_no_command_for_each_queued_task() {
    let w = settled_in().await;
    w.enqueue_new(batch(4 * BATCH, || task("counted"))).await;
    for tasks in [w.tasks().task("other"), w.tasks().group("other")] {
        let (found, listing) = counted(&w, tasks.status(Status::Queued).list(50)).await;
        assert!(found.unwrap().is_empty() && listing.sent <= 2 && listing.called <= 25, "{listing:?}");
    }
}

#[tokio::test]
async fn a_workflow_ends_and_is_pruned_without_a_read_of_its_history() {
    let w = settled_in().await;
    let workflow = w.running(task("workflow")).await;
    let entry = json(&format!("{:?}", "x".repeat(100_000)));
    assert!(w.store().advance(AdvanceRequest { entry, ..first_advance(&workflow.lease, Vec::new()) }).await.unwrap());
    let settle = settled(&w, vec![workflow], Transition::Succeeded { result: None }).await;
    let (pruned, prune) = counted(&w, w.client().queue(DEFAULT).prune(0, "")).await;
    assert_eq!(pruned.unwrap().freed_bytes / 10_000, 10);
    assert!(!settle.each.contains_key("lrange") && prune.each.contains_key("unlink"), "{settle:?} {prune:?}");
}

/// Steps are parked, so that they can overtake other tasks. That costs commands for each call, but none for each step.
#[tokio::test]
async fn steps_are_claimed_with_a_fixed_number_of_commands() {
    for count in [1, 128] {
        let w = settled_in().await;
        let workflow = w.running(task("workflow")).await.lease;
        let mut steps = batch(count, forgotten);
        for (step, number) in steps.iter_mut().zip(0..) {
            step.step = Some(WorkflowStep::new(workflow.task_id.clone(), number));
        }
        assert!(w.store().advance(first_advance(&workflow, steps)).await.unwrap());
        let (claimed, claim) = counted(&w, w.claim(BATCH)).await;
        assert!(claimed.len() == count && claim.called <= 23, "{claim:?}");
    }
}
