//! Describes stored formats as text that changes only if they do.

use std::collections::BTreeSet;
use std::path::Path;

use dtq_core::internal::canonical::payload_hash;
use dtq_tests::upgrades::{Kind, redis_commands};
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

fn checksum(text: &str) -> String {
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

pub(super) fn postgres_schema(server: &PostgresServer, version: &str) -> String {
    let mut text = format!("format {version}\n\n");
    for (kind, sql) in postgres_objects(server) {
        if ["TYPE", "TABLE", "CONSTRAINT", "INDEX", "TRIGGER"].contains(&kind.as_str()) {
            text += &(sql + "\n");
        }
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
            fields.iter().for_each(|(name, field)| add_fields(&format!("{path}.{}", form(name)), field, forms));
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
    const IN_CORE: [&str; 9] = [
        "HistoryEntry",
        "StepEnd",
        "FailureStage",
        "LineAuthor",
        "StoredProgress",
        "Policy",
        "OwnOptions",
        "FailureHandler",
        "StoredTask",
    ];
    let mut types = serde_types("dtq-runtime/src/workflow", |_, _| true);
    for folder in ["dtq-core/src", "dtq-runtime/src/outbox"] {
        types.extend(serde_types(folder, |file, name| file.ends_with("_text.rs") || IN_CORE.contains(&name)));
    }
    for wanted in IN_CORE.iter().chain(&["Entry"]) {
        assert!(types.iter().any(|(name, _)| name == wanted), "{wanted} is missing");
    }
    types.into_iter().map(|(_, definition)| definition).collect()
}

/// Returns the types that derive `Deserialize`, each with its name. `is_stored` gets the names of a file and a type.
fn serde_types(folder: &str, is_stored: impl Fn(&str, &str) -> bool) -> BTreeSet<(String, String)> {
    let mut types = BTreeSet::new();
    for (file, code) in sources(folder) {
        let lines = Vec::from_iter(code.lines().map(without_visibility));
        for (index, line) in lines.iter().enumerate() {
            let Some(("struct" | "enum", rest)) = line.trim().split_once(' ') else { continue };
            let name = rest.split([' ', '<', '(', ';']).next().unwrap();
            let attributes = Vec::from_iter(lines[..index].iter().rev().take_while(|line| !line.is_empty()));
            if is_stored(&file, name) && attributes.iter().any(|line| line.contains("Deserialize")) {
                let end = line.replace(line.trim(), "}");
                let serde = attributes.into_iter().filter(|line| line.trim().starts_with("#[serde"));
                let own = serde.chain(lines[index..].iter().take_while(|line| **line != end));
                let definition = own.fold(String::new(), |text, own| text + own.trim() + "\n");
                types.insert((name.to_owned(), without_comments(&definition) + "}\n"));
            }
        }
    }
    types
}

/// Returns the block of Rust or Lua that follows a text in a file, up to the first unindented brace.
fn block(file: &str, start: &str) -> String {
    let (_, code) = sources(file).remove(0);
    without_comments(code[code.find(start).expect(start)..].split("\n}").next().unwrap()) + "}\n"
}

/// Returns what a store's source says about its format, beyond the data: codes, rare fields, and its migrations.
pub(super) fn from_sources(kind: Kind) -> String {
    let checksums =
        |folder: &str| sources(folder).into_iter().map(|(name, sql)| format!("{name} {}\n", checksum(&bare(&sql))));
    let own: String = match kind {
        Kind::Sqlite => {
            let codes =
                ["struct TaskFlags", "fn status_code"].map(|start| block("dtq-sqlite/src/task_format.rs", start));
            codes.into_iter().chain(checksums("dtq-sqlite/src/migrations")).collect()
        }
        // Each version of Postgres prints functions in its own way, so checksums stand for them.
        Kind::Postgres => ["tables.sql", "view.sql", "functions", "migrations"]
            .map(|name| format!("dtq-postgres/sql/{name}"))
            .iter()
            .flat_map(|path| checksums(path))
            .collect(),
        Kind::Redis => ["local OPTIONS", "local RECORD", "local SCHEDULE"]
            .map(|start| block("dtq-redis/src/lua/parse.lua", start))
            .concat(),
    };
    format!("{own}shared-types.txt {}\n", checksum(&shared_types()))
}

fn without_comments(code: &str) -> String {
    let is_code = |line: &&str| !line.is_empty() && !["//", "--"].iter().any(|mark| line.trim().starts_with(mark));
    code.lines().filter(is_code).map(|line| without_visibility(line) + "\n").collect()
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
