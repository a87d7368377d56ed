//! What a page, a join and a call cost among many tasks.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use dtq::prelude::*;
use dtq::store::BATCH;
use dtq::store::postgres::CallCounts;
use dtq::{ActionOutcome, PostgresOptions};
use dtq_tests::{PostgresServer, SqlSession, claim_request, sized};

use crate::fixture::{Fixture, echo, sync};

/// Returns how many rows and index entries of `tasks` a statement reads.
fn rows_read(sql: &SqlSession, statement: &str) -> u64 {
    let count = "SELECT sum(pg_stat_get_xact_tuples_returned(oid)) FROM pg_class
                 WHERE oid = 'dtq.tasks'::regclass
                   OR oid IN (SELECT indexrelid FROM pg_index WHERE indrelid = 'dtq.tasks'::regclass)";
    let values = sql.run(&format!("BEGIN; {count}; {statement}; {count}; COMMIT"));
    values[values.len() - 1].parse::<u64>().unwrap() - values[0].parse::<u64>().unwrap()
}

#[tokio::test]
async fn a_page_and_a_join_read_about_as_many_rows_as_they_return() -> anyhow::Result<()> {
    let server = PostgresServer::start()?;
    let calls = Arc::<CallCounts>::default();
    let client = Client::postgres(
        &format!("{}?response_timeout=60s", server.url()),
        PostgresOptions::new().count_calls(calls.clone()),
    )?;
    let sql = SqlSession::open(&server.url());
    echo::enqueue_many(0..100).group("7").on(&client).await?;
    echo::enqueue(0).idempotency_key("k").on(&client).await?;
    sql.run(&format!(
        "CREATE TABLE exports AS SELECT id AS task FROM dtq.task_records LIMIT 20;
         CREATE TABLE copies AS SELECT first.* FROM (SELECT * FROM dtq.tasks LIMIT 1) AS first, generate_series(1, {});
         UPDATE copies SET id = nextval('dtq.numbers'), public_id = 'default:5-0-' || currval('dtq.numbers'),
             group_name = 'g' || (random() * 999)::int;
         INSERT INTO dtq.tasks SELECT * FROM copies; ANALYZE",
        sized(20_000, 1_000_000)
    ));

    client.store().claim(claim_request(1)).await?;
    let before = calls.total.load(Ordering::Relaxed);
    let page = echo::tasks().group("7").newest_first().on(&client).page(None, 20).await?;
    assert!(page.rows.iter().map(|row| row.args().unwrap().n).eq((80..100).rev()));
    assert_eq!(calls.total.load(Ordering::Relaxed), before + 1);

    let search = |filter: &str| {
        let request = format!(r#"{{"names": ["echo"], "newest_first": true, "limit": 20 {filter}}}"#);
        format!("{BEGIN_CALL}; SELECT search_tasks(id, '{request}') FROM queues")
    };
    for statement in [
        &search(""),
        &search(r#", "group": "7""#),
        &search(r#", "key": "k""#),
        "SELECT record FROM exports JOIN dtq.task_records AS record ON id = exports.task",
        "SELECT record FROM dtq.task_records AS record WHERE idempotency_key = 'k'",
        "SELECT record FROM dtq.task_records AS record WHERE status = 'running'",
        "SELECT record FROM dtq.task_records AS record WHERE task = 'echo' ORDER BY number DESC LIMIT 20",
    ] {
        let rows = rows_read(&sql, statement);
        assert!((1..=60).contains(&rows), "{rows} rows for {statement}");
    }
    let group = "SELECT record FROM dtq.task_records AS record WHERE task = 'echo' AND group_name = '7'";
    assert!((100..=300).contains(&rows_read(&sql, group)));
    let counts = "SELECT count(*) FROM dtq.task_records GROUP BY status";
    assert!(rows_read(&sql, counts) < sized(21_000, 1_001_000));
    Ok(())
}

const BEGIN_CALL: &str = "SELECT dtq.begin_call(dtq.installed_version(), 0, NULL, NULL)";

/// Applies the requests as a call would.
fn apply() -> String {
    format!("{BEGIN_CALL}; SELECT apply_requests(queues) FROM queues")
}

#[tokio::test]
async fn requests_read_neither_finished_tasks_nor_a_task_for_each_merged_call() -> anyhow::Result<()> {
    let server = PostgresServer::start()?;
    let t = TestApp::postgres(&format!("{}?response_timeout=60s", server.url())).await;
    let sql = SqlSession::open(&server.url());
    echo::enqueue_many([0; 2 * BATCH]).group("7").await?;
    t.drain().await.assert_all_succeeded();
    sql.run("VACUUM");
    echo::enqueue(0).group("7").await?;
    sql.run("SELECT dtq.cancel(task => 'echo', group_name => '7') FROM generate_series(1, 10)");
    assert!((1..50).contains(&rows_read(&sql, &apply())));

    let ids = sql.run(
        "SELECT dtq.enqueue('sync', json_build_object('user', n % 2, 'version', n)) FROM generate_series(1, 500) AS n",
    );
    assert!((1..50).contains(&rows_read(&sql, &apply())));
    assert_eq!(t.drain().await.results::<sync>(), [(1, 499), (0, 500)]);
    assert_eq!(sql.run(&format!("SELECT merged_into FROM dtq.task_records WHERE id = '{}'", ids[101])), ids[1..2]);
    Ok(())
}

#[tokio::test]
async fn after_a_large_commit_a_call_waits_only_for_what_concerns_it() -> anyhow::Result<()> {
    let f = Fixture::new().await;
    let mut tx = f.begin().await;
    echo::enqueue_many([0; 20 * BATCH]).in_transaction(&mut tx).await?;
    sync::enqueue(7, 1).in_transaction(&mut tx).await?;
    echo::tasks().group("unrelated").cancel("").in_transaction(&mut tx).await?;
    tx.commit().await?;

    sync::enqueue(8, 1).await?;
    assert_eq!(f.client().store().claim(claim_request(2)).await?.deliveries.len(), 2);
    assert_eq!(f.client().queue("default").stats().await?.queued, 20 * BATCH as u64);
    assert_ne!(f.sql.run("SELECT count(*) FROM requests"), ["0"]);
    assert_eq!(sync::by_key("user-7").cancel("").await?, ActionOutcome::Done);
    Ok(())
}
