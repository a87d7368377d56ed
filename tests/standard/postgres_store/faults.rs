//! Faults of the server, with a worker process that has the default settings. Each loses no accepted task, gives a
//! clear error, and ends without help.

use std::time::Duration;

use dtq::store::{HistoryCursor, Settlement, SignalRequest, Transition};
use dtq::{Client, Handle, PostgresOptions};
use dtq_tests::workflow_requests::json;
use dtq_tests::{Fault, Forgotten, ProgramFixture, Proxy, SqlSession, TIMEOUT, World, drains, eventually, task};
use futures_util::future::join_all;
use tokio::time::timeout;

use super::{assert_has, own_server, url_of};

/// Enqueues from several producers until the server is gone, which `fault` causes. Returns the ids of the accepted
/// tasks.
async fn produce_during(fixture: &ProgramFixture, fault: impl FnOnce()) -> Vec<dtq::types::TaskId> {
    let (accepted, mut counted) = tokio::sync::watch::channel(Vec::new());
    let produce = async |_| loop {
        match fixture.client.store().enqueue(vec![task("quick").payload(r#"{"n":1}"#).build()]).await.as_deref() {
            Ok([dtq::store::EnqueueOutcome::New(id)]) => accepted.send_modify(|ids| ids.push(id.clone())),
            other => return assert!(other.unwrap_err().is_transient()),
        }
    };
    let interrupt = async {
        drop(counted.wait_for(|ids| ids.len() >= 60).await);
        fault();
    };
    tokio::join!(join_all((0..4).map(produce)), interrupt);
    accepted.borrow().clone()
}

async fn assert_all_succeed(fixture: &ProgramFixture, ids: Vec<dtq::types::TaskId>) {
    drains("unfinished tasks", async || fixture.client.queue("default").stats().await.unwrap().unfinished()).await;
    for id in ids {
        assert_eq!(
            fixture.client.get(&id).await.unwrap().map(|record| record.status),
            Some(dtq::types::Status::Succeeded),
            "{id}"
        );
    }
}

#[tokio::test]
async fn a_killed_server() {
    // With this delay, a commit that nothing has waited for is lost.
    let (mut server, _) = own_server(&["wal_writer_delay=10s", "wal_writer_flush_after=1GB"]);
    let fixture = ProgramFixture::at(url_of(&server, "jobs"));
    let worker = fixture.worker(&[]).await;
    let accepted = produce_during(&fixture, || server.stop().unwrap()).await;
    worker.logs("cannot be reached", 1).await;
    server.start_again().unwrap();
    assert_all_succeed(&fixture, accepted).await;
}

#[tokio::test]
async fn a_promoted_synchronous_replica() {
    let (mut primary, admin) = own_server(&[]);
    let mut replica = primary.start_replica().unwrap();
    admin.run("ALTER SYSTEM SET synchronous_standby_names = '*'");
    admin.run("SELECT pg_reload_conf()");
    eventually("the replica is synchronous", async || {
        admin.run("SELECT 1 FROM pg_stat_replication WHERE sync_state = 'sync'").pop()
    })
    .await;
    assert_has(Client::connect(&url_of(&replica, "jobs")).unwrap().check().await.unwrap_err(), "needs the primary");
    let fixture = ProgramFixture::at(format!(
        "postgres://jobs@127.0.0.1:{},127.0.0.1:{}/postgres",
        replica.port(),
        primary.port()
    ));
    let first = fixture.quick(1).await;

    replica.stop().unwrap();
    let read_the_end = async {
        eventually("it has ended", async || admin.run("SELECT id FROM dtq.tasks WHERE status = 'cancelled'").pop())
            .await;
        fixture.client.store().get(first.id()).await.expect_err("a failover would undo what this has read");
    };
    let enqueue = fixture.client.store().enqueue(vec![task("a").queue("other").build()]);
    let (unconfirmed, ..) =
        tokio::join!(enqueue, timeout(Duration::from_secs(5), first.cancel("").into_future()), read_the_end);
    let unconfirmed = unconfirmed.unwrap_err();
    assert!(unconfirmed.may_be_applied(), "{unconfirmed}");
    let waiting = "SELECT pid FROM pg_stat_activity WHERE wait_event = 'SyncRep' AND usename = 'jobs'";
    eventually("its server process ends", async || admin.run(waiting).is_empty().then_some(())).await;
    replica.start_again().unwrap();

    let _worker = fixture.worker(&[]).await;
    let accepted = produce_during(&fixture, || primary.stop().unwrap()).await;
    SqlSession::open(&replica.url()).run("SELECT pg_promote()");
    assert_all_succeed(&fixture, accepted).await;
}

#[tokio::test]
async fn exhausted_connections() {
    let (server, admin) = own_server(&[]);
    let limited = ProgramFixture::at(url_of(&server, "jobs"));
    let worker = limited.worker(&[]).await;
    admin.run("ALTER USER jobs CONNECTION LIMIT 0");
    // A connection that has just passed the old limit appears only later.
    eventually("the worker names the remedy", async || {
        admin.run("SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE usename = 'jobs'");
        worker.lines("raise the server's connection limit").pop()
    })
    .await;
    let handle = ProgramFixture::at(server.url()).quick(7).await;

    // A worker makes do with fewer connections than it would like.
    admin.run("ALTER USER jobs CONNECTION LIMIT 1");
    assert_eq!(handle.result(TIMEOUT).await.unwrap(), 7);
}

#[tokio::test]
async fn an_error_inside_the_database_names_its_operation_queue_and_task() {
    let (server, admin) = own_server(&[]);
    let w = World::postgres().await.through(&url_of(&server, "jobs"), PostgresOptions::default());
    let delivery = w.running(task("charge")).await;
    let id = delivery.lease.task_id.clone();
    let queued = w.enqueue(task("refund")).await;
    admin.run("ALTER TABLE dtq.tasks ADD CONSTRAINT broken CHECK (false) NOT VALID");

    let tasks = vec![task("refund").payload(r#"{"card":"secret"}"#).build(), task("notify").build()];
    let error = w.store().enqueue(tasks).await.unwrap_err().to_string();
    assert!(error.starts_with("enqueue: ") && !error.contains("secret"), "{error}");
    assert_has(error, "\"broken\" (queue default, task refund or another in its batch, in insert_tasks line ");

    let settlement = Settlement { delivery, transition: Transition::Release };
    let error = w.store().settle(vec![settlement]).await.unwrap_err().to_string();
    assert!(error.starts_with("settle: "), "{error}");
    assert_has(error, &format!("(queue default, task {id}, in write_rows line "));

    let changes = dtq::admin::TaskChanges::new().priority(9);
    let reason = id.to_string(); // Free text is not taken for an id.
    let error = w.client().change(&queued, changes, reason).await.unwrap_err().to_string();
    assert_has(error, &format!("(queue default, task {queued}, in "));

    admin.run("ALTER TABLE dtq.schedules ADD CONSTRAINT broken CHECK (false)");
    let recurrence = dtq::Recurrence::every(TIMEOUT).unwrap();
    let schedule = dtq::NewSchedule::from_task("report", recurrence, task("report").build()).unwrap();
    let error = w.client().schedules().add(schedule).await.unwrap_err().to_string();
    assert_has(error, "(queue default, schedule report, in ");
}

#[tokio::test]
async fn each_queue_whose_claims_are_rejected_is_logged_once_and_recovers_on_its_own() {
    let (server, admin) = own_server(&[]);
    let fixture = ProgramFixture::at(url_of(&server, "jobs"));
    let send =
        async |queue| -> Handle<u64> { fixture.send(task("quick").queue(queue).payload(r#"{"n":1}"#).build()).await };
    let (first, second) = (send("first").await, send("second").await);
    for queue in ["first", "second"] {
        let check = format!("status <> 'running' OR public_id NOT LIKE '{queue}:%'");
        admin.run(&format!("ALTER TABLE dtq.tasks ADD CONSTRAINT {queue} CHECK ({check})"));
    }
    let worker = fixture.worker(&["--queues", "default,first,second", "--concurrency", "1"]).await;
    worker.logs("violates check constraint", 2).await;

    // Each of these tasks takes the only slot, which can end a round before it reaches the other queues.
    for _ in 0..5 {
        send("default").await.result(TIMEOUT).await.unwrap();
    }
    for (queue, handle, recoveries) in [("first", first, 1), ("second", second, 2)] {
        admin.run(&format!("ALTER TABLE dtq.tasks DROP CONSTRAINT {queue}"));
        handle.result(TIMEOUT).await.unwrap();
        worker.logs("accepts claims again", recoveries).await;
        let lines = worker.lines(&format!("queue={queue:?}"));
        let is_failure_and_recovery = matches!(&lines[..], [failure, recovery]
            if failure.contains("violates check constraint") && recovery.contains("accepts claims again"));
        assert!(is_failure_and_recovery, "{}", worker.log());
    }
    assert_eq!(worker.lines("store recovered"), [""; 0]);
}

#[tokio::test]
async fn a_history_that_has_lost_an_entry_is_read_again() {
    let w = World::postgres().await;
    let workflow = w.enqueue(task("flow").workflow()).await;
    let signal = async |id: &str| {
        w.store()
            .signal(SignalRequest {
                key: None,
                workflow: workflow.clone(),
                id: id.into(),
                name: "go".into(),
                value: json("1"),
            })
            .await
            .unwrap();
    };
    let read = async |after: &HistoryCursor| w.store().history(&workflow, after).await.unwrap();
    for id in ["first", "repeated", "repeated"] {
        signal(id).await;
    }
    let end = read(&HistoryCursor::default()).await.end;
    assert_eq!((end.position, read(&end).await.entries.len()), (2, 0));

    w.tables().execute("DELETE FROM history WHERE position = 2");
    signal("after the failover").await;
    assert_eq!(read(&end).await.entries.len(), 2);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_error_says_whether_its_call_may_have_been_applied() {
    let w = World::postgres().await;
    let proxy = Proxy::to(w.schema().unwrap().port()).await.unwrap();
    let url = w.schema().unwrap().url_at(proxy.port());
    let w = w.through(&url, PostgresOptions::default());
    let enqueue = async || w.store().enqueue(vec![task("a").build()]).await.unwrap_err();
    proxy.lose_replies_to("enqueue", 2);
    let error = enqueue().await;
    assert!(error.is_transient() && error.may_be_applied(), "{error}");
    eventually("the task is stored", async || (w.stats().await.queued == 1).then_some(())).await;

    proxy.set(Fault::Refuse);
    eventually("the connections have ended", async || w.store().now().await.err()).await;
    let error = enqueue().await;
    assert!(!error.may_be_applied());
    assert_has(error, "cannot be reached");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_enqueue_whose_reply_is_lost_stores_one_task() {
    let w = World::postgres().await;
    let proxy = Proxy::to(w.schema().unwrap().port()).await.unwrap();
    let url = w.schema().unwrap().url_at(proxy.port());
    let w = w.through(&url, PostgresOptions::default());
    // The first call creates its queue, the second takes no lock, and the third has a key.
    for (count, call) in (1..).zip([task("a"), task("a"), task("a").key("k")]) {
        proxy.lose_reply_to("run_enqueue");
        let id = w.enqueue(call).await;
        assert!(!proxy.is_trap_set() && w.get(&id).await.is_some());
        assert_eq!(w.stats().await.queued, count);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_one_call_fails_after_all_connections_have_died_silently() {
    let w = World::postgres().await;
    let proxy = Proxy::to(w.schema().unwrap().port()).await.unwrap();
    let client = Client::connect(&w.schema().unwrap().url_at(proxy.port())).unwrap();
    while proxy.accepted() < 3 {
        join_all((0..4).map(|_| client.store().now())).await;
    }
    proxy.forget(Forgotten::Silent);
    client.store().now().await.unwrap_err();
    client.store().now().await.unwrap();
}

#[tokio::test]
async fn a_connection_that_is_ended_during_a_call_costs_no_other() {
    let (server, admin) = own_server(&[]);
    let client = Client::connect(&format!("{}?response_timeout=60s", url_of(&server, "jobs"))).unwrap();
    let connections = || admin.run("SELECT pid FROM pg_stat_activity WHERE usename = 'jobs'");
    while connections().len() < 4 {
        join_all((0..4).map(|_| client.store().now())).await;
    }
    let before = connections();
    let blocker = SqlSession::open(&server.url());
    blocker.run("BEGIN; LOCK dtq.queues");
    let terminate = "SELECT pg_terminate_backend(pid) FROM pg_locks WHERE NOT granted";
    let (ended, _) = tokio::join!(client.store().queues(), eventually("it waits", async || admin.run(terminate).pop()));
    ended.unwrap_err();
    blocker.run("COMMIT");
    client.store().now().await.unwrap();
    assert!(connections().iter().all(|pid| before.contains(pid)));
}

#[tokio::test]
async fn the_server_ends_the_listener_of_a_frozen_worker() {
    let (server, admin) = own_server(&[]);
    let worker = ProgramFixture::at(url_of(&server, "jobs")).worker(&[]).await;
    let listener = || {
        admin.run("SELECT pid FROM pg_stat_activity WHERE usename = 'jobs' AND query LIKE 'SELECT %silences()'").pop()
    };
    eventually("it listens", async || listener()).await;
    worker.signal("STOP");
    admin.run("SELECT count(pg_notify('dtq.dtq', n || repeat(' ', 7000))) FROM generate_series(1, 3000) AS n");
    eventually("its connection ends", async || listener().is_none().then_some(())).await;
    worker.signal("CONT");
    eventually("it listens again", async || listener()).await;
}

#[tokio::test]
async fn a_rotated_password_is_read_from_its_file() {
    let (mut server, _) = own_server(&["password_encryption=md5"]);
    server.write_file("pg_hba.conf", b"host all app all trust\nhost all jobs all password\n").unwrap();
    let folder = dtq_tests::temp_dir();
    let file = folder.path().join("password");
    std::fs::write(&file, "wrong").unwrap();
    let client = Client::connect(&format!("{}?password_file={}", url_of(&server, "jobs"), file.display())).unwrap();
    for password in ["first", "second"] {
        SqlSession::open(&server.url()).run(&format!("ALTER USER jobs PASSWORD '{password}'"));
        server.stop().and_then(|()| server.start_again()).unwrap();
        let error =
            eventually("the login fails", async || client.migrate().await.err().filter(|error| !error.is_transient()))
                .await;
        assert_has(error, "password_file");
        std::fs::write(&file, password).unwrap();
        client.migrate().await.unwrap();
    }
}
