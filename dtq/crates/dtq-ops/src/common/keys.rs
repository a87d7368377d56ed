//! The keys of tasks that were enqueued over HTTP.

#[cfg(feature = "web")]
use dtq_core::types::{NewTask, Record};
use dtq_runtime::client::validation::RESERVED_KEY_PREFIX;

/// The start of an idempotency key that is made from a token.
pub(crate) const TOKEN_PREFIX: &str = "http-token:";

/// The idempotency keys and unique keys that one submitter has for itself.
///
/// Keys of different namespaces never collide, so a submitter cannot find, replace or suppress another caller's task.
/// The client refuses all other keys with such a prefix. An idempotency key that the task's attribute builds is in no
/// namespace, because it must hold for all callers.
#[cfg(feature = "web")]
pub(crate) struct Namespace {
    /// The submitter's name. It is encoded and has no colon, so one prefix is never the start of another.
    name: String,
}

#[cfg(feature = "web")]
impl Namespace {
    pub(crate) fn of(submitter: &str) -> Self {
        Self { name: form_urlencoded::byte_serialize(submitter.as_bytes()).collect() }
    }

    /// Returns true if this submitter has enqueued the task.
    pub(crate) fn contains(&self, task: &Record) -> bool {
        task.submitter.as_ref() == Some(&self.name)
    }

    pub(crate) fn key(&self, key: &str) -> String {
        format!("{RESERVED_KEY_PREFIX}{}:{key}", self.name)
    }

    /// Makes a task the submitter's own, with its keys. `shares_key` excepts the idempotency key.
    pub(crate) fn claim(&self, task: &mut NewTask, shares_key: bool) {
        task.submitter = Some(self.name.clone());
        if let Some(idempotency) = task.idempotency.as_mut().filter(|_| !shares_key) {
            idempotency.key = self.key(&idempotency.key);
        }
        if let Some(unique) = &mut task.unique {
            unique.key = self.key(&unique.key);
        }
    }
}

/// Returns a key without the namespace of its submitter, or `None` if it was only made from a token.
pub(crate) fn own_key(key: &str) -> Option<&str> {
    let key = key.strip_prefix(RESERVED_KEY_PREFIX).and_then(|rest| rest.split_once(':')).map_or(key, |(_, key)| key);
    (!key.starts_with(TOKEN_PREFIX)).then_some(key)
}
