//! Durations such as `1h30m`, and rates such as `100/m`. Attributes, settings, flags and requests all parse them here.

use std::time::Duration;

/// The longest duration of a task option in milliseconds. A longer one is a typing error, and instants could overflow.
pub const CENTURY: u64 = 36_525 * 86_400_000;

const SECOND: u128 = 1_000_000_000;
const YEAR: u128 = 31_557_600 * SECOND;

/// The names of each unit, and its length in nanoseconds.
const UNITS: [(&str, u128); 10] = [
    ("ns nsec nanos", 1),
    ("us µs usec", 1_000),
    ("ms msec millis millisecond milliseconds", 1_000_000),
    ("s sec secs second seconds", SECOND),
    ("m min mins minute minutes", 60 * SECOND),
    ("h hr hrs hour hours", 3_600 * SECOND),
    ("d day days", 86_400 * SECOND),
    ("w wk wks week weeks", 604_800 * SECOND),
    ("month months", 2_630_016 * SECOND),
    ("y yr yrs year years", YEAR),
];

const FORM: &str = "write a duration with units, such as 30s, 10m or 1h30m";

/// Parses a sum of numbers with units, such as `1h30m`, `1.5h` or `10 Min`. The error says what to write.
pub fn parse(text: &str) -> Result<Duration, String> {
    const TOO_LONG: &str = "it is too long: write a shorter duration, such as 30s, 10m or 1h30m";
    if text.len() > 64 {
        return Err(TOO_LONG.into());
    }
    let mut rest = text.trim();
    if !rest.is_empty() && rest.bytes().all(|byte| byte.is_ascii_digit()) {
        return Err(format!("it has no unit: write {rest}s for seconds, or {rest}m for minutes"));
    }
    let mut total = 0_u128;
    loop {
        let (number, behind) = rest.split_at(rest.find(char::is_alphabetic).ok_or(FORM)?);
        let (unit, next) = behind.split_at(behind.find(|char: char| !char.is_alphabetic()).unwrap_or(behind.len()));
        total = total.saturating_add(nanos(number.trim(), unit).ok_or(FORM)?);
        if unit == "M" {
            return Err("M can mean minutes or months: write `min` or `months`".into());
        } else if total > 10_000_000_000 * YEAR {
            return Err(TOO_LONG.into());
        } else if next.is_empty() {
            return Ok(Duration::from_nanos_u128(total));
        }
        rest = next;
    }
}

/// Returns the nanoseconds of a decimal number of units.
fn nanos(number: &str, unit: &str) -> Option<u128> {
    let (_, length) = UNITS.iter().find(|(names, _)| names.split(' ').any(|name| name.eq_ignore_ascii_case(unit)))?;
    let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
    let digits = Some(format!("{whole}{fraction}")).filter(|digits| !digits.starts_with('+'))?;
    Some(digits.parse::<u128>().ok()?.checked_mul(*length)? / 10_u128.checked_pow(fraction.len().try_into().ok()?)?)
}

/// Parses the duration of a task option into milliseconds.
pub fn parse_millis(text: &str) -> Result<u64, String> {
    let duration = parse(text)?;
    let is_whole = duration.subsec_nanos().is_multiple_of(1_000_000);
    let millis = u64::try_from(duration.as_millis()).ok().filter(|millis| is_whole && *millis <= CENTURY);
    millis.ok_or_else(|| "write a duration in whole milliseconds, up to a century".into())
}

/// Parses a rate such as `100/m`, `100/15min` or `100/m, burst 5` into its starts, its seconds and its burst size.
pub fn parse_rate(text: &str) -> Option<(u32, u32, Option<u32>)> {
    let positive = |text: &str| text.trim().parse().ok().filter(|number| *number > 0);
    let (starts, period) = text.split_once('/')?;
    let (period, burst) = match period.split_once(',') {
        Some((period, burst)) => (period.trim(), Some(positive(&burst.to_lowercase().replacen("burst", "", 1))?)),
        None => (period.trim(), None),
    };
    let count = if period.starts_with(char::is_alphabetic) { "1" } else { "" };
    let period = parse(&format!("{count}{period}")).ok().filter(|time| time.subsec_nanos() == 0 && !time.is_zero())?;
    Some((positive(starts)?, period.as_secs().try_into().ok()?, burst))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_are_read_as_people_type_them() {
        for (text, seconds) in [
            ("2H", 7200),
            ("30S", 30),
            ("10 Min", 600),
            ("1w", 604_800),
            ("1.5h", 5400),
            (" 1 hour 30 minutes\r", 5400),
            ("2days3s", 172_803),
            ("2000MS", 2),
        ] {
            assert_eq!((parse(text), parse_millis(text)), (Ok(Duration::from_secs(seconds)), Ok(seconds * 1000)));
        }
    }

    #[test]
    fn an_ambiguous_or_invalid_duration_is_refused_with_a_remedy() {
        for text in ["10M", "1H30M"] {
            assert!(parse(text).unwrap_err().contains("write `min` or `months`"), "{text}");
        }
        for text in ["", "h", "-1s", "+1s", "1.2.3s", "1h30", "1,5h", "5 parsecs", "1e3s"] {
            assert_eq!(parse(text), Err(FORM.into()), "{text}");
        }
        assert!(parse("99999999999y").unwrap_err().contains("too long"));
        assert!(parse_millis("101y").is_err() && parse_millis("1500us").is_err());
    }
}
