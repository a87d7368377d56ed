//! The syntax of cron expressions. At run time the library parses them (`dtq/crates/dtq-core/src/schedule/cron.rs`). A test compares the
//! two.

const NICKNAMES: [&str; 7] = ["@hourly", "@daily", "@midnight", "@weekly", "@monthly", "@yearly", "@annually"];

/// The name of each field, its smallest and largest value, and the names of its values.
const FIELDS: [(&str, u32, u32, &[&str]); 5] = [
    ("minute", 0, 59, &[]),
    ("hour", 0, 23, &[]),
    ("day of the month", 1, 31, &[]),
    ("month", 1, 12, &["JAN", "FEB", "MAR", "APR", "MAY", "JUN", "JUL", "AUG", "SEP", "OCT", "NOV", "DEC"]),
    ("day of the week", 0, 7, &["SUN", "MON", "TUE", "WED", "THU", "FRI", "SAT"]),
];

/// Checks an expression.
///
/// Returns a message for the user: what is wrong with it, and what to write.
pub(crate) fn check(text: &str) -> Result<(), String> {
    if NICKNAMES.contains(&text.trim().to_ascii_lowercase().as_str()) {
        return Ok(());
    }
    let fields: Vec<_> = text.split_ascii_whitespace().collect();
    if fields.len() != FIELDS.len() || text.len() > 256 {
        return Err(format!(
            "a cron expression has five fields: write the minute, hour, day of the month, month and day of the week, \
             such as \"30 2 * * MON\", or one of {}; for intervals in seconds, write `every`",
            NICKNAMES.join(", ")
        ));
    }
    for (field, (what, min, max, names)) in fields.iter().zip(FIELDS) {
        if !field.split(',').all(|item| is_item(item, min, max, names)) {
            let names = names.get(1).map(|name| format!(" or a name such as {name}")).unwrap_or_default();
            return Err(format!(
                "{field:?} is not a {what}: write `*`, {min} to {max}{names}, a range such as \"1-5\", a step of `*` \
                 or a range such as \"*/2\", or a comma-separated list of these"
            ));
        }
    }
    Ok(())
}

/// True for `*`, a value, a range, or a step of `*` or a range.
fn is_item(item: &str, min: u32, max: u32, names: &[&str]) -> bool {
    // `parse` accepts a sign, too.
    let number = |text: &str| text.parse::<u32>().ok().filter(|_| !text.starts_with('+'));
    let name = |text: &str| (min..).zip(names).find(|(_, name)| name.eq_ignore_ascii_case(text)).map(|(n, _)| n);
    let value = |text: &str| number(text).or_else(|| name(text)).filter(|value| (min..=max).contains(value));
    let (range, step) = item.split_once('/').map_or((item, None), |(range, step)| (range, Some(step)));
    // 7 is Sunday, as 0. At the end of a range, `SUN` is 7.
    let longest = if max == 7 { 6 } else { max - min };
    let is_range = match range.split_once('-') {
        Some((first, last)) if max == 7 && last.eq_ignore_ascii_case("SUN") => value(first).is_some(),
        Some((first, last)) => value(first).zip(value(last)).is_some_and(|(first, last)| first <= last),
        None => range == "*" || step.is_none() && value(range).is_some(),
    };
    is_range && step.is_none_or(|step| number(step).is_some_and(|step| (1..=longest).contains(&step)))
}
