//! Server settings that users should know of, and passwords that must not be shown.

use dtq::store::redis::{RedisOptions, RedisStore};
use dtq::store::{AdminStore, EnqueueOutcome, PruneRequest, Store, StoreError, TaskStore};
use dtq_tests::{RedisServer, claim_request, promptly, task, worker_rights};

fn store(url: &str) -> RedisStore {
    RedisStore::connect(url, RedisOptions::default()).unwrap()
}

#[tokio::test]
async fn raw_keys_a_server_that_may_evict_tasks_is_refused() {
    for policy in ["allkeys-lru", "allkeys-random", "allkeys-lfu"] {
        let server = RedisServer::start_with(&["--maxmemory-policy", policy]);
        let error = store(&server.url()).probe().await.unwrap_err();
        assert!(matches!(error, StoreError::Unusable { .. }) && !error.is_transient(), "{error:?}");
        assert!(error.to_string().contains(policy) && error.to_string().contains("noeviction"), "{error}");
        let options = RedisOptions::default().allow_eviction(true);
        let warnings = RedisStore::connect(&server.url(), options).unwrap().probe().await.unwrap();
        assert!(warnings.iter().any(|warning| warning.message.contains(policy)), "{warnings:?}");
    }
}

#[tokio::test]
async fn raw_keys_a_server_that_evicts_only_what_expires_is_accepted() {
    let server = RedisServer::start_with(&["--maxmemory-policy", "volatile-lru"]);
    store(&server.url()).probe().await.unwrap();
}

#[tokio::test]
async fn raw_keys_a_server_without_persistence_is_warned_of() {
    let server = RedisServer::start();
    let warnings = store(&server.url()).probe().await.unwrap();
    assert!(warnings.iter().any(|warning| warning.remedy.contains("appendonly")), "{warnings:?}");
}

#[tokio::test]
async fn raw_keys_a_user_without_admin_rights_can_work() {
    let server = RedisServer::start();
    let words = [
        "ACL",
        "SETUSER",
        "small",
        "on",
        ">pw",
        "~dtq:*",
        "resetchannels",
        "&dtq:*",
        "+@all",
        "-@dangerous",
        "-@admin",
    ];
    let _: () = server.command(&words);
    let store = store(&server.url_as("small:pw"));
    let warnings = store.probe().await.unwrap();
    assert!(!warnings.is_empty(), "the settings cannot be seen, which is worth a warning");
    store.enqueue(vec![task("a").build()]).await.unwrap();
    assert_eq!(store.claim(claim_request(1)).await.unwrap().deliveries.len(), 1);
}

#[tokio::test]
async fn raw_keys_a_denied_command_names_the_rights_of_the_documented_user() {
    let server = RedisServer::start();
    let store = store(&server.worker_url());
    let rights = worker_rights();
    let all: Vec<_> = ["ACL", "SETUSER", "dtq"].into_iter().chain(rights.iter().map(String::as_str)).collect();
    for denied in [&["-xadd"][..], &["-@scripting"], &["resetkeys"]] {
        let _: () = server.command(&[&["ACL", "SETUSER", "dtq"], denied].concat());
        let error = store.enqueue(vec![task("a").build()]).await.unwrap_err();
        assert!(matches!(error, StoreError::Unusable { .. }), "{denied:?}: {error:?}");
        for right in rights.iter().filter(|right| right.starts_with(['+', '-', '~'])) {
            assert!(error.to_string().contains(right), "{right} is not in {error}");
        }
        let _: () = server.command(&all);
        store.enqueue(vec![task("a").build()]).await.unwrap();
    }
}

#[tokio::test]
async fn raw_keys_the_password_is_in_no_error() {
    const SECRET: &str = "hunter2-secret";
    let server = RedisServer::start_with(&["--requirepass", "another"]);
    let mut errors = Vec::new();
    for who in [format!(":{SECRET}"), format!("user:{SECRET}")] {
        errors.push(store(&server.url_as(&who)).probe().await.unwrap_err());
    }
    let url = server.url_as(&format!(":{SECRET}"));
    drop(server);
    let gone = store(&url);
    errors.push(promptly("the call gives up", gone.probe()).await.unwrap_err());
    errors.push(promptly("the call gives up", gone.enqueue(vec![task("a").build()])).await.unwrap_err());
    for url in [
        format!("redis://:{SECRET}@"),
        format!("redis://:{SECRET}@host:notaport/"),
        format!("redis://:{SECRET}@host/notadatabase"),
        format!("http://:{SECRET}@host/"),
        format!("redis://:{SECRET}@ho st/"),
    ] {
        errors.extend(RedisStore::connect(&url, RedisOptions::default()).err());
    }
    assert!(errors.len() >= 6, "only {} errors", errors.len());
    for error in errors {
        assert!(!format!("{error} {error:?}").contains(SECRET), "{error:?}");
    }
}

#[tokio::test]
async fn raw_keys_a_wrong_password_is_final_and_the_right_one_works() {
    let server = RedisServer::start_with(&["--requirepass", "open sesame"]);
    let error = store(&server.url()).probe().await.unwrap_err();
    assert!(matches!(error, StoreError::Unusable { .. }), "{error:?}");
    let right = store(&server.url_as(":open%20sesame"));
    right.probe().await.unwrap();
    assert!(matches!(right.enqueue(vec![task("a").build()]).await.unwrap()[..], [EnqueueOutcome::New(_)]));
}

#[tokio::test]
async fn raw_keys_a_debug_print_of_the_store_shows_no_password() {
    let store = store("redis://user:hunter2-secret@localhost/");
    assert!(!format!("{store:?}").contains("hunter2-secret"));
}

#[tokio::test]
async fn raw_keys_a_missing_password_is_never_the_fault_of_a_long_call() {
    let server = RedisServer::start_with(&["--requirepass", "open sesame"]);
    let store = store(&server.url());
    // Too many arguments for a client that is not authenticated.
    let error = store.enqueue(vec![task("a").build(); 3]).await.unwrap_err();
    assert!(matches!(error, StoreError::Unusable { .. }), "{error:?}");
    assert!(error.to_string().contains("it requires a password"), "{error}");
}

#[tokio::test]
async fn raw_keys_a_server_without_info_is_warned_of() {
    let server = RedisServer::start_with(&["--rename-command", "INFO", "hidden-info"]);
    let store = store(&server.url());
    let warnings = store.probe().await.unwrap();
    assert!(warnings.iter().any(|warning| warning.message.contains("settings are unknown")), "{warnings:?}");
    store.describe().await.unwrap();
    store
        .prune(PruneRequest { queue: Default::default(), keep: None, min_age: Default::default(), actor: None })
        .await
        .unwrap();
}
