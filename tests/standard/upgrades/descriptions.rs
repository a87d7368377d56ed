//! Describes stored formats as text that changes only if they do.

use std::collections::BTreeSet;
use std::path::Path;

use dtq_core::internal::canonical::payload_hash;
use dtq_tests::upgrades::redis_commands;
use dtq_tests::{PostgresServer, World, workspace_dir};
use rusqlite::Connection;
use serde_json::Value;
use walkdir::WalkDir;

use super::scenario::{STEPS, time_of};

/// Returns the names and contents of the files in a folder of `dtq/crates`.
fn sources(folder: &str) -> Vec<(String, String)> {
    let files = WalkDir::new(workspace_dir().join("dtq/crates").join(folder)).sort_by_file_name().into_iter();
    let files = files.map(Result::unwrap).filter(|file| file.file_type().is_file());
    files.map(|file| (file.file_name().display().to_string(), std::fs::read_to_string(file.path()).unwrap())).collect()
}

/// Returns SQL in one line, without comments.
fn bare(sql: &str) -> String {
    Vec::from_iter(sql.lines().flat_map(|line| line.split("--").next().unwrap().split_whitespace())).join(" ")
}

pub(super) fn checksum(text: &str) -> String {
    format!("{:016x}", payload_hash(text.as_bytes()))
}

/// Puts the columns and constraints of a `CREATE TABLE` in order, because a migration adds columns at the end.
fn with_sorted_columns(statement: &str) -> String {
    if !statement.starts_with("CREATE TABLE ") {
        return statement.to_owned();
    }
    let (head, rest) = statement.split_once('(').unwrap();
    let mut depth = 1;
    let mut parts = Vec::from_iter(rest.split(|letter| {
        depth += i32::from(letter == '(' && depth > 0) - i32::from(letter == ')' && depth > 0);
        let is_end = depth == 0;
        depth -= i32::from(is_end);
        is_end || (letter == ',' && depth == 1)
    }));
    let tail = parts.pop().unwrap();
    let columns = BTreeSet::from_iter(parts.into_iter().map(str::trim));
    format!("{head}(\n    {}\n){tail}", Vec::from_iter(columns).join(",\n    "))
}

pub(super) fn sqlite_schema(file: &Path) -> String {
    let file = Connection::open(file).unwrap();
    let version: i64 = file.pragma_query_value(None, "user_version", |row| row.get(0)).unwrap();
    let mut query = file.prepare("SELECT sql FROM sqlite_schema WHERE sql NOT NULL ORDER BY tbl_name, name").unwrap();
    let statements = query.query_map((), |row| row.get::<_, String>(0)).unwrap();
    statements
        .fold(format!("format {version}\n\n"), |text, sql| text + &with_sorted_columns(&bare(&sql.unwrap())) + ";\n")
}

/// Returns each object in a dump of the schema, with its kind. They include the functions and the grants.
pub(super) fn postgres_objects(server: &PostgresServer) -> Vec<(String, String)> {
    let dump = server.dump(&["--schema-only", "--schema=dtq"]);
    let objects = dump.split("\n-- Name: ").skip(1).map(|object| {
        let (header, sql) = object.split_once('\n').unwrap();
        let kind = header.split("; ").find_map(|field| field.strip_prefix("Type: ")).unwrap();
        let sql = bare(sql);
        let sql = sql.split(" ALTER TABLE dtq.").next().unwrap().split(" ALTER TYPE ").next().unwrap();
        (kind.to_owned(), with_sorted_columns(sql.split(" SET default_table").next().unwrap()))
    });
    objects.collect()
}

/// Each version of Postgres prints functions in its own way, so checksums of their files stand for them.
pub(super) fn postgres_schema(server: &PostgresServer, version: &str) -> String {
    let mut text = format!("format {version}\n\n");
    for (kind, sql) in postgres_objects(server) {
        if ["TYPE", "TABLE", "CONSTRAINT", "INDEX", "TRIGGER"].contains(&kind.as_str()) {
            text += &(sql + "\n");
        }
    }
    for (name, sql) in
        ["tables.sql", "view.sql", "functions"].iter().flat_map(|name| sources(&format!("dtq-postgres/sql/{name}")))
    {
        text += &format!("{name} {}\n", checksum(&bare(&sql)));
    }
    text
}

/// Returns the names of keys in the library, and the form of each key and value that the scenario stores.
pub(super) async fn redis_keys() -> String {
    let mut names = BTreeSet::new();
    for (_, code) in sources("dtq-redis/src/lua") {
        names.extend(code.split("root .. '").skip(1).map(|rest| rest.split('\'').next().unwrap().to_owned()));
    }

    let (w, mut forms) = (World::redis().await, BTreeSet::new());
    for (index, (_, step)) in STEPS.iter().enumerate() {
        w.server().stop_clock(time_of(index));
        step(&w).await;
        for command in redis_commands(w.server()).lines() {
            let words: Vec<String> = serde_json::from_str(command).unwrap();
            add_forms(&words, &mut forms);
        }
    }
    let format: String = w.server().command(&["GET", "dtq:{default}:format"]);
    let version = format.split(' ').next().unwrap();
    format!("format {version}\n\n{}\n\n{}\n", Vec::from_iter(names).join("\n"), Vec::from_iter(forms).join("\n"))
}

/// Adds a line for a command that creates a part of a key, and one for each field of the JSON in it.
fn add_forms(words: &[String], forms: &mut BTreeSet<String>) {
    let at = words.iter().position(|word| word.starts_with("dtq:{")).unwrap();
    let key = form(words[at].split_once("}:").unwrap().1);
    let mut line = vec![key.clone(), words[..at].join(" ")];
    for part in words[at + 1..].iter().flat_map(|word| word.lines()) {
        let (text, json) = part.split_at(part.find("{\"").unwrap_or(part.len()));
        line.extend(form(text).split_whitespace().map(str::to_owned));
        // The order of its fields depends on the server.
        for value in serde_json::Deserializer::from_str(json).into_iter().map_while(Result::ok) {
            add_fields(&format!("{key} JSON "), &value, forms);
            line.push("JSON".into());
        }
    }
    line.dedup();
    forms.insert(line.join(" "));
}

fn add_fields(path: &str, value: &Value, forms: &mut BTreeSet<String>) {
    match value {
        Value::Object(fields) => {
            fields.iter().for_each(|(name, field)| add_fields(&format!("{path}.{}", form(name)), field, forms))
        }
        Value::Array(items) => items.iter().for_each(|item| add_fields(&format!("{path}[]"), item, forms)),
        _ => drop(forms.insert(format!("{path} {}", form(&value.to_string())))),
    }
}

/// Replaces each word that has a digit: a long number by its length, and an id or a hash by `#`.
fn form(text: &str) -> String {
    let words = text.split_inclusive(|letter: char| !letter.is_alphanumeric()).map(|piece| {
        let word = piece.trim_end_matches(|letter: char| !letter.is_alphanumeric());
        match word.bytes().filter(u8::is_ascii_digit).count() {
            0 => piece.to_owned(),
            digits @ 10..16 if digits == word.len() => format!("<{digits} digits>{}", &piece[digits..]),
            _ if word.starts_with('p') => piece.replace(char::is_numeric, "#"),
            _ => format!("#{}", &piece[word.len()..]),
        }
    });
    words.collect()
}

/// Returns the definitions of the types that all stores keep as JSON: the entries of a history, and a few others.
pub(super) fn shared_types() -> String {
    const IN_CORE: [&str; 5] = ["HistoryEntry", "StepEnd", "FailureStage", "LineAuthor", "StoredProgress"];
    let mut types = BTreeSet::new();
    for (folder, has_only_stored_types) in [("dtq-runtime/src/workflow", true), ("dtq-core/src/store", false)] {
        for (file, code) in sources(folder) {
            for item in code.split("\n#[derive(").skip(1) {
                let (derives, rest) = item.split_once('\n').unwrap();
                let lines = rest.split("\n}").next().unwrap().lines();
                let lines = lines.filter(|line| !line.is_empty() && !line.trim().starts_with("//"));
                let definition = Vec::from_iter(lines.map(without_visibility)).join("\n") + "\n}\n";
                let name = definition
                    .split(['{', '<', '('])
                    .find_map(|part| part.split_once("struct ").or(part.split_once("enum ")));
                let name = name.unwrap().1.trim().to_owned();
                let is_stored = has_only_stored_types || file.ends_with("_text.rs") || IN_CORE.contains(&name.as_str());
                if derives.contains("Deserialize") && is_stored {
                    types.insert((name, definition));
                }
            }
        }
    }
    assert!(IN_CORE.iter().chain(&["Entry"]).all(|wanted| types.iter().any(|(name, _)| name == wanted)));
    types.into_iter().map(|(_, definition)| definition).collect()
}

fn without_visibility(line: &str) -> String {
    match line.split_once("pub") {
        Some((indent, rest)) if indent.trim().is_empty() => {
            let end_of_visibility = if rest.starts_with('(') { ") " } else { " " };
            format!("{indent}{}", rest.split_once(end_of_visibility).unwrap().1)
        }
        _ => line.to_owned(),
    }
}
