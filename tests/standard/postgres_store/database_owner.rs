//! The statements of "For the database owner", beside a live worker.

use std::collections::BTreeSet;

use dtq_tests::{PostgresServer, Program, ProgramFixture, SqlSession, TIMEOUT, eventually, task};

use super::{assert_has, own_server, url_of};

const PAGE: &str = include_str!("../../../docs/operations/postgres.md");

const ENQUEUE: &str = r#"SELECT dtq.enqueue('quick', '{"n": 7}')"#;

struct Statements {
    connections: &'static str,
    operations: &'static str,
    stop: &'static str,
    resume: &'static str,
    remove: &'static str,
}

fn statements() -> Statements {
    let blocks: Vec<_> = PAGE.split("```").filter_map(|block| block.strip_prefix("sql")).collect();
    let [connections, operations, stop, resume, remove] = blocks[..] else { panic!("test each of {blocks:?}") };
    Statements { connections, operations, stop, resume, remove }
}

/// Starts a worker, which installs dtq. The session is the application's, and has the same role.
async fn install(server: &PostgresServer, role: &str) -> (ProgramFixture, Program, SqlSession) {
    let fixture = ProgramFixture::at(url_of(server, role));
    let worker = fixture.worker(&[]).await;
    fixture.quick(1).await.result(TIMEOUT).await.unwrap();
    let db = SqlSession::open(&fixture.url);
    eventually("the tasks are declared", async || db.run("SELECT name FROM dtq.definitions").pop()).await;
    (fixture, worker, db)
}

async fn succeeds(db: &SqlSession, id: &str) {
    let query = format!("SELECT id FROM dtq.task_records WHERE id = '{id}' AND status = 'succeeded'");
    eventually("the task succeeds", async || db.run(&query).pop()).await;
}

#[tokio::test]
async fn the_page_names_every_table_and_trigger() {
    let (server, _admin) = own_server(&[]);
    let (_fixture, _worker, db) = install(&server, "jobs").await;

    let rows = PAGE.lines().skip_while(|line| !line.starts_with("| Tables")).take_while(|line| !line.is_empty());
    let mut listed: Vec<_> = rows.flat_map(|row| row.split('`').skip(1).step_by(2)).collect();
    listed.sort_unstable();
    assert_eq!(db.run("SELECT tablename FROM pg_tables WHERE tableowner = 'jobs' ORDER BY 1"), listed);
    assert_eq!(db.run("SELECT tgrelid::regclass::text FROM pg_trigger ORDER BY 1"), ["dtq.requests", "dtq.tasks"]);
}

#[tokio::test]
async fn the_queries_show_dtq_and_not_the_application() {
    let (server, admin) = own_server(&["shared_preload_libraries=pg_stat_statements"]);
    admin.run("CREATE EXTENSION pg_stat_statements");
    let (_fixture, _worker, db) = install(&server, "jobs").await;
    succeeds(&db, &db.run(ENQUEUE)[0]).await;

    eventually("the calls and the listener are shown", async || {
        let values = db.run(statements().connections);
        assert!(!values.iter().any(|value| value.contains("pg_blocking_pids")), "{values:?}");
        let has = |start| values.iter().any(|value| value.starts_with(start));
        (has("CALL") && has("dtq listener")).then_some(())
    })
    .await;

    let values = db.run(statements().operations);
    for operation in ["enqueue", "run_enqueue", "run_claim", "run_settle"] {
        let has_figures = |row: &[String]| row[1..].iter().all(|figure| figure.parse::<f64>().unwrap() > 0.0);
        assert!(values.chunks(5).any(|row| row[0] == operation && has_figures(row)), "{operation}: {values:?}");
    }
    assert!(values.chunks(5).all(|row| !row[0].is_empty()), "{values:?}");
    let trigger = r"SELECT calls FROM pg_stat_statements WHERE query ~ '^UPDATE requests\s+SET position'";
    assert_eq!(db.run(trigger), ["1"]);
}

#[tokio::test]
async fn a_stop_spares_the_application_and_loses_nothing() {
    stop_and_resume("jobs").await;
}

#[tokio::test]
async fn a_stop_also_applies_to_a_superuser() {
    stop_and_resume("app").await;
}

async fn stop_and_resume(role: &str) {
    let (server, _admin) = own_server(&[]);
    let (fixture, worker, application) = install(&server, role).await;
    let owner = SqlSession::open(&fixture.url);
    let running = fixture.acts("waits").await;
    fixture.reported("started 1").await;
    let mut waiting = application.run(&format!("BEGIN; {ENQUEUE}"));

    owner.run(statements().stop);
    let stopped_at = owner.run("SELECT now()").remove(0);
    let earlier_calls = format!(
        "SELECT pid FROM pg_stat_activity
         WHERE application_name = 'dtq' AND state = 'active' AND query_start < '{stopped_at}'"
    );
    eventually("earlier calls end", async || owner.run(&earlier_calls).is_empty().then_some(())).await;
    waiting.extend(application.run(&format!("{ENQUEUE}; COMMIT")));

    // A deployment neither fails nor ends the stop.
    fixture.client.migrate().await.unwrap();
    fixture.stdout(&["store", "migrate"]);
    let new_worker = Program::start(Program::command(&[]).env("DTQ_URL", &fixture.url));
    new_worker.logs("dtq is stopped", 1).await;
    worker.logs("dtq is stopped", 1).await;
    let refusal = fixture.client.store().enqueue(vec![task("quick").build()]).await.unwrap_err();
    assert!(refusal.is_transient(), "{refusal}");

    fixture.release();
    fixture.reported("ended 1").await;
    let expired = "SELECT id FROM dtq.tasks WHERE lease_until < now()";
    eventually("the stop outlasts the lease", async || owner.run(expired).pop()).await;
    let statuses = owner.run("SELECT status FROM dtq.task_records ORDER BY number");
    assert_eq!(statuses, ["succeeded", "running", "queued", "queued"]);

    owner.run(statements().resume);
    assert_eq!(running.result(TIMEOUT).await.unwrap(), 1);
    for id in waiting {
        succeeds(&owner, &id).await;
    }
    assert_eq!(fixture.reports(), ["started 1", "ended 1"]);
    assert!(!worker.ended() && !new_worker.ended());
}

/// Each creates an object of the application that needs dtq.
const DEPENDENTS: [&str; 9] = [
    "CREATE VIEW shop.precious AS SELECT id FROM dtq.task_records",
    "CREATE MATERIALIZED VIEW shop.precious AS SELECT id FROM dtq.task_records",
    "ALTER TABLE shop.orders ADD precious dtq.status[]",
    "ALTER TABLE shop.orders ADD precious bigint REFERENCES dtq.tasks",
    "CREATE TABLE shop.precious (task text DEFAULT dtq.enqueue('quick'))",
    "CREATE POLICY precious ON shop.orders USING (EXISTS (SELECT FROM dtq.task_records))",
    "CREATE FUNCTION shop.precious() RETURNS text RETURN dtq.enqueue('quick')",
    "CREATE FUNCTION shop.precious() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN PERFORM dtq.enqueue('quick'); END $$",
    "CREATE FUNCTION shop.precious() RETURNS text LANGUAGE sql SET search_path = dtq AS $$ SELECT enqueue('quick') $$",
];

const ALL_OBJECTS: &str = "
    SELECT pg_describe_object(classid, objid, objsubid) FROM pg_depend WHERE deptype <> 'p'
    UNION SELECT nspname FROM pg_namespace UNION SELECT setconfig::text FROM pg_db_role_setting";

#[tokio::test]
async fn removal_takes_all_of_dtq_and_nothing_of_the_application() {
    let (server, admin) = own_server(&[]);
    admin.run("CREATE SCHEMA shop AUTHORIZATION jobs CREATE TABLE orders (id int)");
    let before = BTreeSet::from_iter(admin.run(ALL_OBJECTS));
    let (fixture, worker, db) = install(&server, "jobs").await;
    worker.kill();
    drop(fixture);
    eventually("dtq disconnects", async || db.run(statements().connections).is_empty().then_some(())).await;

    for dependent in DEPENDENTS {
        db.run(&format!("BEGIN; {dependent}"));
        let refusal = format!("{:?}", db.try_run(statements().remove).expect_err(dependent));
        assert_has(&refusal, "dtq is still used by");
        assert_has(&refusal, "precious");
        db.run("ROLLBACK");
    }

    db.run(statements().remove);
    let after = BTreeSet::from_iter(admin.run(ALL_OBJECTS));
    assert_eq!(before.symmetric_difference(&after).next(), None);
}
