//! What a task costs the server, as its owner sees it in `pg_stat_statements`. These counts do not depend on the
//! machine.

use std::time::Duration;

use dtq::store::{BATCH, RequeueFrom, Settlement, Target, TaskAction, Transition};
use dtq::types::Delivery;
use dtq::{Flow, PostgresOptions, TaskError};
use dtq_tests::{
    ProgramFixture, SqlSession, TIMEOUT, WorkerFixture, World, drains, eventually, failure, lasting, task,
};

use super::{KINDS, own_server, url_of};

const SETTINGS: [&str; 3] = ["shared_preload_libraries=pg_stat_statements", "autovacuum=off", "full_page_writes=off"];

/// The buffers and the bytes of WAL for a single task of each of [`KINDS`], about 15% above the measured values.
const BUDGETS: [(u64, u64); 6] = [(142, 4100), (192, 6600), (210, 6350), (244, 7050), (216, 6450), (148, 4850)];

/// Returns a sum over the calls of some entry points.
fn total(admin: &SqlSession, column: &str, operations: &str) -> u64 {
    let sql = format!(
        "SELECT coalesce(sum({column}), 0) FROM pg_stat_statements WHERE query ~ '^CALL .*run_({operations})\\('"
    );
    admin.run(&sql)[0].parse().unwrap()
}

#[tokio::test]
async fn a_single_task_stays_within_its_calls_buffers_and_wal() {
    const TASKS: usize = 50;
    let (server, admin) = own_server(&SETTINGS);
    admin.run("CREATE EXTENSION pg_stat_statements");
    let w = World::postgres().await.through(&url_of(&server, "jobs"), PostgresOptions::default());
    let mut excesses = Vec::new();
    for ((name, like), budget) in KINDS.into_iter().zip(BUDGETS) {
        for n in 0..2 * TASKS {
            // The first half fills the caches of the connection.
            if n == TASKS {
                admin.run("SELECT pg_stat_statements_reset()");
                w.advance(Duration::from_secs(1));
            }
            w.succeed(&w.running(like(n)).await).await;
        }
        let per_task = |column, operations| total(&admin, column, operations) / TASKS as u64;
        assert_eq!(["enqueue", "claim", "settle", ".*"].map(|operation| per_task("calls", operation)), [1, 1, 1, 3]);
        let used = (per_task("shared_blks_hit + shared_blks_read", ".*"), per_task("wal_bytes", ".*"));
        if used.0 > budget.0 || used.1 > budget.1 {
            excesses.push((name, used, budget));
        }
    }
    assert_eq!(excesses, []);
}

#[dtq::task(inline)]
async fn budget_inline_step() {}

#[dtq::task]
async fn budget_queued_step() {}

#[dtq::task]
async fn budget_chain(flow: &Flow, is_inline: bool) -> Result<(), TaskError> {
    for _ in 0..5 {
        let (inline, queued) = (budget_inline_step::enqueue(), budget_queued_step::enqueue());
        if is_inline { flow.run(inline) } else { flow.run(queued) }.await?;
    }
    Ok(())
}

#[tokio::test]
async fn a_workflow_of_five_steps_stays_within_its_calls_and_wal() {
    const WORKFLOWS: u64 = 10;
    // The number of claims depends on how often the worker finds nothing.
    const CALLS: &str = "enqueue|history|advance|settle|unfinished_steps|cancel_steps";
    let (server, admin) = own_server(&SETTINGS);
    admin.run("CREATE EXTENSION pg_stat_statements");
    let w = World::postgres().await.through(&url_of(&server, "jobs"), PostgresOptions::default());
    let fixture = WorkerFixture::new(&w);
    let worker = fixture.worker().await;
    for (is_inline, budget) in [(true, (8, 9_000)), (false, (13, 52_000))] {
        admin.run("SELECT pg_stat_statements_reset()");
        let began = std::time::Instant::now();
        for _ in 0..WORKFLOWS {
            budget_chain::enqueue(is_inline).on(&fixture.client).await.unwrap().result(TIMEOUT).await.unwrap();
        }
        // An attempt that takes long reads its history again, at most once a second.
        let repeated_reads = total(&admin, "calls", "history").min(began.elapsed().as_secs());
        let wal = total(&admin, "wal_bytes", &format!("{CALLS}|claim|claim_resumptions"));
        let used = ((total(&admin, "calls", CALLS) - repeated_reads) / WORKFLOWS, wal / WORKFLOWS);
        assert!(used.0 <= budget.0 && used.1 <= budget.1, "{used:?} exceeds {budget:?}");
    }
    worker.stop().await;
}

/// A slow machine only makes fewer calls in the same time.
#[tokio::test]
async fn the_workers_of_a_busy_store_together_poll_at_a_fixed_rate() {
    let (server, admin) = own_server(&SETTINGS);
    admin.run("CREATE EXTENSION pg_stat_statements");
    let fixture = ProgramFixture::at(url_of(&server, "jobs"));
    let _workers = futures_util::future::join_all([(); 4].map(|()| fixture.worker(&[]))).await;
    // The store stays silent, however slow the producer is. The workers learn of that and of each other within a few
    // seconds.
    admin.run(
        r#"CREATE OR REPLACE FUNCTION dtq.silences() RETURNS text RETURN '{"tasks": 600000}';
           CREATE OR REPLACE FUNCTION dtq.may_notify() RETURNS boolean RETURN false"#,
    );
    lasting(Duration::from_secs(5)).await;

    let began = std::time::Instant::now();
    admin.run("SELECT pg_stat_statements_reset()");
    for n in 0..300 {
        fixture.quick(n).await;
        lasting(Duration::from_millis(5)).await;
    }
    drains("tasks", async || fixture.client.queue("default").stats().await.unwrap().unfinished()).await;
    let claims = total(&admin, "calls", "claim");
    assert!((1..=40 * (began.elapsed().as_secs() + 1)).contains(&claims), "{claims} in {:?}", began.elapsed());
}

#[tokio::test]
async fn the_size_that_counts_towards_the_retention_is_close_to_the_real_one() {
    let (server, admin) = own_server(&SETTINGS);
    let w = World::postgres().await.through(&url_of(&server, "jobs"), PostgresOptions::default());
    for _ in 0..20 {
        w.enqueue_many(128, || task("a").payload(vec![b'1'; 200])).await;
        let succeed = |delivery| Settlement { delivery, transition: Transition::Succeeded { result: None } };
        w.store().settle(w.claim(128).await.into_iter().map(succeed).collect()).await.unwrap();
        admin.run("VACUUM dtq.tasks");
    }
    let ratio: f64 = admin.run("SELECT pg_total_relation_size('dtq.tasks') / sum(prunable_bytes) FROM dtq.tasks")[0]
        .parse()
        .unwrap();
    assert!((0.7..1.4).contains(&ratio), "{ratio}");
}

/// What happens to a batch of tasks between its enqueue and its success.
#[derive(Clone, Copy, PartialEq)]
enum Detour {
    Direct,
    Delay,
    Retry,
    Requeue,
    /// Each gets a follower in its ordered group, which runs too.
    Follower,
}

/// Settles all deliveries in one call.
async fn settle_all(w: &World, deliveries: Vec<Delivery>, transition: Transition) {
    assert_eq!(deliveries.len(), BATCH);
    let settle = |delivery| Settlement { delivery, transition: transition.clone() };
    w.store().settle(deliveries.into_iter().map(settle).collect()).await.unwrap();
}

#[tokio::test]
async fn a_batch_stays_within_its_statements_and_row_versions() {
    const SUCCESS: Transition = Transition::Succeeded { result: None };
    const WAIT: Duration = Duration::from_millis(10);
    let (server, admin) = own_server(&[SETTINGS[0], SETTINGS[1], "pg_stat_statements.track=all"]);
    admin.run("CREATE EXTENSION pg_stat_statements");
    // With this limit, even a busy machine splits no call.
    let url = url_of(&server, "jobs") + "?response_timeout=10m";
    let w = World::postgres().await.through(&url, PostgresOptions::default());
    w.succeed(&w.running(task("a")).await).await;
    // Unlike the server's statistics, this count is current.
    admin.run(
        "CREATE SEQUENCE writes; GRANT USAGE ON writes TO jobs;
         ALTER TABLE dtq.tasks ADD CHECK (nextval('public.writes') > 0) NOT VALID",
    );

    let [(_, plain), (_, keyed), (_, grouped), (_, ordered), ..] = KINDS;
    // The statements within all calls together, and the versions of each row in `tasks`. A retry and a key each need a
    // statement of their own.
    let cases = [
        ("plain", plain, Detour::Direct, (50, 3)),
        ("delayed", plain, Detour::Delay, (75, 4)),
        ("retried", plain, Detour::Retry, (240, 6)),
        ("requeued", plain, Detour::Requeue, (110, 5)),
        ("keyed", keyed, Detour::Direct, (320, 3)),
        ("grouped", grouped, Detour::Direct, (80, 3)),
        ("ordered", ordered, Detour::Follower, (170, 7)),
    ];
    let mut excesses = Vec::new();
    for (name, like, detour, budget) in cases {
        admin.run("SELECT pg_stat_statements_reset(), setval('writes', 1, false)");
        let delay = if detour == Detour::Delay { WAIT } else { Duration::ZERO };
        let ids = w.enqueue_new((0..BATCH).map(|n| like(n).delay(delay).build()).collect()).await;
        match detour {
            Detour::Direct | Detour::Delay => {}
            Detour::Retry => {
                settle_all(&w, w.claim(BATCH).await, Transition::Retry { delay: WAIT, failure: failure("busy") }).await;
            }
            Detour::Requeue => {
                for action in [
                    TaskAction::Cancel { statuses: Vec::new(), force: false },
                    TaskAction::requeue(RequeueFrom::Unsuccessful),
                ] {
                    w.act(ids.iter().cloned().map(Target::from).collect(), action).await;
                }
            }
            Detour::Follower => {
                w.enqueue_new((0..BATCH).map(|n| like(n).build()).collect()).await;
                settle_all(&w, w.claim(BATCH).await, SUCCESS).await;
            }
        }
        w.advance(WAIT);
        settle_all(&w, w.claim(BATCH).await, SUCCESS).await;

        let number = |sql| admin.run(sql)[0].parse::<usize>().unwrap();
        let statements = number("SELECT sum(calls) FROM pg_stat_statements WHERE NOT toplevel");
        let used = (statements, number("SELECT nextval('writes') - 1") / BATCH);
        if used.0 > budget.0 || used.1 > budget.1 {
            excesses.push((name, used, budget));
        }
    }
    assert_eq!(excesses, []);
}

/// Postgres plans an SQL function for each call unless it can inline it, and only then counts its calls.
#[tokio::test]
async fn an_enqueue_in_sql_stays_within_its_statements_and_plans_none() {
    const CALLS: usize = 100;
    let (server, admin) = own_server(&[SETTINGS[0], "pg_stat_statements.track=all", "track_functions=all"]);
    admin.run("CREATE EXTENSION pg_stat_statements");
    let worker = ProgramFixture::at(url_of(&server, "jobs")).worker(&[]).await;
    eventually("the task is declared", async || admin.run("SELECT name FROM dtq.definitions").pop()).await;
    worker.signal("TERM");
    worker.exits().await;

    admin.run(&format!(
        "BEGIN; SELECT pg_stat_statements_reset();
         SELECT dtq.enqueue('quick', jsonb_build_object('n', n)) FROM generate_series(1, {CALLS}) AS n"
    ));
    let statements = admin.run("SELECT sum(calls) FROM pg_stat_statements WHERE NOT toplevel").remove(0);
    assert!((CALLS..=12 * CALLS).contains(&statements.parse().unwrap()), "{statements}");
    let planned = admin.run(&format!(
        "SELECT funcname FROM pg_stat_xact_user_functions JOIN pg_proc ON oid = funcid
         WHERE calls >= {CALLS} AND prolang = (SELECT oid FROM pg_language WHERE lanname = 'sql')"
    ));
    assert_eq!(planned, [""; 0]);
}
