//! Escapes text from the store before it is printed, so that it cannot control the terminal.

use std::borrow::Cow;

/// Replaces every character that a terminal would interpret by a visible escape sequence.
pub(in crate::cli) fn escape(text: &str) -> Cow<'_, str> {
    if !text.chars().any(is_invisible) {
        return Cow::Borrowed(text);
    }
    let mut shown = String::with_capacity(text.len() + 16);
    for char in text.chars() {
        if is_invisible(char) {
            // `\n`, `\t`, `\r` or `\u{1b}`.
            shown.extend(char.escape_default());
        } else {
            shown.push(char);
        }
    }
    Cow::Owned(shown)
}

/// Like [`escape`], for text that is JSON. The result has the same value.
pub(in crate::cli) fn escape_json(json: &str) -> Cow<'_, str> {
    // JSON has the other control characters only as whitespace between values.
    let needs_escape = |char: char| char >= ' ' && is_invisible(char);
    if !json.chars().any(needs_escape) {
        return Cow::Borrowed(json);
    }
    let mut escaped = String::with_capacity(json.len() + 16);
    for char in json.chars() {
        if needs_escape(char) {
            escaped.extend(char.encode_utf16(&mut [0; 2]).iter().map(|unit| format!("\\u{unit:04x}")));
        } else {
            escaped.push(char);
        }
    }
    Cow::Owned(escaped)
}

/// Returns true for characters that a terminal does not show as a letter: control characters, direction marks, line and
/// paragraph separators, and characters without width.
fn is_invisible(char: char) -> bool {
    char.is_control()
        || matches!(char,
            '\u{ad}' | '\u{61c}' | '\u{180e}' | '\u{200b}'..='\u{200f}' | '\u{2028}'..='\u{202e}'
            | '\u{2060}'..='\u{206f}' | '\u{feff}' | '\u{fff9}'..='\u{fffb}' | '\u{e0000}'..='\u{e007f}')
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_a_terminal_acts_on_is_shown() {
        for (text, shown) in [
            ("clear \u{1b}[2J", r"clear \u{1b}[2J"),
            ("\u{1b}]8;;http://x\u{7}link\u{1b}]8;;\u{7}", r"\u{1b}]8;;http://x\u{7}link\u{1b}]8;;\u{7}"),
            ("\u{9b}2J \u{7f}", r"\u{9b}2J \u{7f}"),
            ("a\rb\nc\td\0", r"a\rb\nc\td\u{0}"),
            ("\u{202e}live\u{2066}\u{200f}", r"\u{202e}live\u{2066}\u{200f}"),
            ("\u{2028}\u{feff}\u{200b}", r"\u{2028}\u{feff}\u{200b}"),
            ("\u{e0041}", r"\u{e0041}"),
        ] {
            assert_eq!(escape(text), shown);
        }
    }

    #[test]
    fn escaped_json_has_the_same_value() {
        let text = "é\u{1b}\u{9b}2J\u{202e}\u{e0041}";
        let json = serde_json::to_string(text).unwrap();
        assert_eq!(escape_json(&json), r#""é\u001b\u009b2J\u202e\udb40\udc41""#);
        assert_eq!(serde_json::from_str::<String>(&escape_json(&json)).unwrap(), text);
    }

    #[test]
    fn letters_of_all_scripts_stay_as_they_are() {
        for text in ["", "naïve", "日本語", "עברית", "👍", r"C:\new", "e\u{301}"] {
            assert!(matches!(escape(text), Cow::Borrowed(same) if same == text), "{text}");
        }
    }
}
