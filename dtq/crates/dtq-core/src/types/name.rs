//! Names of queues, tasks and schedules, and priorities. They are checked when they are created.

use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

use serde::{Deserialize, Deserializer, Serialize, Serializer, de};

use super::formatting::forward_fmt;

/// The maximum length of a queue or task name in bytes.
const MAX_LEN: usize = 64;

/// The error for an invalid name.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{what} name {name:?} is invalid: {rule}")]
pub struct NameError {
    what: &'static str,
    name: String,
    rule: &'static str,
}

/// The name of a queue: 1 to 64 characters of `a-z A-Z 0-9 _ - .`, the first of which is a letter or a digit.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct QueueName(Arc<str>);

impl QueueName {
    /// The default queue.
    pub const DEFAULT: &'static str = "default";

    /// Checks a name and creates the queue name.
    ///
    /// # Errors
    /// Returns a [`NameError`] if the name is not a valid [`QueueName`].
    pub fn new(name: &str) -> Result<Self, NameError> {
        check("queue", name)?;
        Ok(Self(name.into()))
    }

    /// Returns the name as text.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl Default for QueueName {
    fn default() -> Self {
        Self(Self::DEFAULT.into())
    }
}

impl AsRef<str> for QueueName {
    fn as_ref(&self) -> &str {
        &self.0
    }
}

impl fmt::Display for QueueName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

forward_fmt!(Debug for QueueName => self.0);

impl Serialize for QueueName {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&self.0)
    }
}

impl FromStr for QueueName {
    type Err = NameError;
    fn from_str(name: &str) -> Result<Self, NameError> {
        Self::new(name)
    }
}

/// Checks a task name. The rule is that of [`QueueName`], but `:` and a leading `_` are also allowed, so that names can
/// be Rust paths.
///
/// # Errors
/// Returns an error when the name breaks the rule.
pub fn check_task_name(name: &str) -> Result<(), NameError> {
    check("task", name)
}

/// Checks the name of a schedule. The rule is that of [`check_task_name`].
///
/// # Errors
/// Returns an error when the name breaks the rule.
pub(super) fn check_schedule_name(name: &str) -> Result<(), NameError> {
    check("schedule", name)
}

fn check(what: &'static str, name: &str) -> Result<(), NameError> {
    let refuse = |rule| Err(NameError { what, name: name.chars().take(MAX_LEN + 1).collect(), rule });
    let Some(first) = name.bytes().next() else {
        return refuse("it is empty; give it a name such as \"default\"");
    };
    if name.len() > MAX_LEN {
        return refuse("it is longer than 64 bytes");
    }

    let may_be_path = what != "queue";
    let may_begin = first.is_ascii_alphanumeric() || (may_be_path && first == b'_');
    if !may_begin {
        return refuse("it must begin with a letter or a digit");
    }
    let allowed = |b: u8| b.is_ascii_alphanumeric() || b"_-.".contains(&b) || (may_be_path && b == b':');
    if !name.bytes().all(allowed) {
        return refuse("it may contain only letters, digits, '_', '-' and '.' (and ':' in a task name)");
    }
    Ok(())
}

/// A priority from 0 (last) to 9 (first). The default is 5.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Priority(u8);

/// The error for a priority above 9.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("priority {0} is out of range: priorities range from 0 (lowest) to 9 (highest)")]
pub struct PriorityError(pub u8);

impl Priority {
    /// The highest priority: its tasks are claimed first.
    pub const HIGHEST: Self = Self(9);
    /// The lowest priority: its tasks are claimed last.
    pub const LOWEST: Self = Self(0);

    /// Checks a number and creates the priority.
    ///
    /// # Errors
    /// Returns an error when the number is above 9.
    pub const fn new(level: u8) -> Result<Self, PriorityError> {
        if level > 9 { Err(PriorityError(level)) } else { Ok(Self(level)) }
    }

    /// Returns the priority as a number.
    pub const fn level(self) -> u8 {
        self.0
    }
}

impl Default for Priority {
    fn default() -> Self {
        Self(5)
    }
}

forward_fmt!(Display for Priority => self.0);

impl<'de> Deserialize<'de> for Priority {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Self::new(u8::deserialize(deserializer)?).map_err(de::Error::custom)
    }
}

/// Serializes the priority as a number.
impl Serialize for Priority {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_u8(self.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_that_would_break_a_key_are_refused() {
        for bad in ["", "a:b", "a{b}", "a b", "é", "-a", "a\n", &"x".repeat(65)] {
            assert!(QueueName::new(bad).is_err(), "{bad:?}");
        }
        assert!(QueueName::new("high.eu-1_a").is_ok());
        assert!(check_task_name("billing::charge").is_ok());
        assert!(check_task_name("_task").is_ok());
    }

    #[test]
    fn priorities_end_at_nine() {
        assert_eq!(Priority::new(10), Err(PriorityError(10)));
        assert_eq!(Priority::new(9), Ok(Priority::HIGHEST));
    }
}
