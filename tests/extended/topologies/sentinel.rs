//! A primary that sentinels name.

use std::net::TcpListener;
use std::time::Duration;

use dtq::Client;
use dtq_tests::{
    DEFAULT, PRIMARY_NAME, Probe, RedisServer, Sentinels, ServerConfig, TIMEOUT, World, eventually, promptly,
};

use super::{config, enqueue, fails_with, gated_anywhere, store, store_within, warnings, worker};

/// Returns the URL with a user, by which the connections of dtq can be found.
fn url_with_user(servers: &Sentinels) -> String {
    for server in servers.replicas().iter().chain([servers.primary()]) {
        server.query::<()>("ACL SETUSER dtq on >pw ~* +@all").unwrap();
    }
    servers.url().replace("://", "://dtq:pw@")
}

fn connections(server: &RedisServer) -> usize {
    server.query::<String>("CLIENT LIST").unwrap().matches("user=dtq").count()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_running_task_is_settled_on_the_new_primary_and_starts_once() {
    let mut servers = Sentinels::start(1).unwrap();
    let probe = Probe::default();
    let client = Client::with_store(store_within(&servers.url(), Duration::from_secs(600)));
    let worker = worker(store(&servers.url()), &probe, config(&[DEFAULT])).await;
    let before = gated_anywhere::enqueue("before".into()).on(&client).await.unwrap();
    probe.wait_for("before", 1).await;
    servers.await_replicas().unwrap();
    servers.kill_primary().unwrap();
    probe.open(2);
    let during = tokio::spawn(async move { gated_anywhere::enqueue("during".into()).on(&client).await });
    servers.fail_over().unwrap();
    assert_eq!(during.await.unwrap().unwrap().result(TIMEOUT).await.unwrap(), "during");
    assert_eq!(before.result(TIMEOUT).await.unwrap(), "before");
    assert_eq!(probe.count("before"), 1);
    worker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_connection_stays_on_a_replaced_primary_that_still_accepts_writes() {
    let mut servers = Sentinels::start(1).unwrap();
    let url = url_with_user(&servers);
    let producer = store(&url);
    let reader = store(&url);
    let worker = worker(store(&url), &Probe::default(), config(&["idle"])).await;
    enqueue(&producer, DEFAULT).await.unwrap();
    reader.queues().await.unwrap();
    assert!(connections(servers.primary()) >= 3);
    // The sentinels can neither demote this server nor close its connections.
    servers.primary().query::<()>("ACL SETUSER default -slaveof -replicaof -client|kill").unwrap();
    servers.fail_over().unwrap();
    let former = &servers.replicas()[0];
    eventually("all connections are closed", || async { (connections(former) == 0).then_some(()) }).await;
    assert_eq!(former.info("role").unwrap(), "master");
    let id = enqueue(&producer, DEFAULT).await.unwrap();
    assert!(reader.get(&id).await.unwrap().is_some());
    assert_eq!(former.query::<u32>("XLEN dtq:{default}:p5").unwrap(), 1);
    let primary = ("primary", format!("127.0.0.1:{}", servers.primary().port()));
    assert!(reader.describe().await.unwrap().settings.contains(&primary));
    worker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn without_sentinels_a_connection_stays_until_its_server_is_demoted() {
    let mut servers = Sentinels::start(1).unwrap();
    let reader = store(&url_with_user(&servers));
    reader.queues().await.unwrap();
    servers.sentinels().iter_mut().for_each(|sentinel| sentinel.kill().unwrap());
    let primary = servers.primary();
    eventually("the store checks the role", || async { (connections(primary) == 2).then_some(()) }).await;
    reader.queues().await.unwrap();
    primary.query::<()>("REPLICAOF 127.0.0.1 1").unwrap();
    eventually("all connections are closed", || async { (connections(primary) == 0).then_some(()) }).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sentinels_that_are_silent_or_name_a_replica_do_not_count() {
    let mut servers = Sentinels::start(1).unwrap();
    let url = servers.url();
    let replica = servers.replicas()[0].port();
    let outdated = &servers.sentinels()[0];
    outdated.query::<()>(&format!("SENTINEL REMOVE {PRIMARY_NAME}")).unwrap();
    outdated.query::<()>(&format!("SENTINEL MONITOR {PRIMARY_NAME} 127.0.0.1 {replica} 3")).unwrap();
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let silent = listener.local_addr().unwrap();
    let with_others = store(&url.replace("://", &format!("://{silent},127.0.0.1:1,")));
    enqueue(&with_others, DEFAULT).await.unwrap();
    assert!(warnings(&with_others).await.contains(&format!("needs a majority (on {silent}, 127.0.0.1:1")));
    for (port, text) in [(outdated.port(), "it is a replica"), (silent.port(), "no sentinel replied")] {
        let store =
            store_within(&format!("redis+sentinel://127.0.0.1:{port}/{PRIMARY_NAME}"), Duration::from_millis(500));
        let error = fails_with(text, || enqueue(&store, DEFAULT)).await;
        assert!(error.is_transient() && !error.may_be_applied(), "{error:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_connection_leaves_a_frozen_primary_when_the_sentinels_do() {
    let mut servers = Sentinels::start(1).unwrap();
    let frozen = ServerConfig::default().start().unwrap();
    frozen.query::<()>("CLIENT PAUSE 600000 ALL").unwrap();
    let primary = servers.primary().port();
    let sentinel = &servers.sentinels()[0];
    sentinel.query::<()>(&format!("SENTINEL MONITOR other 127.0.0.1 {} 3", frozen.port())).unwrap();
    let store =
        store_within(&format!("redis+sentinel://127.0.0.1:{}/other", sentinel.port()), Duration::from_secs(600));
    let call = tokio::spawn(async move { enqueue(&store, DEFAULT).await });
    let has_asked = || sentinel.query::<String>("CLIENT LIST").unwrap().contains("get-master-addr");
    eventually("the store has asked", || async { has_asked().then_some(()) }).await;
    sentinel.query::<()>("SENTINEL REMOVE other").unwrap();
    sentinel.query::<()>(&format!("SENTINEL MONITOR other 127.0.0.1 {primary} 3")).unwrap();
    promptly("the enqueue", call).await.unwrap().unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_majority_of_the_sentinels_decides() {
    let mut servers = Sentinels::start(1).unwrap();
    let other = ServerConfig::default().start().unwrap();
    let monitor = format!("SENTINEL MONITOR {PRIMARY_NAME} 127.0.0.1 {} 3", other.port());
    let store = store(&url_with_user(&servers));
    let primary = ("primary", format!("127.0.0.1:{}", other.port()));
    other.query::<()>("ACL SETUSER dtq on >pw ~* +@all").unwrap();
    store.queues().await.unwrap();
    // The first sentinel misses this change.
    for sentinel in &servers.sentinels()[1..] {
        sentinel.query::<()>(&format!("SENTINEL REMOVE {PRIMARY_NAME}")).unwrap();
        sentinel.query::<()>(&monitor).unwrap();
    }
    let has_changed = || async { store.describe().await.ok().filter(|store| store.settings.contains(&primary)) };
    eventually("the store uses the other primary", has_changed).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_primary_that_can_lose_tasks_is_reported() {
    let servers = Sentinels::start(1).unwrap();
    let plain = store(&servers.url());
    let with = |count| store(&format!("{}?replicas={count}", servers.url()));
    assert!(warnings(&plain).await.contains("min-replicas-to-write is 0"));
    assert!(!warnings(&with(1)).await.contains("replica"));
    assert!(warnings(&with(2)).await.contains("replicas=2 and the primary has 1"));
    servers.primary().query::<()>("CONFIG SET min-replicas-to-write 1").unwrap();
    assert!(!warnings(&plain).await.contains("replica"));
}

#[tokio::test]
async fn each_wrong_url_has_its_remedy_and_shows_no_password() {
    let w = World::sentinel().await;
    let url = w.place();
    let port = w.server().port();
    assert!(warnings(&store(&format!("{url}&server_name=localhost"))).await.contains("has no replica"));
    for (wrong, remedy) in [
        (url.replace("/main?", "/other?"), "has no primary named \"other\""),
        (url.replace("=watcher", "=hunter2"), "sentinel_password"),
        (url.replace("&sentinel_password=watcher", ""), "sentinel_password"),
        (url.replace(":pw@", ":hunter2@"), "the user and the password in the URL"),
        (format!("{url}&server_name=other.example"), "not valid for \"other.example\""),
        (
            url.replace("+sentinel://dtq:pw", "://:watcher")
                .replace("/main?", "?")
                .replace("&sentinel_password=watcher", ""),
            "it is a sentinel",
        ),
        (format!("redis+sentinel://127.0.0.1:{port}/main"), "is not a sentinel"),
        (format!("redis+cluster://127.0.0.1:{port}"), "it is not a cluster"),
    ] {
        let error = store(&wrong).probe().await.unwrap_err();
        let text = format!("{error} {error:?}");
        assert!(!error.is_transient() && text.contains(remedy), "{wrong}: {text}");
        assert!(!text.contains("hunter2") && !text.contains("watcher"), "{text}");
    }
}
