//! Durations as the options of a task have them, such as `1h30m`.

/// The longest duration in milliseconds. A longer one is a typing error, and instants could overflow.
pub const CENTURY: u64 = 36_525 * 86_400_000;

/// Parses numbers with the units `d`, `h`, `m`, `s` and `ms`, which must add up to at most a century.
pub fn parse_millis(text: &str) -> Option<u64> {
    const UNITS: [(&str, u64); 5] = [("d", 86_400_000), ("h", 3_600_000), ("m", 60_000), ("s", 1_000), ("ms", 1)];
    let mut total = 0_u64;
    let mut rest = text;
    while !rest.is_empty() {
        let (count, behind) = rest.split_at(rest.find(|char: char| !char.is_ascii_digit())?);
        let (unit, next) = behind.split_at(behind.find(|char: char| char.is_ascii_digit()).unwrap_or(behind.len()));
        let (_, length) = UNITS.iter().find(|(name, _)| *name == unit.trim())?;
        total = total.checked_add(count.parse::<u64>().ok()?.checked_mul(*length)?)?;
        rest = next;
    }
    if text.is_empty() || total > CENTURY { None } else { Some(total) }
}
