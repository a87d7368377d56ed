//! Quotes arbitrary text in suggested commands.

use dtq_runtime::admin::TaskFilter;
use dtq_runtime::admin::filter::FIELDS;

/// Formats a filter as the flags of a command.
pub(crate) fn filter_flags(filter: &TaskFilter) -> String {
    let mut flags = Vec::new();
    for field in FIELDS {
        if let Some(value) = (field.get)(filter) {
            flags.push(flag(&field.name.replace('_', "-"), &value));
        }
    }
    flags.join(" ")
}

/// Formats a flag with its value, so that a shell passes the value unchanged: `--group 3` or `--group 'a b'`.
pub(crate) fn flag(name: &str, value: &str) -> String {
    let separator = if value.starts_with('-') { '=' } else { ' ' };
    format!("--{name}{separator}{}", quote(value))
}

/// Formats a text as one word of a shell command.
pub(crate) fn quote(text: &str) -> String {
    if !text.is_empty() && text.chars().all(|char| char.is_ascii_alphanumeric() || "-_./:@".contains(char)) {
        text.to_owned()
    } else if text.chars().all(|char| char.is_alphanumeric() || char.is_ascii_graphic() || char == ' ') {
        format!("'{}'", text.replace('\'', r"'\''"))
    } else {
        // A shell without this syntax would end the string at `\'`.
        format!("$'{}'", text.as_bytes().escape_ascii().to_string().replace(r"\'", r"\x27"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_are_quoted_only_if_necessary() {
        for (value, expected) in [
            ("acme/3", "--group acme/3"),
            ("-1", "--group=-1"),
            ("é $(id)", "--group 'é $(id)'"),
            ("ann's", r"--group 'ann'\''s'"),
            ("a\n'\u{1b}", r"--group $'a\n\x27\x1b'"),
        ] {
            assert_eq!(flag("group", value), expected);
        }
    }
}
