//! A task's writes and its success commit together, exactly once.

use std::time::Duration;

use dtq::prelude::*;
use dtq::store::{Claim, RenewOutcome, Renewal, TransactionRequest};
use dtq::types::{Lease, Status, Timestamp};
use dtq_tests::{PostgresServer, Program, SqlSession, TIMEOUT, claim_request, connect_pool, drains, eventually, sized};
use sqlx::AnyPool;

use crate::fixture::{Fixture, HOUR, Transaction, assert_has, echo};
use crate::program::{ISOLATION_LEVELS, transfer};

/// Its write is an `echo` task.
#[dtq::task(max_attempts = 2)]
async fn write(ctx: &Context, #[state] pool: &AnyPool, how: String) -> Result<u32, TaskError> {
    let mut tx = pool.begin().await?;
    echo::enqueue(0).in_transaction(&mut tx).await?;
    match how.as_str() {
        "with another type" => ctx.complete_in(&mut tx, ()).await?,
        "without a transaction" => drop(ctx.complete_in(&mut pool.acquire().await?, 7_u32).await?),
        _ => drop(ctx.complete_in(&mut tx, 7_u32).await?),
    }
    if how != "without a commit" {
        tx.commit().await?;
    }
    ctx.progress(1.0, "written");
    if how == "before an error" { Err("too late".into()) } else { Ok(7) }
}

#[dtq::task(queue = "flows")]
async fn write_in_a_step(flow: &Flow) -> Result<u32, TaskError> {
    Ok(flow.run(write::enqueue("before an error".into())).await? + 1)
}

#[tokio::test]
async fn tasks_with_equal_arguments_each_write_once_whatever_follows_the_commit() -> anyhow::Result<()> {
    let f = Fixture::new().await;
    let tasks = write::enqueue_many(["plainly", "plainly", "before an error"].map(String::from)).await?;
    let workflow = write_in_a_step::enqueue().await?;
    assert_eq!(f.run_to_end().await.assert_all_succeeded().assert_ran::<echo>(4).results::<write>(), [7; 4]);
    assert_eq!(workflow.result(TIMEOUT).await?, 8);
    assert_eq!(f.view(tasks[2].id(), "concat_ws(' ', result, progress, progress_message)"), "7 1 written");
    Ok(())
}

#[tokio::test]
async fn a_mistake_fails_the_task_and_writes_nothing() -> anyhow::Result<()> {
    let f = Fixture::new().await;
    let tasks =
        write::enqueue_many(["without a commit", "with another type", "without a transaction"].map(String::from))
            .await?;
    f.run_to_end().await.assert_ran::<echo>(0);
    for (task, remedy) in tasks.iter().zip(["commit it before", "not the task's result type", "not in a transaction"]) {
        assert_has(task.result(TIMEOUT).await.unwrap_err(), remedy);
    }
    Ok(())
}

impl Fixture {
    /// Also reclaims lost tasks.
    pub(crate) async fn claim(&self) -> Option<Lease> {
        let claim = Claim { reclaim_until: Some(Timestamp::MAX), ..claim_request(1) };
        self.client().store().claim(claim).await.unwrap().deliveries.pop().map(|delivery| delivery.lease)
    }

    pub(crate) async fn running(&self) -> Lease {
        echo::enqueue(0).retention(100 * HOUR).await.unwrap();
        self.claim().await.unwrap()
    }

    pub(crate) async fn complete(&self, tx: &mut Transaction, lease: &Lease) -> sqlx::Result<()> {
        let request = TransactionRequest::Complete(lease.clone(), Some("7".into()));
        let (sql, parameter) = self.client().store().transactions().unwrap().statement(lease.task_id.queue(), request);
        sqlx::query(sql).bind(parameter).execute(&mut **tx).await.map(drop)
    }

    async fn renew(&self, lease: &Lease) {
        let Claim { worker, lease: duration, .. } = claim_request(1);
        let outcomes =
            self.client().store().renew(Renewal { worker, leases: vec![lease.clone()], lease: duration }).await;
        assert_eq!(outcomes.unwrap(), [RenewOutcome::Renewed]);
    }
}

#[tokio::test]
async fn only_the_current_lease_completes_and_only_once_at_every_isolation_level() -> anyhow::Result<()> {
    let f = Fixture::new().await;
    for level in ISOLATION_LEVELS {
        let lost = f.running().await;
        let mut frozen = f.begin_at(level).await;
        f.complete(&mut frozen, &lost).await?;
        f.renew(&lost).await;
        f.advance(HOUR).await;
        let lease = f.claim().await.unwrap();
        frozen.commit().await.unwrap_err();
        assert_has(f.complete(&mut f.begin_at(level).await, &lost).await.unwrap_err(), "lost its lease");

        let (mut tx, mut repeated) = (f.begin_at(level).await, f.begin_at(level).await);
        f.renew(&lease).await;
        f.complete(&mut tx, &lease).await?;
        f.renew(&lease).await;
        tx.commit().await?;
        f.complete(&mut f.begin_at(level).await, &lease).await.unwrap_err();
        f.assert_status(&lease.task_id, Status::Succeeded).await;
        assert!(f.complete(&mut repeated, &lease).await.is_err() || repeated.commit().await.is_err(), "{level}");
        f.renew(&lease).await;
    }
    Ok(())
}

#[tokio::test]
async fn a_completion_that_commits_during_a_reclaim_or_a_settlement_wins() -> anyhow::Result<()> {
    for is_reclaim in [true, false] {
        let f = Fixture::new().await;
        echo::enqueue(0).retention(100 * HOUR).on(f.client()).await?;
        let store = f.client().store();
        let delivery = store.claim(claim_request(1)).await?.deliveries.remove(0);
        let lease = delivery.lease.clone();
        f.advance(HOUR).await;
        let mut tx = f.begin().await;
        f.complete(&mut tx, &lease).await?;

        let blocker = f.schema.session();
        blocker.run("BEGIN; SELECT FROM queues FOR NO KEY UPDATE");
        let commit = async {
            f.store_waits().await;
            tx.commit().await.unwrap();
            blocker.run("COMMIT");
        };
        if is_reclaim {
            tokio::join!(f.claim(), commit);
        } else {
            let release = dtq::store::Settlement { delivery, transition: dtq::store::Transition::Release };
            tokio::join!(store.settle(vec![release]), commit).0?;
        }
        f.assert_status(&lease.task_id, Status::Succeeded).await;
    }
    Ok(())
}

#[tokio::test]
async fn a_settlement_does_not_wait_for_a_slow_commit() -> anyhow::Result<()> {
    let f = Fixture::new().await;
    let task = echo::enqueue(0).await?;
    let store = f.client().store();
    let delivery = store.claim(claim_request(1)).await?.deliveries.remove(0);
    // The commit of a completion takes this lock.
    let commit = f.schema.session();
    commit.run("BEGIN; SELECT FROM tasks FOR KEY SHARE");

    let release = dtq::store::Settlement { delivery, transition: dtq::store::Transition::Release };
    dtq_tests::promptly("the settlement", store.settle(vec![release])).await?;
    f.assert_status(task.id(), Status::Running).await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn transfers_are_booked_once_under_killed_and_frozen_workers_and_a_restarted_server() -> anyhow::Result<()> {
    const LEASE: Duration = Duration::from_secs(2);
    let (count, rounds): (u32, u32) = sized((1000, 1), (10_000, 5));
    let mut server = PostgresServer::start_durable()?;
    let url = server.url();
    let client = Client::connect(&format!("{url}?response_timeout=60s"))?;
    client.migrate().await?;
    SqlSession::open(&url).run("CREATE TABLE bookings (account bigint, cents bigint)");
    transfer::enqueue_many(1..=count).on(&client).in_transaction(&mut connect_pool(&url).acquire().await?).await?;

    let arguments = ["--lease", &format!("{LEASE:?}"), "--concurrency", "8"];
    let start =
        || Program::start(Program::command_of(env!("CARGO_BIN_EXE_e2e_transfers"), &arguments).env("DTQ_URL", &url));
    let booked = async |wanted: u32| {
        let sql = SqlSession::open(&url);
        let missing = format!("SELECT greatest({wanted} - count(*) / 2, 0) FROM bookings");
        drains("bookings", async || sql.run(&missing)[0].parse().unwrap()).await;
    };
    let frozen = start();
    for round in 0..rounds {
        let progress = |stage| count * (4 * round + stage) / (4 * rounds);
        let killed = start();
        booked(progress(1)).await;
        killed.kill();
        booked(progress(2)).await;

        // The worker freezes between `complete_in` and its commit, until it has lost its leases.
        let sql = SqlSession::open(&url);
        sql.run("BEGIN; LOCK bookings IN SHARE MODE");
        let waiting = "SELECT pid FROM pg_locks WHERE relation = 'bookings'::regclass AND NOT granted";
        eventually("a transfer waits", async || sql.run(waiting).pop()).await;
        frozen.signal("STOP");
        sql.run("CREATE TEMP TABLE held AS SELECT id, lease FROM dtq.tasks WHERE status = 'running'; COMMIT");
        let _successor = start();
        drains("leases", async || sql.run("SELECT id FROM held NATURAL JOIN dtq.tasks").len() as u64).await;
        booked(progress(3)).await;
        frozen.signal("CONT");
        booked(progress(3) + 20).await;
        server.stop()?;
        server.start_again()?;
    }

    let sql = SqlSession::open(&url);
    drains("transfers", async || {
        sql.run("SELECT count(*) FROM dtq.tasks WHERE status <> 'succeeded'")[0].parse().unwrap()
    })
    .await;
    let balances = sql.run("SELECT count(*) || ' ' || count(DISTINCT account) FROM bookings");
    assert_eq!(balances, [format!("{0} {0}", 2 * count)]);
    assert_ne!(sql.run("SELECT count(*) FROM dtq.task_records WHERE attempt > 1"), ["0"]);
    Ok(())
}
