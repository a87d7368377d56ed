//! The problems of a store have remedies that suit it, in `doctor` and on the overview.

use dtq::{SqliteOptions, Synchronous};
use dtq_tests::{on_all_stores, task, temp_dir};

use super::*;

async fn assert_remedy(client: Client, problem: &str, remedy: &str) {
    let site: Router = Site::new(client, |_| Some(Access::new("ann", Role::Operate))).router();
    let (doctor, overview) = tokio::join!(get(&site, "/api/v1/doctor"), get(&site, "/overview"));
    let report: serde_json::Value = serde_json::from_str(&doctor.html).unwrap();
    let results = report["items"].as_array().unwrap();
    let result = results.iter().find(|result| format!("{} {}", result["message"], result["facts"]).contains(problem));
    let found = result.and_then(|result| result["remedy"].as_str()).unwrap_or_default();
    assert!(found.contains(remedy), "{report}");
    overview.shows(problem).shows(&remedy.replace('`', ""));
}

async fn a_store_on_which_no_worker_can_start(w: &World) {
    w.enqueue(task("a")).await;
    let remedy = if w.is_redis() {
        w.server().command::<()>(&["CONFIG", "SET", "maxmemory-policy", "allkeys-lru"]);
        "configuration file"
    } else if w.is_postgres() {
        w.tables().execute("ALTER TABLE once RENAME TO renamed");
        "migrate --grant USER"
    } else {
        w.tables().execute("PRAGMA application_id = 1");
        "its own writable file"
    };
    assert_remedy(client(w), "cannot be used", remedy).await;
    if w.is_postgres() {
        // Later tests reuse the schema.
        w.tables().execute("ALTER TABLE renamed RENAME TO once");
    }
}

on_all_stores!(a_store_on_which_no_worker_can_start);

#[tokio::test]
async fn a_server_that_cannot_be_reached() {
    for (url, remedy) in [("postgres://jobs@127.0.0.1:1/jobs", "pg_isready"), ("redis://127.0.0.1:1", "redis-cli ping")]
    {
        assert_remedy(Client::connect(url).unwrap(), "127.0.0.1:1", remedy).await;
    }
}

#[tokio::test]
async fn a_file_that_can_lose_commits() {
    let dir = temp_dir();
    let options = SqliteOptions::default().synchronous(Synchronous::Normal);
    let client = Client::sqlite(dir.path().join("tasks.db"), options).unwrap();
    assert_remedy(client, "The store is at risk", "Synchronous::Full").await;
}

#[tokio::test]
async fn a_foreign_key_on_a_redis_server() {
    let w = &World::redis().await;
    w.enqueue(task("a")).await;
    w.server().command::<()>(&["SET", "dtq:{default}:counters", "text"]);
    assert_remedy(client(w), "default cannot be read.", "RENAME").await;
}
