//! The options of a call by name. This table defines the flags of the command line, the fields of the HTTP API, and the
//! `options` of an outbox row.

use std::collections::BTreeMap;
use std::fmt;

use dtq_core::internal::suggest;
use dtq_core::internal::times::{duration, rfc3339};
use dtq_core::types::{Delay, Limit, QueueName, UNLIMITED_ATTEMPTS, UniqueMode};
use serde::de::{self, DeserializeOwned, MapAccess, Visitor};
use serde::{Deserialize, Deserializer};
use serde_json::Value;

use super::overrides::Overrides;

/// One option of a call.
#[derive(Debug)]
pub struct NamedOption {
    /// Its name in JSON. Its flag has hyphens instead of underscores.
    pub name: &'static str,
    /// The kind of its value.
    pub kind: ValueKind,
    /// Its description, for `--help` and the OpenAPI document.
    pub help: &'static str,
    /// True if a schedule can have it.
    in_schedules: bool,
    /// The least trusted caller of the HTTP API who may set it.
    pub trust: Trust,
    /// Checks and sets a value.
    pub set: Setter,
}

type Setter = fn(&mut Overrides, Value) -> Result<(), String>;

/// How far a caller of the HTTP API is trusted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Trust {
    /// A submit key for certain tasks or groups.
    Restricted,
    /// Any other submit key. It cannot lift a time limit, keep data for longer, or hide a failure.
    Submitter,
    /// A key with the `operate` role.
    Operator,
}

/// The kind of an option's value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ValueKind {
    /// The name of a queue.
    Queue,
    /// An integer from 0 to 9.
    Priority,
    /// A positive integer.
    Count,
    /// A positive integer, or `unlimited`.
    Attempts,
    /// A text such as `10m`.
    Duration,
    /// A text in the format of RFC 3339.
    Time,
    /// True or false.
    Boolean,
    /// True or false. On the command line it is true if it is given.
    Flag,
    /// A text of 1 to 512 bytes.
    Key,
    /// One of the texts that the description lists.
    Mode,
    /// An object of texts.
    Pairs,
}

impl ValueKind {
    /// Returns what a person has typed as a number if this kind has numbers, and otherwise as a text.
    pub fn value_of(self, text: &str) -> Value {
        match (self, text.parse::<u32>()) {
            (Self::Priority | Self::Count | Self::Attempts, Ok(number)) => number.into(),
            _ => text.into(),
        }
    }
}

/// The options that one kind of request accepts.
pub trait OptionSet {
    /// Returns true if an option is one of them.
    fn contains(option: &NamedOption) -> bool;

    /// Returns them in the order in which they must be set.
    fn all() -> impl Iterator<Item = &'static NamedOption> {
        OPTIONS.iter().filter(|option| Self::contains(option))
    }
}

/// The options of a call.
#[derive(Debug, Clone, Default)]
pub struct OfCall;

/// The options of a schedule's call.
#[derive(Debug, Clone, Default)]
pub struct OfSchedule;

/// The options that can be changed in a stored task.
#[derive(Debug, Clone, Default)]
pub struct OfChange;

impl OptionSet for OfCall {
    fn contains(_: &NamedOption) -> bool {
        true
    }
}

impl OptionSet for OfSchedule {
    fn contains(option: &NamedOption) -> bool {
        option.in_schedules
    }
}

impl OptionSet for OfChange {
    fn contains(option: &NamedOption) -> bool {
        ["priority", "max_attempts", "max_crashes", "ttl", "retention", "dead_letter", "delay", "at"]
            .contains(&option.name)
    }
}

impl NamedOption {
    const fn new(name: &'static str, kind: ValueKind, help: &'static str, set: Setter) -> Self {
        Self { name, kind, help, in_schedules: true, trust: Trust::Operator, set }
    }

    const fn not_in_schedules(self) -> Self {
        Self { in_schedules: false, ..self }
    }

    const fn open_to(self, trust: Trust) -> Self {
        Self { trust, ..self }
    }
}

/// All options, in the order in which they are set. Some setters read an earlier option: `idempotency_keep` needs
/// `idempotency_key`.
const OPTIONS: &[NamedOption] = &[
    NamedOption::new("queue", ValueKind::Queue, "The queue", |call, value| {
        let queue = QueueName::new(&text(value)?).map_err(|error| error.to_string())?;
        set(&mut call.queue, queue.to_string())
    })
    .open_to(Trust::Submitter),
    NamedOption::new("priority", ValueKind::Priority, "The priority, from 0 (lowest) to 9 (highest)", |call, value| {
        set(&mut call.priority, decode(value)?)
    })
    .open_to(Trust::Submitter),
    NamedOption::new("max_attempts", ValueKind::Attempts, "The maximum number of attempts, or unlimited", set_attempts)
        .open_to(Trust::Submitter),
    NamedOption::new("max_crashes", ValueKind::Count, "How many attempts may lose their worker", |call, value| {
        set(&mut call.max_crashes, decode(value)?)
    }),
    NamedOption::new("timeout", ValueKind::Duration, "The time limit of each attempt, or none", |call, value| {
        let text = text(value)?;
        set(
            &mut call.timeout,
            if text.eq_ignore_ascii_case("none") { Limit::Unlimited } else { Limit::AtMost(duration(&text)?) },
        )
    }),
    NamedOption::new("retention", ValueKind::Duration, "How long the finished task is kept", |call, value| {
        set(&mut call.retention, duration(&text(value)?)?)
    }),
    NamedOption::new(
        "ttl",
        ValueKind::Duration,
        "The task expires unless it starts within this time",
        |call, value| set(&mut call.ttl, duration(&text(value)?)?),
    )
    .open_to(Trust::Submitter),
    NamedOption::new(
        "dead_letter",
        ValueKind::Boolean,
        "Whether a failed task becomes a dead letter",
        |call, value| set(&mut call.dead_letter, decode(value)?),
    ),
    NamedOption::new("group", ValueKind::Key, "The group, such as a tenant", |call, value| {
        set(&mut call.keys.group, text(value)?)
    })
    .open_to(Trust::Restricted),
    NamedOption::new(
        "meta",
        ValueKind::Pairs,
        "Up to 16 pairs of metadata; keys have at most 64 characters, and values 256 bytes",
        |call, value| decode(value).map(|metadata| call.metadata = metadata),
    )
    .open_to(Trust::Restricted),
    NamedOption::new("delay", ValueKind::Duration, "How long to delay the task, such as 10m", |call, value| {
        duration(&text(value)?).map(|delay| call.delay = Delay::After(delay))
    })
    .not_in_schedules()
    .open_to(Trust::Restricted),
    NamedOption::new("at", ValueKind::Time, "When the task becomes ready, such as 2026-05-01T08:00:00Z", set_start)
        .not_in_schedules()
        .open_to(Trust::Restricted),
    NamedOption::new("idempotency_key", ValueKind::Key, "Calls with this key return the same task", |call, value| {
        set(&mut call.keys.idempotency, text(value)?.into())
    })
    .not_in_schedules()
    .open_to(Trust::Restricted),
    NamedOption::new(
        "idempotency_keep",
        ValueKind::Duration,
        "How long the idempotency key is remembered; by default as in the task's attribute, or 24h",
        set_keep,
    )
    .not_in_schedules(),
    NamedOption::new(
        "replace_failed",
        ValueKind::Flag,
        "Run the call in place of a task with its idempotency key that did not succeed",
        |call, value| decode(value).map(|replaces| call.replaces_failed = replaces),
    )
    .not_in_schedules()
    .open_to(Trust::Restricted),
    NamedOption::new("unique", ValueKind::Key, "A key that combines calls for the same work", |call, value| {
        set(&mut call.keys.unique, text(value)?)
    })
    .not_in_schedules()
    .open_to(Trust::Restricted),
    NamedOption::new(
        "debounce",
        ValueKind::Duration,
        "The task starts once its unique key has had no call for this long",
        set_debounce,
    )
    .not_in_schedules()
    .open_to(Trust::Submitter),
    NamedOption::new(
        "debounce_max_wait",
        ValueKind::Duration,
        "The longest wait after the first call; ten times the debounce by default",
        set_max_wait,
    )
    .not_in_schedules()
    .open_to(Trust::Submitter),
    NamedOption::new(
        "unique_mode",
        ValueKind::Mode,
        "How calls with the unique key are combined: latest, until_finished, or a period such as 1h",
        set_unique_mode,
    )
    .not_in_schedules(),
];

fn set<T>(option: &mut Option<T>, value: T) -> Result<(), String> {
    *option = Some(value);
    Ok(())
}

fn decode<T: DeserializeOwned>(value: Value) -> Result<T, String> {
    serde_json::from_value(value).map_err(|error| error.to_string())
}

fn text(value: Value) -> Result<String, String> {
    decode(value)
}

fn set_start(call: &mut Overrides, value: Value) -> Result<(), String> {
    if call.delay != Delay::None {
        return Err("the call has both `delay` and `at`: remove one of them".to_owned());
    }
    call.delay = Delay::At(rfc3339(&text(value)?)?);
    Ok(())
}

fn set_keep(call: &mut Overrides, value: Value) -> Result<(), String> {
    let key = call.keys.idempotency.take().ok_or("it needs the `idempotency_key` option")?;
    set(&mut call.keys.idempotency, key.keep(duration(&text(value)?)?))
}

fn set_attempts(call: &mut Overrides, value: Value) -> Result<(), String> {
    let is_unlimited = value.as_str().is_some_and(|text| text.eq_ignore_ascii_case("unlimited"));
    let attempts = if is_unlimited { Ok(UNLIMITED_ATTEMPTS) } else { decode(value) };
    set(&mut call.max_attempts, attempts.map_err(|_| "write a whole number, or unlimited")?)
}

fn set_unique_mode(call: &mut Overrides, value: Value) -> Result<(), String> {
    if call.unique_mode.is_some() {
        return Err("`debounce` already decides this: leave it out".to_owned());
    }
    let mode = match text(value)?.as_str() {
        "latest" => UniqueMode::Latest,
        "until_finished" => UniqueMode::UntilFinished,
        period => {
            UniqueMode::Period(duration(period).map_err(|_| "write latest, until_finished, or a period such as 1h")?)
        }
    };
    set(&mut call.unique_mode, mode)
}

fn set_debounce(call: &mut Overrides, value: Value) -> Result<(), String> {
    set(&mut call.unique_mode, UniqueMode::debounce(duration(&text(value)?)?))
}

fn set_max_wait(call: &mut Overrides, value: Value) -> Result<(), String> {
    let Some(UniqueMode::Debounce { max_wait, .. }) = &mut call.unique_mode else {
        return Err("it needs the `debounce` option".to_owned());
    };
    *max_wait = duration(&text(value)?)?;
    Ok(())
}

/// Reads an object of options. `null` counts as missing.
impl<'de> Deserialize<'de> for Overrides {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_map(Self::default())
    }
}

impl<'de> Visitor<'de> for Overrides {
    type Value = Self;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut fields: A) -> Result<Self, A::Error> {
        // Sorts the fields into the order of `OPTIONS`.
        let mut values = BTreeMap::new();
        while let Some((name, value)) = fields.next_entry::<String, Option<Value>>()? {
            let index = OPTIONS.iter().position(|option| option.name == name).ok_or_else(|| unknown_field(&name))?;
            if values.insert(index, value).is_some() {
                return Err(de::Error::duplicate_field(OPTIONS[index].name));
            }
        }
        for (index, value) in values {
            let Some(value) = value else { continue };
            let NamedOption { name, set, .. } = &OPTIONS[index];
            set(&mut self, value).map_err(|error| de::Error::custom(format!("the `{name}` option: {error}")))?;
        }
        Ok(self)
    }
}

fn unknown_field<E: de::Error>(name: &str) -> E {
    let known = Vec::from_iter(OPTIONS.iter().map(|option| option.name));
    E::custom(suggest::unknown_field(name, &known))
}
