//! `ctx.once` in handlers.

use std::time::Duration;

use dtq::prelude::*;
use dtq::types::{ErrorKind, Status};
use dtq_tests::{Probe, TIMEOUT, WorkerFixture, World, eventually, failures, on_all_stores, on_simulated_time};

const HOUR: Duration = Duration::from_secs(3600);

/// Pays once, then fails twice.
#[dtq::task(max_attempts = 3, backoff = fixed("10ms"))]
async fn pays_then_fails(ctx: &Context, #[state] probe: &Probe) -> Result<String, TaskError> {
    let pay = || async {
        probe.note("pays");
        Ok::<_, std::io::Error>(format!("receipt of attempt {}", ctx.attempt()))
    };
    let receipt: String = ctx.once("pay", HOUR, pay).await?;
    if ctx.attempt() < 3 { Err(TaskError::new("the mail server is away")) } else { Ok(receipt) }
}

async fn a_retry_does_not_repeat_what_was_done(w: &World) {
    let fixture = WorkerFixture::new(w);
    let handle = pays_then_fails::enqueue().on(&fixture.client).await.unwrap();
    let worker = fixture.worker().await;
    let result = eventually("it succeeds", || async {
        w.advance(Duration::from_millis(20));
        handle.result(Duration::from_millis(20)).await.ok()
    });
    assert_eq!(result.await, "receipt of attempt 1");
    assert_eq!(fixture.probe.count("pays"), 1);
    worker.stop().await;
}

/// Fails inside `once` in its first attempt, in one of several ways.
#[dtq::task(max_attempts = 2, backoff = fixed("10ms"))]
async fn fails_inside(ctx: &Context, #[state] probe: &Probe, how: String) -> Result<u32, TaskError> {
    let work = || async {
        probe.note("works");
        match how.as_str() {
            _ if ctx.attempt() == 2 => Ok(2),
            "permanent" => Err(TaskError::permanent("no such account")),
            "panic" => panic!("inside"),
            _ => Err(TaskError::new("try again")),
        }
    };
    Ok(ctx.once(format!("inside-{how}"), HOUR, work).await?)
}

async fn what_failed_inside_is_done_again_by_the_next_attempt(w: &World) {
    let fixture = WorkerFixture::new(w);
    let worker = fixture.worker().await;
    for how in ["error", "panic"] {
        let handle = fails_inside::enqueue(how.into()).on(&fixture.client).await.unwrap();
        let result = eventually("it succeeds", || async {
            w.advance(Duration::from_millis(20));
            handle.result(Duration::from_millis(20)).await.ok()
        });
        assert_eq!(result.await, 2, "{how}");
    }
    assert_eq!(fixture.probe.count("works"), 4);
    worker.stop().await;
}

async fn an_error_inside_keeps_what_it_asks_for(w: &World) {
    let fixture = WorkerFixture::new(w);
    let handle = fails_inside::enqueue("permanent".into()).on(&fixture.client).await.unwrap();
    let worker = fixture.worker().await;
    handle.result(TIMEOUT).await.unwrap_err();
    let record = w.record(handle.id()).await;
    assert_eq!(record.status, Status::DeadLettered);
    assert_eq!(failures(&record), [(1, ErrorKind::Permanent, "no such account")]);
    worker.stop().await;
}

/// Owns the key until the test opens the gate.
#[dtq::task]
async fn shares(ctx: &Context, #[state] probe: &Probe) -> Result<usize, TaskError> {
    probe.note("asks");
    let work = || async {
        probe.note("is at it");
        probe.gate().await;
        Ok::<_, TaskError>(probe.count("is at it"))
    };
    Ok(ctx.once("shared", HOUR, work).await?)
}

async fn tasks_that_share_a_key_wait_for_the_first_and_get_its_result(w: &World) {
    let fixture = WorkerFixture::new(w);
    let one = fixture.worker().await;
    let two = fixture.worker().await;
    let handles = shares::enqueue_many((0..6).map(|_| ())).on(&fixture.client).await.unwrap();
    fixture.probe.wait_for("asks", 6).await;
    fixture.probe.open(1);
    for handle in handles {
        assert_eq!(handle.result(TIMEOUT).await.unwrap(), 1);
    }
    assert_eq!(fixture.probe.count("is at it"), 1);
    one.stop().await;
    two.stop().await;
}

/// Calls `once` twice at the same time within one attempt, and again after a call that was dropped.
#[dtq::task]
async fn asks_twice(ctx: &Context, #[state] probe: &Probe) -> Result<(u32, u32, u32), TaskError> {
    let work = || async {
        probe.note("twice");
        tokio::task::yield_now().await;
        Ok::<u32, TaskError>(7)
    };
    let (a, b) = tokio::join!(ctx.once("both", HOUR, work), ctx.once("both", HOUR, work));
    let has_begun = tokio::sync::Notify::new();
    let never = || async {
        has_begun.notify_one();
        std::future::pending::<Result<u32, TaskError>>().await
    };
    tokio::select! {
        ended = ctx.once("dropped", HOUR, never) => panic!("{ended:?}"),
        () = has_begun.notified() => {}
    }
    Ok((a?, b?, ctx.once("dropped", HOUR, work).await?))
}

async fn one_attempt_may_ask_twice_and_drop_a_run(w: &World) {
    let fixture = WorkerFixture::new(w);
    let handle = asks_twice::enqueue().on(&fixture.client).await.unwrap();
    let worker = fixture.worker().await;
    assert_eq!(handle.result(TIMEOUT).await.unwrap(), (7, 7, 7));
    assert_eq!(fixture.probe.count("twice"), 2, "once for each key");
    worker.stop().await;
}

/// Its first run never ends.
#[dtq::task(max_attempts = 2, backoff = fixed("10ms"))]
async fn is_cut_off(ctx: &Context, #[state] probe: &Probe, key: String) -> Result<u32, TaskError> {
    let work = || async {
        probe.note("begins");
        if probe.count("begins") == 1 {
            std::future::pending::<()>().await;
        }
        Ok::<_, TaskError>(ctx.attempt())
    };
    Ok(ctx.once(key, HOUR, work).await?)
}

async fn what_a_timeout_cut_off_is_done_again(w: &World) {
    let fixture = WorkerFixture::new(w);
    let call = is_cut_off::enqueue("timeout".into()).timeout(Duration::from_secs(3));
    let handle = call.on(&fixture.client).await.unwrap();
    fixture.process().await;
    assert_eq!(handle.result(TIMEOUT).await.unwrap(), 2);
    assert_eq!(fixture.probe.count("begins"), 2);
}

async fn what_a_shutdown_cut_off_is_done_again_in_the_same_attempt(w: &World) {
    let fixture = WorkerFixture::new(w);
    let handle = is_cut_off::enqueue("shutdown".into()).on(&fixture.client).await.unwrap();
    let leaves = fixture.worker_with(WorkerFixture::config().drain_timeout(Duration::ZERO)).await;
    fixture.probe.wait_for("begins", 1).await;
    leaves.stop().await;
    let stays = fixture.worker().await;
    assert_eq!(handle.result(TIMEOUT).await.unwrap(), 1);
    assert_eq!(fixture.probe.count("begins"), 2);
    stays.stop().await;
}

/// Uses invalid keys, and another type than the stored one.
#[dtq::task(max_attempts = 5)]
async fn asks_wrongly(ctx: &Context, how: String) -> Result<(), TaskError> {
    let work = || async { Ok::<_, TaskError>(String::from("text")) };
    match how.as_str() {
        "empty" => drop(ctx.once("", HOUR, work).await?),
        "long" => drop(ctx.once("k".repeat(513), HOUR, work).await?),
        _ => {
            ctx.once("typed", HOUR, work).await?;
            let number = || async { Ok::<u32, TaskError>(1) };
            ctx.once("typed", HOUR, number).await?;
        }
    }
    Ok(())
}

async fn a_bad_key_or_type_fails_with_the_reason(w: &World) {
    let fixture = WorkerFixture::new(w);
    let worker = fixture.worker().await;
    for (how, expected, why) in [
        ("empty", ErrorKind::Permanent, "the ctx.once key is 0 bytes long, but must be 1 to 512"),
        ("long", ErrorKind::Permanent, "the ctx.once key is 513 bytes long, but must be 1 to 512"),
        // Another version may be able to read it.
        ("type", ErrorKind::Error, "the stored result of \"typed\" has a different type"),
    ] {
        let handle = asks_wrongly::enqueue(how.into()).max_attempts(1).on(&fixture.client).await.unwrap();
        handle.result(TIMEOUT).await.unwrap_err();
        let record = w.record(handle.id()).await;
        let (_, kind, message) = failures(&record).remove(0);
        assert_eq!(kind, expected);
        assert!(message.starts_with(why), "{message}");
    }
    worker.stop().await;
}

/// Returns the number of log lines that a crash right after `once` would leave, and whether it would leave the
/// checkpoint.
#[dtq::task]
async fn reports_inside(ctx: &Context) -> Result<(usize, bool), TaskError> {
    let client = Client::current()?;
    let record = || async { client.get(ctx.task_id()).await.unwrap().unwrap() };
    ctx.log("first");
    // The worker pauses after this report.
    while record().await.log.is_empty() {
        tokio::task::yield_now().await;
    }
    let work = || async {
        ctx.log("last");
        ctx.checkpoint(&1)
    };
    ctx.once("reports", HOUR, work).await?;
    let record = record().await;
    Ok((record.log.len(), record.checkpoint.is_some()))
}

async fn the_reports_of_the_work_are_stored_with_its_result(w: &World) {
    let fixture = WorkerFixture::new(w);
    let handle = reports_inside::enqueue().on(&fixture.client).await.unwrap();
    let worker = fixture.worker().await;
    assert_eq!(handle.result(TIMEOUT).await.unwrap(), (2, true));
    worker.stop().await;
}

async fn notes_once(ctx: &Context, probe: &Probe) -> Result<(), TaskError> {
    let note = |scope: &str| {
        probe.note(format!("{scope} of {}", ctx.task()));
        async { Ok::<_, TaskError>(()) }
    };
    ctx.once("order-17", HOUR, || note("own")).await?;
    ctx.once_shared("order-17", HOUR, || note("shared")).await?;
    Ok(())
}

#[dtq::task]
async fn once_charge(ctx: &Context, #[state] probe: &Probe) -> Result<(), TaskError> {
    notes_once(ctx, probe).await
}

#[dtq::task]
async fn once_refund(ctx: &Context, #[state] probe: &Probe) -> Result<(), TaskError> {
    notes_once(ctx, probe).await
}

#[dtq::task]
async fn once_nested(ctx: &Context, inner_key: String) -> Result<u32, TaskError> {
    Ok(ctx.once(format!("{inner_key}!"), HOUR, || ctx.once(inner_key.replace("same", "same!"), HOUR, seven)).await?)
}

async fn seven() -> Result<u32, TaskError> {
    Ok(7)
}

async fn a_call_inside_one_with_the_same_key_fails_instead_of_waiting(w: &World) {
    let fixture = WorkerFixture::new(w);
    let worker = fixture.worker().await;
    let result =
        async |key: &str| once_nested::enqueue(key.into()).on(&fixture.client).await.unwrap().result(TIMEOUT).await;
    assert_eq!(result("other").await.unwrap(), 7);
    let error = result("same").await.unwrap_err();
    assert!(error.failure().unwrap().message.contains("would wait for itself"), "{error}");
    worker.stop().await;
}

async fn a_key_belongs_to_its_function_unless_it_is_shared(w: &World) {
    let fixture = WorkerFixture::new(w);
    let worker = fixture.worker().await;
    for _ in 0..2 {
        once_charge::enqueue().on(&fixture.client).await.unwrap().result(TIMEOUT).await.unwrap();
        once_refund::enqueue().on(&fixture.client).await.unwrap().result(TIMEOUT).await.unwrap();
    }
    assert_eq!(fixture.probe.notes(), ["own of once_charge", "shared of once_charge", "own of once_refund"]);
    worker.stop().await;
}

async fn a_result_without_a_scope_never_skips_work_in_silence(w: &World) {
    let earlier = w.running(dtq_tests::task("earlier")).await;
    let (lease, key) = (earlier.lease.clone(), "order-17".to_owned());
    let begin = dtq::store::BeginOnceRequest { lease: lease.clone(), key: key.clone(), aliases: Vec::new(), run: 1 };
    w.store().begin_once(begin).await.unwrap();
    let done = Some(("null".into(), HOUR));
    w.store().end_once(dtq::store::EndOnceRequest { lease, key, run: 1, done }).await.unwrap();
    w.succeed(&earlier).await;

    let fixture = WorkerFixture::new(w);
    let worker = fixture.worker().await;
    for _ in 0..2 {
        let error = once_refund::enqueue().on(&fixture.client).await.unwrap().result(TIMEOUT).await.unwrap_err();
        assert!(error.to_string().contains("call `ctx.once_shared`, and otherwise use another key"), "{error}");
    }
    worker.stop().await;
}

on_all_stores! {
    a_result_without_a_scope_never_skips_work_in_silence,
    a_call_inside_one_with_the_same_key_fails_instead_of_waiting,
    a_key_belongs_to_its_function_unless_it_is_shared,
    a_retry_does_not_repeat_what_was_done,
    the_reports_of_the_work_are_stored_with_its_result,
    what_failed_inside_is_done_again_by_the_next_attempt,
    an_error_inside_keeps_what_it_asks_for,
    tasks_that_share_a_key_wait_for_the_first_and_get_its_result,
    one_attempt_may_ask_twice_and_drop_a_run,
    what_a_shutdown_cut_off_is_done_again_in_the_same_attempt,
    a_bad_key_or_type_fails_with_the_reason,
}

on_simulated_time! {
    what_a_timeout_cut_off_is_done_again,
}

#[tokio::test]
async fn a_context_of_no_worker_remembers_by_itself() {
    let ctx = Context::detached();
    let mut runs = 0;
    for _ in 0..2 {
        let work = || {
            runs += 1;
            async { Ok::<u32, TaskError>(5) }
        };
        assert_eq!(ctx.once("k", HOUR, work).await.unwrap(), 5);
    }
    assert_eq!(runs, 1);
}

#[cfg(feature = "standard")]
mod redis_only {

    use super::*;

    /// The number of logins that the server has rejected.
    fn rejected(send: &mut impl FnMut(&[&str]) -> ::redis::Value) -> u64 {
        let stats: String = ::redis::from_redis_value(send(&["INFO", "commandstats"])).unwrap();
        let line = stats.lines().find(|line| line.starts_with("cmdstat_auth:")).unwrap();
        let count = line.split("failed_calls=").nth(1).unwrap().split(',').next().unwrap();
        count.parse().unwrap()
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn what_was_done_is_not_forgotten_while_a_password_is_changed() {
        let w = World::redis().await;
        let fixture = WorkerFixture::new(&w);
        let handle = shares::enqueue().on(&fixture.client).await.unwrap();
        let worker = fixture.worker().await;
        fixture.probe.wait_for("is at it", 1).await;
        // An existing connection stays authenticated.
        let mut inside = ::redis::Client::open(w.server().url()).unwrap().get_connection().unwrap();
        let mut send =
            |words: &[&str]| -> ::redis::Value { ::redis::cmd(words[0]).arg(&words[1..]).query(&mut inside).unwrap() };
        send(&["ACL", "SETUSER", "dtq", "resetpass", ">another"]);
        send(&["CLIENT", "KILL", "TYPE", "normal", "SKIPME", "yes"]);
        fixture.probe.open(1);
        for _ in 0..5 {
            // Waits for one more rejected login.
            let before = rejected(&mut send);
            eventually("a login is refused", || std::future::ready((rejected(&mut send) > before).then_some(()))).await;
        }
        send(&["ACL", "SETUSER", "dtq", "resetpass", ">pw"]);
        // A call may still join a login that began before the password was restored.
        eventually("the client logs in", || async { handle.status().await.ok() }).await;
        assert_eq!(handle.result(TIMEOUT).await.unwrap(), 1);
        assert_eq!(fixture.probe.count("is at it"), 1);
        worker.stop().await;
    }
}
