//! The pattern of an error message: what remains of it without its numbers and ids.

use dtq_core::types::cut;

/// The maximum length of a pattern in bytes.
const MAX_PATTERN: usize = 200;

/// Returns true if `other` is the pattern of `message`, or another message with that pattern.
pub(super) fn is_alike(message: &str, other: &str) -> bool {
    let pattern = pattern_of(message);
    pattern == other || pattern == pattern_of(other)
}

/// Returns the first line of a message with `#` in place of each number and each word of hexadecimal digits, such
/// as UUIDs, hashes and addresses. HTTP status codes stay, as in `status 503` or `404 Not Found`.
///
/// The text is truncated to `MAX_PATTERN` bytes.
pub fn pattern_of(message: &str) -> String {
    let mut out = String::new();
    let mut rest = message.lines().next().unwrap_or_default();
    while let Some(first) = rest.chars().next() {
        if let Some(after) = strip_uuid(rest) {
            out.push_str("#-#-#-#-#");
            rest = after;
            continue;
        }
        let word_len = rest.find(|c: char| !c.is_ascii_alphanumeric()).unwrap_or(rest.len());
        if word_len == 0 {
            // A command line cannot contain a NUL, so no filter could name such a pattern.
            out.push(if first == '\0' { ' ' } else { first });
            rest = &rest[first.len_utf8()..];
            continue;
        }
        let (word, after) = rest.split_at(word_len);
        if is_http_status(&out, word, after) {
            out.push_str(word);
        } else {
            without_numbers(word, &mut out);
        }
        rest = after;
    }
    cut(out, MAX_PATTERN)
}

/// Returns the text after a leading UUID. On its own, a part without digits, such as `abcd`, would count as a word.
fn strip_uuid(text: &str) -> Option<&str> {
    const SHAPE: &str = "xxxxxxxx-xxxx-xxxx-xxxx-xxxxxxxxxxxx";
    let (start, after) = text.split_at_checked(SHAPE.len())?;
    let fits = |(byte, expected): (u8, u8)| if expected == b'-' { byte == b'-' } else { byte.is_ascii_hexdigit() };
    if start.bytes().zip(SHAPE.bytes()).all(fits) { Some(after) } else { None }
}

/// Returns true for a number from 100 to 599 that stands alone, follows a word such as `status`, or precedes its reason
/// phrase.
fn is_http_status(before: &str, word: &str, after: &str) -> bool {
    let Some(status) = http::StatusCode::from_bytes(word.as_bytes()).ok().filter(|status| status.as_u16() < 600) else {
        return false;
    };
    // Skips separators, and then a version: `HTTP/1.1` has already become `HTTP/#.#`.
    let mut words = before
        .trim_end_matches([' ', ':', '=', '(', '"'])
        .trim_end_matches(['/', '#', '.'])
        .rsplit(|c: char| !c.is_ascii_alphabetic());
    let previous = words.next().unwrap_or_default().to_ascii_lowercase();
    // A process has a status too, as in `exit status: 127` or `exited with code 137`.
    let earlier = words.find(|word| *word != "with").unwrap_or_default().to_ascii_lowercase();
    if ["exit", "exited"].contains(&&*earlier) && ["status", "code"].contains(&&*previous) {
        return false;
    }
    // After a slash, the number is part of a path, such as `/status/200`.
    let is_announced = ["http", "status", "statuscode", "code", "returned", "responded"].contains(&&*previous)
        && !before.ends_with('/');
    is_announced
        || (before.is_empty() && after.is_empty())
        || status.canonical_reason().is_some_and(|reason| after.trim_start_matches([' ', ':', '(']).starts_with(reason))
}

/// Appends `#` for a hexadecimal word, or else the word with `#` for each run of digits.
fn without_numbers(word: &str, out: &mut String) {
    let digits = word.strip_prefix("0x").unwrap_or(word);
    let hexadecimal =
        digits.bytes().all(|byte| byte.is_ascii_hexdigit()) && digits.bytes().any(|byte| byte.is_ascii_digit());
    if hexadecimal {
        out.push('#');
        return;
    }
    let mut in_number = false;
    for letter in word.chars() {
        if !letter.is_ascii_digit() {
            out.push(letter);
        } else if !in_number {
            out.push('#');
        }
        in_number = letter.is_ascii_digit();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn http_status_codes_stay() {
        for kept in ["429", "HTTP 503", "server error (502 Bad Gateway)", "status_code=429", "upstream returned 500"] {
            assert_eq!(pattern_of(kept), kept);
        }
        assert_eq!(pattern_of("HTTP/1.1 401 for order 404"), "HTTP/#.# 401 for order #");
        assert_eq!(pattern_of("order 404 not found at /status/200"), "order # not found at /status/#");
    }

    #[test]
    fn an_exit_status_is_an_ordinary_number() {
        for text in ["script failed: exit status: ", "Exit code ", "exit_code=", "sh exited with status "] {
            assert_eq!(pattern_of(&format!("{text}127")), format!("{text}#"));
        }
        assert_eq!(pattern_of("curl exited with HTTP 503"), "curl exited with HTTP 503");
    }

    #[test]
    fn messages_that_differ_in_numbers_are_alike() {
        assert_eq!(pattern_of("order 17 of 3 failed after 2.5s"), "order # of # failed after #.#s");
        assert_eq!(pattern_of("id 0192e4a0-7b1c-7c3e-9d52-3f1a2b4c5d6e gone"), "id #-#-#-#-# gone");
        assert_eq!(pattern_of("id deadbeef-abcd-7c3e-BEEF-3f1a2b4c5d6e gone"), "id #-#-#-#-# gone");
        assert_eq!(pattern_of("at 0xdeadbeef1: a bad fee"), "at #: a bad fee");
        assert_eq!(pattern_of("one\ntwo"), "one");
        assert_eq!(pattern_of("é 1 \u{2028}2"), "é # \u{2028}#");
        assert_eq!(pattern_of(""), "");
        assert_eq!(pattern_of("x\0y"), "x y");
        assert!(pattern_of(&"é".repeat(5000)).len() <= MAX_PATTERN);
    }
}
