//! Outages of the store: it is not available, rejects writes, does not reply, or loses data. In every outage, workers
//! neither exit nor spin, log its start and its end once, and continue when the store returns.
//! `basic/runtime/worker/health/outage.rs` checks on simulated time how soon they do.

mod connection;
mod credentials;
mod diagnosis;
mod dropped_connection;
mod large_replies;
mod longer_than_leases;
mod lost_data;
mod producers;
mod proxy;
mod readiness;
mod rejected_commands;
mod restarts;
mod results;
mod sqlite;
mod sqlite_locked;
mod sqlite_shared;
mod uncertain_enqueues;

use std::time::{Duration, Instant};

use dtq_tests::{Program, ProgramFixture, Proxy, RedisServer, TIMEOUT, eventually};

/// A server that keeps its data when it is killed.
const LASTING: [&str; 4] = ["--appendonly", "yes", "--appendfsync", "always"];

/// A server behind a proxy. The test connects to the server directly, and its workers through the proxy.
struct Site {
    server: RedisServer,
    proxy: Proxy,
    fixture: ProgramFixture,
}

impl Site {
    async fn new() -> Self {
        Self::with(&[]).await
    }

    /// With additional arguments for the server.
    async fn with(arguments: &[&str]) -> Self {
        let server = RedisServer::start_with(arguments);
        let proxy = Proxy::to(server.port()).await.unwrap();
        let mut fixture = ProgramFixture::at(server.url());
        fixture.url = proxy.url() + server.url_options();
        Self { server, proxy, fixture }
    }

    /// Starts a worker, and waits until it runs tasks.
    async fn worker(&self, arguments: &[&str]) -> Program {
        let program = worker(&self.fixture, arguments).await;
        self.fixture.quick(0).await.result(TIMEOUT).await.unwrap();
        eventually("it is listed", || async { self.fixture.client.workers().await.unwrap().pop() }).await;
        program
    }
}

/// Starts a worker, and waits for its usual log lines.
async fn worker(fixture: &ProgramFixture, arguments: &[&str]) -> Program {
    let program = fixture.worker(arguments).await;
    program.logs(" ready: ", 1).await;
    program
}

/// Asserts that tasks run again.
async fn assert_works(fixture: &ProgramFixture, program: &Program) {
    // The client may have to connect again, too.
    let handle = eventually("a task is accepted", || fixture.try_quick(1)).await;
    let result = handle.result(TIMEOUT).await;
    assert!(result.is_ok(), "{result:?}\n{}", program.log());
}

/// The log lines about the outage.
fn outages(program: &Program) -> usize {
    program.lines("store call failed").len()
}

/// The warnings and errors in the log.
fn troubles(program: &Program) -> Vec<String> {
    [" WARN ", "ERROR "].iter().flat_map(|level| program.lines(level)).collect()
}

/// The resources that a worker process uses during a fault.
struct Use<'p> {
    program: &'p Program,
    cpu: Duration,
    lines: usize,
    began: Instant,
}

impl<'p> Use<'p> {
    fn of(program: &'p Program) -> Self {
        let lines = program.log().lines().count();
        Self { program, cpu: program.cpu(), lines, began: Instant::now() }
    }

    /// Asserts that it did not exit, was idle nearly all the time, and logged few lines.
    fn assert_calm(&self, most_lines: usize) {
        let Self { program, cpu, lines, began } = self;
        assert!(!program.ended(), "it ended:\n{}", program.log());
        // A tenth of one processor, plus the start: this is an unoptimized build.
        let used = program.cpu() - *cpu;
        let passed = began.elapsed();
        assert!(used < passed / 10 + Duration::from_millis(150), "{used:?} of {passed:?}\n{}", program.log());
        let lines = program.log().lines().count() - lines;
        assert!(lines <= most_lines, "{lines} lines:\n{}", program.log());
    }
}
