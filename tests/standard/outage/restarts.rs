//! Redis stops and restarts while workers are running.

use std::sync::Arc;
use std::time::Duration;

use dtq::store::redis::{RedisOptions, RedisStore};
use dtq::{App, Client, NewSchedule, Recurrence, ResultError, Worker};
use dtq_tests::{
    Probe, Program, ProgramFixture, RedisServer, TIMEOUT, WorkerFixture, World, eventually, lasting, promptly, task,
};
use futures_util::FutureExt;

use super::{LASTING, Site, Use, assert_works, outages, troubles};

/// A server that keeps its data, with a client.
async fn lasting_server() -> (RedisServer, ProgramFixture) {
    let server = RedisServer::start_with(&LASTING);
    let program_fixture = ProgramFixture::at(server.url());
    (server, program_fixture)
}

#[tokio::test]
async fn an_idle_worker_continues_after_a_restart_of_redis_and_logs_it_once() {
    let (mut server, program_fixture) = lasting_server().await;
    let program = program_fixture.worker(&[]).await;
    program_fixture.quick(0).await.result(TIMEOUT).await.unwrap();
    for outage in 1..=2 {
        server.kill().unwrap();
        program.logs("store call failed", outage).await;
        server.start_again().unwrap();
        assert_works(&program_fixture, &program).await;
        program.logs("store recovered", outage).await;
        // Its other loops notice this within a heartbeat.
        eventually("it is listed", || async {
            program_fixture.client.workers().await.ok().filter(|all| !all.is_empty())
        })
        .await;
        assert_eq!(outages(&program), outage, "{}", program.log());
    }
}

#[tokio::test]
async fn a_worker_that_was_started_before_redis_works_when_it_is_there() {
    let (mut server, program_fixture) = lasting_server().await;
    server.kill().unwrap();
    let program = Program::start(Program::command(&[]).env("DTQ_URL", &program_fixture.url));
    program.logs("the worker will wait for it", 1).await;
    server.start_again().unwrap();
    assert_works(&program_fixture, &program).await;
}

#[tokio::test]
async fn a_worker_that_was_started_before_redis_checks_its_settings() {
    let mut server = RedisServer::start_with(&["--maxmemory-policy", "volatile-lru"]);
    let fixture = ProgramFixture::at(server.url());
    server.kill().unwrap();
    let program = Program::start(Program::command(&[]).env("DTQ_URL", &fixture.url));
    program.logs("the worker will wait for it", 1).await;
    server.start_again().unwrap();
    program.logs("its maxmemory-policy is volatile-lru", 1).await;
    assert_eq!(server.keys(), [""; 0]);

    server.command::<()>(&["CONFIG", "SET", "maxmemory-policy", "noeviction"]);
    assert_works(&fixture, &program).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_worker_that_is_idle_says_nothing_and_connects_no_more() {
    let site = Site::new().await;
    let program = site.worker(&[]).await;
    let info = || site.server.command::<String>(&["INFO", "stats"]);
    let connections = || {
        let info = info();
        let line = info.lines().find_map(|line| line.strip_prefix("total_connections_received:")).unwrap();
        line.trim().parse::<u64>().unwrap()
    };
    let watch = Use::of(&program);
    let before = connections();
    lasting(Duration::from_secs(3)).await;
    watch.assert_calm(0);
    // The second command needs a connection of its own.
    assert!(connections() <= before + 2, "{} instead of {before}", connections());
}

/// Kills the server with SIGKILL and restarts it after a while. A task that is running in the meantime is settled once,
/// unless the server lost it. Later tasks run normally.
async fn restart(arguments: &[&str], keeps: bool) {
    let mut site = Site::with(arguments).await;
    let workers = [site.worker(&[]).await, site.worker(&[]).await];
    let slow = site.fixture.enqueue::<u32>("slow").await;
    site.fixture.reported("started 1").await;
    // With appendfsync everysec, the last second may be lost.
    lasting(Duration::from_millis(1100)).await;
    let uses = workers.each_ref().map(Use::of);
    site.server.kill().unwrap();
    site.fixture.release();
    lasting(Duration::from_secs(2)).await;
    site.server.start_again().unwrap();
    assert_works(&site.fixture, &workers[0]).await;
    for handle in site.fixture.naps(0, 20, 10).await {
        handle.result(TIMEOUT).await.unwrap();
    }
    match slow.result(TIMEOUT).await {
        Ok(attempt) => assert!(keeps && attempt == 1),
        Err(error) => assert!(!keeps && matches!(error, ResultError::NotFound { .. }), "{error}"),
    }
    for (program, watch) in workers.iter().zip(uses) {
        program.logs("store recovered", 1).await;
        // The outage and its end. If the server lost the task, also that its lease was lost.
        watch.assert_calm(2 + usize::from(!keeps));
        assert_eq!(outages(program), 1, "{}", program.log());
    }
    assert_eq!(site.fixture.count("started 1"), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restart_with_every_write_synced_loses_nothing() {
    restart(&LASTING, true).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restart_with_a_sync_each_second_keeps_what_is_older() {
    restart(&["--appendonly", "yes", "--appendfsync", "everysec"], true).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restart_without_persistence_loses_tasks_and_no_worker() {
    restart(&["--appendonly", "no"], false).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn workers_continue_after_a_server_was_paused_for_longer_than_the_time_limit() {
    let site = Site::new().await;
    let program = site.worker(&[]).await;
    let slow = site.fixture.enqueue::<u32>("slow").await;
    site.fixture.reported("started 1").await;
    let watch = Use::of(&program);
    site.server.pause();
    site.fixture.release();
    lasting(Duration::from_millis(5500)).await;
    watch.assert_calm(1);
    site.server.resume();
    assert_works(&site.fixture, &program).await;
    assert_eq!(slow.result(TIMEOUT).await.unwrap(), 1);
    program.logs("store recovered", 1).await;
    assert_eq!(outages(&program), 1, "{}", program.log());
}

#[tokio::test(flavor = "multi_thread")]
async fn pauses_shorter_than_an_answer_may_take_are_no_trouble() {
    let site = Site::new().await;
    let program = site.worker(&[]).await;
    for kind in ["ALL", "WRITE", "ALL"] {
        // A claim is on its way, because the worker is idle.
        let _: () = site.server.command(&["CLIENT", "PAUSE", "1000", kind]);
        for handle in site.fixture.naps(0, 70, 1).await {
            handle.result(TIMEOUT).await.unwrap();
        }
    }
    assert_eq!(troubles(&program), [""; 0]);
}

#[dtq::task(max_attempts = 1)]
async fn runs_after_a_claim_given_up(#[state] probe: &Probe) {
    probe.note("ran");
}

/// The server applies claims whose replies are lost. Their tasks run as soon as it replies again, and use no attempt.
#[tokio::test(flavor = "multi_thread")]
async fn a_task_that_was_handed_to_a_claim_given_up_runs_when_the_server_answers() {
    let w = World::redis().await;
    let impatient = RedisOptions::default().response_timeout(Duration::from_millis(200));
    let mut fixture = WorkerFixture::new(&w);
    fixture.client = Client::with_store(Arc::new(RedisStore::connect(&w.server().url(), impatient).unwrap()));
    let worker = fixture.worker().await;
    let patient = Client::with_store(w.store());
    let mut handles = Vec::new();
    for _ in 0..5 {
        w.server().pause();
        let call = runs_after_a_claim_given_up::enqueue().on(&patient);
        let sent = tokio::spawn(call);
        lasting(Duration::from_millis(500)).await;
        w.server().resume();
        handles.push(sent.await.unwrap().unwrap());
    }
    for handle in handles {
        handle.result(TIMEOUT).await.unwrap();
    }
    assert_eq!(fixture.probe.count("ran"), 5);
    worker.stop().await;
}

#[tokio::test]
async fn a_redis_that_stops_replying_during_the_shutdown_does_not_delay_the_exit() {
    let server = RedisServer::start();
    let program_fixture = ProgramFixture::at(server.url());
    let program = program_fixture.worker(&["--drain-timeout", "500ms"]).await;
    program_fixture.enqueue::<u32>("slow").await;
    program_fixture.reported("started 1").await;
    server.pause();
    program.signal("TERM");
    let (code, _) = program.exits().await;
    server.resume();
    assert_eq!(code, Some(4), "{}", program.log());
}

#[dtq::task]
async fn runs_beside_a_schedule() {}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_worker_with_a_schedule_claims_again_after_the_server_was_frozen() {
    let server = RedisServer::start();
    let program_fixture = ProgramFixture::at(server.url());
    // Connecting takes longer than the interval of the schedule check, so the two overlap.
    let options = RedisOptions::default()
        .response_timeout(Duration::from_millis(500))
        .connect_timeout(Duration::from_millis(1500));
    let client = Client::with_store(Arc::new(RedisStore::connect(&server.url(), options).unwrap()));
    let mut app = App::new();
    app.only_registered().register::<runs_beside_a_schedule>();
    let worker = Worker::new(client, app, WorkerFixture::config()).unwrap().start().await.unwrap();
    let nightly = Recurrence::cron("30 2 * * *", "UTC").unwrap();
    let schedule =
        NewSchedule::from_task("nightly", nightly, task("runs_beside_a_schedule").payload("{}").build()).unwrap();
    let id = program_fixture.client.schedules().add(schedule).await.unwrap();
    eventually("the worker has planned it", || async {
        program_fixture.client.schedules().get(&id).await.unwrap()?.schedule.next_run_at
    })
    .await;

    server.pause();
    lasting(Duration::from_secs(6)).await;
    server.resume();

    runs_beside_a_schedule::enqueue().on(&program_fixture.client).await.unwrap().result(TIMEOUT).await.unwrap();
    worker.stop().await;
}

/// As in a `select!` whose other branch makes a second call.
#[tokio::test]
async fn a_call_that_is_no_longer_polled_while_it_connects_blocks_no_other() {
    let server = RedisServer::start();
    let client = Client::connect(&server.url()).unwrap();
    let mut first = Box::pin(client.queues());
    assert!(first.as_mut().now_or_never().is_none());

    promptly("the second call", client.queues()).await.unwrap();
    first.await.unwrap();
}
