//! On Redis, the versions take turns. Each must read what it reads when it runs all steps itself.

use std::collections::HashMap;

use dtq_tests::{Monitor, World};
use serde_json::{Deserializer, Value};

use super::scenario::{STEPS, compare, time_of};
use super::{recording, save};

const FILES: [&str; 2] = ["library.lua", "commands.txt"];

/// Hashes keep the order of their fields, so that replies can be compared.
async fn world() -> World {
    World::redis_with(&["--hash-max-listpack-value", "65536"]).await
}

/// What a version has read in one step.
enum Read {
    Current(String),
    /// Commands with their replies.
    Previous(Vec<(String, Value)>),
}

/// Runs the scenario on an empty store. The previous version runs the chosen steps.
async fn play(w: &World, commands: &str, is_previous: impl Fn(usize) -> bool) -> Vec<Read> {
    let mut recorded_steps = commands.split("\n\n").map(str::lines);
    let mut connection = redis::Client::open(w.server().url()).unwrap().get_connection().unwrap();
    let mut read = Vec::new();
    w.server().command::<()>(&["FLUSHALL"]);
    for (index, (name, step)) in STEPS.iter().enumerate() {
        let mut lines = recorded_steps.next().unwrap();
        assert_eq!(lines.next(), Some(*name), "the scenario differs from the recording");
        w.server().stop_clock(time_of(index));
        read.push(if is_previous(index) {
            Read::Previous(lines.map(|line| (line.to_owned(), send(&mut connection, line))).collect())
        } else {
            Read::Current(step(w).await)
        });
    }
    read
}

/// Sends a command as `MONITOR` has printed it.
fn send(connection: &mut redis::Connection, line: &str) -> Value {
    let words: Vec<String> = Deserializer::from_str(line).into_iter().map(Result::unwrap).collect();
    decode(redis::Cmd::new().arg(words).query(connection).expect(line))
}

/// Converts a reply, with the lines of JSON in it.
fn decode(reply: redis::Value) -> Value {
    let line = |line: &str| serde_json::from_str(line).unwrap_or_else(|_| Value::from(line));
    match reply {
        redis::Value::Array(items) => items.into_iter().map(decode).collect(),
        redis::Value::BulkString(bytes) => String::from_utf8(bytes).unwrap().split('\n').map(line).collect(),
        other => format!("{other:?}").into(),
    }
}

/// True if the values are equal, except for additional fields of JSON objects, which dtq ignores.
fn includes(found: &Value, expected: &Value) -> bool {
    match (found, expected) {
        (Value::Object(_), Value::Object(fields)) => fields.iter().all(|(name, value)| includes(&found[name], value)),
        (Value::Array(found), Value::Array(expected)) => {
            found.len() == expected.len() && found.iter().zip(expected).all(|(one, other)| includes(one, other))
        }
        _ => found == expected,
    }
}

fn check(found: &Read, alone: &Read) -> Result<(), String> {
    match (found, alone) {
        (Read::Current(found), Read::Current(alone)) => compare(found, alone),
        (Read::Previous(found), Read::Previous(alone)) => {
            let differing = found.iter().zip(alone).find(|(found, alone)| !includes(&found.1, &alone.1));
            differing.map_or(Ok(()), |((command, found), (_, alone))| Err(format!("{command}: {found}, not {alone}")))
        }
        _ => unreachable!("one version has read both"),
    }
}

/// Lets the versions take turns, and returns the differences.
async fn differences(library: &str, commands: &str) -> Vec<String> {
    let mut w = world().await;
    w.server().command::<()>(&["FUNCTION", "LOAD", library]);
    let previous = play(&w, commands, |_| true).await;
    let current = play(&w, commands, |_| false).await;
    let mut differences = Vec::new();
    // One bit of a step's number chooses its version. So any two steps run on different versions, in both orders.
    for (bit, value) in (0..=STEPS.len().ilog2()).flat_map(|bit| [(bit, 0), (bit, 1)]) {
        let is_previous = |step: usize| (step >> bit) & 1 == value;
        w = w.reopened().await;
        for (step, found) in play(&w, commands, is_previous).await.iter().enumerate() {
            let (version, alone) = if is_previous(step) { ("previous", &previous) } else { ("current", &current) };
            if let Err(difference) = check(found, &alone[step]) {
                differences.push(format!("{version} version, step {}: {difference}", STEPS[step].0));
            }
        }
    }
    differences
}

#[tokio::test]
async fn both_versions_share_a_store() {
    let [library, commands] = recording(FILES, record_this_version).await;
    let differences = differences(&library, &commands).await;
    assert!(differences.is_empty(), "{}", differences.join("\n"));
}

#[tokio::test]
async fn a_renamed_key_would_be_found_in_both_directions() {
    let [library, commands] = recording(FILES, record_this_version).await;
    let differences = differences(&library.replace("'log:'", "'lines:'"), &commands).await;
    for version in ["previous", "current"] {
        assert!(differences.iter().any(|text| text.starts_with(version)), "{differences:?}");
    }
}

/// Returns the Lua library, and the commands that each step sends.
async fn record_this_version() -> [String; 2] {
    let w = world().await;
    // The first call connects, and loads the library.
    w.stats().await;
    let [mut library]: [HashMap<String, redis::Value>; 1] = w.server().command(&["FUNCTION", "LIST", "WITHCODE"]);
    let mut field = |name| redis::from_redis_value::<String>(library.remove(name).unwrap()).unwrap();
    let name = field("library_name");
    let code = field("library_code");
    let mut monitor = Monitor::start(w.server());
    let mut steps = Vec::new();
    for (index, (name, step)) in STEPS.iter().enumerate() {
        w.server().stop_clock(time_of(index));
        step(&w).await;
        let is_greeting =
            |line: &str| ["\"AUTH\"", "\"HELLO\"", "\"CLIENT\""].iter().any(|text| line.starts_with(text));
        let sent = monitor.seen_by(w.server()).into_iter().filter(|(by, line)| by != "lua" && !is_greeting(line));
        steps.push(sent.fold(format!("{name}\n"), |text, (_, line)| text + &line + "\n"));
    }
    // With its own name, the recorded library is never mistaken for the current one.
    [code, steps.join("\n")].map(|text| text.replace(&name, "dtq_previous"))
}

#[tokio::test]
#[ignore = "records this version, at a release"]
async fn record() {
    save(FILES, record_this_version().await);
}
