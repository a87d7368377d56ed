//! The tables `[tasks.NAME]` and `[queue-limits.NAME]` of the settings file.

use std::time::Duration;

use dtq_core::internal::duration::parse_millis;
use dtq_core::internal::suggest;
use dtq_core::types::{MissedRunPolicy, OverlapPolicy, Rate, UNLIMITED_ATTEMPTS};
use toml::Value;

use super::options::describe_problem;
use super::{Config, QueueConfig, TaskConfig};
use crate::environment::config_file::{ConfigFile, FileOption, Table};
use crate::environment::connect::named_config_file;

/// An option's name, and the function that parses and sets its value.
type Setter<C> = (&'static str, for<'a> fn(&'a mut C, &Value) -> Result<&'a mut C, String>);

const OF_TASK: &[Setter<TaskConfig>] = &[
    ("priority", |task, value| Ok(task.priority(number(value)?.try_into().unwrap_or(u8::MAX)))),
    ("max_attempts", |task, value| Ok(task.max_attempts(attempts(value)?))),
    ("max_crashes", |task, value| Ok(task.max_crashes(number(value)?))),
    ("backoff", |task, value| Ok(task.backoff(text(value)?.parse()?))),
    ("timeout", |task, value| Ok(task.timeout(or_none(value, duration)?))),
    ("ttl", |task, value| Ok(task.ttl(or_none(value, duration)?))),
    ("retention", |task, value| Ok(task.retention(duration(value)?))),
    ("dead_letter", |task, value| Ok(task.dead_letter(value.as_bool().ok_or("write true or false")?))),
    ("concurrency", |task, value| Ok(task.concurrency(or_none(value, number)?))),
    ("rate", |task, value| Ok(task.rate(or_none(value, rate)?))),
    ("burst", |task, value| Ok(task.burst(or_none(value, number)?))),
    ("group_concurrency", |task, value| Ok(task.group_concurrency(or_none(value, number)?))),
    ("group_rate", |task, value| Ok(task.group_rate(or_none(value, rate)?))),
    ("cron", |task, value| Ok(task.cron((!is_word(value, "none")).then_some(text(value)?)))),
    ("tz", |task, value| Ok(task.tz(text(value)?))),
    ("every", |task, value| Ok(task.every(or_none(value, duration)?))),
    ("missed", |task, value| Ok(task.missed(one_of(value, &MissedRunPolicy::ALL, MissedRunPolicy::as_str)?))),
    ("overlap", |task, value| Ok(task.overlap(one_of(value, &OverlapPolicy::ALL, OverlapPolicy::as_str)?))),
];

const OF_QUEUE: &[Setter<QueueConfig>] = &[
    ("concurrency", |queue, value| Ok(queue.concurrency(or_none(value, number)?))),
    ("rate", |queue, value| Ok(queue.rate(or_none(value, rate)?))),
    ("group_concurrency", |queue, value| Ok(queue.group_concurrency(or_none(value, number)?))),
    ("group_rate", |queue, value| Ok(queue.group_rate(or_none(value, rate)?))),
    ("burst", |queue, value| Ok(queue.burst(or_none(value, number)?))),
    ("max_depth", |queue, value| Ok(queue.max_depth(or_none(value, number)?))),
];

/// Makes this the settings file of the program's configuration.
///
/// # Errors
/// Returns an error if the configuration is invalid, or if the program has already read other options.
pub fn use_file(file: &ConfigFile) -> Result<(), String> {
    let config = Config::get_or_read(|config| config.with_file(file))?;
    if config.file.iter().map(content).eq(file.options.iter().map(content)) {
        return Ok(());
    }
    Err("this program has already read the options of its tasks: set DTQ_CONFIG instead of --config".to_owned())
}

/// Leaves out the source, because one file can have several paths.
fn content(option: &FileOption) -> (Table, &str, &str, &Value) {
    (option.table, &option.name, &option.option, &option.value)
}

impl Config {
    pub(super) fn with_default_file(self) -> Result<Self, String> {
        let (file, _) = ConfigFile::read(named_config_file().as_deref())?;
        self.with_file(&file)
    }

    fn with_file(mut self, file: &ConfigFile) -> Result<Self, String> {
        for FileOption { table, name, option, value, source } in &file.options {
            let result = match table {
                Table::Tasks => {
                    let task = self.tasks.entry(name.clone()).or_default();
                    task.settings.line_of_file = Some(source.clone());
                    set(OF_TASK, task, option, value)
                }
                Table::QueueLimits => {
                    let queue = self.queue(name);
                    queue.0.line_of_file = Some(source.clone());
                    set(OF_QUEUE, queue, option, value)
                }
            };
            result.map_err(|problem| describe_problem(source, option, name, &problem))?;
        }
        self.file.clone_from(&file.options);
        Ok(self)
    }
}

fn set<C>(setters: &[Setter<C>], config: &mut C, option: &str, value: &Value) -> Result<(), String> {
    let Some((_, set)) = setters.iter().find(|(name, _)| *name == option) else {
        let known = Vec::from_iter(setters.iter().map(|(name, _)| *name));
        return Err(format!("the settings file has no such option in this table; {}", suggest::hint(option, &known)));
    };
    set(config, value).map(drop)
}

fn text(value: &Value) -> Result<&str, String> {
    value.as_str().ok_or_else(|| "write a string in quotes".to_owned())
}

fn number(value: &Value) -> Result<u32, String> {
    let number = value.as_integer().and_then(|number| number.try_into().ok());
    number.ok_or_else(|| format!("write a whole number of up to {}, without quotes", u32::MAX))
}

fn attempts(value: &Value) -> Result<u32, String> {
    if is_word(value, "unlimited") {
        return Ok(UNLIMITED_ATTEMPTS);
    }
    number(value).map_err(|_| "write the number of attempts, or \"unlimited\"".to_owned())
}

fn duration(value: &Value) -> Result<Duration, String> {
    parse_millis(value.as_str().ok_or("write a duration in quotes, such as \"30s\"")?).map(Duration::from_millis)
}

fn rate(value: &Value) -> Result<Rate, String> {
    value.as_str().ok_or("write a rate such as \"100/m\"")?.parse()
}

fn or_none<T>(value: &Value, parse: fn(&Value) -> Result<T, String>) -> Result<Option<T>, String> {
    if is_word(value, "none") { Ok(None) } else { parse(value).map(Some) }
}

fn is_word(value: &Value, word: &str) -> bool {
    value.as_str().is_some_and(|text| text.eq_ignore_ascii_case(word))
}

fn one_of<T: Copy>(value: &Value, all: &[T], name: fn(T) -> &'static str) -> Result<T, String> {
    let word = text(value)?;
    let found = all.iter().copied().find(|&one| is_word(value, name(one)));
    found.ok_or_else(|| suggest::hint(word, &Vec::from_iter(all.iter().copied().map(name))))
}
