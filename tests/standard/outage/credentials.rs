//! Passwords and tokens that change while a program runs.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

use dtq::{Client, Credentials, CredentialsProvider, RedisOptions};
use dtq_tests::{Program, ProgramFixture, RedisServer, TIMEOUT, eventually, run, task, temp_dir};

use super::{Site, assert_works};

/// Replaces the password of the user `w`, and closes its connections.
fn rotate(server: &RedisServer, password: &str) {
    let _: () =
        server.command(&["ACL", "SETUSER", "w", "on", "resetpass", &format!(">{password}"), "~*", "&*", "+@all"]);
    let _: i64 = server.command(&["CLIENT", "KILL", "USER", "w"]);
}

fn refusal(url: &str, options: RedisOptions) -> String {
    Client::redis(url, options).unwrap_err().to_string()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_worker_reads_its_password_file_again_for_each_connection() {
    let mut site = Site::new().await;
    let dir = temp_dir();
    let file = dir.path().join("password");
    std::fs::write(&file, "hunter2\n").unwrap();
    rotate(&site.server, "hunter2");
    site.fixture.url = format!("{}?password_file={}", site.proxy.url().replace("//", "//w@"), file.display());
    let program = site.worker(&[]).await;
    let slow = site.fixture.enqueue::<u32>("slow").await;
    site.fixture.reported("started 1").await;

    rotate(&site.server, "hunter3");
    program.logs("password_file", 1).await;
    std::fs::write(&file, "hunter3\n").unwrap();
    site.fixture.release();
    assert_works(&site.fixture, &program).await;
    assert_eq!(slow.result(TIMEOUT).await.unwrap(), 1);
    assert!(!program.log().contains("hunter"), "{}", program.log());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_callback_supplies_the_login_and_its_failure_is_an_outage() {
    let server = RedisServer::start();
    let token = Arc::new(Mutex::new(Some("first")));
    let current = token.clone();
    let credentials = CredentialsProvider::new(move || {
        let token = *current.lock().unwrap();
        async move { Ok(Credentials::new("w", token.ok_or("the token service is down")?)) }
    });
    let client = Client::redis(&server.url(), RedisOptions::default().credentials(credentials)).unwrap();
    rotate(&server, "first");
    client.queues().await.unwrap();

    *token.lock().unwrap() = None;
    rotate(&server, "second");
    let is_explained =
        |error: &dtq::StoreError| error.to_string().contains("could not be fetched: the token service is down");
    let error = eventually("a connection fails", || async { client.queues().await.err().filter(is_explained) }).await;
    assert!(error.is_transient() && !error.may_be_applied(), "{error}");
    *token.lock().unwrap() = Some("second");
    client.queues().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_panic_in_the_callback_fails_only_that_connection() {
    let server = RedisServer::start();
    let is_broken = Arc::new(AtomicBool::new(true));
    let panics = is_broken.clone();
    let credentials = CredentialsProvider::new(move || {
        assert!(!panics.load(Ordering::SeqCst), "no token");
        async { Ok(Credentials::new("w", "secret")) }
    });
    let client = Client::redis(&server.url(), RedisOptions::default().credentials(credentials)).unwrap();
    rotate(&server, "secret");
    let error = client.queues().await.unwrap_err();
    assert!(error.is_transient() && error.to_string().contains("the callback panicked"), "{error}");
    is_broken.store(false, Ordering::SeqCst);
    client.queues().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn the_connect_function_of_a_program_serves_its_worker_and_its_commands() {
    let server = RedisServer::start();
    let command = |arguments: &[&str]| {
        let mut command = Program::command_of(env!("CARGO_BIN_EXE_e2e_connects"), arguments);
        command.env("TOKEN", "secret");
        command
    };
    assert!(run(&mut command(&[])).err.contains("needs a Redis server: set DTQ_URL"));

    rotate(&server, "secret");
    let _: () = server.command(&["ACL", "SETUSER", "default", "off"]);
    let _worker = Program::start(&mut command(&["--url", &server.url()]));
    let enqueued = run(&mut command(&["--url", &server.url(), "enqueue", "double", r#"{"n":21}"#]));
    assert_eq!(enqueued.code, Some(0), "{enqueued:?}");
    let record = || run(&mut command(&["--url", &server.url(), "get", enqueued.out.trim(), "--json"])).out;
    eventually("the task has a result", || async { record().contains(r#""result":42"#).then_some(()) }).await;
}

#[test]
fn a_password_has_only_one_source_and_its_file_must_be_usable() {
    let dir = temp_dir();
    let file = dir.path().join("password");
    let url = format!("redis://localhost?password_file={}", file.display());
    assert!(refusal(&url, RedisOptions::default()).contains("password cannot be read"));
    std::fs::write(&file, "\n").unwrap();
    assert!(refusal(&url, RedisOptions::default()).contains("is empty"));

    std::fs::write(&file, "hunter2").unwrap();
    assert!(refusal(&url.replace("//", "//:pw@"), RedisOptions::default()).contains("remove one of them"));
    let credentials = CredentialsProvider::new(|| async { Ok(Credentials::password("token")) });
    assert!(refusal(&url, RedisOptions::default().credentials(credentials)).contains("remove the password"));
}

#[tokio::test(flavor = "multi_thread")]
async fn the_url_sets_the_key_prefix() {
    let server = RedisServer::start();
    let url = format!("{}?prefix=shop", server.url());
    let fixture = ProgramFixture::at(url.clone());
    let _program = fixture.worker(&[]).await;
    fixture.send::<u64>(task("quick").build()).await.result(TIMEOUT).await.unwrap();
    assert!(server.keys().iter().all(|key| key.starts_with("shop:")), "{:?}", server.keys());

    assert!(refusal(&url, RedisOptions::default().prefix("other")).contains("set only one"));
    assert!(refusal("redis://localhost?prefix={a}", RedisOptions::default()).contains("contains a brace"));
}
