//! Outages of the store that last longer than every lease. Each running task continues and is settled once, also with
//! `max_attempts = 1`. Afterwards, another worker runs the tasks of a worker that died.

use std::process::Command;
use std::time::Duration;

use dtq::Handle;
use dtq::store::{RenewOutcome, Renewal};
use dtq_tests::{
    LEASE, Program, ProgramFixture, RedisServer, ServerClock, TIMEOUT, World, eventually, task, worker as named,
};
use rusqlite::Connection;

/// Twice the default lease, by the store's clock.
const OUTAGE: Duration = Duration::from_secs(60);

const HALF: usize = 10;

/// Workers with free slots that run twenty tasks, and one without free slots that dies during the outage.
struct Fleet {
    workers: Vec<Program>,
    /// Tasks with one attempt that end during the outage.
    during: ProgramFixture,
    /// The same, but they end after it.
    after: ProgramFixture,
    handles: Vec<Handle<u32>>,
    doomed: Option<Program>,
    /// The reports of the task of the dead worker.
    lost: ProgramFixture,
}

impl Fleet {
    async fn start(url: &str, workers: Vec<Command>, mut doomed: Command) -> Self {
        let fixture = || ProgramFixture::at(url.to_owned());
        let lost = fixture();
        let during = fixture();
        let after = fixture();
        lost.enqueue::<u32>("slow").await;
        let doomed = Some(Program::start(doomed.args(["--concurrency", "1"])));
        lost.reported("started 1").await;
        let workers: Vec<_> = workers.into_iter().map(|mut worker| Program::start(&mut worker)).collect();
        for worker in &workers {
            worker.logs(" ready: ", 1).await;
        }
        let mut handles = Vec::new();
        for fixture in [&during, &after] {
            let payload = serde_json::json!({ "folder": fixture.folder.path(), "how": "waits" }).to_string();
            for _ in 0..HALF {
                handles.push(fixture.send(task("acts").payload(payload.clone()).max_attempts(1).build()).await);
            }
            half_noted(fixture, "started 1").await;
        }
        Self { workers, during, after, handles, doomed, lost }
    }

    /// What happens during the outage.
    async fn lives_on(&mut self) {
        self.doomed.take().unwrap().kill();
        self.during.release();
        half_noted(&self.during, "ended 1").await;
    }

    /// Asserts that the workers settle their tasks, and only reclaim the task of the dead one.
    async fn recovers(self) {
        self.lost.reported("started 2").await;
        self.after.release();
        for handle in &self.handles {
            assert_eq!(handle.result(TIMEOUT).await.unwrap(), 1);
        }
        for fixture in [&self.during, &self.after] {
            assert_eq!(
                (fixture.count("started 1"), fixture.reports().len()),
                (HALF, 2 * HALF),
                "{:?}",
                fixture.reports()
            );
        }
        assert!(self.workers.iter().all(|worker| !worker.ended()));
    }
}

/// Waits until half of the tasks have reported this line.
async fn half_noted(fixture: &ProgramFixture, line: &str) {
    eventually(line, || async { (fixture.count(line) == HALF).then_some(()) }).await;
}

/// The worker program on this store.
fn worker(url: &str) -> Command {
    let mut command = Program::command(&[]);
    command.env("DTQ_URL", url);
    command
}

/// Two workers with default settings on a server that keeps its data.
async fn on_redis() -> (RedisServer, Fleet) {
    let server = RedisServer::start_with(&["--appendonly", "yes", "--appendfsync", "always"]);
    let url = server.url();
    let fleet = Fleet::start(&url, vec![worker(&url), worker(&url)], worker(&url)).await;
    (server, fleet)
}

#[tokio::test(flavor = "multi_thread")]
async fn redis_killed_and_started_again() {
    let (mut server, mut fleet) = on_redis().await;
    server.kill().unwrap();
    fleet.lives_on().await;
    server.advance(OUTAGE);
    server.start_again().unwrap();
    fleet.recovers().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn redis_stopped_and_continued() {
    let (server, mut fleet) = on_redis().await;
    server.pause();
    fleet.lives_on().await;
    server.advance(OUTAGE);
    server.resume();
    fleet.recovers().await;
}

/// The server replies, but rejects all writes.
async fn refuses(begins: &[&str], ends: &[&str]) {
    let (server, mut fleet) = on_redis().await;
    let _: () = server.command(begins);
    fleet.lives_on().await;
    server.advance(OUTAGE);
    let _: () = server.command(ends);
    fleet.recovers().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn redis_read_only() {
    refuses(&["REPLICAOF", "127.0.0.1", "1"], &["REPLICAOF", "NO", "ONE"]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn redis_with_too_few_replicas() {
    let setting = |replicas| ["CONFIG", "SET", "min-replicas-to-write", replicas];
    refuses(&setting("1"), &setting("0")).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn sqlite_locked() {
    let w = World::sqlite().await;
    let url = format!("sqlite:{}", w.place());
    let clock = ServerClock::new(w.file().parent().unwrap());
    let worker = || {
        let mut command = worker(&url);
        clock.preload_into(&mut command);
        command
    };
    let mut fleet = Fleet::start(&url, vec![worker(), worker()], worker()).await;
    let other = Connection::open(w.file()).unwrap();
    eventually("the lock is free", || async { other.execute_batch("BEGIN IMMEDIATE").ok() }).await;
    fleet.lives_on().await;
    clock.advance(OUTAGE);
    other.execute_batch("ROLLBACK").unwrap();
    fleet.recovers().await;
}

/// The server replies, but rejects writes. A worker must not treat this as lost leases and cancel its tasks.
#[tokio::test]
async fn leases_on_a_redis_that_refuses_to_write() {
    let w = World::redis().await;
    let held = w.running(task("a")).await;
    let few_replicas = |replicas| vec!["CONFIG", "SET", "min-replicas-to-write", replicas];
    let read_only = |host, port| vec!["REPLICAOF", host, port];
    for (begins, ends) in
        [(few_replicas("1"), few_replicas("0")), (read_only("127.0.0.1", "1"), read_only("NO", "ONE"))]
    {
        let _: () = w.server().command(&begins);
        let renewal = Renewal { worker: named("w1"), leases: vec![held.lease.clone()], lease: LEASE };
        let refused = w.store().renew(renewal).await.unwrap_err();
        assert!(refused.is_transient(), "{refused}");
        let _: () = w.server().command(&ends);
        assert_eq!(w.renew(&[&held.lease]).await, [RenewOutcome::Renewed]);
    }
    w.succeed(&held).await;
}
