//! The task filter, and its fields as text.
//!
//! [`FIELDS`] defines the flags of the CLI, the parameters of the HTTP API and the syntax of the dashboard. To add a
//! field, add it to [`TaskFilter`], [`TaskFilter::matches`] and [`FIELDS`], and give it a method of
//! [`Tasks`](super::Tasks). Its type needs `FromStr` and `Display`.

use std::fmt::{self, Display};
use std::str::FromStr;

use dtq_core::internal::suggest;
use dtq_core::internal::times::TimeBound;
use dtq_core::types::{ErrorKind, Metadata, QueueName, Status, TaskSummary, Timestamp, buildable};

use super::error_pattern::is_alike;

buildable!(
    /// The conditions that select tasks. A task matches if it meets all conditions that are set, so the default matches
    /// every task.
    ///
    /// The CLI, the HTTP API and the dashboard use the same field names. As text, a filter is a list of `field:value`
    /// terms, which is the syntax of the dashboard and of the audit log. Put a value in double quotes if it contains
    /// spaces. Words without a field are the value of `search`.
    ///
    /// ```
    /// use dtq::admin::TaskFilter;
    ///
    /// let filter: TaskFilter = r#"status:retrying task:charge error_contains:"timed out""#.parse()?;
    /// assert_eq!(filter.error_contains.as_deref(), Some("timed out"));
    /// # Ok::<(), dtq::admin::ParseFilterError>(())
    /// ```
    #[derive(Debug, Clone, PartialEq, Eq, Default)]
    #[non_exhaustive]
    pub struct TaskFilter {
        /// The task is in one of these queues. Empty for all queues.
        pub queue: Vec<QueueName>,
        /// The task has one of these statuses, which are listed in this order. Empty for all statuses.
        pub status: Vec<Status>,
        /// The task has this name.
        pub task: Option<String>,
        /// The task is in this group.
        pub group: Option<String>,
        /// The task's metadata has all of these pairs.
        pub meta: Metadata,
        /// The last error message or the [start of the payload](TaskSummary::payload_preview) contains this text.
        /// Case-sensitive.
        pub search: Option<String>,
        /// The last error is of this kind.
        pub error_kind: Option<ErrorKind>,
        /// The last error message contains this text. Case-sensitive.
        pub error_contains: Option<String>,
        /// The last error message has this [pattern](super::Tasks::error_pattern).
        pub error_pattern: Option<String>,
        /// The task was enqueued at this time or later.
        pub enqueued_since: Option<TimeBound>,
        /// The task was enqueued before this time.
        pub enqueued_before: Option<TimeBound>,
        /// The task finished at this time or later.
        pub finished_since: Option<TimeBound>,
        /// The task finished before this time.
        pub finished_before: Option<TimeBound>,
    }
);

impl TaskFilter {
    /// Returns true if a task matches. Relative times count back from `now`, a time on the store's clock.
    pub fn matches(&self, task: &TaskSummary, now: Timestamp) -> bool {
        // Without `..`, so that a new field cannot be forgotten here.
        let Self {
            queue,
            status,
            task: name,
            group,
            meta,
            search,
            error_kind,
            error_contains,
            error_pattern,
            enqueued_since,
            enqueued_before,
            finished_since,
            finished_before,
        } = self;
        let failure = task.last_failure.as_ref();
        let error_has = |text: &String| failure.is_some_and(|failure| failure.message.contains(text));
        let error_is_like = |text: &String| failure.is_some_and(|failure| is_alike(&failure.message, text));

        (queue.is_empty() || queue.contains(task.id.queue()))
            && (status.is_empty() || status.contains(&task.status))
            && name.as_ref().is_none_or(|name| *name == task.task)
            && (group.is_none() || *group == task.group)
            && task.metadata.contains(meta)
            && search.as_ref().is_none_or(|text| task.payload_preview.contains(text) || error_has(text))
            && error_kind.is_none_or(|kind| failure.is_some_and(|failure| failure.kind == kind))
            && error_contains.as_ref().is_none_or(error_has)
            && error_pattern.as_ref().is_none_or(error_is_like)
            && enqueued_since.is_none_or(|start| task.enqueued_at >= start.resolve(now))
            && enqueued_before.is_none_or(|end| task.enqueued_at < end.resolve(now))
            && finished_since.is_none_or(|start| task.finished_at.is_some_and(|at| at >= start.resolve(now)))
            && finished_before.is_none_or(|end| task.finished_at.is_some_and(|at| at < end.resolve(now)))
    }
}

/// One field of a [`TaskFilter`], as text.
pub struct Field {
    /// The name in the HTTP API and the dashboard. The CLI flag has dashes in place of underscores.
    pub name: &'static str,
    /// The placeholder for its value in `--help`.
    pub value_name: &'static str,
    /// The description in `--help` and in the OpenAPI document.
    pub help: &'static str,
    /// True if the field takes values separated by commas. A flag or a term may then be repeated.
    pub is_list: bool,
    /// Parses a value into the filter.
    pub set: fn(&mut TaskFilter, &str) -> Result<(), String>,
    /// Formats the value, if the field is set.
    pub get: fn(&TaskFilter) -> Option<String>,
}

/// Defines a [`Field`] with one value, which its type parses and formats.
macro_rules! field {
    ($name:ident, $value_name:literal, $help:literal) => {
        Field {
            name: stringify!($name),
            value_name: $value_name,
            help: $help,
            is_list: false,
            set: |filter, text| parse(text).map(|value| filter.$name = Some(value)),
            get: |filter| filter.$name.as_ref().map(ToString::to_string),
        }
    };
}

/// The fields of a [`TaskFilter`].
pub const FIELDS: &[Field] = &[
    Field {
        name: "queue",
        value_name: "QUEUE",
        help: "Only tasks in these queues, separated by commas",
        is_list: true,
        set: |filter, text| add_each(&mut filter.queue, text, |name| Ok(vec![parse(name)?])),
        get: |filter| join(&filter.queue),
    },
    Field {
        name: "status",
        value_name: "STATUS",
        help: "Only tasks with these statuses, separated by commas: delayed, queued, running, retrying, waiting, \
               succeeded, failed, dead_lettered, cancelled, expired. `unfinished` means the first five, and `backlog` \
               means the same except running",
        is_list: true,
        set: |filter, text| add_each(&mut filter.status, text, parse_statuses),
        get: |filter| join(&filter.status),
    },
    Field {
        set: |filter, name| parse_task_name(name).map(|name| filter.task = Some(name)),
        ..field!(task, "NAME", "Only tasks with this name")
    },
    field!(group, "GROUP", "Only tasks in this group"),
    Field {
        name: "meta",
        value_name: "KEY=VALUE",
        help: "Only tasks with all of these metadata entries, separated by commas. To include a comma in a \
               value, double it",
        is_list: true,
        set: |filter, text| add_pairs(&mut filter.meta, text),
        get: |filter| {
            let pairs = filter.meta.iter().map(|(key, value)| format!("{key}={}", value.replace(',', ",,")));
            join(&pairs.collect::<Vec<_>>())
        },
    },
    field!(search, "TEXT", "Only tasks with this text in their last error or in the first 160 bytes of their payload"),
    field!(error_kind, "KIND", "Only tasks whose last error is of this kind, such as panic, timeout or worker_lost"),
    field!(error_contains, "TEXT", "Only tasks whose last error message contains this text"),
    Field {
        // The pattern of an empty message is empty.
        set: |filter, text| {
            filter.error_pattern = Some(text.to_owned());
            Ok(())
        },
        ..field!(error_pattern, "PATTERN", "Only tasks whose last error message matches this one, ignoring numbers")
    },
    field!(enqueued_since, "TIME", "Only tasks enqueued at or after this time: a timestamp, or an age such as 2h"),
    field!(enqueued_before, "TIME", "Only tasks enqueued before this time: a timestamp, or an age such as 2h"),
    field!(finished_since, "TIME", "Only tasks that finished at or after this time: a timestamp, or an age such as 2h"),
    field!(finished_before, "TIME", "Only tasks that finished before this time: a timestamp, or an age such as 2h"),
];

fn parse<T: FromStr<Err: Display>>(text: &str) -> Result<T, String> {
    // An empty text would match every task. It is usually a variable that was not set.
    if text.is_empty() {
        return Err("the value is empty: give one, or leave out the field".to_owned());
    }
    text.parse().map_err(|error: T::Err| error.to_string())
}

fn parse_task_name(name: &str) -> Result<String, String> {
    if name.contains(',') { Err("give one task name, not a list".to_owned()) } else { parse(name) }
}

fn parse_statuses(name: &str) -> Result<Vec<Status>, String> {
    match name.to_lowercase().as_str() {
        "unfinished" => Ok(Status::UNFINISHED.to_vec()),
        "backlog" => Ok(Status::BACKLOG.to_vec()),
        _ => Ok(vec![name.parse()?]),
    }
}

/// Adds the values of a comma-separated list, without duplicates.
fn add_each<T: PartialEq>(
    values: &mut Vec<T>,
    list: &str,
    parse: fn(&str) -> Result<Vec<T>, String>,
) -> Result<(), String> {
    for item in list.split(',') {
        for value in parse(item)? {
            if !values.contains(&value) {
                values.push(value);
            }
        }
    }
    Ok(())
}

/// Adds the pairs of a list such as `tenant=7,request=f3a9`.
fn add_pairs(metadata: &mut Metadata, list: &str) -> Result<(), String> {
    // Metadata has no control characters, so one can stand for an escaped comma.
    for pair in list.replace(",,", "\0").split(',') {
        let (key, value) = parse_pair(&pair.replace('\0', ","))?;
        if metadata.get(&key).is_some_and(|other| other != value) {
            return Err(format!("the metadata key {key:?} has two different values: give only one"));
        }
        metadata.insert(key, value);
    }
    Ok(())
}

/// Parses a pair of metadata, written as `key=value`.
pub fn parse_pair(text: &str) -> Result<(String, String), String> {
    match text.split_once('=') {
        Some((key, value)) if !key.is_empty() => Ok((key.to_owned(), value.to_owned())),
        _ => Err(format!("{text:?} is not a pair: write KEY=VALUE, such as tenant=7")),
    }
}

fn join(values: &[impl Display]) -> Option<String> {
    let names: Vec<_> = values.iter().map(ToString::to_string).collect();
    if names.is_empty() { None } else { Some(names.join(",")) }
}

/// Formats the filter as `field:value` terms, which [`FromStr`] parses again.
impl Display for TaskFilter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let term = |field: &Field| Some(format!("{}:{}", field.name, quote((field.get)(self)?)));
        f.write_str(&FIELDS.iter().filter_map(term).collect::<Vec<_>>().join(" "))
    }
}

/// Returns a value as a JSON string, unless it is a single word.
fn quote(value: String) -> String {
    let is_word =
        !value.is_empty() && !value.contains(|c: char| c.is_whitespace() || c.is_control() || c == '"' || c == '\'');
    if is_word { value } else { serde_json::Value::from(value).to_string() }
}

/// The error returned when a [`TaskFilter`] cannot be parsed. The message names the invalid term.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct ParseFilterError(String);

impl FromStr for TaskFilter {
    type Err = ParseFilterError;

    fn from_str(text: &str) -> Result<Self, ParseFilterError> {
        let mut filter = Self::default();
        let mut words = Vec::new();
        let mut rest = text.trim_start();
        while !rest.is_empty() {
            let term = rest;
            let name = take_field_name(&mut rest);
            let value = take_value(&mut rest).map_err(ParseFilterError)?;
            match name {
                Some(name) => filter.set(name, &value).map_err(ParseFilterError)?,
                None => {
                    let as_written = &term[..term.len() - rest.len()];
                    words.push((value, as_written));
                }
            }
            rest = rest.trim_start();
        }

        // Several words are probably a copied message, whose quotes are a part of it.
        let search = match words.as_slice() {
            [] => return Ok(filter),
            [(value, _)] => value.clone(),
            words => words.iter().map(|(_, as_written)| *as_written).collect::<Vec<_>>().join(" "),
        };
        filter.set("search", &search).map_err(ParseFilterError)?;
        Ok(filter)
    }
}

impl TaskFilter {
    /// Sets a field from one term.
    fn set(&mut self, name: &str, value: &str) -> Result<(), String> {
        let Some(field) = FIELDS.iter().find(|field| field.name == name.replace('-', "_")) else {
            let names: Vec<_> = FIELDS.iter().map(|field| field.name).collect();
            let hint = match suggest::nearest(name, &names) {
                Some(meant) => format!("did you mean `{meant}`?"),
                None => format!("the fields are {}.", suggest::list(&names)),
            };
            return Err(format!("unknown field `{name}`: {hint} To search for this text, put it in double quotes"));
        };
        if !field.is_list && (field.get)(self).is_some() {
            return Err(format!("{name}: give it only once, and put a value with spaces in double quotes"));
        }
        (field.set)(self, value).map_err(|error| format!("{name}: {error}"))
    }

    /// Restricts the filter to dead letters. Returns an error if it names another status.
    #[doc(hidden)]
    pub fn for_dead_letters(mut self) -> Result<Self, String> {
        if let Some(status) = self.status.iter().find(|&&status| status != Status::DeadLettered) {
            return Err(format!("{status} tasks are not dead letters: leave out the status, or list tasks instead"));
        }
        self.status = vec![Status::DeadLettered];
        Ok(self)
    }

    /// Returns true if the matches of the filter reveal something about payloads.
    #[doc(hidden)]
    pub fn reveals_payloads(&self) -> bool {
        self.search.is_some()
    }
}

/// Removes `name:` from the start of a term. Words such as `error:`, `a::b` and `http://host` have no field name.
fn take_field_name<'a>(rest: &mut &'a str) -> Option<&'a str> {
    let (name, value) = rest.split_once(':')?;
    let is_name = !name.is_empty() && name.chars().all(|c| c.is_ascii_lowercase() || c == '_' || c == '-');
    let has_value = value.starts_with(|c: char| !c.is_whitespace() && c != ':' && c != '/');
    let is_field = FIELDS.iter().any(|field| field.name == name);
    // A misspelled field must cause an error, and not become a search.
    let looks_like_field = is_name && has_value;
    if !is_field && !looks_like_field {
        return None;
    }
    *rest = value;
    Some(name)
}

/// Removes a word, a text in single quotes or a JSON string from the start of a text, and returns its value.
fn take_value(rest: &mut &str) -> Result<String, String> {
    if let Some((value, after)) = rest.strip_prefix('\'').and_then(|quoted| quoted.split_once('\'')) {
        *rest = after;
        return Ok(value.to_owned());
    }
    if !rest.starts_with('"') {
        let (word, after) = rest.split_at(rest.find(char::is_whitespace).unwrap_or(rest.len()));
        *rest = after;
        return Ok(word.to_owned());
    }

    let mut strings = serde_json::Deserializer::from_str(rest).into_iter::<String>();
    let Some(Ok(value)) = strings.next() else {
        return Err(format!(r#"{rest}: end the value with a double quote, and write \" or \\ for these characters"#));
    };
    *rest = &rest[strings.byte_offset()..];
    Ok(value)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    fn parse(text: &str) -> TaskFilter {
        text.parse().unwrap()
    }

    #[test]
    fn a_filter_has_fields_and_free_text() {
        let filter = parse("queue:a,b connect: status:queued,backlog task:a::b enqueued-before:2s http://host");
        assert_eq!(filter.queue.len(), 2);
        assert_eq!(filter.status, [Status::Queued, Status::Retrying, Status::Delayed, Status::Waiting]);
        assert_eq!(filter.task.as_deref(), Some("a::b"));
        assert_eq!(filter.search.as_deref(), Some("connect: http://host"));
        assert_eq!(filter.enqueued_before, Some(Duration::from_secs(2).into()));
        assert_eq!(parse(r#""order:17""#).search.as_deref(), Some("order:17"));
        assert_eq!(parse(r#"card "visa" expired"#).search.as_deref(), Some(r#"card "visa" expired"#));
        assert_eq!(parse("error_contains:'timed out'").error_contains.as_deref(), Some("timed out"));
        assert_eq!(parse("status:dead-lettered error_kind:worker-lost").error_kind, Some(ErrorKind::WorkerLost));
    }

    #[test]
    fn every_field_survives_formatting() {
        let mut filter = parse(
            "queue:a,b status:queued task:t group:g error_kind:panic enqueued_since:1h30m enqueued_before:2026-05-01 \
             finished_since:2026-05-01T08:00:00.123Z finished_before:3d meta:a=1,b=x,,y",
        );
        for text in ["word", "/a", ":a", "two words", "\"", "a\\", "'a'", "line\nbreak\u{2028}\0", "status:queued"] {
            filter.search = Some(text.to_owned());
            filter.error_contains = Some(text.to_owned());
            filter.error_pattern = Some(text.to_owned());
            assert!(FIELDS.iter().all(|field| (field.get)(&filter).is_some()));
            assert_eq!(parse(&filter.to_string()), filter, "{filter}");
        }
    }

    #[test]
    fn an_invalid_term_names_its_remedy() {
        for (text, remedy) in [
            ("status:ready", "queued"),
            ("stauts:queued", "did you mean `status`?"),
            ("older:1h", "enqueued_before"),
            ("enqueued_before:5", "2h"),
            ("queue:", "queue"),
            ("search:\"\"", "is empty"),
            ("task:a,b", "one task name"),
            ("task:a task:b", "only once"),
            ("search:a b", "double quotes"),
            ("search:\"a", "end the value"),
        ] {
            let error = text.parse::<TaskFilter>().unwrap_err().to_string();
            assert!(error.contains(remedy), "{text}: {error}");
        }
    }
}
