//! Finds the [secrets](crate::Secret) in stored JSON. This needs neither their types nor their keys.
//!
//! A secret is stored as `{"$secret":"<key id>:<data>"}`, where the data is Base64. The key id is empty if the data is not
//! encrypted. No JSON string can imitate this form, because its quotes would be escaped.

use std::borrow::Cow;

/// The only field of a stored secret.
pub(crate) const FIELD: &str = "$secret";

/// What is shown instead of a secret.
pub(crate) const REDACTED: &str = "[redacted]";

const OPENING: &[u8] = br#"{"$secret":""#;
const CLOSING: &[u8] = br#""}"#;

/// Returns the position of the first secret.
fn find(json: &[u8]) -> Option<usize> {
    // Fast path for the many texts without a dollar sign.
    if !json.contains(&b'$') {
        return None;
    }
    json.windows(OPENING.len()).position(|window| window == OPENING)
}

/// Returns true if the JSON contains a secret.
pub(crate) fn any(json: &[u8]) -> bool {
    find(json).is_some()
}

/// Replaces each secret with the JSON that `replacement` returns for the text in its field. The last secret may be truncated.
pub(crate) fn replace(json: &[u8], replacement: impl Fn(&str) -> String) -> Cow<'_, [u8]> {
    let mut replaced = Vec::new();
    let mut rest = json;
    while let Some(start) = find(rest) {
        let after_opening = &rest[start + OPENING.len()..];
        let length = after_opening.iter().position(|byte| b"\"\\".contains(byte)).unwrap_or(after_opening.len());
        let (text, after_text) = after_opening.split_at(length);

        if after_text.starts_with(CLOSING) || CLOSING.starts_with(after_text) {
            replaced.extend_from_slice(&rest[..start]);
            replaced.extend_from_slice(replacement(&String::from_utf8_lossy(text)).as_bytes());
            rest = after_text.get(CLOSING.len()..).unwrap_or_default();
        } else {
            // The application's own data has a field with this name.
            replaced.extend_from_slice(&rest[..start + OPENING.len()]);
            rest = after_opening;
        }
    }

    if replaced.is_empty() {
        return Cow::Borrowed(json);
    }
    replaced.extend_from_slice(rest);
    Cow::Owned(replaced)
}

/// Replaces each secret with the JSON string `"[redacted]"`.
pub(crate) fn redact(json: &[u8]) -> Cow<'_, [u8]> {
    replace(json, |_| format!("\"{REDACTED}\""))
}

/// Like [`redact`], and returns text.
pub(crate) fn redacted_text(json: impl AsRef<[u8]>) -> String {
    String::from_utf8_lossy(&redact(json.as_ref())).into_owned()
}

/// Replaces each secret with `null`, for comparisons. A secret is encrypted with a new nonce each time, so its stored form
/// differs even if its value does not.
pub(crate) fn mask(json: &[u8]) -> Cow<'_, [u8]> {
    replace(json, |_| "null".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secrets_are_redacted_at_any_depth() {
        let json = r#"{"a":{"$secret":":MQ=="},"b":[1,{"c":{"$secret":"k1:AAAA"}}],"d":"$"}"#;
        assert_eq!(redacted_text(json), r#"{"a":"[redacted]","b":[1,{"c":"[redacted]"}],"d":"$"}"#);
        assert_eq!(*mask(br#"{"$secret":":MQ=="}"#), *b"null");
    }

    #[test]
    fn a_truncated_text_shows_no_part_of_a_secret() {
        let json = r#"{"a":{"$secret":":XXXXXXXX"}}"#;
        for length in 0..=json.len() {
            assert!(!redacted_text(&json[..length]).contains('X'), "{length}");
        }
    }

    #[test]
    fn data_that_resembles_a_secret_is_unchanged() {
        for json in [r#"{"a":"{\"$secret\":\"x\"}"}"#, r#"{"$secret":"x","b":1}"#, r#"{"$secret":"x\"}"}"#] {
            assert_eq!(redacted_text(json), json);
        }
    }
}
