//! The contents of a SQLite file or a Redis server as text, which any version of them can load.

use std::collections::HashMap;
use std::path::Path;

use redis::Value;
use rusqlite::Connection;

use crate::RedisServer;

/// Returns the statements that create a file again.
pub fn sqlite_script(path: &Path) -> String {
    let file = Connection::open(path).unwrap();
    let select = |query: &str| -> Vec<String> {
        file.prepare(query).unwrap().query_map((), |row| row.get(0)).unwrap().map(Result::unwrap).collect()
    };
    let pragma = |name| select(&format!("SELECT format('PRAGMA {name} = %s', {name}) FROM pragma_{name}"));
    let mut statements = ["auto_vacuum", "journal_mode", "user_version", "application_id"].map(pragma).concat();
    statements.push("BEGIN".into());
    statements.extend(select("SELECT sql FROM sqlite_schema WHERE name NOT LIKE 'sqlite%'"));
    for table in select("SELECT name FROM sqlite_schema WHERE type = 'table' ORDER BY name = 'sqlite_sequence'") {
        if table == "sqlite_sequence" {
            statements.push("DELETE FROM sqlite_sequence".into());
        }
        let columns = select(&format!("SELECT format('quote(\"%w\")', name) FROM pragma_table_info('{table}')"));
        let values = columns.join(" || ', ' || ");
        statements.extend(select(&format!("SELECT 'INSERT INTO {table} VALUES (' || {values} || ')' FROM {table}")));
    }
    statements.join(";\n") + ";\nCOMMIT;\n"
}

/// Returns the commands that create all keys again. Each is a JSON array of words in a line of its own.
pub fn redis_commands(server: &RedisServer) -> String {
    let mut text = String::new();
    let mut keys = server.keys();
    keys.sort();
    for key in &keys {
        for words in commands_of_key(server, key) {
            text += &(serde_json::to_string(&words).unwrap() + "\n");
        }
    }
    text
}

/// Runs the output of [`redis_commands`].
pub(super) fn load_redis(server: &RedisServer, commands: &str) {
    let mut pipeline = redis::pipe();
    for line in commands.lines() {
        pipeline.add_command(redis::Cmd::new()).arg(serde_json::from_str::<Vec<String>>(line).unwrap());
    }
    pipeline.exec(&mut server.connection().unwrap()).unwrap();
}

fn words<'a>(command: &[&'a str], more: impl IntoIterator<Item = &'a String>) -> Vec<String> {
    command.iter().copied().chain(more.into_iter().map(String::as_str)).map(str::to_owned).collect()
}

fn commands_of_key(server: &RedisServer, key: &str) -> Vec<Vec<String>> {
    let sorted = |command: &[&str], width: usize| {
        let reply: Vec<String> = server.command(command);
        let mut items = Vec::from_iter(reply.chunks(width).map(<[String]>::to_vec));
        items.sort();
        items.into_iter()
    };
    let mut commands: Vec<_> = match server.command::<String>(&["TYPE", key]).as_str() {
        "string" => vec![words(&["SET", key], [&server.command(&["GET", key])])],
        "list" => vec![words(&["RPUSH", key], &server.command::<Vec<String>>(&["LRANGE", key, "0", "-1"]))],
        "set" => sorted(&["SMEMBERS", key], 1).map(|member| words(&["SADD", key], &member)).collect(),
        "hash" => sorted(&["HGETALL", key], 2).map(|field| words(&["HSET", key], &field)).collect(),
        "zset" => sorted(&["ZRANGE", key, "0", "-1", "WITHSCORES"], 2)
            .map(|member| words(&["ZADD", key], member.iter().rev()))
            .collect(),
        "stream" => commands_of_stream(server, key),
        // Some servers list a key that has expired.
        "none" => return Vec::new(),
        other => panic!("{key} is a {other}"),
    };
    let expiry = u64::try_from(server.command::<i64>(&["PEXPIRETIME", key])).ok();
    commands.extend(expiry.map(|millis| words(&["EXPIREAT", key], [&millis.div_ceil(1000).to_string()])));
    commands
}

fn commands_of_stream(server: &RedisServer, key: &str) -> Vec<Vec<String>> {
    type Fields = HashMap<String, Value>;
    fn field<T: redis::FromRedisValue>(fields: &Fields, name: &str) -> T {
        redis::from_redis_value(fields[name].clone()).unwrap()
    }
    fn items<T: redis::FromRedisValue>(fields: &Fields, name: &str) -> Vec<T> {
        field::<Vec<Value>>(fields, name).into_iter().map(|item| redis::from_redis_value(item).unwrap()).collect()
    }

    let stream: Fields = server.command(&["XINFO", "STREAM", key, "FULL", "COUNT", "0"]);
    let entries = items::<(String, Vec<String>)>(&stream, "entries");
    let mut commands = Vec::from_iter(entries.iter().map(|(id, fields)| words(&["XADD", key, id], fields)));
    let last: String = field(&stream, "last-generated-id");
    if entries.last().is_none_or(|(id, _)| *id != last) && last != "0-0" {
        commands.extend([words(&["XADD", key, &last, "", ""], []), words(&["XDEL", key, &last], [])]);
    }
    for group in items::<Fields>(&stream, "groups") {
        let name: String = field(&group, "name");
        let delivered: String = field(&group, "last-delivered-id");
        commands.push(words(&["XGROUP", "CREATE", key, &name, &delivered, "MKSTREAM"], []));
        for consumer in items::<Fields>(&group, "consumers") {
            commands.push(words(&["XGROUP", "CREATECONSUMER", key, &name], [&field(&consumer, "name")]));
        }
        for (id, consumer, at, count) in items::<(String, String, String, String)>(&group, "pending") {
            let claim =
                ["XCLAIM", key, &name, &consumer, "0", &id, "TIME", &at, "RETRYCOUNT", &count, "FORCE", "JUSTID"];
            commands.push(words(&claim, []));
        }
    }
    commands
}
