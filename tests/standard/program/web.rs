//! The HTTP API of a worker program, and of the command `serve`.

use std::time::Duration;

use dtq_tests::{Program, ProgramFixture, World, eventually, http, on_all_stores, promptly, run, task, temp_dir};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;

/// Creates an API key, and returns its secret and its entry for the settings.
fn create_key(arguments: &[&str]) -> (String, String) {
    let created = run(Program::command(&["serve", "key"]).args(arguments));
    (created.out.trim().to_owned(), created.err.split("DTQ_KEYS=").nth(1).unwrap().trim().trim_matches('\'').to_owned())
}

/// Returns the header with which a browser answers a response that sets a cookie.
fn cookie_of(response: &http::Response) -> String {
    let cookie = response.head.split("set-cookie: ").nth(1).unwrap().split(';').next().unwrap();
    format!("Cookie: other=1; {cookie}")
}

#[tokio::test]
async fn slow_clients_lock_out_neither_probes_nor_visitors() {
    let files = getrlimit(Resource::Nofile);
    setrlimit(Resource::Nofile, Rlimit { current: files.current.map(|current| current.max(4096)), ..files }).unwrap();
    let (secret, keys) = create_key(&["ann", "--role", "operate"]);
    let program = Program::start(Program::command(&["--listen", "127.0.0.1:0"]).env("DTQ_KEYS", keys));
    let address = program.http_address().await;
    let key = format!("Authorization: Bearer {secret}");
    let mut events = http::begin(&address, "GET /api/v1/events", &[&key, "Accept: text/event-stream"], "").await;
    http::read_until(&mut events, "id: ").await;

    let mut unfinished = Vec::new();
    for _ in 0..520 {
        let mut stream = TcpStream::connect(&address).await.unwrap();
        stream.write_all(b"POST /login HTTP/1.1\r\nHost: localhost\r\nContent-Length: 9\r\n\r\nkey=").await.unwrap();
        unfinished.push(stream);
    }
    assert_eq!(promptly("the probe", http::get(&address, "/livez", &[])).await.status, 200);

    // The stream is the oldest connection, but it has a key.
    let headers = [&key, "Content-Type: application/json"];
    let enqueued =
        http::send(&address, "POST /api/v1/tasks", &headers, r#"{"task": "quick", "payload": {"n": 1}}"#).await;
    http::read_until(&mut events, enqueued.body["id"].as_str().unwrap()).await;
}

async fn all_servers_share_a_session_until_it_ends(w: &World) {
    let (secret, keys) = create_key(&["ann", "--role", "read"]);
    let url = ProgramFixture::new(w).url;
    w.pause("default").await;
    let serve = |keys: &str| {
        Program::start(Program::command(&["--url", &url, "--listen", "127.0.0.1:0", "serve"]).env("DTQ_KEYS", keys))
    };
    let servers = [serve(&keys), serve(&keys), serve(&create_key(&["ann", "--role", "read"]).1)];
    let [first, second, rotated] = &servers;
    let status = async |server: &Program, path: &str, header: &str| {
        http::get(&server.http_address().await, path, &[header]).await.status
    };
    let log_in = async || http::send(&first.http_address().await, "POST /login", &[], &format!("key={secret}")).await;

    let response = log_in().await;
    assert!(!response.head.contains(&secret[4..]), "{response:?}");
    let (cookie, other_browser) = (cookie_of(&response), cookie_of(&log_in().await));
    assert_eq!([status(first, "/workers", &cookie).await, status(second, "/workers", &cookie).await], [200, 200]);
    assert_eq!(status(rotated, "/workers", &cookie).await, 303, "this server no longer has the key");

    // A session is not a key, and a key is not a session.
    let value = cookie.rsplit('=').next().unwrap();
    assert_eq!(status(first, "/api/v1/status", &cookie).await, 401);
    assert_eq!(status(first, "/api/v1/status", &format!("Authorization: Bearer {value}")).await, 401);
    assert_eq!(status(first, "/workers", &format!("Cookie: dtq_session={secret}")).await, 303);
    assert_eq!(status(first, "/workers", &format!("{cookie}0")).await, 303);

    let logged_out = http::send(&second.http_address().await, "POST /logout", &[&cookie], "").await;
    assert!(logged_out.status == 303 && logged_out.head.contains("dtq_session=;"), "{logged_out:?}");
    assert_eq!([status(first, "/workers", &cookie).await, status(second, "/workers", &cookie).await], [303, 303]);
    assert_eq!(status(first, "/workers", &other_browser).await, 200);
}

async fn a_stream_and_a_form_end_with_their_session(w: &World) {
    let (secret, keys) = create_key(&["ann", "--role", "operate"]);
    let id = w.enqueue(task("a")).await;
    let arguments = ["--url", &ProgramFixture::new(w).url, "--listen", "127.0.0.1:0", "serve"];
    let server = Program::start(Program::command(&arguments).env("DTQ_KEYS", keys));
    let address = server.http_address().await;
    let cookie = cookie_of(&http::send(&address, "POST /login", &[], &format!("key={secret}")).await);
    let mut stream = http::begin(&address, &format!("GET /watch?id={id}"), &[&cookie], "").await;
    http::read_until(&mut stream, "queued").await;

    http::send(&address, "POST /logout", &[&cookie], "").await;
    http::read_until(&mut stream, "\r\n0\r\n\r\n").await;
    let form = http::send(&address, "POST /act", &[&cookie], "action=pause&queue=default&reason=x").await;
    let login = form.head.split("location: ").nth(1).unwrap().lines().next().unwrap();
    assert!(http::get(&address, &format!("/{login}"), &[]).await.text.contains("othing was changed"));
}

async fn a_key_for_a_group_opens_no_page(w: &World) {
    let (secret, keys) = create_key(&["shop", "--role", "submit", "--all-tasks", "--group", "shop"]);
    let id = w.enqueue(task("a").group("rival")).await;
    let arguments = ["--url", &ProgramFixture::new(w).url, "--listen", "127.0.0.1:0", "serve"];
    let server = Program::start(Program::command(&arguments).env("DTQ_KEYS", keys));
    let address = server.http_address().await;
    let login = http::send(&address, "POST /login", &[], &format!("key={secret}")).await;
    assert!(login.status == 403 && !login.head.contains("set-cookie"), "{login:?}");

    let key = format!("Authorization: Bearer {secret}");
    let of_task = ["task", "watch", "download"].map(|page| format!("GET /{page}?id={id}"));
    let others = ["GET /overview", "GET /tasks", "GET /search?q=rival", "GET /confirm?action=cancel", "POST /bulk"];
    for request in of_task.iter().map(String::as_str).chain(others) {
        let response = http::send(&address, request, &[&key], "").await;
        assert!(response.status == 403 && !response.text.contains("rival"), "{request}: {response:?}");
    }
}

on_all_stores!(
    all_servers_share_a_session_until_it_ends,
    a_stream_and_a_form_end_with_their_session,
    a_key_for_a_group_opens_no_page,
);

#[tokio::test]
async fn a_session_works_on_a_full_store_expires_and_needs_the_store() {
    let (secret, keys) = create_key(&["ann", "--role", "operate"]);
    let mut server = dtq_tests::RedisServer::start();
    let mut command = Program::command(&["--url", &server.url(), "--listen", "127.0.0.1:0", "serve"]);
    let program = Program::start(command.env("DTQ_KEYS", keys));
    let address = program.http_address().await;
    let log_in = async || cookie_of(&http::send(&address, "POST /login", &[], &format!("key={secret}")).await);
    let status = async |cookie: &str| http::get(&address, "/workers", &[cookie]).await.status;

    let cookie = log_in().await;
    server.advance(Duration::from_secs(11 * 3600));
    assert_eq!(status(&cookie).await, 200);
    server.advance(Duration::from_secs(3600));
    assert_eq!(status(&cookie).await, 303);

    server.command::<()>(&["CONFIG", "SET", "maxmemory", "1"]);
    let cookie = log_in().await;
    assert_eq!(status(&cookie).await, 200);

    server.kill().unwrap();
    assert_eq!(status(&cookie).await, 503);
    let form = http::send(&address, "POST /act", &[&cookie], "action=pause&queue=default&reason=typed").await;
    assert!(form.text.contains("Nothing was changed.") && form.text.contains("value=\"typed\""), "{form:?}");
    let logged_out = http::send(&address, "POST /logout", &[&cookie], "").await;
    assert!(logged_out.status == 503 && logged_out.head.contains("dtq_session=;"), "{logged_out:?}");
}

#[tokio::test]
async fn a_key_from_the_command_line_is_restricted_to_its_groups() {
    let (secret, keys) =
        create_key(&["shop", "--role", "submit", "--all-tasks", "--group", "shop, inc.", "--group", "shop/*"]);
    let mut command = Program::command(&["--listen", "127.0.0.1:0"]);
    let program = Program::start(command.env("DTQ_KEYS", keys));
    let address = program.http_address().await;
    let headers = [&format!("Authorization: Bearer {secret}"), "Content-Type: application/json"];
    for (group, status) in [("shop, inc.", 202), ("shop/7", 202), ("shop", 403)] {
        let request = serde_json::json!({ "task": "for_shop", "payload": { "shop": group } }).to_string();
        assert_eq!(http::send(&address, "POST /api/v1/tasks", &headers, &request).await.status, status, "{group}");
    }
}

#[tokio::test]
async fn a_worker_answers_while_its_handlers_block_all_threads() {
    let dir = temp_dir();
    let path = dir.path().to_owned();
    let program = Program::start_in(dir, &mut Program::command(&["--listen", "127.0.0.1:0"]));
    let address = program.http_address().await;
    http::await_status(&address, "/readyz", 200).await;
    let folder = serde_json::json!({ "folder": path }).to_string();
    // More than the runtime has threads.
    for _ in 0..std::thread::available_parallelism().unwrap().get() + 2 {
        let ended = run(Program::command(&["enqueue", "block", &folder]).current_dir(&path));
        assert_eq!(ended.code, Some(0), "{ended:?}");
    }
    eventually("a handler blocks", || async { (!program.file("reports").is_empty()).then_some(()) }).await;
    assert_eq!(http::get(&address, "/livez", &[]).await.status, 200);
    assert_eq!(http::get(&address, "/api/v1/status", &[&program.http_key().await]).await.status, 200);
}

#[tokio::test]
async fn a_stalled_worker_fails_its_liveness_probe() {
    let dir = temp_dir();
    let path = dir.path().to_owned();
    let mut command = Program::command(&["--listen", "127.0.0.1:0", "--stall-timeout", "500ms", "--concurrency", "1"]);
    let program = Program::start_in(dir, command.env("TOKIO_WORKER_THREADS", "1"));
    let address = program.http_address().await;
    http::await_status(&address, "/readyz", 200).await;
    http::await_status(&address, "/livez", 200).await;

    let folder = serde_json::json!({ "folder": path }).to_string();
    run(Program::command(&["enqueue", "block", &folder]).current_dir(&path));
    http::await_status(&address, "/livez", 503).await;
    program.logs("worker stalled", 1).await;
}

#[tokio::test]
async fn metrics_count_the_attempts_of_the_process() {
    let dir = temp_dir();
    let path = dir.path().to_owned();
    std::fs::write(path.join("release"), "").unwrap();
    let program = Program::start_in(dir, &mut Program::command(&["--listen", "127.0.0.1:0", "--concurrency", "7"]));
    let address = program.http_address().await;
    let folder = serde_json::json!({ "folder": path }).to_string();
    let id = run(Program::command(&["enqueue", "slow", &folder]).current_dir(&path)).out;
    let ended = run(Program::command(&["get", id.trim(), "--wait", "20s"]).current_dir(&path));
    assert_eq!(ended.code, Some(0), "{ended:?}");
    let metrics = http::get(&address, "/metrics", &[]).await;
    assert!(metrics.head.contains("content-type: text/plain; version=0.0.4"), "{metrics:?}");
    let text = metrics.body.as_str().unwrap();
    for line in [
        "# TYPE dtq_attempts_total counter",
        r#"dtq_attempts_total{queue="default",task="slow",outcome="succeeded"} 1"#,
        r#"dtq_attempt_duration_seconds_bucket{queue="default",task="slow",le="+Inf"} 1"#,
        r#"dtq_attempt_duration_seconds_count{queue="default",task="slow"} 1"#,
        r#"dtq_wait_duration_seconds_count{queue="default"} 1"#,
        "dtq_worker_slots 7",
        "dtq_worker_ready 1",
    ] {
        assert!(text.lines().any(|other| other == line), "{line}: {text}");
    }
}

#[tokio::test]
async fn without_keys_one_is_generated_and_its_link_signs_in() {
    let program = Program::start(&mut Program::command(&["--listen", "127.0.0.1:0"]));
    let (address, key) = (program.http_address().await, program.http_key().await);
    http::await_status(&address, "/readyz", 200).await;
    for (path, status) in [("/api/v1/tasks", 401), ("/workers", 303), ("/login", 200), ("/login?key=dtq_0", 403)] {
        assert_eq!(http::get(&address, path, &[]).await.status, status, "{path}");
    }
    let enqueue = async |headers: &[&str]| {
        http::send(&address, "POST /api/v1/tasks", headers, r#"{"task": "quick", "payload": {"n": 1}}"#).await.status
    };
    let json = "Content-Type: application/json";
    assert_eq!([enqueue(&[json]).await, enqueue(&[json, &key]).await], [401, 202]);

    let signed_in = http::get(&address, &format!("/login?key={}", key.rsplit(' ').next().unwrap()), &[]).await;
    assert!(signed_in.status == 303 && signed_in.head.contains("location: overview"), "{signed_in:?}");
    assert_eq!(http::get(&address, "/workers", &[&cookie_of(&signed_in)]).await.status, 200);
}

#[tokio::test]
async fn without_keys_the_metrics_are_open_only_to_this_machine() {
    let program = Program::start(&mut Program::command(&["--listen", "127.0.0.1:0"]));
    let address = program.http_address().await;
    assert_eq!(http::get(&address, "/metrics", &["Host: other.example"]).await.status, 401);
    for name in ["X-Forwarded-For", "X-Forwarded-Host", "X-Forwarded-Proto", "X-Real-IP", "CF-Connecting-IP", "Via"] {
        assert_eq!(http::get(&address, "/metrics", &[&format!("{name}: 10.0.0.7")]).await.status, 401, "{name}");
    }
    let mut like_nginx = TcpStream::connect(&address).await.unwrap();
    like_nginx.write_all(format!("GET /metrics HTTP/1.0\r\nHost: {address}\r\n\r\n").as_bytes()).await.unwrap();
    http::read_until(&mut like_nginx, "401 Unauthorized").await;
    for path in ["/metrics", "/metrics/fleet"] {
        assert_eq!(http::get(&address, path, &[&format!("Host: {address}")]).await.status, 200);
    }
    assert_eq!(http::get(&address, "/livez", &["Host: 10.0.0.7"]).await.status, 200);
    let nothing = http::get(&address, "/nothing", &[]).await;
    assert_eq!((nothing.status, &nothing.body["title"]), (404, &"Not Found".into()));
    program.signal("TERM");
    assert_eq!(program.exits().await.0, Some(0));
}

#[tokio::test]
async fn a_key_is_needed_where_keys_are_set() {
    let created = run(&mut Program::command(&["serve", "key", "ann", "--role", "read"]));
    assert_eq!(created.code, Some(0), "{created:?}");
    let line = created.err.lines().find_map(|line| line.split("dtq.toml as ").nth(1)).unwrap();
    let line = line.split(", or").next().unwrap();
    let dir = temp_dir();
    std::fs::write(dir.path().join("dtq.toml"), format!("{line}\nlisten = \"0.0.0.0:0\"\n")).unwrap();
    let program = Program::start_in(dir, &mut Program::command(&["worker"]));
    let address = program.http_address().await.replace("0.0.0.0", "127.0.0.1");
    let key = format!("Authorization: Bearer {}", created.out.trim());
    assert_eq!(http::get(&address, "/api/v1/tasks", &[]).await.status, 401);
    assert_eq!(http::get(&address, "/metrics", &[]).await.status, 401);
    let link = http::get(&address, &format!("/login?key={}", created.out.trim()), &[]).await;
    assert!(!link.head.contains("set-cookie"), "a lasting key does not work in a link: {link:?}");
    assert_eq!(http::get(&address, "/api/v1/tasks", &["Authorization: Bearer dtq_0"]).await.status, 401);
    assert_eq!(http::get(&address, "/api/v1/tasks", &[&key, "Host: any.example"]).await.status, 200);
    http::await_status(&address, "/readyz", 200).await;
}

#[tokio::test]
async fn a_restricted_key_finds_its_task_after_a_restart_and_a_rotation() {
    let dir = temp_dir();
    let start = async || {
        let created =
            run(&mut Program::command(&["serve", "key", "shop", "--role", "submit", "--task", "a:b", "--task", "c"]));
        assert!(created.err.contains("this program has no task named \"a:b\""), "{created:?}");
        let keys = created.err.split("DTQ_KEYS=").nth(1).unwrap().trim().trim_matches('\'');
        let url = format!("sqlite:{}/dtq.db", dir.path().display());
        let program =
            Program::start(Program::command(&["--url", &url, "--listen", "127.0.0.1:0"]).env("DTQ_KEYS", keys));
        let address = program.http_address().await;
        (program, address, format!("Authorization: Bearer {}", created.out.trim()))
    };

    let (program, address, key) = start().await;
    let headers = [key.as_str(), "Content-Type: application/json"];
    assert_eq!(http::send(&address, "POST /api/v1/tasks", &headers, r#"{"task": "a"}"#).await.status, 403);
    let enqueued = http::send(&address, "POST /api/v1/tasks", &headers, r#"{"task": "a:b"}"#).await;
    drop(program);

    let (_program, address, key) = start().await;
    let path = format!("/api/v1/tasks/{}", enqueued.body["id"].as_str().unwrap());
    assert_eq!(http::get(&address, &path, &[&key]).await.status, 200);
}

#[tokio::test]
async fn a_link_leads_through_the_login_to_its_page() {
    let (secret, keys) = create_key(&["ann", "--role", "read"]);
    let program =
        Program::start(Program::command(&["--listen", "127.0.0.1:0", "--label", "staging"]).env("DTQ_KEYS", keys));
    let address = program.http_address().await;
    let back = "back=workers%3fspan%3d8h";
    assert!(http::get(&address, "/workers?span=8h", &[]).await.head.contains(&format!("location: login?{back}")));
    assert_eq!(http::get(&address, "/dtq.css", &[]).await.status, 200);
    assert_eq!(http::send(&address, "POST /login", &[], "key=dtq_0").await.status, 403);
    for (origin, is_secure) in [("Origin: http://localhost", false), ("Origin: https://localhost", true)] {
        let response = http::send(&address, "POST /login", &[origin], &format!("key={secret}&{back}")).await;
        let head = &response.head;
        assert!(head.contains("; httponly; samesite=lax; max-age=43200"), "{head}");
        assert!(head.contains("location: workers?span=8h") && head.contains("; secure") == is_secure, "{head}");
        let page = http::get(&address, "/workers", &[&cookie_of(&response)]).await;
        assert!(page.text.contains("<title>Workers · staging · dtq</title>"), "{page:?}");
    }
}

#[tokio::test]
async fn the_command_serve_uses_the_log_format_of_the_workers() {
    let dir = temp_dir();
    run(Program::command(&["queue", "pause", "default"]).current_dir(dir.path()));
    let mut serve = Program::command(&["--listen", "127.0.0.1:0", "serve"]);
    Program::start_in(dir, serve.env("DTQ_LOG_FORMAT", "json")).logs(r#""level":"INFO""#, 1).await;
}

#[tokio::test]
async fn the_command_serve_needs_no_worker() {
    let dir = temp_dir();
    let without_store = run(Program::command(&["serve"]).current_dir(dir.path()));
    assert!(without_store.err.contains("there is no store at dtq.db"), "{without_store:?}");
    let enqueued = run(Program::command(&["queue", "pause", "default", "--reason", "a test"]).current_dir(dir.path()));
    assert_eq!(enqueued.code, Some(0), "{enqueued:?}");
    let program = Program::start_in(dir, &mut Program::command(&["--listen", "127.0.0.1:0", "serve"]));
    let address = program.http_address().await;
    assert_eq!(http::get(&address, "/readyz", &[]).await.status, 200);
    assert_eq!(
        http::get(&address, "/api/v1/workers", &[&program.http_key().await]).await.body["items"],
        serde_json::json!([])
    );
    program.signal("TERM");
    assert_eq!(program.exits().await.0, Some(0));
}

#[tokio::test]
async fn open_event_streams_end_when_the_worker_stops() {
    let program = Program::start(&mut Program::command(&["--listen", "127.0.0.1:0"]));
    let address = program.http_address().await;
    http::await_status(&address, "/readyz", 200).await;
    let mut streams = Vec::new();
    let key = program.http_key().await;
    for _ in 0..10 {
        let mut stream = http::begin(&address, "GET /api/v1/events", &[&key, "Accept: text/event-stream"], "").await;
        http::read_until(&mut stream, "id: ").await;
        streams.push(stream);
    }
    program.signal("TERM");
    for stream in &mut streams {
        // A stream that the server had to wait for would be cut before this last chunk.
        http::read_until(stream, "\r\n0\r\n\r\n").await;
    }
    assert_eq!(program.exits().await.0, Some(0));
}

#[test]
fn a_wrong_address_or_key_is_an_error_at_the_start() {
    for (arguments, keys, words) in [
        (&["--listen", "8420"][..], None, "listen (from --listen): \"8420\" is not an address with a port"),
        (&["--listen", "0.0.0.0:0"], None, "requires an API key: create one with `serve key NAME --role read`"),
        (&["serve", "--listen", "0.0.0.0:0"], None, "requires an API key"),
        (&["serve"], Some("ann:admin"), "keys (from DTQ_KEYS): entry 1: expected NAME:ROLE:HASH"),
        (&["serve", "key", "ann", "--role", "admin"], None, "\"admin\" is not a role: use read, submit or operate"),
        (&["serve", "key", "ann", "--role", "operate", "--task", "quick"], None, "only a submit key"),
        (&["serve", "key", "a,b", "--role", "read"], None, "invalid key name"),
    ] {
        let ended = run(Program::command(arguments).envs(keys.map(|keys| ("DTQ_KEYS", keys))));
        assert_eq!(ended.code, Some(2), "{ended:?}");
        assert!(ended.err.contains(words), "{arguments:?}: {ended:?}");
    }
}
