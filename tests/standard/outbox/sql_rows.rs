//! Rows that triggers and programs in other languages write.

use dtq::store::ManifestPart;
use std::collections::BTreeMap;
use std::time::Duration;

use dtq::outbox::{Dialect, Relay};
use dtq::{App, Worker};
use dtq_tests::{DEFAULT, Damage, WorkerFixture, World, cases, drains, eventually, first_seed, logs_of, on_all_stores};
use fastrand::Rng;
use serde_json::{Value, json};

use crate::fixture::Fixture;
use crate::program::numbered;
use crate::tasks::{charge, echo, hook};

const HELLO: &str = r#"{"text": "hello", "number": 1}"#;

async fn the_row_of_a_trigger_gets_the_options_and_keys_of_its_task(w: &World) {
    let f = Fixture::new(w).await;
    let postgres = "CREATE FUNCTION charge() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
            INSERT INTO dtq_outbox (queue, task, payload) VALUES ('high', 'charge', json_build_object('order', NEW.id));
            RETURN NULL;
        END $$;
        CREATE TRIGGER charge AFTER INSERT ON orders FOR EACH ROW EXECUTE FUNCTION charge()";
    let sqlite = "CREATE TRIGGER charge AFTER INSERT ON orders BEGIN
            INSERT INTO dtq_outbox (queue, task, payload) VALUES ('high', 'charge', json_object('order', NEW.id));
        END";
    f.db.execute("CREATE TABLE orders (id bigint)").await;
    f.db.execute(f.db.choose(postgres, sqlite)).await;
    f.db.execute("INSERT INTO orders VALUES (17), (17)").await;
    f.db.insert_row("high", "charge", r#"{"order": 17}"#, "{}").await;
    f.relay().await;

    assert_eq!((w.stats_of("high").await.queued, f.db.errors().await), (1, vec![]));
    let task = f.record::<charge>().await;
    assert_eq!((task.priority.level(), task.policy.max_attempts.unwrap()), (8, 9));
    assert_eq!((task.policy.timeout, task.idempotency_key.as_deref()), (None, Some("order-17")));
}

async fn a_row_that_will_not_run_as_written_is_logged(w: &World) {
    let f = Fixture::new(w).await;
    for payload in [HELLO, HELLO, r#"{"text": "other", "number": 1}"#] {
        f.db.insert_row(DEFAULT, "echo", payload, r#"{"idempotency_key": "k"}"#).await;
    }
    let log = logs_of(f.relay());
    assert_eq!(log.matches("outbox row kept as a dead letter").count(), 1, "{log}");
}

async fn the_options_are_those_of_the_http_api(w: &World) {
    let f = Fixture::new(w).await;
    let options = json!({
        "queue": "other", "priority": 1, "max_attempts": 2, "ttl": "9000d", "at": "2040-01-01T00:00:00Z",
        "idempotency_key": "i", "meta": {"request": "f3a9"},
        "timeout": "3s", "idempotency_keep": "5s", "retention": "9s", "dead_letter": false,
    });
    f.db.insert_row("other", "echo", HELLO, &options.to_string()).await;
    f.db.insert_row("high", "charge", r#"{"order": 17}"#, r#"{"unique": "u", "unique_mode": "until_finished"}"#).await;
    f.relay().await;

    assert_eq!(f.record::<charge>().await.unique_key.as_deref(), Some("u"));
    let task = f.record::<echo>().await;
    assert_eq!((task.id.queue().as_str(), task.priority.level(), task.policy.max_attempts.unwrap()), ("other", 1, 2));
    let dtq::types::Policy { timeout, retention, dead_letter, .. } = task.policy;
    assert_eq!((timeout, retention, dead_letter), (Some(Duration::from_secs(3)), Duration::from_secs(9), false));
    assert_eq!(
        (task.due_at.unwrap().to_string().as_str(), task.policy.ttl.is_some()),
        ("2040-01-01T00:00:00.000Z", true)
    );
    let keys = (task.idempotency_key.as_deref(), task.metadata.get("request"));
    assert_eq!(keys, (Some("i"), Some("f3a9")));
}

async fn the_relay_encrypts_secrets_and_builds_groups(w: &World) {
    let f = Fixture::new(w).await;
    for customer in [7, 7, 8] {
        f.db.insert_row(DEFAULT, "hook", &json!({"customer": customer, "token": "t0ps3cret"}).to_string(), "{}").await;
    }
    f.relay().await;

    let records = f.records::<hook>().await;
    assert!(records.iter().map(|record| record.group.as_deref().unwrap()).eq(["7", "7", "8"]));
    let payload: Value = serde_json::from_slice(&records[0].payload).unwrap();
    assert!(payload["token"]["$secret"].as_str().unwrap().starts_with("test:"), "{payload}");
}

async fn a_task_of_another_program_gets_its_stored_definition(w: &World) {
    let f = Fixture::new(w).await;
    let worker = f.worker().await;
    let stored = eventually("the definitions are stored", || async {
        w.store().definitions(Some("charge")).await.unwrap().remove("charge")
    });
    let keyed = stored.await.replace("charge", "foreign");
    let plain = keyed.replace(r#""order-{order}""#, "null");
    worker.stop().await;
    w.declare_part(ManifestPart::Definitions(BTreeMap::from([("plain".into(), plain), ("keyed".into(), keyed)]))).await;

    for task in ["plain", "keyed"] {
        f.db.insert_row("high", task, r#"{"order": 17}"#, "{}").await;
    }
    f.relay().await;
    assert_eq!(w.claim_one_of("high").await.policy.max_attempts.unwrap(), 9);
    let errors = f.db.errors().await;
    assert!(errors.len() == 1 && errors[0].contains("only a program with the task function"), "{errors:?}");
}

async fn each_invalid_row_gets_its_reason_and_blocks_no_other(w: &World) {
    let f = Fixture::new(w).await;
    let large = json!({"text": "x".repeat(2 << 20), "number": 1}).to_string();
    let rows = [
        ("no queue", "echo", HELLO, "{}", "queue name"),
        ("defualt", "echo", HELLO, "{}", r#"set `queue` to "default"; to use "defualt" on purpose"#),
        (DEFAULT, "ecko", HELLO, "{}", r#"did you mean "echo"?"#),
        (DEFAULT, "echo", "{", "{}", "not a JSON object"),
        (DEFAULT, "echo", r#"{"text": "a"}"#, "{}", "the argument `number` is missing"),
        (DEFAULT, "echo", r#"{"\u0000 é": 1}"#, "{}", r"unknown argument `\u{0} \u{e9}`"),
        (DEFAULT, "echo", &large, "{}", "larger than the limit of 1048576 bytes"),
        (DEFAULT, "echo", HELLO, "", "`options` is not a JSON object"),
        (DEFAULT, "echo", HELLO, r#"{"dely": "1m"}"#, "unknown field `dely`: did you mean `delay`?"),
        (DEFAULT, "echo", HELLO, r#"{"delay": "10"}"#, "write 10s for seconds"),
        (DEFAULT, "echo", HELLO, r#"{"delay": "1s", "at": "2040-01-01T00:00:00Z"}"#, "both `delay` and `at`"),
        (DEFAULT, "echo", HELLO, r#"{"at": "2040-01-01T00:00:00"}"#, "end with Z or a UTC offset"),
        (DEFAULT, "echo", HELLO, r#"{"at": "2040-01-01T00:00:00Z", "unique": "u"}"#, "a late outbox row would"),
        (DEFAULT, "echo", HELLO, r#"{"priority": 10}"#, "priorities range from 0"),
        (DEFAULT, "echo", HELLO, r#"{"resolved": {"newer_kind": 1}}"#, "unknown field `newer_kind`"),
        (DEFAULT, "explode", r#"{"charge": null}"#, "{}", "panicked"),
        ("other", "book", r#"{"account": 7, "cents": 1}"#, r#"{"queue": "other"}"#, "exists in only one queue"),
        (DEFAULT, "hook", r#"{"customer": 7, "token": {"$secret": ":MQ=="}}"#, "{}", "`$secret` is reserved"),
    ];
    for (queue, task, payload, options, _) in rows {
        f.db.insert_row(queue, task, payload, options).await;
    }
    let mut reasons: Vec<_> = rows.iter().map(|row| row.4).collect();
    if f.db.dialect == Dialect::Sqlite {
        f.db.execute(
            "INSERT INTO dtq_outbox (queue, task, payload) VALUES ('default', 'echo', CAST(x'22ff22' AS TEXT))",
        )
        .await;
        reasons.push("not UTF-8");
    }
    f.db.insert_row(DEFAULT, "echo", HELLO, "{}").await;
    f.relay().await;

    let errors = f.db.errors().await;
    assert_eq!((errors.len(), w.stats().await.unfinished()), (reasons.len(), 1), "{errors:#?}");
    for (error, reason) in errors.iter().zip(reasons) {
        assert!(error.contains(reason), "{reason:?} is not in {error}");
    }
}

/// Returns SQL for a damaged value of a column in the rows that match a condition.
async fn damaged_value(f: &Fixture<'_>, column: &str, rows: &str, damage: Damage, rng: &mut Rng) -> String {
    let values: &[&str] = match (column, f.db.dialect) {
        ("token", Dialect::Postgres) => &["gen_random_uuid()"],
        ("token", _) => &["lower(hex(randomblob(16)))"],
        ("seq", Dialect::Postgres) => &["DEFAULT"],
        ("seq", _) => &["-seq"],
        ("created_at" | "due_at", Dialect::Postgres) => {
            &["'infinity'", "'-infinity'", "'4000-01-01 BC'", "'99999-01-01'"]
        }
        ("created_at" | "due_at", _) => &["9e999", "-9e999", "-1", "1e300"],
        _ => &[],
    };
    if let Some(value) = rng.choice(values) {
        return (*value).to_owned();
    }

    let text =
        f.db.texts(&format!("SELECT coalesce({column}, 'an error') FROM dtq_outbox WHERE {rows}")).await.concat();
    let mut bytes = damage_inside(text.as_bytes(), damage, rng);
    if f.db.dialect == Dialect::Postgres {
        // Postgres rejects text that is not UTF-8.
        bytes = String::from_utf8_lossy(&bytes).into_owned().into_bytes();
    }
    let hex: String = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
    f.db.choose("convert_from(decode('HEX', 'hex'), 'UTF8')", "CAST(x'HEX' AS TEXT)").replace("HEX", &hex)
}

/// Damages a text, or one of the JSON objects that are nested in it.
fn damage_inside(text: &[u8], damage: Damage, rng: &mut Rng) -> Vec<u8> {
    let object: serde_json::Map<_, _> = serde_json::from_slice(text).unwrap_or_default();
    let nested: Vec<_> = object.values().filter(|value| value.is_object()).collect();
    let Some(inner) = rng.choice(nested).filter(|_| rng.u8(..4) > 0).map(Value::to_string) else {
        return damage.apply(text, &[], rng);
    };
    let outer = Value::from(object).to_string();
    let (before, after) = outer.split_once(&inner).unwrap();
    [before.as_bytes(), &damage_inside(inner.as_bytes(), damage, rng), after.as_bytes()].concat()
}

/// `DTQ_TEST_SEED` and `DTQ_TEST_CASES` select the cases.
async fn a_damaged_row_spoils_only_itself(w: &World) {
    const COLUMNS: [&str; 9] = ["token", "seq", "created_at", "due_at", "error", "queue", "task", "options", "payload"];
    const NEWEST: &str = "seq = (SELECT max(seq) FROM dtq_outbox)";
    let f = Fixture::new(w).await;
    let mut intact = Vec::new();
    for seed in (first_seed()..).take(cases(Damage::ALL.len() as u64) as usize) {
        let rng = &mut Rng::with_seed(seed);
        for column in COLUMNS {
            let number = intact.len() as u32;
            if rng.bool() {
                f.commit(numbered::enqueue(1, number).idempotency_key(number.to_string()).meta("a", "b")).await;
            } else {
                let payload = json!({"producer": 1, "number": number}).to_string();
                f.db.insert_row("stored", "numbered", &payload, r#"{"ttl": "1d", "meta": {"a": "b"}}"#).await;
            }
            let value = damaged_value(&f, column, NEWEST, Damage::of_seed(seed), rng).await;
            eprintln!("DTQ_TEST_SEED={seed}: {column} = {value}");
            f.db.execute(&format!("UPDATE dtq_outbox SET {column} = {value} WHERE {NEWEST}")).await;
            f.commit(numbered::enqueue(0, number)).await;
            intact.push(format!(r#"{{"producer":0,"number":{number}}}"#).into_bytes());
        }
    }
    // No statement of a relay could find a row with this token.
    let with_nul = "UPDATE dtq_outbox SET token = token || char(0) || 'x'";
    assert!(sqlx::query(with_nul).execute(&f.db.pool).await.is_err());

    // The relay reports the error of the newest failing row, and never replaces this one.
    f.db.insert_row("stored", "numbered", "{}", "{}").await;
    let error = damaged_value(&f, "error", NEWEST, Damage::InvalidUtf8, &mut Rng::with_seed(0)).await;
    let never = f.db.choose("'infinity'", "9e999");
    f.db.execute(&format!("UPDATE dtq_outbox SET error = {error}, due_at = {never} WHERE {NEWEST}")).await;

    // Afterwards, each row that is due was either applied or has an error.
    let is_counted =
        eventually("the relay counts its rows", || async { w.store().fleet().await.unwrap().relays.pop()?.backlog });
    f.relay_until(async { tokio::join!(f.db.relayed(), is_counted) }).await;

    let payloads: Vec<_> = f.records::<numbered>().await.into_iter().map(|record| record.payload.to_vec()).collect();
    assert_eq!(payloads.into_iter().filter(|payload| intact.contains(payload)).collect::<Vec<_>>(), intact);
}

async fn a_new_row_precedes_any_number_of_invalid_ones_and_a_corrected_row_runs(w: &World) {
    let f = Fixture::new(w).await;
    let row = r#"('stored', 'misspelled', '{"producer": 0, "number": 2}')"#;
    f.db.execute(&format!("INSERT INTO dtq_outbox (queue, task, payload) VALUES {}", [row; 300].join(", "))).await;
    f.commit(numbered::enqueue(0, 0)).await;
    // Only an idle relay waits for this interval.
    let relay = Relay::new(f.db.pool.clone(), f.client.clone()).poll_interval(Duration::from_secs(3600));
    let has_all_errors = drains("invalid rows without an error", async || 300 - f.db.errors().await.len() as u64);
    relay.run_until(async { tokio::join!(has_all_errors, f.db.relayed()) }).await;
    assert_eq!(f.numbers().await, [(0, 0)]);

    f.db.execute("UPDATE dtq_outbox SET task = 'numbered' WHERE seq = 300").await;
    f.db.execute(&format!("UPDATE dtq_outbox SET due_at = {}", f.db.choose("now()", "1"))).await;
    f.commit(numbered::enqueue(0, 1)).await;
    f.relay_until(eventually("an error is gone", || async { (f.db.errors().await.len() == 299).then_some(()) })).await;
    assert_eq!(f.numbers().await, [(0, 0), (0, 1), (0, 2)]);
}

async fn the_error_of_a_row_is_redacted(w: &World) {
    let f = Fixture::new(w).await;
    f.db.insert_row(DEFAULT, "echo", r#"{"t0ps3cret": 1}"#, "{}").await;
    f.db.insert_row(DEFAULT, "echo", r#"{"text": "", "number": "another secret"}"#, "{}").await;
    let mut app = App::new();
    app.only_registered().register::<echo>().outbox(f.db.pool.clone());
    app.redact_errors(|message| message.replace("t0ps3cret", "[hidden]"));
    let worker = Worker::new(f.client.clone(), app, WorkerFixture::config()).unwrap().start().await.unwrap();

    f.db.relayed().await;
    let errors = f.db.errors().await;
    assert!(errors[0].contains("unknown argument `[hidden]`"), "{errors:?}");
    assert!(errors[1].ends_with("the argument `number`: invalid type: string, expected u64"), "{errors:?}");
    worker.stop().await;
}

on_all_stores! {
    the_row_of_a_trigger_gets_the_options_and_keys_of_its_task,
    a_row_that_will_not_run_as_written_is_logged,
    the_options_are_those_of_the_http_api,
    the_relay_encrypts_secrets_and_builds_groups,
    a_task_of_another_program_gets_its_stored_definition,
    the_error_of_a_row_is_redacted,
    each_invalid_row_gets_its_reason_and_blocks_no_other,
    a_damaged_row_spoils_only_itself,
    a_new_row_precedes_any_number_of_invalid_ones_and_a_corrected_row_runs,
}
