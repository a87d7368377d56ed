//! The keys of tasks that were enqueued over HTTP.

#[cfg(feature = "web")]
use dtq_core::types::{NewTask, Record};
use dtq_runtime::client::validation::RESERVED_KEY_PREFIX;

/// The start of an idempotency key that is made from a token.
pub(crate) const TOKEN_PREFIX: &str = "http-token:";

/// The prefix of one submitter's idempotency keys and unique keys.
///
/// Keys of different namespaces never collide, so a submitter cannot find, replace or suppress another caller's task.
/// The client refuses all other keys with such a prefix, so a task with one was enqueued by that submitter.
#[cfg(feature = "web")]
pub(crate) struct Namespace(String);

#[cfg(feature = "web")]
impl Namespace {
    pub(crate) fn of(submitter: &str) -> Self {
        // The encoded name has no colon, so one namespace is never the start of another.
        let name: String = form_urlencoded::byte_serialize(submitter.as_bytes()).collect();
        Self(format!("{RESERVED_KEY_PREFIX}{name}:"))
    }

    /// Returns true if this submitter has enqueued the task.
    pub(crate) fn contains(&self, task: &Record) -> bool {
        task.idempotency_key.as_ref().is_some_and(|key| key.starts_with(&self.0))
    }

    pub(crate) fn add_to_keys(&self, task: &mut NewTask) {
        if let Some(idempotency) = &mut task.idempotency {
            idempotency.key.insert_str(0, &self.0);
        }
        if let Some(unique) = &mut task.unique {
            unique.key.insert_str(0, &self.0);
        }
    }
}

/// Returns a key without the namespace of its submitter, or `None` if it was only made from a token.
pub(crate) fn own_key(key: &str) -> Option<&str> {
    let key = key.strip_prefix(RESERVED_KEY_PREFIX).and_then(|rest| rest.split_once(':')).map_or(key, |(_, key)| key);
    (!key.starts_with(TOKEN_PREFIX)).then_some(key)
}
