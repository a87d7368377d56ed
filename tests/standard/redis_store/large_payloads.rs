//! Many large tasks must not make the Redis server stand still: each call handles a bounded number of bytes.

use std::time::Duration;

use dtq::store::{CancelMode, CancelStepsRequest, Claim, RequeueFrom, TaskAction, TaskQuery, Transition};
use dtq::types::{Status, TaskId, WorkflowStep};
use dtq_tests::workflow_requests::first_advance;
use dtq_tests::{LEASE, World, claim_request, every, failure, queue, task, worker};

const TASKS: usize = 60;
const BYTES: usize = 300_000;
/// A call ends after half a mebibyte, and one task more.
const MOST_PER_CALL: usize = (512 << 10) + BYTES;

/// Runs an operation on all tasks, and checks that it took enough calls.
async fn in_many_calls<T>(w: &World, what: &str, operation: impl Future<Output = T>) -> T {
    let calls = || {
        let stats: String = w.server().command(&["INFO", "commandstats"]);
        let calls = stats.split("cmdstat_fcall:calls=").nth(1).and_then(|rest| rest.split(',').next());
        calls.map_or(0, |calls| calls.parse::<usize>().expect("a number of calls"))
    };
    let before = calls();
    let done = operation.await;
    let count = calls() - before;
    assert!(count * MOST_PER_CALL >= TASKS * BYTES, "{what}: {TASKS} tasks of {BYTES} bytes in {count} calls");
    done
}

async fn assert_listed(w: &World, status: Status) {
    let query = TaskQuery::new(queue("default"), status, 100);
    assert_eq!(in_many_calls(w, &format!("list {status}"), w.list(query)).await.len(), TASKS);
}

#[tokio::test]
async fn each_call_handles_few_tasks_when_they_are_large() {
    let w = &World::redis().await;
    let hour = Duration::from_secs(3600);
    let payload = "x".repeat(BYTES);
    let new = |n| task("large").payload(format!("\"{n}{payload}\"")).delay(hour).max_attempts(3).build();
    let ids = in_many_calls(w, "enqueue", w.enqueue_new((0..TASKS).map(new).collect())).await;
    assert_listed(w, Status::Delayed).await;

    w.advance(hour);
    in_many_calls(w, "promote and claim", w.drain(claim_request(100))).await;
    assert_listed(w, Status::Running).await;

    w.advance(LEASE * 2);
    let other = Claim { worker: worker("w2"), sweep: true, ..claim_request(100) };
    for delivery in in_many_calls(w, "reclaim", w.drain(other)).await {
        w.settle(&delivery, Transition::Retry { delay: hour, failure: failure("no") }).await;
    }
    assert_listed(w, Status::Retrying).await;

    w.advance(hour);
    for delivery in w.drain(claim_request(100)).await {
        w.fail(&delivery).await;
    }
    // The list of dead letters has their summaries, so it reads no payloads.
    assert_eq!(w.dead_letters().await.len(), TASKS);

    let all = |ids: &[TaskId]| ids.iter().cloned().map(Into::into).collect::<Vec<_>>();
    let requeue = TaskAction::requeue(RequeueFrom::DeadLetters);
    in_many_calls(w, "requeue", w.act(all(&ids), requeue)).await;
    assert_listed(w, Status::Queued).await;
    in_many_calls(w, "cancel", w.act(all(&ids), TaskAction::Cancel { statuses: Vec::new(), force: false })).await;
    assert_listed(w, Status::Cancelled).await;
}

#[tokio::test]
async fn a_purge_frees_the_memory_of_a_full_server() {
    let w = World::redis().await;
    w.enqueue(task("a")).await;
    let used = || w.server().info("used_memory").unwrap().parse::<u64>().unwrap();
    let (empty, room) = (used(), 8 << 20);
    w.server().command::<()>(&["CONFIG", "SET", "maxmemory", &(empty + room).to_string()]);
    let batch = || vec![task("a").payload("7".repeat(2000)).build(); 64];
    while w.store().enqueue(batch()).await.is_ok() {}
    assert!(used() > empty + room / 2);

    w.tasks().purge_backlog("the server is full").await.unwrap();
    assert!(used() < empty + room / 4, "{} bytes are left", used() - empty);
    w.enqueue_new(batch()).await;
}

#[tokio::test]
async fn claims_read_whole_pages_again_once_a_large_task_has_started() {
    let w = World::redis().await;
    w.enqueue(task("a").payload("7".repeat(BYTES))).await;
    w.enqueue_new(vec![task("a").build(); 100]).await;
    w.store().claim(claim_request(1)).await.unwrap();

    w.server().command::<()>(&["CONFIG", "RESETSTAT"]);
    assert_eq!(w.store().claim(claim_request(50)).await.unwrap().deliveries.len(), 50);
    let stats: String = w.server().command(&["INFO", "commandstats"]);
    assert!(stats.contains("cmdstat_xreadgroup:calls=1,"), "{stats}");
}

#[tokio::test]
async fn large_steps_are_cancelled_a_few_at_a_time() {
    let all = Vec::from_iter((0..).take(TASKS));
    for numbers in [None, Some(all.clone())] {
        let w = &World::redis().await;
        let lease = w.running(task("workflow")).await.lease;
        let steps = all.iter().map(|&number| {
            let mut step = task("step").payload("7".repeat(BYTES)).build();
            step.step = Some(WorkflowStep::new(lease.task_id.clone(), number));
            step
        });
        assert!(w.store().advance(first_advance(&lease, steps.collect())).await.unwrap());
        // Running steps keep their links, and must not use up the budget of every call.
        for _ in 0..4 {
            assert_eq!(w.claim(1).await.len(), 1);
        }

        let request = CancelStepsRequest { lease, numbers, reason: "not needed".into(), mode: CancelMode::Normal };
        in_many_calls(w, "cancel steps", w.store().cancel_steps(request)).await.unwrap();
        assert_eq!(w.stats().await.cancelled, TASKS as u64 - 4);
    }
}

#[tokio::test]
async fn large_schedules_are_claimed_a_few_at_a_time() {
    let w = World::redis().await;
    for n in 0..3 {
        let mut spec = every(60, &format!("default:s{n}"));
        spec.payload = "7".repeat(BYTES).into();
        w.add(spec).await;
    }
    for count in [2, 1] {
        assert_eq!(w.due_schedules_of("default").await.len(), count);
    }
}
