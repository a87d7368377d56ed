//! The application's transactions do not wait for dtq, or for each other because of it.

use std::time::Duration;

use dtq::prelude::*;
use dtq::store::{ClaimKind, WaitRequest};
use dtq::types::{NewTask, WorkflowStep};
use dtq_tests::workflow_requests::first_advance;
use dtq_tests::{
    Fault, PostgresServer, Proxy, SqlSession, claim_request, connect_pool, eventually, lasting, promptly, queue, task,
};

use crate::fixture::{Fixture, HOUR, PAID, echo, order};
use crate::program::ISOLATION_LEVELS;

/// A synchronous replica that is missing stands in for a slow disk.
#[tokio::test]
async fn commits_wait_for_the_disk_together() -> anyhow::Result<()> {
    let server = PostgresServer::start_with(&["synchronous_standby_names=missing", "synchronous_commit=local"])?;
    let _app = TestApp::postgres(&format!("{}?response_timeout=60s", server.url())).await;
    let admin = SqlSession::open(&server.url());
    let workflow = order::enqueue(1).await?;
    let mut count = 0;
    for level in ISOLATION_LEVELS {
        // Longer than a silence.
        lasting(Duration::from_millis(600)).await;
        for call in ["enqueue", "cancel", "signal"] {
            let begin = format!("BEGIN ISOLATION LEVEL {level}; SET LOCAL synchronous_commit = on");
            let mut tx = connect_pool(&server.url()).begin_with(sqlx::AssertSqlSafe(begin)).await?;
            match call {
                "enqueue" => drop(echo::enqueue(1).queue(format!("new-{count}")).in_transaction(&mut tx).await?),
                "cancel" => echo::tasks().group("7").cancel("").in_transaction(&mut tx).await?,
                _ => workflow.signal(PAID, 1).in_transaction(&mut tx).await?,
            }
            tokio::spawn(tx.commit());
            count += 1;
            let waiting = "SELECT pid FROM pg_stat_activity WHERE wait_event = 'SyncRep'";
            eventually(call, async || (admin.run(waiting).len() == count).then_some(())).await;
        }
    }
    promptly("a direct call", echo::enqueue(1).group("8").into_future()).await?;
    Ok(())
}

#[tokio::test]
async fn a_worker_finds_a_task_that_is_committed_during_a_silence() -> anyhow::Result<()> {
    let f = Fixture::new().await;
    let store = Client::connect(&f.schema.url_at(f.schema.port()))?.store().clone();
    let wait = WaitRequest { kind: ClaimKind::Tasks, queues: vec![queue("quiet")], timeout: HOUR, unknown: Vec::new() };
    let keep_busy = async {
        for round in 0..u32::MAX {
            let mut tx = f.begin().await;
            let queues = ["one", "another", if round == 50 { "quiet" } else { "one" }];
            for name in queues {
                echo::enqueue(1).queue(name).in_transaction(&mut tx).await.unwrap();
            }
            tx.commit().await.unwrap();
        }
    };
    for name in ["one", "another", "quiet"] {
        echo::enqueue(1).queue(name).delay(24 * HOUR).on(&Client::connect(&f.schema.url())?).await?;
    }
    tokio::select! {
        queues = promptly("the wait ends", store.wait(wait)) => assert_eq!(queues?, [queue("quiet")]),
        () = keep_busy => {}
    }
    Ok(())
}

/// That is so if the transactions hold all connections of a pooler.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_first_call_works_while_the_store_gets_no_reply_on_its_own_connections() -> anyhow::Result<()> {
    let schema = dtq_tests::PostgresSchema::create();
    let proxy = Proxy::to(schema.port()).await?;
    proxy.set(Fault::BlackHole);
    let client = Client::connect(&format!("{}&connect_timeout=1h", schema.url_at(proxy.port())))?;
    let mut tx = connect_pool(&schema.url_at(schema.port())).begin().await?;
    promptly("the call", echo::enqueue(1).on(&client).in_transaction(&mut tx)).await?;
    Ok(())
}

#[tokio::test]
async fn an_upgrade_during_a_dump_fails_no_running_statement() {
    let server = PostgresServer::start().unwrap();
    let t = TestApp::postgres(&format!("{}?response_timeout=60s", server.url())).await;
    let [admin, dump, shop] = [(); 3].map(|()| SqlSession::open(&server.url()));
    let relations =
        "SELECT oid::regclass FROM pg_class WHERE relnamespace = 'dtq'::regnamespace AND relkind IN ('r', 'v')";
    dump.run(&format!("BEGIN; LOCK {} IN ACCESS SHARE MODE", admin.run(relations).join(", ")));
    admin.run(
        "CREATE FUNCTION wait() RETURNS trigger LANGUAGE plpgsql
         AS 'BEGIN PERFORM pg_advisory_xact_lock(1); RETURN NEW; END';
         CREATE TRIGGER wait BEFORE INSERT ON dtq.requests FOR EACH ROW EXECUTE FUNCTION wait();
         SELECT pg_advisory_lock(1)",
    );
    let insert = "SELECT dtq.enqueue('echo', json_build_object('n', n)) FROM generate_series(1, 3) AS n";
    let insert = std::thread::spawn(move || shop.run(insert));
    eventually("it waits", async || admin.run("SELECT 1 FROM pg_locks WHERE NOT granted").pop()).await;

    let objects = "SELECT oid FROM pg_proc UNION ALL SELECT oid FROM pg_type ORDER BY 1";
    let before = admin.run(objects);
    admin.run("GRANT EXECUTE ON FUNCTION dtq.enqueue TO PUBLIC");
    admin.run(&t.client().store().schema().unwrap().script(&[]).replace("OR _lacks_functions THEN", "OR true THEN"));
    assert!(admin.run(objects) == before, "the upgrade has dropped something");
    assert_eq!(admin.run("SELECT has_function_privilege('public', 'dtq.enqueue'::regproc, 'EXECUTE')::text"), ["true"]);
    admin.run("SELECT pg_advisory_unlock(1)");
    insert.join().unwrap();
    assert_eq!(t.drain().await.results::<echo>(), [1, 2, 3]);
}

/// Applying the commit would lock its queue after those that the call has locked for its second try.
#[tokio::test]
async fn a_commit_between_two_tries_of_a_call_does_not_break_the_order_of_locks() -> anyhow::Result<()> {
    let f = Fixture::new().await;
    let store = f.client().store().clone();
    for name in ["early", "default", "late"] {
        store.enqueue(vec![task("flow").workflow().queue(name).build()]).await?;
    }
    let lease = store.claim(claim_request(1)).await?.deliveries.remove(0).lease;
    let step = |(name, number)| {
        let step = Some(WorkflowStep::new(lease.task_id.clone(), number));
        dtq_core::build!(NewTask { step, ..task("step").queue(name).build() })
    };
    let advance = store.advance(first_advance(&lease, [("early", 0), ("late", 1)].map(step).into()));

    let [early, late] = [(); 2].map(|()| f.schema.session());
    let lock = |name| format!("SELECT pg_backend_pid() FROM queues WHERE name = '{name}' FOR NO KEY UPDATE NOWAIT");
    late.run(&format!("BEGIN; {}", lock("late")));
    let interfere = async {
        f.store_waits().await;
        let mut tx = f.begin().await;
        echo::enqueue(1).queue("early").in_transaction(&mut tx).await?;
        tx.commit().await?;
        let holder = early.run(&format!("BEGIN; {}", lock("early"))).remove(0);
        late.run("COMMIT");

        let blocked = format!("SELECT pid FROM pg_stat_activity WHERE {holder} = ANY (pg_blocking_pids(pid))");
        eventually("the call waits for the first queue", async || f.sql.run(&blocked).pop()).await;
        let next_lock = early.try_run(&lock("default"));
        early.run("ROLLBACK");
        anyhow::Ok(next_lock?)
    };
    let (is_written, interfered) = tokio::join!(advance, interfere);
    interfered?;
    assert!(is_written?);
    Ok(())
}
