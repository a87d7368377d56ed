//! The statements of "Coming from a jobs table", while the old producers and workers continue.

use dtq::types::Status;
use dtq_tests::{ProgramFixture, SqlSession, TIMEOUT, drains, eventually};

use super::{assert_has, own_server};

const PAGE: &str = include_str!("../../../docs/how-to/coming-from-a-jobs-table.md");

const PRODUCE: &str =
    "INSERT INTO jobs (kind, payload) SELECT 'quick', json_build_object('n', n) FROM generate_series(1, 50) AS n";
const WORK: &str = "BEGIN; UPDATE jobs SET status = 'done'
                    WHERE id = ANY(ARRAY(SELECT id FROM jobs WHERE status = 'queued' LIMIT 10 FOR UPDATE SKIP LOCKED))";

#[tokio::test]
async fn a_live_table_moves_without_losing_or_repeating_a_job() {
    let statements: Vec<_> = PAGE.split("```").filter_map(|block| block.strip_prefix("sql")).collect();
    let [create_table, move_jobs] = statements[..] else { panic!("{statements:?}") };
    let (server, db) = own_server(&["timezone=-5"]);
    let (fixture, old_worker) = (ProgramFixture::at(server.url()), SqlSession::open(&server.url()));
    let _worker = fixture.worker(&[]).await;
    eventually("the tasks are declared", async || db.run("SELECT name FROM dtq.definitions").pop()).await;
    db.run(create_table);

    for end in ["COMMIT", "ROLLBACK"].repeat(3) {
        db.run(PRODUCE);
        old_worker.run(WORK);
        db.run(move_jobs);
        old_worker.run(end);
    }
    db.run(
        r#"INSERT INTO jobs (kind, payload, run_at)
           VALUES ('quick', '{"n":1}', now() + '720 hours'), ('quick', '{"m":1}', now())"#,
    );
    assert_has(format!("{:?}", db.try_run(move_jobs)), "unknown argument");
    db.run(r#"UPDATE jobs SET payload = '{"n":7}' WHERE id = 302"#);
    db.run(move_jobs);
    assert_eq!(db.run("SELECT id FROM jobs WHERE status = 'queued'"), ["301"]);
    db.run(&move_jobs.replace("AND run_at <= now()", ""));
    assert_eq!(
        db.run("SELECT status || ' ' || count(*) FROM jobs GROUP BY status ORDER BY status"),
        ["done 30", "moved 272"]
    );

    let queue = fixture.client.queue("default");
    drains("jobs", async || 271 - queue.stats().await.unwrap().succeeded).await;
    assert_eq!(queue.stats().await.unwrap().unfinished(), 1);

    let find = async |status, job| queue.tasks().status(status).meta("job", job).list(1).await.unwrap().remove(0).id;
    assert_eq!(fixture.client.handle::<u64>(find(Status::Succeeded, "302").await).result(TIMEOUT).await.unwrap(), 7);
    let delayed = fixture.client.get(&find(Status::Delayed, "301").await).await.unwrap().unwrap();
    let delay = delayed.due_at.unwrap().since(delayed.enqueued_at);
    assert_eq!((delay.as_secs_f64() / 3600.0).round(), 720.0);
}
