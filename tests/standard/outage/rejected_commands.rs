//! Servers that reject commands. A failed task keeps its attempts, a successful one is settled once, and a producer
//! gets the reason and the remedy.

use std::time::Duration;

use dtq::types::TaskId;
use dtq_tests::{ProgramFixture, RedisServer, TIMEOUT, World, drains, eventually, http, lasting, task, temp_dir};

use super::{LASTING, Site, Use, assert_works, outages};

/// A fault that makes the server reject commands: how it begins and ends, and the error of a producer.
struct Refusal<'a> {
    begins: &'a [&'a str],
    ends: &'a [&'a str],
    says: [&'a str; 2],
}

impl Refusal<'_> {
    /// Two tasks end while the server rejects writes, which it continues to do for a while.
    async fn outlive(&self, site: &Site) {
        // The default is a part of `maxmemory`, which would leave no room for the results.
        let program = site.worker(&["--retention-size", "1MB"]).await;
        let slow = site.fixture.enqueue::<u32>("slow").await;
        let fails = site.fixture.enqueue_with::<u32>("fails_twice", 3).await;
        site.fixture.reported("started 1").await;
        site.fixture.reported("attempt 1").await;
        let watch = Use::of(&program);
        let _: redis::Value = site.server.command(self.begins);
        assert_reports(&site.fixture, self.says).await;
        assert_readable(&site.fixture, slow.id()).await;
        site.fixture.release();
        lasting(Duration::from_millis(1500)).await;
        // The outage, possibly another cause, and two failed attempts.
        watch.assert_calm(4);
        assert!(outages(&program) <= 1, "{}", program.log());
        let _: redis::Value = site.server.command(self.ends);
        assert_works(&site.fixture, &program).await;
        assert_eq!(slow.result(TIMEOUT).await.unwrap(), 1);
        assert_eq!(fails.result(TIMEOUT).await.unwrap(), 3);
        let mut reports = site.fixture.reports();
        reports.sort();
        assert_eq!(reports, ["attempt 1", "attempt 2", "attempt 3", "started 1"]);
    }
}

/// Asserts that commands and pages which only read still work.
async fn assert_readable(fixture: &ProgramFixture, running: &TaskId) {
    let id = running.to_string();
    for command in [&["status"][..], &["list"], &["list", "--status", "succeeded"], &["get", &id], &["queue", "list"]] {
        let ended = fixture.dtq(command);
        assert_eq!(ended.code, Some(0), "{command:?}: {ended:?}");
    }
    let address = http::serve(fixture.client.clone()).await;
    for path in ["/overview", "/tasks", "/failures", "/schedules", "/workers", "/activity", &format!("/task?id={id}")] {
        let page = http::get(&address, path, &[]).await;
        assert_eq!(page.status, 200, "{path}: {}", http::without_tags(&page.text));
    }
}

/// The error of a new enqueue: the store, the server's error, and a remedy.
async fn assert_reports(fixture: &ProgramFixture, [word, remedy]: [&str; 2]) {
    let error = fixture.client.enqueue_raw(vec![task("quick").build()]).await.unwrap_err().to_string();
    for wanted in [word, remedy, "enqueue: the store at redis://127.0.0.1:"] {
        assert!(error.contains(wanted), "{wanted:?} is not in: {error}");
    }
    assert!(!error.contains("may have been stored"), "a refused task was not: {error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn out_of_memory() {
    let says = ["OOM", "raise maxmemory"];
    let begins = &["CONFIG", "SET", "maxmemory", "1"];
    let ends = &["CONFIG", "SET", "maxmemory", "0"];
    Refusal { begins, ends, says }.outlive(&Site::new().await).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn read_only() {
    let says = ["READONLY", "point the URL at the primary"];
    let begins = &["REPLICAOF", "127.0.0.1", "1"];
    let ends = &["REPLICAOF", "NO", "ONE"];
    Refusal { begins, ends, says }.outlive(&Site::new().await).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replica_without_the_library_can_be_read_and_a_new_worker_waits_for_its_promotion() {
    let site = Site::new().await;
    let task = site.fixture.quick(7).await;
    // Redis 6.2 has no functions.
    let _ = site.server.try_command::<()>(&["FUNCTION", "FLUSH"]);
    let _: () = site.server.command(&["REPLICAOF", "127.0.0.1", "1"]);
    assert_readable(&site.fixture, task.id()).await;

    let program = site.fixture.worker(&[]).await;
    program.logs("point the URL at the primary", 1).await;
    let _: () = site.server.command(&["REPLICAOF", "NO", "ONE"]);
    assert_eq!(task.result(TIMEOUT).await.unwrap(), 7);
}

#[tokio::test(flavor = "multi_thread")]
async fn draining_a_full_server_makes_room_for_new_tasks() {
    let w = World::redis_with(&["--maxmemory", "20mb"]).await;
    let client = w.client();
    let large = || task("quick").payload(format!(r#"{{"n":1{}}}"#, " ".repeat(5000)));
    let pair = |_| [large().build(), large().key(uuid::Uuid::new_v4().to_string()).build()];
    let enqueue = |count| client.enqueue_raw((0..count / 2).flat_map(pair).collect());
    let keyed = async || client.enqueue_raw(vec![large().key("k").build()]).await.unwrap().remove(0).unwrap();
    let first = keyed().await;
    let refusal = loop {
        if let Err(error) = enqueue(50).await {
            break error.to_string();
        }
    };
    assert!(refusal.contains("OOM"), "{refusal}");

    let _program = ProgramFixture::new(&w).worker(&[]).await;
    drains("unfinished tasks", async || w.stats().await.unfinished()).await;
    let used = || w.server().info("used_memory").unwrap().parse::<u64>().unwrap();
    drains("bytes above half of the memory", async || used().saturating_sub(10 << 20)).await;
    enqueue(50).await.unwrap();
    assert_eq!(keyed().await.id(), first.id());
}

#[tokio::test(flavor = "multi_thread")]
async fn too_few_replicas() {
    let says = ["NOREPLICAS", "min-replicas-to-write"];
    let setting = ["CONFIG", "SET", "min-replicas-to-write"];
    let begins = [&setting[..], &["1"]].concat();
    let ends = [&setting[..], &["0"]].concat();
    Refusal { begins: &begins, ends: &ends, says }.outlive(&Site::new().await).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_disk_that_cannot_be_written() {
    let data = temp_dir();
    let site = Site::with(&["--save", "3600 1", "--dir", &data.path().to_string_lossy()]).await;
    let setting = ["CONFIG", "SET", "stop-writes-on-bgsave-error"];
    let begins = [&setting[..], &["yes"]].concat();
    let ends = [&setting[..], &["no"]].concat();
    let _: () = site.server.command(&ends);
    std::fs::remove_dir_all(data.path()).unwrap();
    let _: redis::Value = site.server.command(&["BGSAVE"]);
    eventually("the save fails", || async { site.server.log().contains("Background saving error").then_some(()) })
        .await;
    Refusal { begins: &begins, ends: &ends, says: ["MISCONF", "free disk space"] }.outlive(&site).await;
}

/// Runs a script that blocks the server until it is killed, which must happen within this time.
async fn busy(server: &RedisServer, seconds: u64) -> tokio::task::JoinHandle<()> {
    let _: () = server.command(&["CONFIG", "SET", "busy-reply-threshold", "50"]);
    let url = server.url();
    tokio::task::spawn_blocking(move || {
        let mut connection = redis::Client::open(url).unwrap().get_connection().unwrap();
        let script =
            "local t = redis.call('TIME') while redis.call('TIME')[1] - t[1] < tonumber(ARGV[1]) do end return 1";
        redis::cmd("EVAL").arg(script).arg(0).arg(seconds).query::<i64>(&mut connection).unwrap_err();
    })
}

#[tokio::test(flavor = "multi_thread")]
async fn a_busy_script() {
    let site = Site::new().await;
    let program = site.worker(&[]).await;
    let slow = site.fixture.enqueue::<u32>("slow").await;
    site.fixture.reported("started 1").await;
    let watch = Use::of(&program);
    let script = busy(&site.server, 3 * TIMEOUT.as_secs()).await;
    eventually("the server is busy", || async { site.server.try_command::<String>(&["PING"]).err() }).await;
    assert_reports(&site.fixture, ["BUSY", "SCRIPT KILL"]).await;
    site.fixture.release();
    program.logs("store call failed", 1).await;
    lasting(Duration::from_millis(1500)).await;
    let _: () = site.server.command(&["SCRIPT", "KILL"]);
    script.await.unwrap();
    assert_works(&site.fixture, &program).await;
    assert_eq!(slow.result(TIMEOUT).await.unwrap(), 1);
    program.logs("store recovered", 1).await;
    watch.assert_calm(2);
    assert_eq!(site.fixture.reports(), ["started 1"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn loading() {
    let slowly = ["--key-load-delay", "1000", "--loading-process-events-interval-bytes", "1024"];
    let debug = ["--enable-debug-command", "local"];
    let mut site = Site::with(&[&LASTING[..], &slowly, &debug].concat()).await;
    let program = site.worker(&[]).await;
    let slow = site.fixture.enqueue::<u32>("slow").await;
    site.fixture.reported("started 1").await;
    let _: () = site.server.command(&["DEBUG", "POPULATE", "2500"]);
    let _: redis::Value = site.server.command(&["BGREWRITEAOF"]);
    eventually("the file is written again", || async {
        site.server.log().contains("AOF rewrite finished successfully").then_some(())
    })
    .await;
    let watch = Use::of(&program);
    site.server.kill().unwrap();
    site.fixture.release();
    site.server.start_without_waiting().unwrap();
    eventually("it reports that it is loading", || async {
        let error = site.server.try_command::<String>(&["PING"]).err()?;
        (error.code() == Some("LOADING") || error.to_string().contains("LOADING")).then_some(())
    })
    .await;
    assert_reports(&site.fixture, ["LOADING", "wait for it to finish"]).await;
    eventually("it has loaded", || async { site.server.try_command::<String>(&["PING"]).ok() }).await;
    assert_works(&site.fixture, &program).await;
    assert_eq!(slow.result(TIMEOUT).await.unwrap(), 1);
    program.logs("store recovered", 1).await;
    // The outage, that the server is loading its data, and the end. On a busy machine, loading can outlast the
    // readiness threshold.
    let changes_of_readiness = if program.lines("not ready: ").is_empty() { 0 } else { 2 };
    watch.assert_calm(3 + changes_of_readiness);
    assert_eq!((site.fixture.reports(), outages(&program)), (vec!["started 1".to_owned()], 1), "{}", program.log());
}

#[tokio::test(flavor = "multi_thread")]
async fn no_more_connections() {
    let site = Site::new().await;
    let program = site.worker(&[]).await;
    let watch = Use::of(&program);
    // This connection stays open and uses the last free one.
    let mut operator = redis::Client::open(site.server.url()).unwrap().get_connection().unwrap();
    let mut limit = |clients: u32| {
        redis::cmd("CONFIG").arg("SET").arg("maxclients").arg(clients).query::<()>(&mut operator).unwrap();
    };
    limit(1);
    site.proxy.cut();
    let producer = ProgramFixture::at(site.server.url());
    eventually("the limit is reached", || async { producer.client.queues().await.err() }).await;
    let error = producer.client.enqueue_raw(vec![task("quick").build()]).await.unwrap_err().to_string();
    assert!(error.contains("maxclients"), "{error}");
    lasting(Duration::from_millis(1500)).await;
    // The lost connection, and why a new one is not possible.
    watch.assert_calm(2);
    limit(100);
    assert_works(&site.fixture, &program).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_user_with_few_rights_works_without_trouble() {
    let mut site = Site::new().await;
    let rights = ["ACL", "SETUSER", "small", "on", ">pw", "~dtq:*", "&dtq:*", "+@all", "-@dangerous", "+info"];
    let _: () = site.server.command(&rights);
    site.fixture.url = site.proxy.url().replace("redis://", "redis://small:pw@");
    let program = site.worker(&[]).await;
    let fails = site.fixture.enqueue_with::<u32>("fails_twice", 3).await;
    site.fixture.release();
    assert_eq!(fails.result(TIMEOUT).await.unwrap(), 3);
    assert_eq!(outages(&program), 0, "{}", program.log());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_password_that_was_changed_and_changed_back() {
    let mut site = Site::new().await;
    let _: () = site.server.command(&["ACL", "SETUSER", "w", "on", ">before", "~*", "&*", "+@all"]);
    site.fixture.url = site.proxy.url().replace("redis://", "redis://w:before@");
    let program = site.worker(&[]).await;
    let slow = site.fixture.enqueue::<u32>("slow").await;
    site.fixture.reported("started 1").await;
    let watch = Use::of(&program);
    let _: () = site.server.command(&["ACL", "SETUSER", "w", "resetpass", ">after"]);
    site.proxy.cut();
    site.fixture.release();
    program.logs("check the user and the password in the URL", 1).await;
    lasting(Duration::from_millis(1500)).await;
    // The lost connection, and why a new one is not possible.
    watch.assert_calm(2);
    let _: () = site.server.command(&["ACL", "SETUSER", "w", "resetpass", ">before"]);
    assert_works(&site.fixture, &program).await;
    assert_eq!(slow.result(TIMEOUT).await.unwrap(), 1);
    assert_eq!(site.fixture.reports(), ["started 1"]);
    assert!(!program.log().contains("before"), "{}", program.log());
}
