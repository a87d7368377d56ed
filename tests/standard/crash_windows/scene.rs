//! A store, one task, and worker processes that stop at a fail point.

use std::process::Command;
use std::time::Duration;

use dtq::Handle;
use dtq::types::event::EventKind;
use dtq::types::{ErrorKind, Status, TaskId};
use dtq_tests::{DEFAULT, Program, ProgramFixture, TIMEOUT, TaskBuilder, World, eventually, task, unknown_id};

/// Short leases, so that the task of a killed worker is reclaimed soon. One slot, so that a stopped worker claims no
/// other task.
const WORKER: [&str; 4] = ["--lease", "1500ms", "--concurrency", "1"];

/// Longer than this lease.
const PAST_THE_LEASE: Duration = Duration::from_secs(2);

/// The raw entries of unfinished tasks in the store.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Left {
    /// Ready: entries that are not pending; queued rows.
    ready: i64,
    /// Claimed: entries that are pending; running rows.
    held: i64,
    /// Delayed: entries of the sorted set; delayed or retrying rows.
    scheduled: i64,
}

/// The idempotency key of the task that a producer enqueues.
pub(super) const KEY: &str = "produced";

pub(super) const NOTHING: Left = Left { ready: 0, held: 0, scheduled: 0 };
pub(super) const READY: Left = Left { ready: 1, ..NOTHING };
pub(super) const HELD: Left = Left { held: 1, ..NOTHING };
pub(super) const SCHEDULED: Left = Left { scheduled: 1, ..NOTHING };

/// The visible state of the task.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct View {
    pub(super) status: Option<Status>,
    pub(super) attempt: u32,
    /// The failed attempts.
    pub(super) failed: Vec<(u32, ErrorKind)>,
    pub(super) left: Left,
    pub(super) events: Vec<EventKind>,
    /// The reports of its handler.
    pub(super) reports: Vec<String>,
}

/// The expected state, without failed attempts.
pub(super) fn view(status: Status, attempt: u32, left: Left, events: &[EventKind], reports: &[&str]) -> View {
    let reports = reports.iter().map(ToString::to_string).collect();
    View { status: Some(status), attempt, failed: Vec::new(), left, events: events.to_vec(), reports }
}

impl View {
    /// The same with these failed attempts.
    pub(super) fn failed(mut self, attempts: &[(u32, ErrorKind)]) -> Self {
        self.failed = attempts.to_vec();
        self
    }
}

/// A store with one task.
pub(super) struct Scene<'w> {
    w: &'w World,
    pub(super) fixture: ProgramFixture,
}

impl<'w> Scene<'w> {
    pub(super) fn on(w: &'w World) -> Self {
        Self { w, fixture: ProgramFixture::new(w) }
    }

    /// Enqueues the task `acts`, which ends in the given way.
    pub(super) async fn enqueue(&self, how: &str) -> Handle<u32> {
        self.enqueue_as("acts", how, |task| task).await
    }

    /// Enqueues another task, or with other options.
    pub(super) async fn enqueue_as(
        &self,
        name: &str,
        how: &str,
        with: impl Fn(TaskBuilder) -> TaskBuilder,
    ) -> Handle<u32> {
        let payload = serde_json::json!({ "folder": self.fixture.folder.path(), "how": how }).to_string();
        let new = with(task(name).payload(payload)).build();
        let id = self.fixture.client.enqueue_raw(vec![new]).await.unwrap().remove(0).unwrap().id().clone();
        self.fixture.client.handle(id)
    }

    fn command(&self) -> Command {
        let mut command = Program::command(&WORKER);
        command.env("DTQ_URL", &self.fixture.url);
        command
    }

    /// A worker.
    pub(super) async fn worker(&self) -> Program {
        let program = Program::start(&mut self.command());
        program.logs("worker started", 1).await;
        program
    }

    /// A worker with a short drain timeout and a fail point.
    pub(super) fn hasty_worker(&self, point: &str) -> Program {
        Program::start(self.command().args(["--drain-timeout", "100ms"]).env("DTQ_FAIL_POINT", point))
    }

    /// Waits until all current leases have ended and no worker has reclaimed their tasks. A worker of another queue
    /// measures the time.
    pub(super) async fn leases_run_out_unnoticed(&self) {
        let clock = Program::start(self.command().args(["--queues", "elsewhere"]));
        let late = task("quick").queue("elsewhere").payload(r#"{"n":7}"#).delay(PAST_THE_LEASE).build();
        let handle = self.fixture.client.enqueue_raw(vec![late]).await.unwrap().remove(0).unwrap();
        handle.result(TIMEOUT).await.unwrap();
        clock.kill();
    }

    /// A worker with a variable in its environment.
    pub(super) fn worker_with(&self, name: &str, value: &str) -> Program {
        Program::start(self.command().env(name, value))
    }

    /// A producer of the task with the key [`KEY`], which then runs as a worker, optionally with a fail point.
    pub(super) fn producer(&self, point: Option<&str>) -> Program {
        let mut command = self.command();
        command.env("E2E_ENQUEUE", KEY).env("E2E_FOLDER", self.fixture.folder.path());
        Program::start(command.envs(point.map(|point| ("DTQ_FAIL_POINT", point))))
    }

    /// A worker that has reached a fail point.
    pub(super) async fn worker_frozen_at(&self, point: &str) -> Program {
        let program = self.worker_with("DTQ_FAIL_POINT", point);
        reached(&program, point).await;
        program
    }

    /// The task of that producer, or an unknown id if there is none yet.
    pub(super) async fn produced(&self) -> TaskId {
        let found = self.fixture.client.queue(DEFAULT).find_by_key(KEY).await.unwrap().pop();
        found.unwrap_or_else(|| unknown_id(DEFAULT))
    }

    /// Reads the state of the task.
    pub(super) async fn look(&self, id: &TaskId) -> View {
        let record = self.fixture.client.get(id).await.unwrap();
        View {
            status: record.as_ref().map(|record| record.status),
            attempt: record.as_ref().map_or(0, |record| record.attempt),
            failed: record
                .iter()
                .flat_map(|record| &record.attempts)
                .map(|attempt| (attempt.number, attempt.failure.kind))
                .collect(),
            left: self.left(),
            events: self.fixture.events(id).await,
            reports: self.fixture.reports(),
        }
    }

    /// Asserts the current state of a task.
    pub(super) async fn assert_sees(&self, id: &TaskId, expected: View) {
        assert_eq!(self.look(id).await, expected);
    }

    /// Asserts the state of a task once it has this status and all earlier leases have ended.
    pub(super) async fn assert_ends(&self, id: &TaskId, expected: View) {
        let status = expected.status;
        eventually(&format!("it is {status:?}"), || async {
            (self.fixture.client.get(id).await.unwrap().map(|record| record.status) == status).then_some(())
        })
        .await;
        self.fixture.passes(PAST_THE_LEASE).await;
        self.assert_sees(id, expected).await;
    }

    fn left(&self) -> Left {
        if self.fixture.url.starts_with("redis:") { self.left_on_redis() } else { self.left_in_tables() }
    }

    fn left_on_redis(&self) -> Left {
        let server = self.w.server();
        let mut entries = 0;
        let mut held = 0;
        // The stream of normal tasks, and that of reclaimed ones.
        for stream in ["dtq:{default}:p5", "dtq:{default}:p10"] {
            entries += server.command::<i64>(&["XLEN", stream]);
            // There is no group before the first task.
            if let Ok(redis::Value::Array(summary)) = server.try_command(&["XPENDING", stream, "workers"]) {
                held += redis::from_redis_value::<i64>(summary[0].clone()).unwrap();
            }
        }
        Left {
            ready: entries - held,
            held,
            scheduled: ["delayed", "retrying"]
                .map(|status| server.command::<i64>(&["ZCARD", &format!("dtq:{{default}}:due:{status}")]))
                .iter()
                .sum(),
        }
    }

    fn left_in_tables(&self) -> Left {
        let tables = self.w.tables();
        let count = |codes: &str| tables.numbers(&format!("SELECT count(*) FROM tasks WHERE status IN ({codes})"))[0];
        if self.w.is_postgres() {
            return Left {
                ready: count("'queued'"),
                held: count("'running'"),
                scheduled: count("'delayed', 'retrying'"),
            };
        }
        // The codes of `task_format.rs`: 2 delayed, 3 queued, 4 running, 5 retrying.
        Left { ready: count("3"), held: count("4"), scheduled: count("2, 5") }
    }
}

/// Waits until a program has reached a fail point.
pub(super) async fn reached(program: &Program, point: &str) {
    let name = point.split([':', '=']).next().unwrap();
    program.logs(&format!("dtq: fail point {name}"), 1).await;
}
