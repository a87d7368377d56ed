//! Servers that lose data, reject commands, or do not reply.

use std::time::Duration;

use dtq::store::redis::{RedisOptions, RedisStore};
use dtq::store::{
    ActionOutcome, AdvanceRequest, BeginOnceRequest, Claim, ClaimKind, EndOnceRequest, OnceState, Report, RunOutcome,
    SCHEDULE_VISIBILITY_TIMEOUT, SettleOutcome, Settlement, Store, StoreError, Suspension, TaskStore, TelemetryStore,
    Transition,
};
use dtq::types::Status;
use dtq::{Context, TaskError};
use dtq_tests::workflow_requests::first_advance;
use dtq_tests::{
    LEASE, NIGHTLY, Probe, RedisServer, TIMEOUT, WorkerFixture, World, claim_request, commands_sent, due_run,
    eventually, every, failure, promptly, queue, task, worker,
};

const MINUTE: Duration = Duration::from_secs(60);

/// Asserts that all operations work again.
async fn assert_works(w: &World) {
    let id = w.enqueue(task("afterwards")).await;
    let delivery = w.claim_one().await;
    assert_eq!(delivery.lease.task_id, id);
    w.succeed(&delivery).await;
    assert_eq!(w.status(&id).await, Status::Succeeded);
}

async fn world_with_work() -> World {
    let w = World::redis().await;
    let done = w.running(task("before")).await;
    w.succeed(&done).await;
    w
}

#[tokio::test]
async fn raw_keys_work_continues_after_flushall() {
    let w = world_with_work().await;
    let held = w.running(task("held")).await;
    let _: () = w.server().command(&["FLUSHALL"]);
    assert_works(&w).await;
    assert_eq!(w.settle(&held, Transition::Succeeded { result: None }).await, SettleOutcome::Stale);
    assert_eq!(w.store().queues().await.unwrap(), [queue("default")], "the queue is listed again");
    assert_eq!(w.stats().await.unfinished(), 0);
}

/// A server that loses a task while its clock is behind can give the same id to a new one.
#[tokio::test]
async fn raw_keys_the_lease_of_a_lost_task_cannot_change_a_new_task_with_its_id() {
    let w = World::redis().await;
    w.server().stop_clock(w.now());
    let lost = w.running(task("lost")).await;
    let _: () = w.server().command(&["FLUSHALL"]);
    let id = w.enqueue(task("new")).await;
    assert_eq!(id, lost.lease.task_id);

    let assert_rejected = async |status| {
        let report = Report {
            lease: lost.lease.clone(),
            progress: None,
            lines: vec![],
            offset: 0,
            continues_log: false,
            checkpoint: Some("1".into()),
        };
        assert_eq!(w.store().report(vec![report]).await.unwrap(), [false]);
        assert!(!w.store().advance(first_advance(&lost.lease, vec![])).await.unwrap());
        for transition in [Transition::Succeeded { result: None }, Transition::Failed { failure: failure("lost") }] {
            assert_eq!(w.settle(&lost, transition).await, SettleOutcome::Stale);
        }
        assert_eq!(w.status(&id).await, status);
    };
    assert_rejected(Status::Queued).await;
    let mut claimed = w.claim_with(Claim { worker: worker("another"), ..claim_request(1) }).await;
    assert_rejected(Status::Running).await;
    w.succeed(&claimed.deliveries.remove(0)).await;
}

#[dtq::task]
async fn saves_its_name(ctx: &Context, #[state] probe: &Probe, name: String) -> Result<String, TaskError> {
    probe.note(format!("{name} started"));
    probe.gate().await;
    ctx.checkpoint(&name)?;
    probe.note(format!("{name} saved: {}", ctx.flush().await.is_ok()));
    Ok(name)
}

#[tokio::test]
async fn raw_keys_a_worker_that_receives_the_id_of_its_lost_task_keeps_the_two_apart() {
    let w = World::redis().await;
    let fixture = WorkerFixture::new(&w);
    w.server().stop_clock(w.now());
    let lost = saves_its_name::enqueue("lost".into()).max_attempts(9).on(&fixture.client).await.unwrap();
    let worker = fixture.worker().await;
    fixture.probe.wait_for("lost started", 1).await;
    let _: () = w.server().command(&["FLUSHALL"]);
    let new = saves_its_name::enqueue("new".into()).on(&fixture.client).await.unwrap();
    assert_eq!(new.id(), lost.id());
    fixture.probe.wait_for("new started", 1).await;

    fixture.probe.open(1);
    fixture.probe.wait_for("lost saved: false", 1).await;
    fixture.probe.open(1);
    assert_eq!(new.result(TIMEOUT).await.unwrap(), "new");
    worker.stop().await;
}

#[tokio::test]
async fn raw_keys_tasks_enqueued_after_flushall_and_before_any_claim_are_not_skipped() {
    let w = world_with_work().await;
    let _: () = w.server().command(&["FLUSHALL"]);
    w.enqueue_many(5, || task("a")).await;
    assert_eq!(w.claim(10).await.len(), 5);
}

#[tokio::test]
async fn raw_keys_work_continues_after_function_flush() {
    let w = world_with_work().await;
    for _ in 0..5 {
        let _: () = w.server().command(&["FUNCTION", "FLUSH"]);
        assert_works(&w).await;
    }
}

#[tokio::test]
async fn raw_keys_concurrent_calls_do_not_each_send_the_missing_code() {
    let w = World::redis().await;
    let id = w.enqueue(task("a")).await;
    let uploads = async |command| {
        let before = commands_sent(&w, command);
        futures_util::future::join_all((0..100).map(|_| w.record(&id))).await;
        commands_sent(&w, command) - before
    };

    let _: () = w.server().command(&["FUNCTION", "FLUSH"]);
    assert_eq!(uploads("function|load").await, 1);

    let _: () = w.server().command(&["SCRIPT", "FLUSH"]);
    let _: () = w.server().command(&["ACL", "SETUSER", "dtq", "-fcall", "-fcall_ro"]);
    assert_eq!(uploads("eval").await, 1);
}

#[tokio::test]
async fn raw_keys_calls_do_not_each_send_a_library_that_the_server_refuses() {
    let w = World::redis().await;
    let id = w.enqueue(task("a")).await;
    let _: () = w.server().command(&["FUNCTION", "FLUSH"]);
    let _: () = w.server().command(&["CONFIG", "SET", "maxmemory", "1"]);
    for _ in 0..20 {
        futures_util::future::join_all((0..10).map(|_| w.record(&id))).await;
    }

    let errors: redis::InfoDict = w.server().command(&["INFO", "errorstats"]);
    let refusals: String = errors.get("errorstat_OOM").unwrap();
    assert!(refusals.trim_start_matches("count=").parse::<u32>().unwrap() < 10, "{refusals}");
}

#[tokio::test]
async fn raw_keys_work_continues_when_a_stream_was_deleted() {
    let w = world_with_work().await;
    w.enqueue(task("lost by the operator")).await;
    let _: i64 = w.server().command(&["DEL", "dtq:{default}:p5"]);
    assert_works(&w).await;
}

#[tokio::test]
async fn raw_keys_queued_tasks_are_delivered_when_the_group_was_destroyed() {
    let w = world_with_work().await;
    let ids = w.enqueue_many(5, || task("a")).await;
    let _: i64 = w.server().command(&["XGROUP", "DESTROY", "dtq:{default}:p5", "workers"]);
    let got: Vec<_> = w.claim(10).await.into_iter().map(|delivery| delivery.lease.task_id).collect();
    assert_eq!(got, ids);
}

#[tokio::test]
async fn raw_keys_a_running_task_is_not_lost_when_the_group_was_destroyed() {
    let w = world_with_work().await;
    let held = w.running(task("a")).await;
    let _: i64 = w.server().command(&["XGROUP", "DESTROY", "dtq:{default}:p5", "workers"]);
    let mut again = w.claim(10).await;
    w.advance(LEASE * 2);
    again.extend(w.sweep(10).await);
    assert!(!again.is_empty(), "{} never runs again", held.lease.task_id);
}

#[tokio::test]
async fn raw_keys_a_workflow_runs_again_when_the_server_lost_its_last_call() {
    let w = World::redis().await;
    let held = w.running(task("workflow")).await;
    let advance = |writes| AdvanceRequest { writes, ..first_advance(&held.lease, vec![]) };
    assert!(w.store().advance(advance(0)).await.unwrap());
    // `advance(1)` reached only the former primary.
    assert!(!w.store().advance(advance(2)).await.unwrap(), "the history has a gap");
    w.settle(&held, Transition::Suspend(Suspension { writes: 2, ..Suspension::default() })).await;
    let resumed = w.claim_with(Claim { kind: ClaimKind::Resumptions, ..claim_request(1) }).await;
    assert_eq!(resumed.deliveries[0].lease.task_id, held.lease.task_id);
}

#[tokio::test]
async fn raw_keys_a_waiter_outlives_flushall() {
    let w = world_with_work().await;
    let store = w.store();
    let waiter = tokio::spawn(async move {
        eventually("a task arrives", || async {
            let wait = dtq::store::WaitRequest {
                kind: ClaimKind::Tasks,
                queues: vec![queue("default")],
                timeout: Duration::from_secs(60),
                unknown: Vec::new(),
            };
            // The store may report the loss once.
            let _ = store.wait(wait).await;
            store.claim(claim_request(1)).await.unwrap().deliveries.pop()
        })
        .await
    });
    let _: () = w.server().command(&["FLUSHALL"]);
    w.enqueue(task("a")).await;
    promptly("the waiter wakes", waiter).await.unwrap();
}

#[tokio::test]
async fn raw_keys_work_continues_after_connections_were_killed() {
    let w = world_with_work().await;
    for _ in 0..5 {
        let _: i64 = w.server().command(&["CLIENT", "KILL", "TYPE", "normal"]);
        eventually("the store is reachable again", || async { w.store().probe().await.ok() }).await;
        assert_works(&w).await;
    }
}

/// Asserts a temporary error that names the operation.
fn assert_refused(error: &StoreError, operation: &str, code: &str) {
    assert!(matches!(error, StoreError::Refused { .. }), "{error:?}");
    assert!(error.is_transient());
    let text = error.to_string();
    assert!(text.starts_with(operation) && text.to_uppercase().contains(code), "{text}");
}

#[tokio::test]
async fn raw_keys_out_of_memory_is_a_transient_refusal() {
    let w = world_with_work().await;
    let _: () = w.server().command(&["CONFIG", "SET", "maxmemory", "1"]);
    let error = w.store().enqueue(vec![task("a").build()]).await.unwrap_err();
    assert_refused(&error, "enqueue", "OOM");
    assert_eq!(w.stats().await.queued, 0);
    let _: () = w.server().command(&["CONFIG", "SET", "maxmemory", "0"]);
    assert_works(&w).await;
}

#[tokio::test]
async fn raw_keys_a_run_that_a_full_server_refused_fires_later_and_once() {
    let w = World::redis().await;
    w.planned(every(60, NIGHTLY), MINUTE).await;
    w.advance(MINUTE);
    let _: () = w.server().command(&["CONFIG", "SET", "maxmemory", "1"]);
    let error = w.try_run_schedule(due_run(&w.due_schedule().await, 1, MINUTE)).await.unwrap_err();
    assert_refused(&error, "run_schedules", "OOM");
    assert_eq!(w.stats().await.queued, 0);
    let _: () = w.server().command(&["CONFIG", "SET", "maxmemory", "0"]);
    w.advance(SCHEDULE_VISIBILITY_TIMEOUT);
    assert!(matches!(w.run_schedule(due_run(&w.due_schedule().await, 1, MINUTE)).await, RunOutcome::Applied(_)));
    assert_eq!(w.ready().await.len(), 1);
    assert!(w.nothing_is_due().await);
}

#[tokio::test]
async fn raw_keys_a_retry_is_not_lost_when_memory_runs_out() {
    let w = world_with_work().await;
    let held = w.running(task("a")).await;
    let transition = Transition::Retry { delay: Duration::ZERO, failure: failure("x") };
    let _: () = w.server().command(&["CONFIG", "SET", "maxmemory", "1"]);
    let settlement = Settlement { delivery: held.clone(), transition: transition.clone() };
    let first = w.store().settle(vec![settlement]).await;
    let status = w.status(&held.lease.task_id).await;
    match first {
        Ok(answers) => assert_eq!((answers[0], status), (SettleOutcome::Applied(Status::Retrying), Status::Retrying)),
        Err(error) => {
            assert_refused(&error, "settle", "OOM");
            assert_eq!(status, Status::Running, "a refused call changes nothing");
        }
    }
    let _: () = w.server().command(&["CONFIG", "SET", "maxmemory", "0"]);
    assert_eq!(w.settle(&held, transition).await, SettleOutcome::Applied(Status::Retrying));
    assert_eq!(w.claim_one().await.lease.attempt, 2);
}

#[tokio::test]
async fn raw_keys_a_success_is_not_half_written_when_memory_runs_out() {
    let w = world_with_work().await;
    let held = w.running(task("a")).await;
    let _: () = w.server().command(&["CONFIG", "SET", "maxmemory", "1"]);
    let transition = Transition::Succeeded { result: Some("1".into()) };
    let settlement = Settlement { delivery: held.clone(), transition: transition.clone() };
    if w.store().settle(vec![settlement]).await.is_err() {
        assert_eq!(w.status(&held.lease.task_id).await, Status::Running);
    }
    let _: () = w.server().command(&["CONFIG", "SET", "maxmemory", "0"]);
    assert_eq!(w.settle(&held, transition).await, SettleOutcome::Applied(Status::Succeeded));
    assert_eq!(w.stats().await.succeeded, 2);
}

#[tokio::test]
async fn raw_keys_tasks_are_cancelled_and_report_progress_when_memory_runs_out() {
    let w = world_with_work().await;
    let held = w.running(task("a")).await;
    let waits = w.enqueue(task("b")).await;
    let _: () = w.server().command(&["CONFIG", "SET", "maxmemory", "1"]);
    w.report_everything(&held).await;
    assert_eq!(w.cancel(&waits).await, ActionOutcome::Done, "cancelling frees memory");
    assert_eq!(w.cancel(&held.lease.task_id).await, ActionOutcome::Requested);
    w.settle_to(&held, Transition::Release, Status::Cancelled).await;
}

#[tokio::test]
async fn raw_keys_work_that_is_done_once_continues_when_memory_runs_out() {
    let w = world_with_work().await;
    let held = w.running(task("a")).await;
    let _: () = w.server().command(&["CONFIG", "SET", "maxmemory", "1"]);
    let lease = held.lease.clone();
    let key = "k".to_owned();
    let state = w
        .store()
        .begin_once(BeginOnceRequest { lease: lease.clone(), key: key.clone(), aliases: Vec::new(), run: 1 })
        .await;
    assert_eq!(state.unwrap(), OnceState::Begun, "a task that cannot continue never frees its memory");
    let done = Some(("1".into(), Duration::from_secs(60)));
    assert!(w.store().end_once(EndOnceRequest { lease, key, run: 1, done }).await.unwrap());
    w.succeed(&held).await;
}

#[tokio::test]
async fn raw_keys_a_workflow_starts_steps_in_a_new_queue_when_memory_runs_out() {
    let w = World::redis().await;
    let held = w.running(task("workflow")).await;
    let _: () = w.server().command(&["CONFIG", "SET", "maxmemory", "1"]);
    let steps = vec![task("step").queue("steps").build()];
    let advance = first_advance(&held.lease, steps);
    assert!(w.store().advance(advance).await.unwrap(), "a workflow that cannot continue never frees its memory");
    assert!(w.store().queues().await.unwrap().contains(&queue("steps")));
    assert_eq!(w.claim_with(Claim { queue: queue("steps"), ..claim_request(1) }).await.deliveries.len(), 1);
}

#[tokio::test]
async fn raw_keys_a_read_only_server_is_a_transient_refusal() {
    let w = world_with_work().await;
    let held = w.running(task("a")).await;
    let _: () = w.server().command(&["REPLICAOF", "127.0.0.1", "1"]);
    assert_refused(&w.store().enqueue(vec![task("a").build()]).await.unwrap_err(), "enqueue", "READONLY");
    assert_refused(&w.store().claim(claim_request(1)).await.unwrap_err(), "claim", "READONLY");
    let settlement = Settlement { delivery: held.clone(), transition: Transition::Release };
    assert_refused(&w.store().settle(vec![settlement]).await.unwrap_err(), "settle", "READONLY");
    let _: () = w.server().command(&["REPLICAOF", "NO", "ONE"]);
    w.succeed(&held).await;
    assert_works(&w).await;
}

#[tokio::test]
async fn raw_keys_too_few_replicas_are_a_transient_refusal() {
    let w = world_with_work().await;
    let _: () = w.server().command(&["CONFIG", "SET", "min-replicas-to-write", "1"]);
    assert_refused(&w.store().enqueue(vec![task("a").build()]).await.unwrap_err(), "enqueue", "NOREPLICAS");
    let _: () = w.server().command(&["CONFIG", "SET", "min-replicas-to-write", "0"]);
    assert_works(&w).await;
}

#[tokio::test]
async fn raw_keys_a_server_that_does_not_reply_is_a_timeout_and_its_late_replies_are_ignored() {
    let server = RedisServer::start();
    let options = RedisOptions::default().response_timeout(Duration::from_millis(300));
    let store = RedisStore::connect(&server.url(), options).unwrap();
    // On a busy machine, any call can exceed this timeout. The keys make the repetitions safe.
    let old = task("a").key("k").build();
    eventually("it replies", || async { store.enqueue(vec![old.clone()]).await.ok() }).await;
    server.pause();
    let error = promptly("the call gives up", store.queue_status(&queue("default"))).await.unwrap_err();
    assert!(error.is_transient(), "{error:?}");
    assert!(matches!(error, StoreError::Timeout { .. } | StoreError::Unreachable { .. }), "{error:?}");
    let new = task("b").key("k").build();
    assert!(promptly("the call gives up", store.enqueue(vec![new.clone()])).await.unwrap_err().is_transient());
    server.resume();
    eventually("it replies again", || async { store.enqueue(vec![new.clone()]).await.ok() }).await;
    assert_eq!(
        eventually("it counts", || async { store.queue_status(&queue("default")).await.ok() }).await.stats.queued,
        2
    );
}

#[tokio::test]
async fn raw_keys_a_server_that_is_gone_is_unreachable_for_now() {
    let server = RedisServer::start();
    let store = RedisStore::connect(&server.url(), RedisOptions::default()).unwrap();
    store.probe().await.unwrap();
    let port = server.port();
    drop(server);
    let error = promptly("the call gives up", store.enqueue(vec![task("a").build()])).await.unwrap_err();
    // The first copy may have reached the server.
    let cause = if let StoreError::PartiallyApplied(cause) = &error { cause } else { &error };
    assert!(matches!(cause, StoreError::Unreachable { .. }) && error.is_transient(), "{error:?}");
    assert!(error.to_string().contains(&port.to_string()), "it names the address: {error}");
}
