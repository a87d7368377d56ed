//! No item stops its queue, whether it fails, hangs or is only slow. See chores.sql.

use std::time::Duration;

use dtq::prelude::*;
use dtq::store::{BATCH, Claim, ClaimKind, Settlement, Transition};
use dtq::types::Timestamp;
use dtq_tests::{
    PostgresServer, ProgramFixture, SqlSession, TIMEOUT, claim_request, connect_pool, drains, eventually, lasting,
    promptly, queue, task,
};
use futures_util::future::join_all;

use crate::fixture::{Fixture, HOUR, assert_has, echo, hook, sync};

const MOMENT: Duration = Duration::from_millis(1);

/// The priority of the tasks whose rows cannot be written.
const BAD: u8 = 1;

/// A queue for each chore, with the condition on `tasks` or `requests` under which the chore is still to be done.
const CHORES: [(&str, &str); 8] = [
    ("delay", "tasks WHERE status = 'delayed'"),
    ("expiry", "tasks WHERE status = 'queued'"),
    ("group", "tasks WHERE status = 'queued'"),
    ("resumption", "tasks WHERE status = 'delayed'"),
    ("lease", "tasks WHERE attempt = 1"),
    ("record", "tasks WHERE true"),
    ("cancel", "tasks WHERE status = 'delayed'"),
    ("enqueue", "(SELECT task AS public_id FROM requests) AS own WHERE true"),
];

fn claim_in(name: &str) -> Claim {
    let kind = if name == "resumption" { ClaimKind::Resumptions } else { ClaimKind::Tasks };
    Claim { kind, queue: queue(name), lease: HOUR, reclaim_until: Some(Timestamp::NEVER), ..claim_request(BATCH) }
}

/// Creates a bad item and then a good one. Returns the id of the bad one.
async fn prepare(name: &str, url: &str, sql: &SqlSession) -> anyhow::Result<TaskId> {
    let client = Client::connect(&format!("{url}?response_timeout=60s"))?;
    let mut tx = connect_pool(url).begin().await?;
    let mut ids = Vec::new();
    for priority in [BAD, 5] {
        let call = echo::enqueue(0).queue(name).priority(priority).on(&client);
        let handle = match name {
            "enqueue" => call.in_transaction(&mut tx).await?,
            "delay" | "resumption" => call.delay(MOMENT).await?,
            "expiry" => call.ttl(MOMENT).await?,
            "group" => call.ttl(MOMENT).group("7").await?,
            "cancel" => call.delay(HOUR).await?,
            _ => call.await?,
        };
        if name == "cancel" {
            handle.cancel("").in_transaction(&mut tx).await?;
        }
        ids.push(handle.id().clone());
    }
    tx.commit().await?;

    let own = format!("queue_of(public_id) = '{name}'");
    match name {
        "lease" => drop(client.store().claim(Claim { lease: MOMENT, ..claim_in(name) }).await?),
        "record" => {
            let deliveries = client.store().claim(claim_in(name)).await?.deliveries;
            let succeed = |delivery| Settlement { delivery, transition: Transition::Succeeded { result: None } };
            client.store().settle(deliveries.into_iter().map(succeed).collect()).await?;
            sql.run(&format!("UPDATE tasks SET delete_at = finished_at WHERE {own}"));
        }
        "resumption" => drop(sql.run(&format!(
            "UPDATE tasks SET workflow_started = true WHERE {own};
             INSERT INTO workflows (task, queue, resume_at) SELECT id, queue, due_at FROM tasks WHERE {own}"
        ))),
        _ => {}
    }
    Ok(ids.remove(0))
}

async fn each_queue_goes_on_without_its_bad_item(fault: &str, error: &str) -> anyhow::Result<()> {
    let server = PostgresServer::start()?;
    let url = server.url();
    let sql = SqlSession::open(&url);
    sql.run("SET search_path = dtq");
    let mut bad_items = Vec::new();
    for (name, _) in CHORES {
        bad_items.push(prepare(name, &url, &sql).await?);
    }
    prepare("cleanup", &url, &sql).await?;
    let cleanup = sql.run("SELECT id FROM queues WHERE name = 'cleanup'").concat();
    sql.run(&format!(
        "CREATE FUNCTION public.fault() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN {fault}; RETURN NULL; END $$;
         CREATE TRIGGER new AFTER INSERT ON tasks
         FOR EACH ROW WHEN (NEW.priority = {BAD}) EXECUTE FUNCTION public.fault();
         CREATE TRIGGER old AFTER UPDATE OR DELETE ON tasks
         FOR EACH ROW WHEN (OLD.priority = {BAD} AND OLD.queue <> {cleanup})
         EXECUTE FUNCTION public.fault();
         CREATE TRIGGER old AFTER UPDATE ON totals
         FOR EACH ROW WHEN (OLD.queue = {cleanup}) EXECUTE FUNCTION public.fault()"
    ));

    // A claim that meets a hanging item times out, first with its batch and then alone. So this takes several timeouts.
    let claim_until = async |name, condition: String| {
        let client = Client::connect(&url).unwrap();
        let query = format!("SELECT 1 FROM queues WHERE name = '{name}' AND {condition}");
        let claims = async {
            while client.store().claim(claim_in(name)).await.is_err() || sql.run(&query).is_empty() {
                lasting(50 * MOMENT).await;
            }
        };
        tokio::time::timeout(3 * TIMEOUT, claims).await.expect(&query);
    };
    let left = |pending| format!("(SELECT count(*) FROM {pending} AND queue_of(public_id) = queues.name)");
    let only_bad = |(name, pending)| claim_until(name, format!("{} = 1 AND set_aside <> '{{}}'", left(pending)));
    tokio::join!(join_all(CHORES.map(only_bad)), claim_until("cleanup", "set_aside = '{0}'".into()));

    let operator = ProgramFixture::at(format!("{url}?response_timeout=60s"));
    sql.run("UPDATE failed_chores SET retry_at = now() + '10 min'");
    let report = operator.dtq(&["doctor"]).out.split_whitespace().collect::<Vec<_>>().join(" ");
    for id in bad_items {
        assert_has(&report, &format!("task {id}: {error}"));
    }
    assert_has(&report, &format!("clean up its tables: {error}"));
    assert_has(&report, "DELETE FROM dtq.requests WHERE number = ");

    let retry = "UPDATE dtq.failed_chores SET retry_at = now()";
    assert_has(&report, retry);
    sql.run(&format!("DROP FUNCTION public.fault CASCADE; {retry}"));
    for (name, pending) in CHORES {
        // Only a claim of tasks cleans up.
        eventually("the item returns", async || {
            operator.client.store().claim(Claim { kind: ClaimKind::Tasks, ..claim_in(name) }).await.unwrap();
            sql.run(&format!("SELECT 1 FROM queues WHERE name = '{name}' AND {} = 0", left(pending))).pop()
        })
        .await;
    }
    claim_until("cleanup", "set_aside = '{}'".into()).await;
    assert_eq!(sql.run("SELECT count(*) FROM items_set_aside(); SELECT repair()::text"), ["0", "false"]);
    Ok(())
}

#[tokio::test]
async fn an_item_that_fails_is_set_aside() -> anyhow::Result<()> {
    each_queue_goes_on_without_its_bad_item("RAISE 'forbidden'", "forbidden").await
}

#[tokio::test]
async fn an_item_that_hangs_is_set_aside() -> anyhow::Result<()> {
    each_queue_goes_on_without_its_bad_item("PERFORM pg_sleep(600)", "it took too long").await
}

#[tokio::test]
async fn calls_that_follow_one_that_is_set_aside_keep_their_order() -> anyhow::Result<()> {
    let f = Fixture::new().await;
    f.sql.run("ALTER TABLE tasks ADD CONSTRAINT fault CHECK (metadata IS NULL)");
    let mut connection = f.pool.acquire().await?;
    let cancelled = echo::enqueue(0).meta("is", "bad").in_transaction(&mut connection).await?;
    hook::enqueue(7, 1).meta("is", "bad").in_transaction(&mut connection).await?;
    hook::enqueue(7, 2).in_transaction(&mut connection).await?;
    cancelled.cancel("").in_transaction(&mut connection).await?;
    echo::enqueue(1).in_transaction(&mut connection).await?;
    let report = f.drain().await;
    f.sql.run("ALTER TABLE tasks DROP CONSTRAINT fault");
    assert_eq!(report.assert_ran::<hook>(0).results::<echo>(), [1]);

    f.advance(HOUR).await;
    assert_eq!(f.drain().await.assert_ran::<echo>(0).results::<hook>(), [1, 2]);
    Ok(())
}

#[tokio::test]
async fn a_cancellation_of_a_locked_task_neither_stops_the_queue_nor_reaches_its_replacement() -> anyhow::Result<()> {
    let server = PostgresServer::start()?;
    let patient = Client::connect(&format!("{}?response_timeout=60s", server.url()))?;
    let reminder = || echo::enqueue(0).group("7").delay(HOUR).on(&patient);
    reminder().await?;
    let [sql, blocker] = [(); 2].map(|()| SqlSession::open(&server.url()));
    blocker.run("BEGIN; SELECT FROM dtq.tasks FOR SHARE");
    let mut tx = connect_pool(&server.url()).begin().await?;
    echo::tasks().on(&patient).group("7").cancel("").in_transaction(&mut tx).await?;
    reminder().in_transaction(&mut tx).await?;
    echo::enqueue(1).on(&patient).in_transaction(&mut tx).await?;
    tx.commit().await?;

    let client = Client::connect(&server.url())?;
    eventually("another task starts", async || client.store().claim(claim_in("default")).await.ok()?.deliveries.pop())
        .await;
    assert_has(server.log(), "sets work of queue default aside, which `doctor` shows: it could not cancel ");
    blocker.run("COMMIT; UPDATE dtq.failed_chores SET retry_at = now()");
    drains("requests", async || {
        patient.store().claim(claim_request(1)).await.unwrap();
        sql.run("SELECT number FROM dtq.requests").len() as u64
    })
    .await;
    assert_eq!(sql.run("SELECT status FROM dtq.task_records ORDER BY number"), ["cancelled", "delayed", "running"]);
    Ok(())
}

#[tokio::test]
async fn a_batch_that_would_outlast_a_call_is_applied_in_parts() -> anyhow::Result<()> {
    let f = Fixture::new().await;
    echo::enqueue_many([0; BATCH]).group("7").await?;
    echo::tasks().group("7").cancel("").in_transaction(&mut f.pool.acquire().await?).await?;
    f.sql.run(
        "CREATE FUNCTION pg_temp.slow() RETURNS trigger LANGUAGE plpgsql
         AS 'BEGIN PERFORM pg_sleep(0.05); RETURN NULL; END';
         CREATE TRIGGER slow AFTER UPDATE ON tasks
         FOR EACH ROW WHEN (NEW.status = 'cancelled') EXECUTE FUNCTION pg_temp.slow()",
    );
    let client = Client::connect(&f.schema.url())?;
    drains("tasks to cancel", async || {
        assert!(client.store().claim(claim_request(1)).await.unwrap_or_default().deliveries.is_empty());
        f.sql.run("SELECT id FROM tasks WHERE status <> 'cancelled'").len() as u64
    })
    .await;
    assert_eq!(f.sql.run("DROP TRIGGER slow ON tasks; SELECT count(*) FROM failed_chores"), ["0"]);
    Ok(())
}

#[tokio::test]
async fn a_pause_a_plain_enqueue_a_renewal_and_doctor_leave_a_large_commit_to_the_workers() -> anyhow::Result<()> {
    let f = Fixture::new().await;
    let lease = f.running().await;
    echo::enqueue_many([0; 5 * BATCH]).in_transaction(&mut f.pool.acquire().await?).await?;
    let blocker = f.schema.session();
    blocker.run("BEGIN; LOCK requests IN SHARE MODE");
    promptly("the calls end", async {
        f.client().queue("default").pause("").await?;
        f.client().store().enqueue(vec![task("a").build()]).await?;
        let renewal = dtq::store::Renewal { worker: claim_request(1).worker, lease: HOUR, leases: vec![lease] };
        anyhow::Ok(f.client().store().renew(renewal).await?)
    })
    .await?;
    assert_has(ProgramFixture::at(f.schema.url()).dtq(&["doctor"]).out, "paused");
    Ok(())
}

/// A settlement waits like this while a large commit still has calls with its task's key.
#[tokio::test]
async fn settlements_that_wait_leave_their_capacity_to_other_queues() -> anyhow::Result<()> {
    let server = PostgresServer::start()?;
    let client = Client::connect(&format!("{}?response_timeout=10m", server.url()))?;
    // With one slot, a worker has capacity for three unsettled tasks.
    echo::enqueue_many([0; 3]).queue("stalled").priority(BAD).on(&client).await?;
    let sql = SqlSession::open(&server.url());
    sql.run(&format!(
        "CREATE FUNCTION wait() RETURNS trigger LANGUAGE plpgsql
         AS 'BEGIN PERFORM pg_advisory_xact_lock(1); RETURN NULL; END';
         CREATE TRIGGER wait AFTER UPDATE ON dtq.tasks
         FOR EACH ROW WHEN (NEW.priority = {BAD} AND NEW.status = 'succeeded')
         EXECUTE FUNCTION wait();
         SELECT pg_advisory_lock(1)"
    ));
    let mut app = App::new();
    app.only_registered().register::<echo>();
    let config = dtq::WorkerConfig::new().queues([queue("stalled"), queue("default")]).concurrency(1);
    let worker = dtq::Worker::new(client.clone(), app, config)?.start().await?;
    drains("tasks to start", async || sql.run("SELECT id FROM dtq.tasks WHERE status = 'queued'").len() as u64).await;

    assert_eq!(echo::enqueue(1).on(&client).await?.result(TIMEOUT).await?, 1);
    sql.run("SELECT pg_advisory_unlock(1)");
    worker.stop().await;
    Ok(())
}

#[tokio::test]
async fn a_deferred_foreign_key_to_all_records_neither_stops_their_queue_nor_keeps_it_busy() -> anyhow::Result<()> {
    let server = PostgresServer::start()?;
    let t = TestApp::postgres(&format!("{}?response_timeout=60s", server.url())).await;
    echo::enqueue_many([0; 100]).await?;
    t.drain().await.assert_all_succeeded();
    let sql = SqlSession::open(&server.url());
    sql.run(
        "CREATE TABLE links (task bigint REFERENCES dtq.tasks INITIALLY DEFERRED);
         INSERT INTO links SELECT id FROM dtq.tasks",
    );
    t.advance(1000 * HOUR).await;
    for _ in 0..50 {
        t.client().store().claim(claim_request(1)).await?;
    }
    assert_eq!(sql.run("SELECT max(cardinality(set_aside)) FROM dtq.queues"), ["16"]);
    echo::enqueue(1).await?;
    assert_eq!(t.drain().await.results::<echo>(), [1]);
    Ok(())
}

#[tokio::test]
async fn shared_steps_that_would_outlast_a_call_are_settled_in_parts() -> anyhow::Result<()> {
    let f = Fixture::new().await;
    echo::enqueue_many([0; 20]).await?;
    f.sql.run(
        "UPDATE tasks SET is_shared = true;
         CREATE FUNCTION pg_temp.slow() RETURNS trigger LANGUAGE plpgsql
         AS 'BEGIN PERFORM pg_sleep(0.3); RETURN NULL; END';
         CREATE TRIGGER slow AFTER UPDATE ON tasks
         FOR EACH ROW WHEN (NEW.status = 'succeeded') EXECUTE FUNCTION pg_temp.slow()",
    );
    let deliveries = f.client().store().claim(claim_in("default")).await?.deliveries;
    let succeed = |delivery| Settlement { delivery, transition: Transition::Succeeded { result: None } };
    let settlements = Vec::from_iter(deliveries.into_iter().map(succeed));
    let client = Client::connect(&f.schema.url())?;
    eventually("all are settled", async || client.store().settle(settlements.clone()).await.ok()).await;
    assert_eq!(f.sql.run("DROP TRIGGER slow ON tasks; SELECT count(*) FROM tasks WHERE status = 'succeeded'"), ["20"]);
    Ok(())
}

#[tokio::test]
async fn the_cancellation_of_a_large_group_holds_up_no_other_task() -> anyhow::Result<()> {
    let f = Fixture::new().await;
    echo::enqueue_many([0; 5 * BATCH]).group("7").await?;
    echo::enqueue(1).group("8").await?;
    hook::enqueue(7, 1).await?;
    let without_group = echo::enqueue(0).await?;
    echo::tasks().group("7").cancel("").in_transaction(&mut f.pool.acquire().await?).await?;
    without_group.cancel("").in_transaction(&mut f.pool.acquire().await?).await?;
    assert_eq!(f.client().store().claim(claim_request(10)).await?.deliveries.len(), 2);
    echo::enqueue(2).group("7").await?;
    assert_eq!(f.sql.run("SELECT count(*) FROM requests"), ["2"]);
    assert_eq!(f.drain().await.results::<echo>(), [2]);
    Ok(())
}

#[tokio::test]
async fn only_the_direct_calls_that_would_overtake_one_that_is_set_aside_are_refused() -> anyhow::Result<()> {
    let f = Fixture::new().await;
    f.sql.run("ALTER TABLE tasks ADD CONSTRAINT fault CHECK (metadata IS NULL AND status <> 'cancelled')");
    let mut connection = f.pool.acquire().await?;
    hook::enqueue(7, 1).meta("is", "bad").in_transaction(&mut connection).await?;
    sync::enqueue(1, 1).delay(10 * HOUR).await?.cancel("").in_transaction(&mut connection).await?;
    let replacement = sync::enqueue(1, 2).await;
    let followers = hook::enqueue_many([(7, 2), (8, 3)]).await;
    f.sql.run("ALTER TABLE tasks DROP CONSTRAINT fault");
    assert_has(replacement.unwrap_err(), "is set aside");
    assert_has(followers.unwrap_err(), "is set aside");
    assert_eq!(f.drain().await.results::<hook>(), [3]);

    f.advance(HOUR).await;
    assert_eq!(f.drain().await.results::<hook>(), [1]);
    sync::enqueue(1, 2).await?;
    assert_eq!(f.drain().await.results::<sync>(), [(1, 2)]);
    Ok(())
}

#[tokio::test]
async fn an_action_that_would_outlast_a_call_is_applied_in_parts() -> anyhow::Result<()> {
    let f = Fixture::new().await;
    echo::enqueue_many([0; 20]).await?;
    f.sql.run(
        "CREATE FUNCTION pg_temp.slow() RETURNS trigger LANGUAGE plpgsql
         AS 'BEGIN PERFORM pg_sleep(0.3); RETURN NULL; END';
         CREATE TRIGGER slow AFTER UPDATE ON tasks FOR EACH ROW WHEN (NEW.status = 'cancelled')
         EXECUTE FUNCTION pg_temp.slow()",
    );
    let client = Client::connect(&f.schema.url())?;
    eventually("all are cancelled", async || echo::tasks().on(&client).cancel("").await.ok()).await;
    assert_eq!(f.sql.run("DROP TRIGGER slow ON tasks; SELECT count(*) FROM tasks WHERE status = 'cancelled'"), ["20"]);
    Ok(())
}
