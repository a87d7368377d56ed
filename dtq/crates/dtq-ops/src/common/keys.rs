//! How lists show the keys of tasks that were enqueued over HTTP.

use dtq_runtime::client::validation::RESERVED_KEY_PREFIX;

/// The start of an idempotency key that is made from a token.
pub(crate) const TOKEN_PREFIX: &str = "http-token:";

/// Returns a key without the namespace of its submitter, or `None` if it was only made from a token.
pub(crate) fn own_key(key: &str) -> Option<&str> {
    let key = key.strip_prefix(RESERVED_KEY_PREFIX).and_then(|rest| rest.split_once(':')).map_or(key, |(_, key)| key);
    (!key.starts_with(TOKEN_PREFIX)).then_some(key)
}
