//! The dashboard with 1,000,000 ready tasks, 200,000 dead letters, 300 queues and payloads of 1 MiB.
//!
//! A debug build takes minutes to fill such a store. So the gate has a fiftieth of the tasks, with the same bounds. For
//! all: `cargo test-standard large_store -- --ignored --nocapture --test-threads 1`.
//!
//! The checks count bytes and commands. Times depend on the machine, so they are only printed.

#![allow(clippy::print_stdout, reason = "the times are for people")]

use std::time::Instant;

use bytes::Bytes;
use dtq_tests::{info, task, with};
use futures_util::future::join_all;

use super::*;

const PAGES: [&str; 9] = [
    "/overview",
    "/overview?span=7d",
    "/queue?name=default",
    "/failures",
    "/tasks",
    "/tasks?filter=queue:large",
    "/workers",
    "/schedules",
    "/activity",
];

/// The tasks in one fiftieth of the store.
const READY: usize = 20_000;
const DEAD: usize = 4_000;

/// Runs a future while Tokio's clock stands still, so that no request, scan or cached value expires on a busy machine.
async fn without_time_limits<T>(future: impl Future<Output = T>) -> T {
    // A paused clock does not jump to the next timer while a blocking task runs.
    let (_running, ended) = std::sync::mpsc::channel::<()>();
    tokio::task::spawn_blocking(move || ended.recv());
    tokio::time::pause();
    let output = future.await;
    tokio::time::resume();
    output
}

/// Returns one of the large tasks.
async fn fill(w: &World, parts: usize) -> TaskId {
    let names: Vec<_> = (2..300).map(|number| format!("q{number}")).chain(["default".into(), "large".into()]).collect();
    let queues = names.iter().map(|name| queue(name)).collect();
    w.heartbeat(with!(info("w1"), queues = queues, tasks = vec!["charge".into()]), ALIVE).await;
    for _ in 0..parts {
        fail_many(w, DEAD, || task("charge"), "timed out").await;
    }
    for _ in 0..parts {
        w.enqueue_new(vec![task("charge").build(); READY]).await;
    }
    let payload = Bytes::from(format!(r#"{{"a":"{}"}}"#, "x".repeat((1 << 20) - 8)));
    let large = w.enqueue_new(vec![task("charge").queue("large").payload(payload).build(); 50]).await.remove(0);
    w.enqueue_new(names[..298].iter().map(|name| task("charge").queue(name).build()).collect()).await;
    // 40 queues were busy for the whole hour.
    for _ in 0..60 {
        w.advance(MINUTE);
        join_all(names[260..].iter().map(|name| count_attempts(w, name, 10, if name == "default" { 90 } else { 0 })))
            .await;
    }
    large
}

/// Opens a page for 50 viewers at once. Returns how long that took.
async fn view(w: &World, path: &str) -> Duration {
    let site = site(w, Role::Operate);
    let began = Instant::now();
    for page in without_time_limits(join_all((0..50).map(|_| get(&site, path)))).await {
        assert!(page.status == 200 && page.html.len() < 100_000, "{path}: {}, {} bytes", page.status, page.html.len());
    }
    began.elapsed()
}

async fn large_payloads_are_downloads(w: &World, id: &TaskId) {
    let list = without_time_limits(open(w, "/tasks?filter=queue:large")).await;
    assert_eq!(list.html.matches("type=\"checkbox\"").count(), 50);
    let page = open(w, &format!("/task?id={id}")).await;
    assert!(page.html.len() < 100_000);
    assert_eq!(page.follow("Download 1,048,576 bytes").await.html.len(), 1 << 20);
}

async fn all_dead_letters_are_requeued_once(w: &World, parts: usize) {
    let page = without_time_limits(open(w, "/failures")).await.press("Requeue 1,000+", &[("confirm", "default")]).await;
    assert_eq!(page.headline(), format!("{},000 requeued.", parts * DEAD / 1000));
    assert_eq!((w.stats().await.queued, w.stats().await.dead_letters), ((parts * (READY + DEAD)) as u64, 0));
}

async fn on_sqlite(parts: usize) {
    let w = &World::sqlite().await;
    let large = fill(w, parts).await;
    for path in PAGES {
        println!("SQLite {path}: {:.0?}", view(w, path).await);
    }
    large_payloads_are_downloads(w, &large).await;
    all_dead_letters_are_requeued_once(w, parts).await;
}

async fn on_redis(parts: usize) {
    let w = &World::redis().await;
    let large = fill(w, parts).await;
    let server_time = || {
        let info: String = w.server().command(&["INFO", "cpu"]);
        let seconds = |name| between(&info, name, "\r").next().unwrap().parse::<f64>().unwrap();
        Duration::from_secs_f64(seconds("used_cpu_sys:") + seconds("used_cpu_user:"))
    };
    for path in PAGES {
        w.server().command::<()>(&["CONFIG", "RESETSTAT"]);
        let before = server_time();
        let time = view(w, path).await;
        let stats: String = w.server().command(&["INFO", "commandstats"]);
        let commands: u64 = between(&stats, ":calls=", ",").map(|calls| calls.parse::<u64>().unwrap()).sum();
        println!("Redis {path}: {time:.0?}, {:.0?} of the server, {commands} commands", server_time() - before);
        // Each call of the library also reads the format of its queue.
        let calls: u64 = between(&stats, "cmdstat_fcall:calls=", ",").map(|calls| calls.parse::<u64>().unwrap()).sum();
        assert!(commands - calls < 300 * 43 && !stats.contains("cmdstat_scan"), "{path}: {stats}");
    }
    large_payloads_are_downloads(w, &large).await;
    all_dead_letters_are_requeued_once(w, parts).await;
}

#[tokio::test]
async fn sqlite() {
    on_sqlite(1).await;
}

#[tokio::test]
#[ignore = "takes minutes"]
async fn sqlite_with_a_million_tasks() {
    on_sqlite(50).await;
}

#[tokio::test]
async fn redis() {
    on_redis(1).await;
}

#[tokio::test]
#[ignore = "takes minutes"]
async fn redis_with_a_million_tasks() {
    on_redis(50).await;
}

#[tokio::test]
async fn recent_dead_letters_are_counted_exactly_if_only_old_ones_are_unread() {
    let w = &World::sqlite().await;
    fail_many(w, 1001, || task("charge"), "timed out").await;
    without_time_limits(open(w, "/failures")).await.has("Dead letters", "1,000+");

    w.advance(9 * HOUR);
    fail_many(w, 3, || task("refund"), "declined").await;
    without_time_limits(open(w, "/failures")).await.shows("TaskrefundDead letters3First").has("Dead letters", "97+");
    assert!(!open(w, "/failures").await.html.contains("997+"), "only one page of old dead letters is read");
}
