//! The shapes that a snapshot finds. `standard/program/snapshot.rs` tests its verdicts.

use std::collections::HashMap;
use std::net::IpAddr;
use std::num::NonZeroU8;

use dtq::prelude::*;
use dtq::testing::assert_snapshot_of;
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
    limit: u128,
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
    Number(u8),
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
    trees: (Tree<u8>, Tree<char>),
    by_id: HashMap<u8, [i8; 2]>,
) -> std::time::Duration;

#[dtq::task]
async fn shapes_failed(failed: FailedTask<shapes_traced>);

#[dtq::task]
async fn shapes_unchecked(
    account: Account,
    adjacent: Adjacent,
    flattened: Flattened,
    json: serde_json::Value,
    nested: Nested,
    untagged: Untagged,
) -> Result<WriteOnly, TaskError>;

const FILE: &str = "basic/test_app/snapshot.json";

#[test]
fn types_are_traced_or_marked_as_unchecked() {
    assert_snapshot_of(FILE, |task| task.name.starts_with("shapes_"));
}

#[test]
fn a_compatible_change_asks_for_an_update() {
    let copy = tempfile::NamedTempFile::new().unwrap();
    std::fs::copy(FILE, &copy).unwrap();
    let message =
        said(|| assert_snapshot_of(&copy, |task| task.name.starts_with("shapes_") || task.name == "testing_shout"));
    assert!(
        message.contains("out of date\n  prevents a rollback: testing_shout") && message.contains("=update"),
        "{message}"
    );
}

#[test]
fn a_snapshot_needs_tasks() {
    assert!(said(|| assert_snapshot_of(FILE, |_| false)).contains("no tasks are registered"));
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
        let message = said(|| assert_snapshot_of(&file, |task| task.name == "testing_shout"));
        assert!(message.contains(remedy) && message.contains("=accept:testing_shout"), "{message}");
    }
}
