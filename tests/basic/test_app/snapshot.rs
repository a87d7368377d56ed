//! The shapes that a snapshot finds. `standard/program/snapshot.rs` tests its verdicts.

use std::collections::HashMap;
use std::net::IpAddr;
use std::num::NonZeroU8;

use dtq::prelude::*;
use dtq::testing::Snapshot;
use serde::{Deserialize, Serialize};
use serde_json::json;

use crate::said;

#[derive(Serialize, Deserialize)]
#[serde(try_from = "String")]
struct Iban(String);

impl TryFrom<String> for Iban {
    type Error = String;

    /// No sample is valid, and the short ones cause a panic.
    fn try_from(text: String) -> Result<Self, String> {
        if &text[..2] == "DE" { Ok(Self(text)) } else { Err(text) }
    }
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Account {
    last_host: IpAddr,
    #[serde(default, alias = "cap")]
    limit: u64,
    #[serde(alias = "account")]
    iban: Iban,
    owner: String,
    pin: Option<Secret<NonZeroU8>>,
}

#[derive(Serialize, Deserialize)]
enum Tree<T> {
    Pair(Box<Self>, Box<Self>),
    #[serde(alias = "Value")]
    Leaf {
        value: T,
    },
}

#[derive(Serialize, Deserialize)]
struct Nested(Vec<Nested>);

#[derive(Serialize, Deserialize)]
#[serde(untagged)]
enum Untagged {
    Number(u8),
}

#[derive(Serialize, Deserialize)]
#[serde(tag = "type", content = "data")]
enum Adjacent {
    Nothing,
    Number(u8),
    Pair(u8, Tree<bool>),
    Named { limit: Option<u8> },
}

#[derive(Serialize, Deserialize)]
#[serde(tag = "type", deny_unknown_fields)]
enum Tagged {
    Nothing,
    Account(Account),
    Both { left: Box<Tagged>, others: Vec<Tagged> },
    Collections { by_name: HashMap<String, [i8; 2]>, small: Page<u8>, large: Page<usize> },
    Enums { adjacent: Adjacent, tree: Tree<char>, untagged: Option<Untagged> },
    Others { after: std::time::Duration, json: serde_json::Value, envelope: Envelope, id: uuid::Uuid, few: Few },
}

#[derive(Serialize, Deserialize)]
#[serde(try_from = "Vec<u8>")]
struct Few(Vec<u8>);

impl TryFrom<Vec<u8>> for Few {
    type Error = &'static str;

    fn try_from(items: Vec<u8>) -> Result<Self, Self::Error> {
        if items.len() <= 9 { Ok(Self(items)) } else { Err("too many") }
    }
}

#[derive(Serialize, Deserialize)]
struct Page<T> {
    items: Vec<T>,
}

#[derive(Serialize, Deserialize)]
struct Envelope {
    token: Secret<String>,
    #[serde(flatten)]
    event: Event,
}

#[derive(Serialize, Deserialize)]
#[serde(tag = "event")]
enum Event {
    Opened,
    Paid { cents: Option<u64> },
}

#[derive(Serialize, Deserialize)]
struct Flattened {
    #[serde(flatten)]
    rest: HashMap<String, u8>,
}

#[derive(Serialize)]
struct WriteOnly;

#[dtq::task(group = "host-{host}", on_failure = shapes_failed)]
async fn shapes_traced(
    host: IpAddr,
    id: TaskId,
    large: u128,
    trees: (Tree<u8>, Tree<char>),
    by_id: HashMap<u8, [i8; 2]>,
) -> std::time::Duration;

#[dtq::task]
async fn shapes_failed(failed: FailedTask<shapes_traced>);

#[dtq::task]
async fn shapes_with_examples(
    account: Account,
    adjacent: Adjacent,
    flattened: Flattened,
    json: serde_json::Value,
    nested: Nested,
    tagged: Tagged,
    untagged: Untagged,
) -> Result<WriteOnly, TaskError>;

const FILE: &str = "basic/test_app/snapshot.json";

fn envelope(event: Event) -> Envelope {
    Envelope { token: Secret::new("a".into()), event }
}

fn with_examples() -> Snapshot {
    Snapshot::new()
        .examples("Iban", ["DE02"])
        .examples("Envelope", [Event::Opened, Event::Paid { cents: Some(1) }].map(envelope))
        .examples("Flattened", [Flattened { rest: [("a".into(), 1)].into() }])
        .examples("Nested", [Nested(Vec::new())])
        .examples("Untagged", [Untagged::Number(1)])
}

#[test]
fn types_are_traced() {
    with_examples().only(|task| task.name.starts_with("shapes_")).assert(FILE);
}

#[test]
fn a_type_that_cannot_be_traced_needs_examples() {
    let snapshot = || Snapshot::new().only(|task| task.name.starts_with("shapes_"));
    let message = said(|| snapshot().examples("Envelope", [envelope(Event::Opened)]).assert(FILE));
    for gap in ["`Iban` rejects", "`Flattened` does not", "`Untagged` does not", r#"`Envelope` with {"event":"Paid"}"#]
    {
        assert!(message.contains("cannot judge") && message.contains(gap), "no {gap} in {message}");
    }
}

#[test]
fn an_enum_that_only_resembles_json_needs_examples() {
    #[derive(Serialize, Deserialize)]
    #[serde(untagged)]
    enum FieldValue {
        Null,
        Flag(bool),
        Integer(i64),
        Text(String),
        List(Vec<Self>),
        Map(std::collections::BTreeMap<String, Self>),
    }
    #[dtq::task]
    async fn almost_json(value: FieldValue);

    let message = said(|| Snapshot::new().only(|task| task.name == "almost_json").assert(FILE));
    assert!(message.contains("`FieldValue` does not reveal its shape"), "{message}");
}

#[test]
fn a_change_that_only_examples_show_is_not_judged() {
    #[derive(Serialize, Deserialize)]
    #[serde(untagged)]
    enum Untagged {
        Number(u8),
        WithoutExample { code: String },
    }
    #[derive(Serialize, Deserialize)]
    #[serde(try_from = "String")]
    struct Iban(String);
    impl TryFrom<String> for Iban {
        type Error = String;

        fn try_from(text: String) -> Result<Self, String> {
            if text.starts_with("DE0") { Ok(Self(text)) } else { Err(text) }
        }
    }
    #[derive(Serialize, Deserialize)]
    struct Account {
        iban: Iban,
    }
    #[dtq::task]
    async fn stricter_shapes(account: Account, untagged: Untagged);

    let copy = tempfile::NamedTempFile::new().unwrap();
    let recorded = std::fs::read_to_string(FILE).unwrap();
    std::fs::write(&copy, recorded.replace("shapes_with_examples", "stricter_shapes")).unwrap();
    let message = said(|| with_examples().only(|task| task.name == "stricter_shapes").assert(&copy));
    for path in ["account.iban", "untagged"] {
        assert!(message.contains(&format!("cannot be judged: stricter_shapes: `{path}`")), "{message}");
    }
}

#[test]
fn a_new_rule_across_fields_is_breaking() {
    #[derive(Serialize, Deserialize)]
    struct Bounds {
        from: u32,
        to: u32,
    }
    #[derive(Serialize, Deserialize)]
    #[serde(try_from = "Bounds")]
    struct Period(Bounds);
    impl TryFrom<Bounds> for Period {
        type Error = &'static str;

        fn try_from(bounds: Bounds) -> Result<Self, Self::Error> {
            if bounds.from <= bounds.to { Ok(Self(bounds)) } else { Err("it ends before it begins") }
        }
    }
    #[dtq::task]
    async fn ordered_period(period: Period);

    let file = tempfile::NamedTempFile::new().unwrap();
    let recorded = serde_json::json!({
        "tasks": { "ordered_period": { "queue": "default", "arguments": { "period": "Bounds" }, "result": "()" } },
        "types": { "Bounds": { "fields": { "from": "u32", "to": "u32" } } },
    });
    std::fs::write(&file, recorded.to_string()).unwrap();
    let message = said(|| Snapshot::new().only(|task| task.name == "ordered_period").assert(&file));
    assert!(message.contains("breaking: ordered_period: `period`"), "{message}");
}

#[test]
fn a_compatible_change_asks_for_an_update() {
    let copy = tempfile::NamedTempFile::new().unwrap();
    std::fs::copy(FILE, &copy).unwrap();
    let message = said(|| {
        with_examples().only(|task| task.name.starts_with("shapes_") || task.name == "testing_shout").assert(&copy);
    });
    assert!(
        message.contains("out of date\n  prevents a rollback: testing_shout") && message.contains("=update"),
        "{message}"
    );
}

#[test]
fn a_snapshot_needs_tasks() {
    assert!(said(|| Snapshot::new().only(|_| false).assert(FILE)).contains("no tasks are registered"));
}

#[test]
fn what_earlier_versions_may_have_stored_must_be_accepted_by_name() {
    for (field, value, remedy) in [
        ("aliases", json!(["older"]), "under the alias \"older\""),
        ("workflow", json!(true), "would start over"),
        ("ordered", json!(true), "keep `ordered`"),
        ("keys", json!({"group": {"template": "{text}", "examples": {}}}), "would not match the group"),
        ("arguments", json!({"text": {"type": "String", "if_missing": "default"}}), "keep `#[arg(default)]`"),
        ("arguments", json!({"text": {"type": "String", "aliases": ["a"], "if_missing": "error"}}), "keep that alias"),
    ] {
        let mut task = json!({"queue": "default", "arguments": {"text": "String"}, "result": "String"});
        task[field] = value;
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, json!({"tasks": {"testing_shout": task}}).to_string()).unwrap();
        let message = said(|| Snapshot::new().only(|task| task.name == "testing_shout").assert(&file));
        assert!(message.contains(remedy) && message.contains("=accept:testing_shout"), "{message}");
    }
}

#[test]
fn losing_stored_values_must_be_accepted_by_name() {
    #[derive(Serialize, Deserialize)]
    struct Letter {
        subject: String,
    }
    #[dtq::task]
    async fn notify_one(#[arg(default)] recipient_id: String, letter: Letter);

    let file = tempfile::NamedTempFile::new().unwrap();
    let arguments = json!({ "recipient_ids": "Vec<String>", "letter": "Letter" });
    let recorded = json!({
        "tasks": { "notify_one": { "queue": "default", "arguments": arguments, "result": "()" } },
        "types": { "Letter": { "fields": { "subject": "String", "copies": "Option<u8>" } } },
    });
    std::fs::write(&file, recorded.to_string()).unwrap();
    let message = said(|| Snapshot::new().only(|task| task.name == "notify_one").assert(&file));
    for path in ["recipient_ids", "letter.copies"] {
        assert!(message.contains(&format!("breaking: notify_one: `{path}` would lose its stored values")), "{message}");
    }
    assert!(message.contains("=accept:notify_one"), "{message}");
}

#[test]
fn a_declared_removal_is_no_break_and_a_new_argument_prevents_a_rollback() {
    #[dtq::task(removed = ["copies"])]
    async fn notify_all(dry_run: Option<bool>);

    let file = tempfile::NamedTempFile::new().unwrap();
    let task = json!({ "queue": "default", "arguments": { "copies": "Option<u8>" }, "result": "()" });
    std::fs::write(&file, json!({ "tasks": { "notify_all": task }, "types": {} }).to_string()).unwrap();
    let message = said(|| Snapshot::new().only(|task| task.name == "notify_all").assert(&file));
    assert!(!message.contains("breaking"), "{message}");
    assert!(message.contains("the previous version does not run the tasks with `dry_run`"), "{message}");
}
