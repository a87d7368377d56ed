//! The view, and the functions for triggers and other languages.

use dtq::prelude::*;
use dtq::types::Status;
use dtq::{Call, Task};
use dtq_tests::{PostgresServer, SqlSession, TIMEOUT};
use serde_json::{Value, json};

use crate::fixture::{Fixture, HOUR, assert_has, echo, hook, order, sync};

#[dtq::task(
    queue = "mail", priority = 7, max_attempts = 3, timeout = "1m", ttl = "1h", on_failure = alert,
    idempotency_key(key = "{to}:{n}:{is_urgent}", keep = "3d"), group = "{to}"
)]
async fn mail(_to: String, _n: i8, _is_urgent: bool, _data: Option<Value>) {}

#[dtq::task(queue = "mail")]
async fn alert(_failed: FailedTask<mail>) {}

#[dtq::task(aliases = ["shrink"])]
async fn compress(_file: u32) {}

#[dtq::task(unique)]
async fn index(_path: String, _depth: Option<u64>) {}

#[dtq::task(debounce(key = "{page}", wait = "1m"))]
async fn render(#[arg(alias = "id")] _page: u64, #[arg(default)] _tags: Vec<String>) {}

#[dtq::task(unique(key = "{scale}", period = "1h"))]
async fn resize(_scale: f64) {}

#[dtq::task(max_attempts = 1)]
async fn log_in(user: String, password: Secret<String>) -> Result<Secret<String>, TaskError> {
    if user == "ada" { Ok(password) } else { Err("unknown user".into()) }
}

impl Fixture {
    fn enqueue_in_sql(&self, parameters: &str) -> TaskId {
        self.sql.run(&format!("SELECT enqueue({parameters})"))[0].parse().unwrap()
    }

    /// Asserts that SQL stores the same task as Rust does.
    async fn assert_alike<T: Task>(&self, call: Call<T>, options: &str) {
        let take_row = async |id: &TaskId| {
            self.client().get(id).await.unwrap();
            self.sql.run(
                "SELECT to_jsonb(tasks) - '{id,public_id,position,order_position,payload}'::text[] FROM tasks;
                 DELETE FROM tasks; DELETE FROM keys; DELETE FROM order_members",
            )
        };
        let arguments = String::from_utf8(call.args().to_payload().unwrap().into()).unwrap();
        let of_sql = take_row(&self.enqueue_in_sql(&format!("'{}', $j${arguments}$j$ {options}", T::DEF.name))).await;
        assert_eq!(of_sql, take_row(call.await.unwrap().id()).await);
    }
}

/// A trigger names the stored task itself, so the first step of a rename must not fail it.
#[tokio::test]
async fn a_call_from_sql_keeps_its_key_when_its_task_gets_an_alias() {
    let f = Fixture::new().await;
    let call = r#"'compress', '{"file": 1}', idempotency_key => 'k'"#;
    let first = f.enqueue_in_sql(call);
    assert_eq!(compress::by_key("k").await.unwrap().unwrap().id(), &first);
}

#[tokio::test]
async fn a_call_from_sql_has_the_options_keys_and_hash_of_one_from_rust() {
    let f = Fixture::new().await;
    let data = json!({"b": [0.5, 1.0, -1234.567, 1e-7, null, {}, []], "aa": {"c": null}, "é": "\n\"\u{1}😀"});
    f.assert_alike(mail::enqueue(r"a:b\c".into(), -128, true, Some(data)), "").await;
    f.assert_alike(index::enqueue("/é".into(), None), "").await;
    f.assert_alike(index::enqueue("x".repeat(600), Some(u64::MAX)), "").await;
    f.assert_alike(compress::enqueue(1), "").await;
    f.assert_alike(render::enqueue(7, vec![]), "").await;
    f.assert_alike(resize::enqueue(1.5), ", unique_key => '1.5'").await;
    f.assert_alike(sync::enqueue(7, 1), "").await;
    f.assert_alike(hook::enqueue(7, 1), "").await;
    f.assert_alike(order::enqueue(7), "").await;
    let options =
        r#", priority => 1, delay => '1 hour', group_name => 'g', idempotency_key => 'k', metadata => '{"a": "b"}'"#;
    f.assert_alike(echo::enqueue(1).priority(1).delay(HOUR).group("g").idempotency_key("k").meta("a", "b"), options)
        .await;
    let at = f.now().plus(HOUR);
    f.assert_alike(echo::enqueue(1).at(at), &format!(", due_at => '{at}'")).await;
}

#[tokio::test]
async fn bad_input_raises_an_error_with_a_remedy() {
    let f = Fixture::new().await;
    for (call, remedy) in [
        ("enqueue('eco')", "no worker has declared"),
        ("enqueue(NULL)", "no worker has declared"),
        ("enqueue('echo', NULL)", "must be a JSON object"),
        ("enqueue('echo')", r#""n" is missing"#),
        (r#"enqueue('echo', '{"m": 1}')"#, r#"unknown argument "m"; the task takes ["n"]"#),
        (r#"enqueue('echo', '{"n": -1}')"#, "an integer from 0 to 4294967295"),
        (r#"enqueue('echo', '{"n": "1"}')"#, "an integer"),
        (r#"enqueue('echo', '{"n": 1}', priority => 10)"#, "from 0 (lowest) to 9"),
        (r#"enqueue('echo', '{"n": 1}', metadata => '{"a": 1}')"#, "up to 16 strings"),
        (r#"enqueue('echo', '{"n": 1}', metadata => 'null')"#, "up to 16 strings"),
        (r#"enqueue('echo', '{"n": 1}', due_at => 'infinity')"#, "before the year"),
        (r#"enqueue('echo', '{"n": 1}', delay => '1 s', due_at => now())"#, "either"),
        (r#"enqueue('echo', '{"n": 1}', group_name => '')"#, "1 to 512 bytes"),
        (r#"enqueue('hook', '{"tenant": 1, "n": 1}', delay => '1 s')"#, "ordered"),
        (r#"enqueue('render', '{"id": 1, "page": 1}')"#, "only one"),
        (r#"enqueue('render', '{"id": 1, "tags": [{"$secret": ":AA"}]}')"#, "reserved"),
        (r#"enqueue('resize', '{"scale": 1.5}')"#, "pass unique_key =>"),
        (r#"enqueue('log_in', '{"user": "", "password": ""}')"#, "is a secret"),
        (r#"enqueue('mail', '{"to": "a", "n": 1, "is_urgent": true}', delay => '2 h')"#, "would expire"),
        (r#"enqueue('order', '{"id": 1}', group_name => '7')"#, "does not apply to a workflow"),
        ("cancel('7')", "not a task id"),
        ("cancel(task => 'echo', group_name => NULL)", "none may be NULL"),
        ("signal('paid', task => 'echo', key => 'k')", "not a workflow"),
        (r#"signal('paid', id => enqueue('echo', '{"n": 1}'))"#, "not a workflow"),
        ("signal('paid', task => 'order', key => 'k')", "never existed"),
        (
            r#"signal('paid', id => id) FROM enqueue('order', '{"id": 1}') AS id, generate_series(0, 1000)"#,
            "1000 unread",
        ),
    ] {
        let error = f.sql.try_run(&format!("SELECT {call}")).expect_err(call);
        assert_has(error.as_db_error().unwrap().message(), remedy);
    }
}

#[tokio::test]
async fn a_call_that_fits_another_version_of_its_task_is_accepted() {
    let f = Fixture::new().await;
    let start_version = |changes: &str| {
        f.sql.run(&format!(
            "SELECT declare_definitions(jsonb_build_object('definitions',
                 jsonb_build_object(name, (definition::jsonb {changes})::text)))
             FROM definitions WHERE name = 'index'"
        ))
    };
    start_version("#- '{arguments,1}' #- '{argument_types,1}'");
    let with_depth = r#"'index', '{"path": "/", "depth": 1}'"#;
    f.enqueue_in_sql(with_depth);
    let error = |call: &str| format!("{:?}", f.sql.try_run(&format!("SELECT enqueue({call})")));
    assert_has(error(r#"'index', '{"path": "/", "deep": 1}'"#), "unknown argument");

    start_version(r#"|| '{"secret_arguments": ["path"]}'"#);
    assert_has(error(r#"'index', '{"path": "/"}'"#), "is a secret");
    start_version(
        r#"|| '{"secret_arguments": ["url"], "argument_types": [{"names": ["url", "path"], "type": "Secret"}]}'"#,
    );
    assert_has(error(r#"'index', '{"path": "/"}'"#), "is a secret");
}

#[tokio::test]
async fn sql_cancels_and_signals() -> anyhow::Result<()> {
    let f = Fixture::new().await;
    let by_id = f.enqueue_in_sql(r#"'echo', '{"n": 1}'"#);
    f.enqueue_in_sql(r#"'render', '{"id": 7}'"#);
    hook::enqueue(7, 1).await?;
    let workflow = f.enqueue_in_sql(r#"'order', '{"id": 1}'"#);
    f.sql.run(&format!(
        "SELECT cancel('{by_id}', 'gone'), cancel(task => 'render', key => '7'),
             cancel(task => 'hook', group_name => '7'),
                signal('paid', '5', task => 'order', key => 'order-1'), cancel('invented:5-1-1')"
    ));
    assert_eq!(f.client().get(&by_id).await?.unwrap().status, Status::Cancelled);
    f.run_to_end().await.assert_ran::<render>(0).assert_ran::<hook>(0);
    assert_eq!(f.client().handle::<u32>(workflow).result(TIMEOUT).await?, 5);
    assert_eq!(f.client().queues().await?.len(), 1);
    Ok(())
}

#[tokio::test]
async fn sql_reaches_tasks_in_the_queue_of_another_version() -> anyhow::Result<()> {
    let f = Fixture::new().await;
    hook::enqueue(7, 1).await?;
    order::enqueue(1).await?;
    f.enqueue_in_sql(r#"'order', '{"id": 2}'"#);
    f.sql.run(
        r#"SELECT declare_definitions(jsonb_build_object('definitions',
               jsonb_object_agg(name, (definition::jsonb || '{"queue": "new"}')::text)))
           FROM definitions;
           SELECT cancel(task => 'hook', group_name => n::text) FROM generate_series(7, 8) AS n;
           SELECT signal('paid', '5', task => 'order', key => 'order-' || n) FROM generate_series(1, 2) AS n"#,
    );
    assert_eq!(f.sql.run("SELECT group_name FROM requests WHERE queue = 'default' AND kind = 'cancel'"), ["7"]);
    assert_eq!(f.run_to_end().await.assert_ran::<hook>(0).results::<order>(), [5, 5]);
    Ok(())
}

#[tokio::test]
async fn the_view_redacts_secrets_and_survives_any_payload() -> anyhow::Result<()> {
    let f = Fixture::new().await;
    let calls = ["ada", "\0"].map(|user| (user.to_owned(), Secret::new("hunter2".to_owned())));
    let tasks = log_in::enqueue_many(calls).in_transaction(&mut f.pool.acquire().await?).await?;
    let row = |n: usize| f.view(tasks[n].id(), "concat_ws(' ', status, arguments, result, last_error)");
    assert_eq!(row(0), r#"queued {"user": "ada", "password": "[redacted]"}"#);
    let _ = f.drain().await;
    assert_eq!(row(0), r#"succeeded {"user": "ada", "password": "[redacted]"} "[redacted]""#);
    assert_eq!(row(1), "dead_lettered unknown user");
    Ok(())
}

#[tokio::test]
async fn a_test_app_reports_the_attempt_of_a_workflow_that_waits() {
    let schema = dtq_tests::PostgresSchema::create();
    let t = TestApp::postgres(&schema.url()).await;
    order::enqueue(1).await.unwrap();
    t.drain().await.assert_ran::<order>(1);
}

#[tokio::test]
async fn each_part_has_its_own_grant_and_outlasts_an_upgrade() {
    let server = PostgresServer::start().unwrap();
    let t = TestApp::postgres(&format!("{}?response_timeout=60s", server.url())).await;
    let admin = SqlSession::open(&server.url());
    admin.run(
        "CREATE USER shop; GRANT USAGE ON SCHEMA dtq TO shop;
         CREATE VIEW own AS SELECT *, dtq.enqueue('') FROM dtq.task_records",
    );
    let shop = SqlSession::open(&format!("postgres://shop@127.0.0.1:{}/postgres", server.port()));
    let parts = [
        ("EXECUTE ON FUNCTION dtq.enqueue", r#"SELECT dtq.enqueue('order', '{"id": 1}')"#),
        ("EXECUTE ON FUNCTION dtq.signal", "SELECT dtq.signal('paid', '1', task => 'order', key => 'order-1')"),
        ("EXECUTE ON FUNCTION dtq.cancel", "SELECT dtq.cancel(task => 'order', key => 'other')"),
        ("SELECT ON dtq.task_records", "SELECT * FROM dtq.task_records"),
    ];
    for (right, statement) in parts {
        assert_has(format!("{:?}", shop.try_run(statement)), "permission denied");
        admin.run(&format!("GRANT {right} TO shop"));
        shop.run(statement);
    }
    assert_has(
        format!("{:?}", shop.try_run(r#"SELECT dtq.submit('{"queue": "a", "calls": []}')"#)),
        "permission denied",
    );

    let use_all = parts.map(|(_, statement)| statement).join(";");
    shop.run(&format!("BEGIN; {use_all}"));
    admin.run(&t.client().store().schema().unwrap().script(&[]).replace("OR _lacks_functions THEN", "OR true THEN"));
    shop.run(&format!("{use_all}; COMMIT"));
    assert_eq!(t.drain().await.results::<order>(), [1]);
}

#[tokio::test]
async fn the_limits_are_those_of_the_other_interfaces() -> anyhow::Result<()> {
    let f = Fixture::new().await;
    let workflow = order::enqueue(1).await?;
    let id = workflow.id();
    let error = |call: &str| {
        let error = f.sql.try_run(&format!("SELECT {call}")).err()?;
        Some(error.as_db_error().unwrap().message().to_owned())
    };
    let enqueue = |data: &str| format!(r#"enqueue('stores_data', '{{"data":{data}}}')"#);
    let signal = |value: &str| format!("signal('other', '{value}', id => '{id}')");

    // Postgres writes a space after each comma. The spaces and the escaped quotes within strings do count.
    let strings = |count| serde_json::to_string(&vec!["\" "; count]).unwrap();
    let nested = |levels| "[".repeat(levels) + &"]".repeat(levels);
    for call in [enqueue(&strings(174_000)), enqueue(&nested(127)), signal(&strings(10_900)), signal(&nested(127))] {
        assert_eq!(error(&call), None);
    }
    for (call, words) in [
        (enqueue(&strings(175_000)), "exceeds 1048576 bytes"),
        (signal(&strings(11_000)), "exceeds 65536 bytes"),
        (enqueue(&nested(128)), "more than 127 levels"),
        (signal(&nested(128)), "more than 127 levels"),
    ] {
        assert_has(error(&call).unwrap(), words);
    }

    let unknown = error("enqueue(chr(10) || repeat('x', 1000000))").unwrap();
    assert!(unknown.len() < 1000 && !unknown.contains('\n') && unknown.contains("check its name"), "{unknown}");

    f.sql.run(&format!("SELECT cancel('{id}', reason => repeat('é', 3000))"));
    let reason = workflow.record().await?.unwrap().last_failure().unwrap().message.clone();
    assert_eq!(reason, "é".repeat(2045) + " [cut]");
    Ok(())
}

#[dtq::task]
async fn stores_data(_data: Value) {}
