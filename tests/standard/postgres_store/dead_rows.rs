//! Claims skip the dead rows that an old snapshot keeps, and never a live one. See bounds.sql.

use std::time::Duration;

use dtq::clock::{Clock, ManualClock};
use dtq::store::{BATCH, Claim, Settlement, Transition};
use dtq::{Client, PostgresOptions};
use dtq_tests::{PostgresServer, SqlSession, TaskBuilder, claim_request, eventually, task};

use super::{KINDS, own_server, url_of};

const SECOND: Duration = Duration::from_secs(1);

/// A store that raises its bounds in each cleanup.
struct Fixture {
    client: Client,
    clock: ManualClock,
    admin: SqlSession,
    server: PostgresServer,
}

impl Fixture {
    async fn new() -> Self {
        let (server, admin) = own_server(&["autovacuum=off"]);
        let clock = ManualClock::running();
        let client = connect(&server, &clock);
        client.check().await.unwrap();
        admin.run(
            "CREATE OR REPLACE FUNCTION dtq.needs_bounds(_queue dtq.queues) RETURNS boolean RETURN true;
             CREATE OR REPLACE FUNCTION dtq.events_between_marks() RETURNS int IMMUTABLE RETURN 0",
        );
        Self { client, clock, admin, server }
    }

    async fn enqueue(&self, tasks: impl IntoIterator<Item = TaskBuilder>) {
        self.client.store().enqueue(tasks.into_iter().map(TaskBuilder::build).collect()).await.unwrap();
    }

    /// Lets a cleanup become due, and runs all ready tasks but those named `stuck`. Returns their number.
    async fn run_ready(&self) -> usize {
        self.clock.advance(2 * SECOND);
        let claim = Claim { unknown: ["stuck".into()].into(), lease: SECOND, ..claim_request(BATCH) };
        let deliveries = self.client.store().claim(claim).await.unwrap().deliveries;
        let succeed = |delivery| Settlement { delivery, transition: Transition::Succeeded { result: None } };
        self.client.store().settle(deliveries.into_iter().map(succeed).collect()).await.unwrap().len()
    }

    async fn raise_bounds(&self) {
        for _ in 0..3 {
            self.enqueue([task("a")]).await;
            assert_eq!(self.run_ready().await, 1);
        }
        assert_eq!(
            self.admin.run("SELECT name FROM dtq.queues WHERE isfinite(min_time) AND min_change > 0"),
            ["default"]
        );
    }

    /// Returns how many entries were read from each index of tasks, turns and changes since the last time.
    async fn take_reads(&mut self) -> Vec<(String, u64)> {
        // A connection reports its statistics when it ends. Before version 15, another process then collects them.
        self.client = connect(&self.server, &self.clock);
        let is_complete = "SELECT 1 FROM pg_stat_user_tables
                           WHERE relname = 'tasks' AND n_tup_upd > 0
                             AND NOT EXISTS (SELECT FROM pg_stat_activity WHERE usename = 'jobs')";
        eventually("the statistics are complete", async || self.admin.run(is_complete).pop()).await;
        dtq_tests::lasting(SECOND).await;
        let rows = self.admin.run(
            "SELECT indexrelname || ' ' || idx_tup_read FROM pg_stat_user_indexes
             WHERE relname IN ('tasks', 'turns', 'changes') ORDER BY indexrelid",
        );
        self.admin.run("SELECT pg_stat_reset()");
        rows.iter()
            .filter_map(|row| row.split_once(' '))
            .map(|(name, reads)| (name.into(), reads.parse().unwrap()))
            .collect()
    }
}

fn connect(server: &PostgresServer, clock: &ManualClock) -> Client {
    let options = PostgresOptions::default().clock(Clock::Manual(clock.clone())).response_timeout(120 * SECOND);
    Client::postgres(&url_of(server, "jobs"), options).unwrap()
}

#[tokio::test]
async fn the_entries_read_for_a_task_do_not_grow_with_the_age_of_a_snapshot() {
    let mut fixture = Fixture::new().await;
    // Like `pg_dump`.
    let backup = SqlSession::open(&fixture.server.url());
    backup.run("BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT FROM dtq.tasks, dtq.schema_version, dtq.numbers");
    fixture.enqueue([task("stuck"), task("stuck").group("0")]).await;

    let mut reads = Vec::new();
    for rounds in [6, 6, 24, 6] {
        for _ in 0..rounds {
            let with_timers = |n| if n == 0 { task("b").delay(SECOND) } else { task("b").ttl(3600 * SECOND) };
            let tasks = Vec::from_iter(
                (0..8).flat_map(|n| KINDS.map(|(_, like)| like(n)).into_iter().chain([with_timers(n % 2)])),
            );
            let count = tasks.len();
            fixture.enqueue(tasks.into_iter().map(|task| task.retention(Duration::ZERO))).await;
            assert_eq!(fixture.run_ready().await, count);
        }
        reads.push(fixture.take_reads().await);
    }
    let grown =
        Vec::from_iter(reads[1].iter().zip(&reads[3]).filter(|((_, early), (_, late))| *late > 2 * early + 100));
    assert!(grown.is_empty(), "{grown:?}");
}

#[tokio::test]
async fn a_bound_does_not_pass_an_enqueue_that_commits_late() {
    let fixture = Fixture::new().await;
    fixture.raise_bounds().await;
    fixture.admin.run(
        "CREATE FUNCTION wait() RETURNS trigger LANGUAGE plpgsql
         AS 'BEGIN PERFORM pg_advisory_xact_lock(1); RETURN NEW; END';
         CREATE TRIGGER wait AFTER INSERT ON dtq.tasks FOR EACH ROW WHEN (NEW.name = 'late') EXECUTE FUNCTION wait();
         SELECT pg_advisory_lock(1)",
    );
    tokio::join!(fixture.enqueue([task("late"), task("late").delay(SECOND)]), async {
        eventually("it waits", async || fixture.admin.run("SELECT 1 FROM pg_locks WHERE NOT granted").pop()).await;
        fixture.raise_bounds().await;
        fixture.admin.run("SELECT pg_advisory_unlock(1)");
    });
    assert_eq!(fixture.run_ready().await, 2);
    assert_eq!(fixture.admin.run("SELECT dtq.repair()::text"), ["false"]);
}

#[tokio::test]
async fn a_timer_is_found_after_the_clock_was_briefly_set_back() {
    let fixture = Fixture::new().await;
    fixture.raise_bounds().await;
    fixture.clock.set(fixture.clock.now().minus(3600 * SECOND));
    fixture.enqueue([task("a").delay(SECOND)]).await;
    fixture.clock.advance(3600 * SECOND);
    assert_eq!(fixture.run_ready().await, 1);
}
