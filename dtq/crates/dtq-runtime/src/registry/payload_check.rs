//! Checks encoded arguments against a task function before they are stored.

use dtq_core::internal::suggest;
use serde_json::{Map, Value};

use super::signature::Signature;

/// An error of arguments that do not match a task function.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum PayloadError {
    /// They are not a JSON object.
    #[error("the arguments are not a JSON object such as {example}: {detail}")]
    NotAnObject {
        /// An example of valid arguments.
        example: String,
        /// The parser's message.
        detail: String,
    },
    /// The function does not take this argument.
    #[error("unknown argument `{name}`{hint}")]
    Unknown {
        /// The argument.
        name: String,
        /// A suggestion, and the known arguments.
        hint: String,
    },
    /// A required argument is missing.
    #[error("the argument `{name}` is missing")]
    Missing {
        /// The argument.
        name: String,
    },
    /// An argument has the wrong type.
    #[error("the argument `{name}`: {detail}")]
    Type {
        /// The argument.
        name: String,
        /// The decoder's message.
        detail: String,
    },
    /// The arguments cannot be decoded for another reason.
    #[error("the arguments cannot be decoded: {0}")]
    Undecodable(String),
}

/// Checks that a payload is a JSON object whose fields are among these arguments and their aliases.
pub(crate) fn check_names(payload: &[u8], arguments: &[&str], aliases: &[&str]) -> Result<(), PayloadError> {
    let known = |name: &str| arguments.contains(&name) || aliases.contains(&name);
    match object(payload, &example(arguments))?.keys().find(|name| !known(name)) {
        Some(name) => Err(PayloadError::Unknown { name: name.clone(), hint: hint(name, arguments) }),
        None => Ok(()),
    }
}

/// Checks the new arguments of a stored task, so that a front end can point at the wrong value. The requeue rejects
/// them too, but its error may be logged and quotes no value.
///
/// If the task has secrets, only the requeue checks the types, after it has restored them.
pub fn check_edited(task: &Signature, stored: &[u8], edited: &[u8]) -> Result<(), PayloadError> {
    check_names(edited, task.def.arguments, task.def.argument_aliases)?;
    if dtq_core::types::stored_secrets::any(stored) { Ok(()) } else { check_types(task, edited) }
}

/// Checks the types of encoded arguments. The error may quote a value, so it is only for the caller who has sent them.
pub(crate) fn check_types(task: &Signature, payload: &[u8]) -> Result<(), PayloadError> {
    // `keys` decodes the arguments as a worker does. Its error names the argument in one of two forms, from
    // `task/arguments.rs`: "missing field `user`" or "argument `user`: invalid type ..".
    let Err(error) = task.keys(payload) else { return Ok(()) };
    let quoted = |prefix: &str| error.strip_prefix(prefix)?.split_once('`');
    if let Some((name, _)) = quoted("missing field `") {
        return Err(PayloadError::Missing { name: name.to_owned() });
    }
    match quoted("argument `") {
        Some((name, rest)) => {
            let detail = without_position(rest.trim_start_matches(": ")).to_owned();
            Err(PayloadError::Type { name: name.to_owned(), detail })
        }
        None => Err(PayloadError::Undecodable(error)),
    }
}

/// Returns an example of valid arguments.
pub fn example(arguments: &[&str]) -> String {
    let arguments: Vec<_> = arguments.iter().map(|name| format!("\"{name}\": ..")).collect();
    format!("{{{}}}", arguments.join(", "))
}

/// Parses a payload. The error shows `example`.
pub(crate) fn object(payload: &[u8], example: &str) -> Result<Map<String, Value>, PayloadError> {
    let not = |detail: String| PayloadError::NotAnObject { example: example.to_owned(), detail };
    match serde_json::from_slice(payload) {
        Ok(Value::Object(given)) => Ok(given),
        Ok(Value::Array(_)) => Err(not("they are an array".into())),
        Ok(_) => Err(not("they are a single value".into())),
        Err(error) => Err(not(error.to_string())),
    }
}

/// Removes the position, such as `at line 1 column 7`, from a decoder's message: it does not refer to the user's text.
pub fn without_position(error: &str) -> &str {
    error.rsplit_once(" at line ").map_or(error, |(words, _)| words)
}

fn hint(name: &str, arguments: &[&str]) -> String {
    match (suggest::nearest(name, arguments), arguments) {
        (Some(suggestion), _) => format!(": did you mean `{suggestion}`?"),
        (None, []) => ": the task takes no arguments".into(),
        (None, _) => format!(": the task takes {}", suggest::list(arguments)),
    }
}
