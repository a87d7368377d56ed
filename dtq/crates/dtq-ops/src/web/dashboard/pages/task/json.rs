//! Indents stored JSON without parsing its values, so that numbers keep every digit and fields keep their order.

use serde::de::IgnoredAny;

/// Deeper levels get no further indentation, which would multiply the size.
const MAX_INDENT: usize = 8;

/// Returns the indented JSON. Other text is not changed.
pub(super) fn indent(json: &[u8]) -> String {
    let text = String::from_utf8_lossy(json);
    if serde_json::from_str::<IgnoredAny>(&text).is_err() {
        return text.into_owned();
    }
    let mut out = String::new();
    let mut depth: usize = 0;
    let mut in_string = false;
    let mut is_escaped = false;
    for char in text.chars() {
        if in_string {
            in_string = is_escaped || char != '"';
            is_escaped = !is_escaped && char == '\\';
            out.push(char);
        } else if !char.is_whitespace() {
            let is_first = out.ends_with(['{', '[']);
            let closes = matches!(char, '}' | ']');
            if closes {
                depth -= 1;
            }
            // An empty object or array stays on its line.
            let is_empty = is_first && closes;
            let starts_line = is_first || closes || out.ends_with(',');
            if starts_line && !is_empty {
                out.push('\n');
                out.push_str(&"  ".repeat(depth.min(MAX_INDENT)));
            }
            out.push(char);
            match char {
                '{' | '[' => depth += 1,
                ':' => out.push(' '),
                '"' => in_string = true,
                _ => {}
            }
        }
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_spaces_change() {
        let indented = indent(br#"{"z":[9007199254740993, 1e-320],"a":"\",{ \\","e":{}}"#);
        let lines = ["{", r#"  "z": ["#, "    9007199254740993,", "    1e-320", "  ],", r#"  "a": "\",{ \\","#];
        assert_eq!(indented, lines.join("\n") + "\n  \"e\": {}\n}");
        assert_eq!(indent(b"}} no json"), "}} no json");
    }
}
