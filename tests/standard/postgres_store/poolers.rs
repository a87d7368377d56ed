//! The errors with which PgBouncer, Supavisor and Neon's proxy refuse a connection.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use dtq::{Client, StoreError};
use dtq_tests::{Program, ProgramFixture, TIMEOUT, eventually};
use futures_util::future::join_all;
use tokio::io::{AsyncReadExt, AsyncWriteExt, copy_bidirectional};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;

use super::{assert_has, own_server, url_of};

/// A pooler that passes a number of connections on to a server, and refuses the others.
struct Pooler {
    url: String,
    /// How many more connections it passes on.
    free: Arc<AtomicUsize>,
    refusals: Arc<AtomicUsize>,
    _task: JoinSet<()>,
}

impl Pooler {
    async fn start(server: u16, free: usize, code: &str, message: &str) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("postgres://jobs@{}/postgres?sslmode=disable", listener.local_addr().unwrap());
        let fields = format!("SFATAL\0VFATAL\0C{code}\0M{message}\0\0");
        let length = u32::try_from(fields.len() + 4).unwrap();
        let error = [b"E", &length.to_be_bytes()[..], fields.as_bytes()].concat();
        let mut pooler = Self { url, free: Arc::new(free.into()), refusals: Arc::default(), _task: JoinSet::new() };

        let (free, refusals) = (pooler.free.clone(), pooler.refusals.clone());
        pooler._task.spawn(async move {
            let mut connections = JoinSet::new();
            while let Ok((mut client, _)) = listener.accept().await {
                let is_free = free.try_update(Ordering::SeqCst, Ordering::SeqCst, |free| free.checked_sub(1)).is_ok();
                let (error, refusals) = (error.clone(), refusals.clone());
                connections.spawn(async move {
                    if is_free {
                        let mut server = TcpStream::connect(("127.0.0.1", server)).await?;
                        return copy_bidirectional(&mut client, &mut server).await.map(drop);
                    }
                    let mut startup = vec![0; client.read_u32().await? as usize - 4];
                    client.read_exact(&mut startup).await?;
                    refusals.fetch_add(1, Ordering::SeqCst);
                    client.write_all(&error).await
                });
            }
        });
        pooler
    }

    async fn refusing(code: &str, message: &str) -> Self {
        Self::start(0, 0, code, message).await
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failed_login_stops_a_worker_with_a_remedy() {
    for (code, message, remedy) in [
        ("08P01", "password authentication failed", "check the user and the password"),
        ("08P01", "SASL authentication failed", "check the user and the password"),
        ("08P01", "no such database: shop", "create that database"),
        ("08P01", "database \"shop\" does not exist", "create that database"),
        ("08P01", "unsupported startup parameter in options: search_path", "correct the options in the URL"),
        ("08P01", "SSL required", "sslmode"),
        ("XX000", "password authentication failed for user 'jobs'", "check the user and the password"),
        ("XX000", "Tenant or user not found", "check the user"),
        ("XX000", "(ENOTFOUND) tenant/user jobs.shop not found", "check the user"),
        ("XX000", "connection is insecure (try using `sslmode=require`)", "check the user and sslmode"),
        ("22023", "invalid value for parameter \"work_mem\"", "correct the options in the URL"),
    ] {
        let pooler = Pooler::refusing(code, message).await;
        let error = Client::connect(&pooler.url).unwrap().check().await.unwrap_err();
        assert!(matches!(error, StoreError::Unusable { .. }), "{error:?}");
        let worker = Program::start(Program::command(&[]).env("DTQ_URL", &pooler.url));
        assert_eq!(worker.exits().await.0, Some(2), "{message}");
        assert_has(worker.log(), remedy);
    }
}

#[tokio::test]
async fn any_other_error_while_connecting_is_transient() {
    for (code, message) in [
        ("XX000", "Couldn't connect to compute node"),
        ("XX000", "Max pools count reached"),
        ("XX000", "Max client connections reached"),
        ("XX001", "invalid page in block 0 of relation global/1260"),
        ("08P01", "client_login_timeout (server down)"),
    ] {
        let pooler = Pooler::refusing(code, message).await;
        let error = Client::connect(&pooler.url).unwrap().check().await.unwrap_err();
        assert!(error.is_transient() && !error.may_be_applied(), "{error:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_task_that_ends_during_an_outage_behind_a_pooler_is_settled() {
    let (server, admin) = own_server(&[]);
    let pooler = Pooler::start(server.port(), 0, "XX000", "Couldn't connect to compute node").await;
    let fixture = ProgramFixture::at(url_of(&server, "jobs"));
    let slow = fixture.acts("waits").await;
    let worker = Program::start(Program::command(&["--lease", "1m"]).env("DTQ_URL", &pooler.url));
    worker.logs("the worker will wait for it", 1).await;
    pooler.free.store(usize::MAX, Ordering::SeqCst);
    fixture.reported("started 1").await;

    pooler.free.store(0, Ordering::SeqCst);
    admin.run("SELECT pg_terminate_backend(pid, 10000) FROM pg_stat_activity WHERE usename = 'jobs'");
    fixture.release();
    fixture.reported("ended 1").await;
    let before = pooler.refusals.load(Ordering::SeqCst);
    eventually("it tries again", || async { (pooler.refusals.load(Ordering::SeqCst) > before + 5).then_some(()) })
        .await;
    pooler.free.store(usize::MAX, Ordering::SeqCst);
    assert_eq!(slow.result(TIMEOUT).await.unwrap(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn calls_share_the_open_connection_if_the_pooler_is_full() {
    let (server, _admin) = own_server(&[]);
    for (code, message) in [
        ("08P01", "no more connections allowed (max_client_conn)"),
        ("XX000", "Max client connections reached"),
        ("XX000", "(EMAXCONN) max client connections reached, limit: 200"),
        (
            "XX000",
            "MaxClientsInSessionMode: max clients reached - in Session mode max clients are limited to pool_size",
        ),
    ] {
        let pooler = Pooler::start(server.port(), 1, code, message).await;
        let client = Client::connect(&pooler.url).unwrap();
        client.migrate().await.unwrap();
        eventually("a second connection is refused", || async {
            for result in join_all((0..8).map(|_| client.migrate())).await {
                result.unwrap();
            }
            (pooler.refusals.load(Ordering::SeqCst) > 0).then_some(())
        })
        .await;
    }
}
