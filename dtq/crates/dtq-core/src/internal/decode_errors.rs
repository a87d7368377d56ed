//! Removes values from the messages of decode errors.
//!
//! Serde quotes the value that it could not decode. These messages reach logs, dead letters and histories, whose
//! readers may not see the value itself. A `Deserialize` implementation can write any message, so only known forms are
//! kept.

/// Replaces a message of unknown form.
const WITHHELD: &str = "the value is not valid for its type";

/// The messages of serde_json about syntax.
const SYNTAX_ERRORS: [&str; 23] = [
    "EOF while parsing a list",
    "EOF while parsing an object",
    "EOF while parsing a string",
    "EOF while parsing a value",
    "expected `:`",
    "expected `,` or `]`",
    "expected `,` or `}`",
    "expected `\"`",
    "expected ident",
    "expected value",
    "invalid escape",
    "invalid number",
    "number out of range",
    "invalid unicode code point",
    "control character (\\u0000-\\u001F) found while parsing a string",
    "key must be a string",
    "invalid value: expected key to be a number in quotes",
    "float key must be finite (got NaN or +/-inf)",
    "lone leading surrogate in hex escape",
    "trailing comma",
    "trailing characters",
    "unexpected end of hex escape",
    "recursion limit exceeded",
];

/// The starts of messages that name only types, their fields and encryption keys: those of serde, those about
/// ignored fields, and those of `Secret`.
const SAFE_STARTS: [&str; 9] = [
    "missing field `",
    "duplicate field `",
    "data did not match any variant of untagged enum ",
    "unknown argument \"",
    "the argument `",
    "the value of a secret is not a valid `",
    "a secret needs the encryption key \"",
    "a secret cannot be decrypted: ",
    "a secret is \"[redacted]\"",
];

/// What serde calls the kinds of values.
const KINDS: [&str; 9] =
    ["null", "boolean", "integer", "floating point", "character", "string", "byte array", "sequence", "map"];

/// Returns the message of a decode error without the value. It keeps the argument's name, the kind of value that was
/// found, what was expected, and the position. Applying it twice changes nothing.
pub fn without_values(message: &str) -> String {
    fn after_name(text: &str) -> &str {
        text.strip_prefix("argument `").and_then(|rest| rest.split_once("`: ")).map_or(text, |(_, rest)| rest)
    }
    // A `FailedTask` is an argument that has arguments, so there can be two names.
    let cause = after_name(after_name(message));
    format!("{}{}", &message[..message.len() - cause.len()], cause_without_values(cause))
}

fn cause_without_values(message: &str) -> String {
    let (text, position) = split_position(message);
    if SYNTAX_ERRORS.contains(&text) || SAFE_STARTS.iter().any(|start| text.starts_with(start)) {
        return message.to_owned();
    }
    mismatch(text).unwrap_or_else(|| WITHHELD.to_owned()) + position
}

/// Rewrites a message of the form `PROBLEM VALUE, expected TYPE`, and returns `None` for any other.
///
/// `invalid type: string "4111", expected u8` becomes `invalid type: string, expected u8`.
fn mismatch(text: &str) -> Option<String> {
    // The value may contain the separator too, so the last one counts. Serde writes no `expected` part for a type
    // without variants or fields, so any separator in such a message belongs to the value.
    let is_empty_type = text.ends_with(", there are no variants") || text.ends_with(", there are no fields");
    let (found, expected) = match text.rsplit_once(", expected ") {
        Some((found, expected)) if !is_empty_type => (found, format!(", expected {expected}")),
        _ => (text, String::new()),
    };

    let shows_only_length = found.strip_prefix("invalid length ").is_some_and(|length| length.parse::<u32>().is_ok());
    if shows_only_length && !expected.is_empty() {
        return Some(text.to_owned());
    }
    let problems = ["invalid type", "invalid value", "unknown variant", "unknown field"];
    let problem = problems.into_iter().find(|problem| found.starts_with(problem))?;
    let value = found[problem.len()..].strip_prefix(": ").unwrap_or_default();
    let kind = KINDS.into_iter().find(|kind| value.starts_with(kind)).map(|kind| format!(": {kind}"));
    Some(format!("{problem}{}{expected}", kind.unwrap_or_default()))
}

/// Splits off a final position, such as ` at line 1 column 7`.
fn split_position(message: &str) -> (&str, &str) {
    let is_position = |numbers: &str| {
        numbers
            .split_once(" column ")
            .is_some_and(|(line, column)| [line, column].into_iter().all(|number| number.parse::<usize>().is_ok()))
    };
    match message.rsplit_once(" at line ") {
        Some((text, numbers)) if is_position(numbers) => message.split_at(text.len()),
        _ => (message, ""),
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use serde::Deserialize;
    use serde::de::DeserializeOwned;

    use super::*;

    #[derive(Deserialize)]
    #[serde(deny_unknown_fields)]
    enum Choice {
        Yes {},
        No,
    }

    #[derive(Deserialize)]
    #[serde(try_from = "String")]
    struct Email;

    impl TryFrom<String> for Email {
        type Error = String;

        fn try_from(text: String) -> Result<Self, String> {
            Err(format!("{text} is not an email address"))
        }
    }

    fn error_of<T: DeserializeOwned>(json: &str) -> String {
        let message = without_values(&serde_json::from_str::<T>(json).err().unwrap().to_string());
        assert_eq!(without_values(&message), message);
        split_position(&message).0.to_owned()
    }

    #[test]
    fn a_value_that_looks_like_many_arguments_is_cut() {
        let name = "argument `a`: ";
        assert_eq!(without_values(&name.repeat(100_000)), name.repeat(2) + WITHHELD);
    }

    #[test]
    fn a_message_keeps_everything_but_the_value() {
        for (message, expected) in [
            (error_of::<u8>(r#""4111, expected 4111 at line 4111""#), "invalid type: string, expected u8"),
            (error_of::<u8>("4111"), "invalid value: integer, expected u8"),
            (error_of::<String>("41.11"), "invalid type: floating point, expected a string"),
            (error_of::<Choice>(r#""4111`, expected 4111""#), "unknown variant, expected `Yes` or `No`"),
            (error_of::<Choice>(r#"{"Yes":{"4111, expected 4111":1}}"#), "unknown field"),
            (error_of::<BTreeMap<bool, u8>>(r#"{"4111":1}"#), "invalid type: string, expected a boolean"),
            (error_of::<Email>(r#""4111""#), WITHHELD),
            (error_of::<Email>(r#""invalid length of 4111""#), WITHHELD),
            (error_of::<(u8, u8)>("[1]"), "invalid length 1, expected a tuple of size 2"),
            (error_of::<f64>("1e999"), "number out of range"),
            (error_of::<Vec<u8>>("[1"), "EOF while parsing a list"),
        ] {
            assert_eq!(message, expected);
        }
    }

    #[test]
    fn the_argument_and_the_position_are_kept() {
        let message =
            "argument `failed`: argument `card`: invalid type: string \"4111\", expected u8 at line 1 column 6";
        assert_eq!(without_values(message), message.replace(" \"4111\"", ""));
    }
}
