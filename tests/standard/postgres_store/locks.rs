//! The locks of queues.

use std::time::Duration;

use dtq::PostgresOptions;
use dtq::store::Claim;
use dtq_tests::{
    Fault, Program, ProgramFixture, Proxy, SqlSession, TIMEOUT, World, claim_request, drains, eventually, info,
    lasting, promptly, task,
};
use futures_util::future::join_all;

use super::{assert_has, own_server, url_of};

/// Waits until a connection of the store holds the lock of a queue.
async fn await_lock_holder(session: &SqlSession) {
    let sql = "SELECT pid FROM pg_locks JOIN pg_stat_activity USING (pid)
               WHERE locktype = 'advisory' AND granted AND application_name = current_schema";
    eventually("a lock is held", || async { session.run(sql).pop() }).await;
}

async fn freeze_in_claim(url: &str) -> Program {
    let worker = Program::start(Program::command(&[]).env("DTQ_URL", url).env("DTQ_FAIL_POINT", "claim.uncommitted"));
    worker.logs("dtq: fail point", 1).await;
    worker.signal("STOP");
    worker
}

#[tokio::test]
async fn a_worker_that_is_frozen_with_a_lock_loses_it() {
    let (server, _) = own_server(&[]);
    let fixture = ProgramFixture::at(url_of(&server, "jobs"));
    let first = fixture.quick(1).await;
    let _frozen = freeze_in_claim(&fixture.url).await;

    let _other = fixture.worker(&[]).await;
    assert_eq!(first.result(TIMEOUT).await.unwrap(), 1);
    assert_has(server.log(), "idle-in-transaction timeout");
}

/// The long timeout stands for a stall in the middle of a message, which the server does not notice.
#[tokio::test]
async fn a_waiting_process_ends_a_stalled_holder_and_doctor_names_it() {
    let (server, admin) = own_server(&[]);
    admin.run("CREATE USER operator IN ROLE pg_read_all_data");
    let fixture = ProgramFixture::at(url_of(&server, "jobs"));
    fixture.quick(1).await;
    let _frozen = freeze_in_claim(&format!("{}?stall_timeout=1h&application_name=frozen", fixture.url)).await;

    let report = ProgramFixture::at(url_of(&server, "operator")).dtq(&["doctor"]).out;
    assert_has(report, "application 'frozen') has held the lock of queue default");
    fixture.quick(2).await;
    assert_has(server.log(), "terminating connection due to administrator command");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_locked_queue_delays_only_its_own_writes() {
    let w = World::postgres().await;
    let id = w.enqueue(task("a")).await;
    let session = w.schema().unwrap().session();
    let blocker = w.schema().unwrap().session();
    blocker.run("BEGIN; SELECT FROM queue_states FOR UPDATE");

    let blocked = join_all((0..20).map(|_| w.enqueue(task("a"))));
    let others = async {
        await_lock_holder(&session).await;
        w.heartbeat(info("w"), TIMEOUT).await;
        w.enqueue(task("a").queue("other")).await;
        assert!(w.get(&id).await.is_some());

        let hasty = dtq::Client::connect(&format!("{}&response_timeout=2s", w.place())).unwrap();
        let error = hasty.store().enqueue(vec![task("a").build()]).await.unwrap_err();
        assert!(error.is_transient() && !error.may_be_applied(), "{error}");
        blocker.run("COMMIT");
    };
    tokio::join!(blocked, promptly("the other calls end", others));
    assert_eq!(w.stats().await.queued, 21);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_call_is_repeated_only_if_it_was_not_committed() {
    let w = World::postgres().await;
    let proxy = Proxy::to(w.schema().unwrap().port()).await.unwrap();
    let url = w.schema().unwrap().url_at(proxy.port());
    let w = w.through(&url, PostgresOptions::default());
    let enqueue = async || w.store().enqueue(vec![task("a").build()]).await;
    enqueue().await.unwrap();

    proxy.lose_reply_to("BEGIN");
    enqueue().await.unwrap();
    assert!(!proxy.is_trap_set());
    assert_eq!(w.stats().await.queued, 2);

    proxy.lose_reply_to("; COMMIT");
    assert!(enqueue().await.unwrap_err().may_be_applied());
    assert!(w.stats().await.queued <= 3);

    proxy.set(Fault::Refuse);
    eventually("the connections have ended", async || w.store().now().await.err()).await;
    let error = enqueue().await.unwrap_err();
    assert!(!error.may_be_applied());
    assert_has(error, "cannot be reached");
}

#[tokio::test]
async fn workflows_that_cross_queues_in_both_directions_do_not_deadlock() {
    let (server, _) = own_server(&["deadlock_timeout=10ms"]);
    let fixture = ProgramFixture::at(url_of(&server, "jobs"));
    let _workers = join_all(
        [["--queues", "a"], ["--queues", "b"], ["--queues", "b,a"]].iter().map(|queues| fixture.worker(queues)),
    )
    .await;
    let errand = |(own, of_steps): (&str, &str)| {
        let payload = serde_json::json!({ "folder": fixture.folder.path(), "steps": 4, "queue": of_steps });
        fixture.send::<u32>(task("errand").workflow().queue(own).payload(payload.to_string()).build())
    };
    let handles = join_all([("a", "b"), ("b", "a")].repeat(15).into_iter().map(errand)).await;
    drains("steps", async || 150_u64.saturating_sub(succeeded(&fixture).await)).await;
    for handle in handles {
        handle.result(TIMEOUT).await.unwrap();
    }
    // The store would hide a deadlock by repeating the transaction.
    assert!(!server.log().contains("deadlock detected"), "{}", server.log());
}

async fn succeeded(fixture: &ProgramFixture) -> u64 {
    fixture.client.queue("a").stats().await.unwrap().succeeded
        + fixture.client.queue("b").stats().await.unwrap().succeeded
}

/// Heartbeats succeed meanwhile, but renewals do not.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_first_claim_after_a_long_lock_reclaims_nothing() {
    let w = World::postgres().await;
    let fixture = ProgramFixture::new(&w);
    let running = fixture.quick(1).await;
    let claim = Claim { lease: Duration::from_secs(1), ..claim_request(1) };
    fixture.client.store().claim(claim).await.unwrap();
    let next = fixture.quick(2).await;

    let blocker = w.tables();
    blocker.execute("BEGIN; LOCK TABLE tasks IN SHARE MODE");
    let _worker = ProgramFixture::at(format!("{}&response_timeout=2s", fixture.url)).worker(&[]).await;
    // Longer than the contact that a worker needs before it reclaims.
    lasting(Duration::from_secs(13)).await;
    blocker.execute("COMMIT");

    let started = async |handle: &dtq::Handle<u64>| {
        handle.result(2 * TIMEOUT).await.unwrap();
        handle.record().await.unwrap().unwrap().started_at
    };
    assert!(started(&next).await < started(&running).await);
}
