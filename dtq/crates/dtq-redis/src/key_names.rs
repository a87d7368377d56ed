//! The names of keys that Rust uses. Each Lua file describes the keys that it writes.
//!
//! The queue's name is the hash tag, so that all keys of a queue are in one slot. Keys that belong to no queue use `@`,
//! which a queue name cannot contain.

use dtq_core::types::QueueName;

/// Builds key names with one prefix.
#[derive(Debug, Clone)]
pub(crate) struct Keys {
    prefix: String,
}

impl Keys {
    /// Creates the names with `prefix`. The caller rejects braces in it, because they would change the hash tag.
    pub(crate) fn new(prefix: &str) -> Self {
        Self { prefix: prefix.to_owned() }
    }

    /// Returns the root of a queue's keys, from which the Lua library builds the others.
    pub(crate) fn root(&self, queue: &QueueName) -> String {
        // Unlike `format!`, this allocates only once.
        [&self.prefix, ":{", queue.as_str(), "}:"].concat()
    }

    /// Returns the root of the keys that belong to no queue.
    pub(crate) fn fleet(&self) -> String {
        format!("{}:{{@fleet}}:", self.prefix)
    }

    /// Returns the key of the set that is the index of all queues.
    pub(crate) fn queues(&self) -> String {
        self.fleet() + "queues"
    }

    /// Returns the key of the workers' event log.
    pub(crate) fn fleet_events(&self) -> String {
        self.fleet() + "events"
    }

    /// Returns the key of the queue's event log.
    pub(crate) fn events(&self, queue: &QueueName) -> String {
        self.root(queue) + "events"
    }

    /// Returns the key of the queue's running tasks whose cancellation was requested.
    pub(crate) fn cancelled(&self, queue: &QueueName) -> String {
        self.root(queue) + "cancelled"
    }

    /// Returns the key of the queue's audit log.
    pub(crate) fn audit(&self, queue: &QueueName) -> String {
        self.root(queue) + "audit"
    }

    /// Returns the key of the notification for idle workers of a queue.
    pub(crate) fn wake(&self, queue: &QueueName) -> String {
        self.root(queue) + "wake"
    }

    /// Returns the key of the notification for workers that wait for resumptions of a queue.
    pub(crate) fn resume(&self, queue: &QueueName) -> String {
        self.root(queue) + "resume"
    }

    /// Returns the key of the notification for tasks that some workers of a queue do not know.
    pub(crate) fn others(&self, queue: &QueueName) -> String {
        self.root(queue) + "others"
    }

    /// Returns a key that exists once the queue has had its first task.
    pub(crate) fn priorities(&self, queue: &QueueName) -> String {
        self.root(queue) + "priorities"
    }

    /// Returns a pattern for the [`priorities`](Self::priorities) of all queues.
    pub(crate) fn all_priorities(&self) -> String {
        literal(&self.prefix) + ":{*}:priorities"
    }
}

/// Returns the queue of a key.
pub(crate) fn queue_of(key: &str) -> Option<QueueName> {
    QueueName::new(key.split_once('{')?.1.split_once('}')?.0).ok()
}

/// Returns a pattern that matches only this text.
fn literal(text: &str) -> String {
    let mut pattern = String::new();
    for letter in text.chars() {
        if matches!(letter, '*' | '?' | '[' | ']' | '\\' | '^') {
            pattern.push('\\');
        }
        pattern.push(letter);
    }
    pattern
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_of_a_queue_share_its_hash_tag() {
        let keys = Keys::new("dtq");
        let queue = QueueName::new("high").unwrap();
        assert_eq!(keys.root(&queue), "dtq:{high}:");
        assert_eq!(keys.wake(&queue), "dtq:{high}:wake");
        assert_eq!(Keys::new("d*q").all_priorities(), "d\\*q:{*}:priorities");
    }

    #[test]
    fn no_queue_has_the_name_of_the_fleet() {
        assert!(QueueName::new("@fleet").is_err());
        assert_eq!(Keys::new("dtq").queues(), "dtq:{@fleet}:queues");
    }
}
