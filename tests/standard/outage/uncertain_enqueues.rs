//! An error says that a task may have been stored only where that is possible.

use std::sync::Arc;

use dtq::Client;
use dtq::store::redis::{RedisOptions, RedisStore};
use dtq_tests::{Program, Proxy, RedisServer, World, run, task};

const DOUBT: &str = "may have been stored";

#[dtq::task]
async fn is_not_sent(mark: String) {
    drop(mark);
}

/// Enqueues a task, and returns the error.
async fn error_of(client: &Client) -> String {
    is_not_sent::enqueue("unsent-mark".into()).on(client).await.unwrap_err().to_string()
}

#[tokio::test]
async fn a_refused_connection_leaves_no_doubt() {
    let client = Client::connect("redis://127.0.0.1:1/").unwrap();
    let error = error_of(&client).await;
    assert!(error.contains("cannot be reached") && !error.contains(DOUBT), "{error}");
    let ended = run(Program::command(&["enqueue", "quick", r#"{"n":1}"#]).env("DTQ_URL", "redis://127.0.0.1:1/"));
    assert!(ended.err.contains("cannot be reached") && !ended.err.contains(DOUBT), "{ended:?}");
}

#[tokio::test]
async fn a_refusal_of_the_store_leaves_no_doubt() {
    let w = World::redis().await;
    let client = Client::with_store(w.store());
    w.enqueue(task("a")).await;
    let _: () = w.server().command(&["CONFIG", "SET", "min-replicas-to-write", "1"]);
    let error = error_of(&client).await;
    assert!(error.contains("NOREPLICAS") && !error.contains(DOUBT), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lost_reply_leaves_a_doubt() {
    let server = RedisServer::start();
    let proxy = Proxy::to(server.port()).await.unwrap();
    let store = RedisStore::connect(&proxy.url(), RedisOptions::default()).unwrap();
    let client = Client::with_store(Arc::new(store));
    client.queues().await.unwrap();
    // The reply to the repeated call is lost, too.
    proxy.lose_replies_to(*b"unsent-mark", 2);
    let error = error_of(&client).await;
    assert!(error.contains(DOUBT), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn tasks_of_earlier_steps_leave_a_doubt() {
    let server = RedisServer::start();
    let client = Client::connect(&server.url()).unwrap();
    // A key of the second queue has another type, so its step fails after that of the first queue was applied.
    client.enqueue_raw(vec![task("a").queue("broken").build()]).await.unwrap();
    for key in server.command::<Vec<String>>(&["KEYS", "*{broken}*"]) {
        let _: String = server.command(&["SET", &key, "x"]);
    }
    let tasks = vec![task("a").build(), task("a").queue("broken").build()];
    let error = client.enqueue_raw(tasks).await.unwrap_err().to_string();
    assert!(error.contains(DOUBT), "{error}");
}
