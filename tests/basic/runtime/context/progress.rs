//! Reports of handlers: progress, log lines, checkpoints.

use std::time::Duration;

use dtq::prelude::*;
use dtq::store::Claim;
use dtq::types::{ErrorKind, Fraction, Status};
use dtq_tests::{
    Probe, TIMEOUT, WorkerFixture, World, claim_request, eventually, failures, on_all_stores, on_simulated_time,
    worker as named,
};

const DAY: Duration = Duration::from_secs(24 * 3600);

/// Counts from its checkpoint, ends its first attempts in one of several ways, and reports its progress.
#[dtq::task(max_attempts = 4, backoff = fixed("10ms"))]
async fn counts(ctx: &Context, #[state] probe: &Probe, how: String) -> Result<u32, TaskError> {
    let begin: u32 = ctx.last_checkpoint()?.unwrap_or(0);
    probe.note(format!("begins at {begin}"));
    for n in begin + 1..=begin + 10 {
        ctx.checkpoint(&n)?;
        ctx.progress(f64::from(n) / 100.0, format!("at {n}"));
        ctx.log(format!("line {n}"));
    }
    match how.as_str() {
        _ if ctx.attempt() == 3 || how == "succeed" => Ok(begin + 10),
        "snooze" if begin < 20 => Err(TaskError::snooze(Duration::from_millis(10))),
        "snooze" => Ok(begin + 10),
        "panic" => panic!("here"),
        _ => Err(TaskError::new("not yet")),
    }
}

async fn result_of<T: serde::de::DeserializeOwned>(w: &World, handle: &Handle<T>) -> T {
    eventually("it succeeds", || async {
        w.advance(Duration::from_millis(20));
        handle.result(Duration::from_millis(20)).await.ok()
    })
    .await
}

async fn the_last_word_before_the_end_is_never_lost(w: &World) {
    let fixture = WorkerFixture::new(w);
    let worker = fixture.worker().await;
    for _ in 0..20 {
        let handle = counts::enqueue("succeed".into()).on(&fixture.client).await.unwrap();
        assert_eq!(handle.result(TIMEOUT).await.unwrap(), 10);
        let progress = handle.progress().await.unwrap().expect("progress");
        assert_eq!((progress.done, progress.message.as_str(), progress.attempt), (Fraction::new(0.1), "at 10", 1));
        let lines = handle.record().await.unwrap().unwrap().log;
        let texts: Vec<_> = lines.iter().map(|line| line.text.clone()).collect();
        assert_eq!(texts, (1..=10).map(|n| format!("line {n}")).collect::<Vec<_>>());
    }
    worker.stop().await;
}

async fn the_next_attempt_begins_at_the_last_checkpoint(w: &World) {
    let fixture = WorkerFixture::new(w);
    let worker = fixture.worker().await;
    for how in ["fail", "panic", "snooze"] {
        let handle = counts::enqueue(how.into()).on(&fixture.client).await.unwrap();
        assert_eq!(result_of(w, &handle).await, 30, "{how}");
        assert_eq!(w.record(handle.id()).await.log.len(), 30, "{how}");
    }
    assert_eq!(fixture.probe.count("begins at 20"), 3);
    worker.stop().await;
}

/// A plain function, which cannot await.
#[dtq::task(max_attempts = 2, backoff = fixed("10ms"))]
fn counts_plainly(ctx: &Context) -> Result<u32, TaskError> {
    let begin: u32 = ctx.last_checkpoint()?.unwrap_or(0);
    ctx.checkpoint(&(begin + 1))?;
    ctx.progress(1.0, "there");
    if ctx.attempt() == 1 { Err(TaskError::new("not yet")) } else { Ok(begin) }
}

async fn a_plain_function_does_it_too(w: &World) {
    let fixture = WorkerFixture::new(w);
    let worker = fixture.worker().await;
    let handle = counts_plainly::enqueue().on(&fixture.client).await.unwrap();
    assert_eq!(result_of(w, &handle).await, 1);
    worker.stop().await;
}

/// Saves its checkpoint, and then loses its lease.
#[dtq::task(max_attempts = 2)]
async fn saves_and_is_lost(ctx: &Context, #[state] probe: &Probe) -> Result<String, TaskError> {
    if let Some(state) = ctx.last_checkpoint::<String>()? {
        return Ok(state);
    }
    ctx.checkpoint("saved by the first")?;
    ctx.flush().await?;
    probe.note("saved");
    ctx.cancelled().await;
    ctx.checkpoint("from beyond")?;
    ctx.progress(1.0, "from beyond");
    probe.note(match ctx.flush().await {
        Ok(()) => "kept".to_owned(),
        Err(error) => error.to_string(),
    });
    Ok("late".into())
}

async fn a_lost_attempts_checkpoint_passes_to_the_new_worker_and_cannot_be_overwritten(w: &World) {
    const LOST: &str = "this attempt lost its lease, so the store no longer accepts its reports";
    let fixture = WorkerFixture::new(w);
    let worker = fixture.process().await;
    let handle = saves_and_is_lost::enqueue().on(&fixture.client).await.unwrap();
    fixture.probe.wait_for("saved", 1).await;
    worker.freeze();
    dtq_tests::lasting(Duration::from_secs(60)).await;
    let sweep = Claim { worker: named("other"), sweep: true, lease: DAY, ..claim_request(1) };
    let taken = w.claim_with(sweep).await.deliveries.remove(0);
    worker.resume();
    assert!(taken.resumes);
    fixture.probe.wait_for(LOST, 1).await;
    let record = w.record(handle.id()).await;
    assert_eq!((record.progress, record.checkpoint.as_deref()), (None, Some(&br#""saved by the first""#[..])));
    // The next attempt continues from there.
    w.release(&taken).await;
    assert_eq!(handle.result(TIMEOUT).await.unwrap(), "saved by the first");
    assert_eq!(w.record(handle.id()).await.attempt, 2);
}

/// Its checkpoint has a type that the later version cannot decode.
#[dtq::task(max_attempts = 3, backoff = fixed("10ms"))]
async fn changes_its_mind(ctx: &Context, lenient: bool) -> Result<u32, TaskError> {
    if ctx.attempt() == 1 {
        ctx.checkpoint("a word")?;
        return Err(TaskError::new("new version"));
    }
    if lenient {
        Ok(ctx.last_checkpoint().unwrap_or_default().unwrap_or(0))
    } else {
        Ok(ctx.last_checkpoint()?.unwrap_or(0))
    }
}

async fn a_checkpoint_of_another_type_is_an_error_or_none_as_the_handler_wants(w: &World) {
    let fixture = WorkerFixture::new(w);
    let worker = fixture.worker().await;
    let lenient = changes_its_mind::enqueue(true).on(&fixture.client).await.unwrap();
    assert_eq!(result_of(w, &lenient).await, 0);
    let strict = changes_its_mind::enqueue(false).on(&fixture.client).await.unwrap();
    let record = fixture.runs_out(&strict).await;
    let (attempt, kind, message) = failures(&record)[1];
    assert_eq!((record.status, attempt, kind), (Status::DeadLettered, 2, ErrorKind::Error));
    assert!(message.contains("the last checkpoint is not of the requested type"), "{message}");
    worker.stop().await;
}

#[dtq::task]
async fn saves_too_much(ctx: &Context) -> Result<(), TaskError> {
    ctx.progress(0.5, "x".repeat(1000));
    ctx.log("y".repeat(5000));
    Ok(ctx.checkpoint(&"z".repeat(65 * 1024))?)
}

async fn what_is_too_large_is_cut_or_refused(w: &World) {
    let fixture = WorkerFixture::new(w);
    let worker = fixture.worker().await;
    let handle = saves_too_much::enqueue().on(&fixture.client).await.unwrap();
    let error = handle.result(TIMEOUT).await.unwrap_err();
    assert_eq!(error.kind(), Some(ErrorKind::Permanent));
    assert!(error.to_string().contains("the limit is 65536"), "{error}");
    let record = w.record(handle.id()).await;
    assert_eq!(
        (record.progress.unwrap().message.len(), record.log[0].text.len(), record.checkpoint),
        (256, 4096, None)
    );
    worker.stop().await;
}

on_all_stores! {
    the_last_word_before_the_end_is_never_lost,
    the_next_attempt_begins_at_the_last_checkpoint,
    a_plain_function_does_it_too,
    a_checkpoint_of_another_type_is_an_error_or_none_as_the_handler_wants,
    what_is_too_large_is_cut_or_refused,
}

on_simulated_time! {
    a_lost_attempts_checkpoint_passes_to_the_new_worker_and_cannot_be_overwritten,
}

#[cfg(feature = "standard")]
mod redis_only {
    use std::time::Instant;

    use dtq::RunningWorker;
    use dtq_tests::{Fault, Monitor, Proxy, lasting};

    use super::*;

    /// Reports as often as possible until the test ends it.
    #[dtq::task]
    async fn chatters(ctx: &Context, #[state] probe: &Probe) -> u64 {
        probe.note("runs");
        let mut rounds = 0;
        while !ctx.is_cancelled() {
            rounds += 1;
            ctx.progress(0.5, format!("{rounds}"));
            ctx.log(format!("{rounds}"));
            if rounds % 1000 == 0 {
                tokio::task::yield_now().await;
            }
        }
        rounds
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_worker_sends_at_most_four_reports_a_second() {
        let w = World::redis().await;
        let fixture = WorkerFixture::new(&w);
        let worker = fixture.worker().await;
        let handles = chatters::enqueue_many([(), (), ()]).on(&fixture.client).await.unwrap();
        fixture.probe.wait_for("runs", 3).await;
        let began = Instant::now();
        let mut monitor = Monitor::start(w.server());
        let mut writes = 0;
        while writes < 8 {
            assert!(began.elapsed() < TIMEOUT, "only {writes} reports were sent");
            lasting(Duration::from_millis(100)).await;
            let lines = monitor.seen(w.server());
            writes += lines.iter().filter(|line| line.contains("FCALL") && line.contains("millionths")).count();
        }
        // A busy machine only raises this bound.
        let allowed = began.elapsed().as_millis() / 250 + 3;
        assert!(writes as u128 <= allowed, "{writes} reports of three tasks in {:?}", began.elapsed());
        for handle in &handles {
            handle.cancel("enough").await.unwrap();
        }
        for handle in &handles {
            let rounds = handle.result(TIMEOUT).await.unwrap();
            assert!(rounds > 1000, "{rounds}");
            let record = w.record(handle.id()).await;
            assert_eq!(record.progress.unwrap().message, rounds.to_string(), "the last value is there");
            assert_eq!((record.log.len(), record.log[99].text.clone()), (100, rounds.to_string()));
        }
        worker.stop().await;
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_task_without_reports_needs_no_command() {
        let w = World::redis().await;
        let fixture = WorkerFixture::new(&w);
        let worker = fixture.worker().await;
        let mut monitor = Monitor::start(w.server());
        crate::client::results::answers_at_once::enqueue()
            .on(&fixture.client)
            .await
            .unwrap()
            .result(TIMEOUT)
            .await
            .unwrap();
        let seen = monitor.seen(w.server());
        assert!(!seen.iter().any(|line| line.contains(":notes:") || line.contains(":log:")), "{seen:?}");
        worker.stop().await;
    }

    /// Reports when the test lets it pass, and ends.
    #[dtq::task]
    async fn reports_late(ctx: &Context, #[state] probe: &Probe) -> u32 {
        ctx.progress(0.0, "begins");
        probe.note("runs");
        probe.gate().await;
        ctx.log("a last line");
        ctx.progress(1.0, "ends");
        7
    }

    /// A worker behind a proxy, with one such task that waits for the test.
    async fn behind_a_proxy(w: &World, drain: Duration) -> (WorkerFixture<'_>, Proxy, RunningWorker, Handle<u32>) {
        let proxy = Proxy::to(w.server().port()).await.unwrap();
        let client = Client::connect(&proxy.url()).unwrap().with_key_ring(dtq::KeyRing::unencrypted());
        let fixture = WorkerFixture { client, ..WorkerFixture::new(w) };
        let worker = fixture.worker_with(WorkerFixture::config().drain_timeout(drain)).await;
        let handle = reports_late::enqueue().on(&Client::with_store(w.store())).await.unwrap();
        fixture.probe.wait_for("runs", 1).await;
        (fixture, proxy, worker, handle)
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn reports_during_an_outage_are_stored_after_it_and_before_the_end() {
        let w = World::redis().await;
        let (b, proxy, worker, handle) = behind_a_proxy(&w, TIMEOUT).await;
        proxy.set(Fault::Refuse);
        b.probe.open(1);
        lasting(Duration::from_millis(700)).await;
        assert_eq!(handle.status().await.unwrap(), Some(Status::Running));
        proxy.set(Fault::None);
        assert_eq!(handle.result(TIMEOUT).await.unwrap(), 7);
        let record = w.record(handle.id()).await;
        assert_eq!((record.progress.unwrap().message.as_str(), record.log.len()), ("ends", 1));
        worker.stop().await;
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn what_cannot_be_written_does_not_hold_up_a_shutdown() {
        let w = World::redis().await;
        let (b, proxy, worker, handle) = behind_a_proxy(&w, Duration::from_millis(300)).await;
        proxy.set(Fault::Refuse);
        b.probe.open(1);
        assert!(!dtq_tests::promptly("the shutdown", worker.stop()).await.drained);
        assert_eq!(handle.status().await.unwrap(), Some(Status::Running), "others run it again");
    }
}
