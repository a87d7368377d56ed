//! Task ids. An id contains the queue of its task, so a command finds the task by its id alone.

use std::fmt;
use std::hash::{Hash, Hasher};
use std::str::FromStr;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::name::{NameError, Priority, QueueName};

/// The id of a task, such as `high:5-1796025140123-7`: the queue, the priority at enqueue time, the enqueue time in
/// milliseconds since the Unix epoch, and a number.
///
/// The store creates the id when it stores the task. Ids are ordered by time, then by number. An id is never reused,
/// unless a Redis server has lost its task in a failover or a power failure while its clock was also set back.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct TaskId {
    // The order of the fields decides the order of ids.
    time: u64,
    number: u64,
    priority: Priority,
    queue: QueueName,
}

impl TaskId {
    /// Returns the queue of the task.
    pub const fn queue(&self) -> &QueueName {
        &self.queue
    }

    /// Returns the priority with which the task was enqueued.
    pub const fn priority(&self) -> Priority {
        self.priority
    }

    /// Creates an id from its parts; `time` is in milliseconds since the Unix epoch. Only a store creates ids of new
    /// tasks.
    #[doc(hidden)]
    pub fn new(queue: QueueName, priority: Priority, time: u64, number: u64) -> Self {
        Self { time, number, priority, queue }
    }

    /// Returns when the task was enqueued, by the store's clock, in milliseconds since the Unix epoch.
    #[doc(hidden)]
    pub fn time(&self) -> u64 {
        self.time
    }

    /// Returns the number, which distinguishes tasks with the same queue, priority and time.
    #[doc(hidden)]
    pub fn number(&self) -> u64 {
        self.number
    }
}

/// Hashes time and number only, because workers and clients hash each id several times.
impl Hash for TaskId {
    fn hash<H: Hasher>(&self, state: &mut H) {
        state.write_u128((u128::from(self.time) << 64) | u128::from(self.number));
    }
}

impl fmt::Display for TaskId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { queue, priority, time, number } = self;
        write!(f, "{queue}:{priority}-{time}-{number}")
    }
}

impl fmt::Debug for TaskId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// The error for a text that is not a task id.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ParseTaskIdError {
    /// The text does not have the parts of an id.
    #[error("{0:?} is not a task id: task ids look like default:5-1796025140123-7")]
    Format(String),
    /// The part before the colon is not a queue name.
    #[error(transparent)]
    Queue(#[from] NameError),
}

impl FromStr for TaskId {
    type Err = ParseTaskIdError;
    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let malformed = || ParseTaskIdError::Format(text.chars().take(100).collect());
        let (queue, numbers) = text.split_once(':').ok_or_else(malformed)?;
        let (priority, rest) = numbers.split_once('-').ok_or_else(malformed)?;
        let (time, number) = rest.split_once('-').ok_or_else(malformed)?;

        let level = digits(priority).ok_or_else(malformed)?;
        let priority = Priority::new(level).map_err(|_| malformed())?;
        let time = digits(time).ok_or_else(malformed)?;
        let number = digits(number).ok_or_else(malformed)?;
        Ok(Self::new(QueueName::new(queue)?, priority, time, number))
    }
}

/// Parses a number that consists only of digits. `parse` alone would accept a sign, too.
fn digits<T: FromStr>(text: &str) -> Option<T> {
    if text.bytes().all(|byte| byte.is_ascii_digit()) { text.parse().ok() } else { None }
}

impl Serialize for TaskId {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for TaskId {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        String::deserialize(deserializer)?.parse().map_err(serde::de::Error::custom)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(text: &str) -> TaskId {
        text.parse().unwrap()
    }

    #[test]
    fn an_id_survives_its_text() {
        let id = TaskId::new(QueueName::new("high").unwrap(), Priority::HIGHEST, 1_796_025_140_123, 7);
        assert_eq!(id.to_string(), "high:9-1796025140123-7");
        assert_eq!(id.to_string().parse::<TaskId>().unwrap(), id);
        let json = serde_json::to_string(&id).unwrap();
        assert_eq!((json.as_str(), serde_json::from_str(&json).ok()), ("\"high:9-1796025140123-7\"", Some(id)));
    }

    #[test]
    fn a_text_that_is_no_id_is_refused_with_an_example() {
        for bad in ["high", "high:", "high:5-1", "high:5-1-2-3", "high:10-1-2", "high:5-+1-2", "high:5--2", "a b:5-1-2"]
        {
            assert!(bad.parse::<TaskId>().is_err(), "{bad:?}");
        }
        let error = "17".parse::<TaskId>().unwrap_err().to_string();
        let example = error.rsplit(' ').next().unwrap();
        assert!(example.parse::<TaskId>().is_ok(), "{error}");
    }

    #[test]
    fn ids_are_ordered_by_time_then_by_number() {
        let ordered = ["b:9-9-9", "b:5-10-1", "a:1-10-2", "a:5-10-2", "b:5-10-2"].map(id);
        assert!(ordered.is_sorted_by(|a, b| a < b), "{ordered:?}");
    }
}
