//! Formats numbers and times for people.

pub(crate) mod phrases;
pub(crate) mod shell;
pub(crate) mod times;

/// Returns an error message as one short line. The message may repeat any input, so this escapes its control characters
/// and cuts out its middle, which keeps the subject and the remedy.
pub(crate) fn error_line(message: &str) -> String {
    const KEPT: usize = 400;
    let escape = |char: char| if char.is_control() { char.escape_default().to_string() } else { char.to_string() };
    let escaped = |text: &str| text.chars().map(escape).collect::<String>();
    if message.len() <= 5 * KEPT {
        return escaped(message);
    }
    let (start, end) = (message.floor_char_boundary(KEPT), message.ceil_char_boundary(message.len() - KEPT));
    format!("{} [cut] {}", escaped(&message[..start]), escaped(&message[end..]))
}
