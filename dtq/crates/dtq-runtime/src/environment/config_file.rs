//! The settings file dtq.toml. Clients and workers that run in the same directory share it.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use dtq_core::internal::suggest;
use serde::Deserialize;
use toml::{Spanned, Value};

use super::worker_settings::{SETTINGS, WorkerSetting};

const FILE: &str = "dtq.toml";

/// The settings that concern the process rather than its worker.
const OF_PROCESS: [&str; 7] = ["url", "ready-file", "log-format", "task-log-level", "listen", "label", "keys"];

/// The keys of the tables.
const TABLES: [&str; 2] = ["tasks", "queue-limits"];

/// The contents of dtq.toml.
#[derive(Debug, Default)]
pub struct ConfigFile {
    /// Each in the form of its environment variable.
    settings: BTreeMap<String, String>,
    pub(crate) options: Vec<FileOption>,
}

/// An option of a task or a queue, which is not checked yet.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct FileOption {
    pub(crate) table: Table,
    /// The name of the task or the queue.
    pub(crate) name: String,
    pub(crate) option: String,
    pub(crate) value: Value,
    /// The file and the line.
    pub(crate) source: String,
}

#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) enum Table {
    Tasks,
    QueueLimits,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
struct Tables {
    tasks: BTreeMap<String, BTreeMap<Spanned<String>, Value>>,
    queue_limits: BTreeMap<String, BTreeMap<Spanned<String>, Value>>,
}

impl ConfigFile {
    /// Returns the value of a setting.
    pub fn get(&self, name: &str) -> Option<&str> {
        self.settings.get(name).map(String::as_str)
    }

    /// Returns the store's URL. An empty URL counts as missing.
    pub(super) fn url(&self) -> Option<&str> {
        self.get("url").filter(|url| !url.is_empty())
    }

    /// Reads the given file, or dtq.toml if it exists, and returns the settings with the path.
    ///
    /// # Errors
    /// Returns an error when the file cannot be read or contains unknown settings.
    pub fn read(named: Option<&Path>) -> Result<(Self, PathBuf), String> {
        let path = named.unwrap_or(Path::new(FILE)).to_path_buf();
        let text = match std::fs::File::open(&path).and_then(dtq_core::internal::read_text) {
            Ok(text) => text,
            Err(error) if named.is_none() && error.kind() == std::io::ErrorKind::NotFound => {
                return Ok((Self::default(), path));
            }
            Err(error) => return Err(format!("the settings file {} cannot be read: {error}", path.display())),
        };
        let line = |offset| text.bytes().take(offset).filter(|byte| *byte == b'\n').count() + 1;
        let error_at =
            |offset, message: &str| format!("the settings file {}, line {}: {message}", path.display(), line(offset));
        // The parser's full message quotes the line, and a line with a URL may contain a password.
        let invalid = |error: toml::de::Error| error_at(error.span().map_or(0, |span| span.start), error.message());
        let entries: BTreeMap<Spanned<String>, Value> = toml::from_str(&text).map_err(invalid)?;
        let Tables { tasks, queue_limits } = toml::from_str(&text).map_err(invalid)?;

        let mut file = Self::default();
        for (name, value) in entries.into_iter().filter(|(name, _)| !TABLES.contains(&name.get_ref().as_str())) {
            let value = as_text(name.get_ref(), &value).map_err(|error| error_at(name.span().start, &error))?;
            file.settings.insert(name.into_inner(), value);
        }
        for (table, by_name) in [(Table::Tasks, tasks), (Table::QueueLimits, queue_limits)] {
            for (name, options) in by_name {
                file.options.extend(options.into_iter().map(|(option, value)| FileOption {
                    table,
                    name: name.clone(),
                    source: format!("{}:{}", path.display(), line(option.span().start)),
                    option: option.into_inner(),
                    value,
                }));
            }
        }
        Ok((file, path))
    }
}

/// Checks the name and the type of a setting.
fn as_text(name: &str, value: &Value) -> Result<String, String> {
    if matches!(name, "queue" | "queues") && value.is_table() {
        return Err(
            "write the limits of a queue under `[queue-limits.NAME]`, and its slots under `[queue-slots]`".to_owned()
        );
    }
    let setting = SETTINGS.iter().find(|setting| setting.name == name);
    if setting.is_none() && !OF_PROCESS.contains(&name) {
        let known =
            Vec::from_iter(OF_PROCESS.into_iter().chain(TABLES).chain(SETTINGS.iter().map(|setting| setting.name)));
        return Err(suggest::unknown_field(name, &known));
    }

    let must_be = |expected: &str| format!("`{name}` must be {expected}");
    if name == "queue-slots" {
        let slots = |(queue, slots): (&String, &Value)| Some(format!("{queue}={}", slots.as_integer()?));
        let queues: Option<Vec<_>> = value.as_table().and_then(|table| table.iter().map(slots).collect());
        queues.map(|queues| queues.join(",")).ok_or_else(|| must_be("a table such as `{ video = 2, mail = 50 }`"))
    } else if name == "keys" || setting.is_some_and(WorkerSetting::is_list) {
        join_list(value).ok_or_else(|| must_be("an array of strings without commas"))
    } else if setting.is_some_and(WorkerSetting::is_integer) {
        value.as_integer().map(|number| number.to_string()).ok_or_else(|| must_be("an integer"))
    } else {
        value.as_str().map(str::to_owned).ok_or_else(|| must_be("a string"))
    }
}

/// Converts `["a", "b"]` to `a,b`.
fn join_list(value: &Value) -> Option<String> {
    let mut items = Vec::new();
    for item in value.as_array()? {
        let item = item.as_str()?;
        if item.contains(',') {
            return None;
        }
        items.push(item);
    }
    Some(items.join(","))
}
