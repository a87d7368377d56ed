//! The outbox on Postgres with many rows, locks and bad bytes, and on a cluster. `standard/outbox` has the other tests.

use std::time::Duration;

use dtq::outbox::Relay;
use dtq::{Client, RedisOptions};
use dtq_tests::{
    AppDatabase, Cluster, PostgresServer, RecordingPool, Statement, TIMEOUT, World, connect_pool, eventually, lasting,
    logs_of,
};
use sqlx::AssertSqlSafe;

#[dtq::task(queue = "stored")]
async fn from_outbox(number: u32) {
    let _ = number;
}

async fn commit(db: &AppDatabase, queue: &str, count: u32) {
    let mut tx = db.begin().await;
    from_outbox::enqueue_many(0..count).queue(queue).via_outbox(&mut tx).await.unwrap();
    tx.commit().await.unwrap();
}

async fn queued(client: &Client, queue: &str, count: u64) {
    let has_all = || async { client.queue(queue).stats().await.ok().filter(|stats| stats.queued == count) };
    eventually(&format!("{queue} has {count} tasks"), has_all).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_large_outbox_is_read_and_changed_through_its_indexes() {
    let w = World::sqlite().await;
    let db = AppDatabase::on(PostgresServer::start().unwrap()).await;
    commit(&db, "stored", 50_000).await;
    db.execute("ANALYZE dtq_outbox").await;
    let pool = RecordingPool::new(&db);
    let find = |word: &str| pool.statements().into_iter().find(|statement| statement.sql.starts_with(word));
    let has_updated = eventually("a batch is relayed", || async { find("UPDATE") });
    Relay::new(pool.clone(), w.client()).run_until(has_updated).await;

    for Statement { sql, parameter, .. } in [pool.reads().remove(0), find("UPDATE").unwrap()] {
        // After five executions, Postgres may use a plan that does not depend on the parameter.
        for plan_mode in ["force_custom_plan", "force_generic_plan"] {
            let explain = format!(
                "SET plan_cache_mode = {plan_mode}; PREPARE statement AS {sql};
                 EXPLAIN EXECUTE statement ('{parameter}'); DEALLOCATE statement"
            );
            let rows = sqlx::raw_sql(AssertSqlSafe(explain)).fetch_all(&db.pool).await.unwrap();
            let plan = rows.iter().map(|row| sqlx::Row::get(row, 0)).collect::<Vec<String>>().join("\n");
            assert!(plan.contains("Index Scan") && !plan.contains("Seq Scan"), "{plan}");
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn locked_rows_block_no_other() {
    let w = World::sqlite().await;
    let db = AppDatabase::on(PostgresServer::start().unwrap()).await;
    commit(&db, "locked", 300).await;
    let mut operator = db.begin().await;
    sqlx::raw_sql("UPDATE dtq_outbox SET error = NULL").execute(&mut *operator).await.unwrap();
    commit(&db, "stored", 1).await;

    let client = w.client();
    Relay::new(db.pool.clone(), client.clone())
        .run_until(async {
            queued(&client, "stored", 1).await;
            operator.commit().await.unwrap();
            queued(&client, "locked", 300).await;
        })
        .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_relay_reports_a_locked_table_and_waits_for_it() {
    let w = World::sqlite().await;
    let db = AppDatabase::on(PostgresServer::start().unwrap()).await;
    commit(&db, "stored", 1).await;
    let mut migration = db.begin().await;
    sqlx::raw_sql("LOCK TABLE dtq_outbox").execute(&mut *migration).await.unwrap();

    let client = w.client();
    let relay = tokio::spawn(Relay::new(db.pool.clone(), client.clone()).run());
    let problem = || async { client.relays().await.unwrap().pop()?.database_problem };
    eventually("the lock is reported", || async { problem().await.filter(|problem| problem.message.contains("lock")) })
        .await;

    // Longer than the time limit for a connection that does not reply.
    lasting(Duration::from_secs(70)).await;
    assert_eq!(db.number("SELECT count(*) FROM pg_locks WHERE NOT granted").await, 2);
    migration.commit().await.unwrap();
    queued(&client, "stored", 1).await;
    relay.abort();
}

#[test]
fn a_relay_warns_that_row_level_security_can_hide_rows() {
    let logs = logs_of(async {
        let w = World::sqlite().await;
        let mut db = AppDatabase::on(PostgresServer::start().unwrap()).await;
        db.execute(
            "CREATE ROLE relay LOGIN; GRANT ALL ON dtq_outbox, dtq_outbox_owner, dtq_inbox TO relay;
             ALTER TABLE dtq_outbox ENABLE ROW LEVEL SECURITY",
        )
        .await;
        db.pool = connect_pool(&format!("{}?user=relay", db.url));
        let pool = RecordingPool::new(&db);
        let has_finished_upkeep = eventually("inbox keys are deleted", || async {
            pool.statements().into_iter().find(|statement| statement.sql.contains("DELETE FROM dtq_inbox"))
        });
        Relay::new(pool.clone(), w.client()).run_until(has_finished_upkeep).await;
    });
    assert!(logs.contains("row-level security applies"), "{logs}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_row_that_is_not_utf8_blocks_no_other() {
    let w = World::sqlite().await;
    let mut db = AppDatabase::on(PostgresServer::start().unwrap()).await;
    db.execute("CREATE DATABASE unchecked ENCODING 'SQL_ASCII' TEMPLATE template0").await;
    db.pool = connect_pool(&format!("{}/unchecked", db.url.rsplit_once('/').unwrap().0));
    db.execute(db.dialect.schema()).await;
    db.execute(r"INSERT INTO dtq_outbox (queue, task, payload) VALUES ('stored', 'from_outbox', E'\xe9')").await;
    commit(&db, "stored", 1).await;

    Relay::new(db.pool.clone(), w.client()).run_until(db.relayed()).await;
    assert!(db.errors().await[0].contains("not UTF-8"));
    assert_eq!(w.stats_of("stored").await.queued, 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_is_frozen_or_down_stops_only_its_queues() {
    let mut cluster = Cluster::start(3).unwrap();
    let db = AppDatabase::sqlite().await;
    // A call to the frozen node outlasts the wait for the other queue.
    let options = RedisOptions::default().response_timeout(2 * TIMEOUT).connect_timeout(Duration::from_secs(5));
    let client = Client::redis(&cluster.url(), options).unwrap();
    let node_of = |name: &str| cluster.node_of(&format!("{{{name}}}")).unwrap();
    let mut names = ["a", "b", "c"].into_iter().filter(|name| node_of(name) != node_of("@fleet"));
    let (stopped, other) = (names.next().unwrap(), names.next().unwrap());
    let node = node_of(stopped);
    let relay = tokio::spawn(Relay::new(db.pool.clone(), client.clone()).run());

    cluster.nodes()[node].pause();
    commit(&db, stopped, 300).await;
    commit(&db, other, 300).await;
    queued(&client, other, 300).await;
    cluster.nodes()[node].resume();
    queued(&client, stopped, 300).await;

    db.relayed().await;
    cluster.kill(node).unwrap();
    commit(&db, stopped, 300).await;
    commit(&db, other, 300).await;
    queued(&client, other, 600).await;
    assert_eq!(db.errors().await, [""; 0]);
    relay.abort();
}
