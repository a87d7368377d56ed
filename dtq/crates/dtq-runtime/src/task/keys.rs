//! Idempotency keys and unique keys, built from arguments by the templates of `#[dtq::task(..)]`.

use std::fmt::{Display, Write};

use base64::Engine;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use dtq_core::internal::canonical;
use dtq_core::types::{Idempotency, MAX_KEY_LEN, NewTask, TaskId, UniqueMode, stored_secrets};
use sha2::{Digest, Sha256};

use super::definition::TaskDef;

/// What a task builds from the arguments of a call.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Keys {
    /// The idempotency key.
    pub idempotency: Option<Idempotency>,
    /// The unique key.
    pub unique: Option<String>,
    /// The group.
    pub group: Option<String>,
}

/// Returns the key of a template such as `order-{order}`. `arguments` are the values of the names in braces, in order.
/// The macros check the template.
///
/// Different arguments give different keys: an argument ends at the first character of the text that follows it in the
/// template, so a backslash is inserted before that character, and before a backslash, in the argument. The last
/// argument is not escaped, so a key with one argument has no escapes.
///
/// The key is empty when an argument's `Display` failed, because a truncated key could equal that of another call. The
/// client rejects an empty key.
pub fn key(template: &str, arguments: &[&dyn Display]) -> String {
    // Literal texts and names alternate: `a-{x}:{y}` splits into "a-", "x", ":", "y" and "".
    let mut texts = template.split(['{', '}']).step_by(2);
    let mut key = texts.next().unwrap_or_default().to_owned();
    for (n, (argument, text)) in arguments.iter().zip(texts).enumerate() {
        let begin = key.len();
        if write!(key, "{argument}").is_err() {
            return String::new();
        }
        if n + 1 < arguments.len() {
            let mut escaped = String::with_capacity(2 * (key.len() - begin));
            for char in key[begin..].chars() {
                if char == '\\' || text.starts_with(char) {
                    escaped.push('\\');
                }
                escaped.push(char);
            }
            key.replace_range(begin.., &escaped);
        }
        key.push_str(text);
    }
    key
}

/// Returns the names of the arguments in a template.
pub(crate) fn names_in(template: &str) -> impl Iterator<Item = &str> {
    template.split(['{', '}']).skip(1).step_by(2)
}

/// The template of a unique key that consists of all arguments. `arguments.sql` in `dtq-postgres` has the same text.
pub const ALL_ARGUMENTS: &str = "{..}";

/// Returns the key for [`ALL_ARGUMENTS`]: their canonical JSON, or its hash if that is too long. If they have a secret,
/// the key is empty, which the client rejects.
pub fn key_of_arguments(payload: &[u8]) -> String {
    if stored_secrets::any(payload) {
        return String::new();
    }
    let text = canonical::call_text(payload);
    if text.len() > MAX_KEY_LEN {
        return format!("sha256:{}", BASE64_URL_SAFE_NO_PAD.encode(Sha256::digest(text)));
    }
    String::from_utf8(text).unwrap_or_default()
}

/// Returns the key of a template without decoding the arguments into their types. It equals the true key if each
/// argument in the template is displayed as it is stored, as strings and integers are.
pub(crate) fn key_from_payload(template: &str, payload: &[u8]) -> Option<String> {
    if template == ALL_ARGUMENTS {
        return Some(key_of_arguments(payload));
    }
    let arguments: serde_json::Value = serde_json::from_slice(payload).ok()?;
    let mut values: Vec<&dyn Display> = Vec::new();
    for name in names_in(template) {
        values.push(match arguments.get(name)? {
            serde_json::Value::String(text) => text,
            other => other,
        });
    }
    Some(key(template, &values))
}

/// Returns true if a call of `def` has a key that an unfinished task owns through its templates. That task has this
/// name, id and payload.
pub(crate) fn is_skipped_by(def: &TaskDef, call: &NewTask, name: &str, id: &TaskId, payload: &[u8]) -> bool {
    let unique = call.unique.as_ref().filter(|unique| unique.mode == UniqueMode::UntilFinished);
    let keys = [
        def.unique.zip(unique.map(|unique| &unique.key)),
        def.idempotency_key.zip(call.idempotency.as_ref().map(|idempotency| &idempotency.key)),
    ];
    let is_own = |(template, key)| key_from_payload(template, payload).as_ref() == Some(key);
    name == def.name && *id.queue() == call.queue && keys.into_iter().flatten().any(is_own)
}

#[cfg(test)]
mod tests {
    use std::fmt;

    use super::*;

    struct Fails;

    impl Display for Fails {
        fn fmt(&self, _: &mut fmt::Formatter<'_>) -> fmt::Result {
            Err(fmt::Error)
        }
    }

    #[test]
    fn an_argument_ends_where_the_text_behind_it_begins() {
        let of = |a: &str, b: &str| key("{a}::{b}:", &[&a, &b]);
        assert_eq!(of("a", "b"), "a::b:");
        assert_eq!(of("a:", r"b:\"), r"a\:::b:\:");
        assert_eq!(of(r"a\", ""), r"a\\:::");
        let parts = ["", ":", "::", r"\", r"\:", r":\", "a"];
        let keys: std::collections::HashSet<_> = parts.iter().flat_map(|a| parts.iter().map(|b| of(a, b))).collect();
        assert_eq!(keys.len(), parts.len() * parts.len());
    }

    #[test]
    fn a_payload_gives_the_same_key_as_its_arguments() {
        let payload = br#"{"user":7,"shop":"eu-1"}"#;
        assert_eq!(key_from_payload("{shop}-{user}", payload).as_deref(), Some(r"eu\-1-7"));
        assert_eq!(key_from_payload(ALL_ARGUMENTS, payload).as_deref(), Some(r#"{"shop":"eu-1","user":7}"#));
        assert_eq!(key_from_payload("{order}", payload), None);
    }

    #[test]
    fn equal_calls_have_equal_keys() {
        assert_eq!(key_of_arguments(br#"{"scale":1.0,"added":null,"id":7}"#), r#"{"id":7,"scale":1}"#);
        assert_ne!(key_of_arguments(br#"{"patch":{"phone":null}}"#), key_of_arguments(br#"{"patch":{}}"#));
    }

    #[test]
    fn a_key_with_an_argument_that_has_no_text_is_empty() {
        assert_eq!(key("order-{order}", &[&17]), "order-17");
        assert_eq!(key("order-{order}", &[&Fails]), "");
    }
}
