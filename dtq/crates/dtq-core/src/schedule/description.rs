//! Describes recurrences in English.

use std::time::Duration;

use dtq_syntax::cron::Cron;

/// The maximum number of times of day to list individually. More are described by their hours and minutes.
const MAX_LISTED: usize = 6;

const DAYS: [&str; 7] = ["Sunday", "Monday", "Tuesday", "Wednesday", "Thursday", "Friday", "Saturday"];
#[rustfmt::skip]
const MONTHS: [&str; 12] = [
    "January", "February", "March", "April", "May", "June", "July", "August", "September", "October", "November",
    "December",
];

/// Describes an interval, such as `every 5 minutes` or `every 1m 30s`.
pub(super) fn every(interval: Duration) -> String {
    let units = [(86_400_000, "day"), (3_600_000, "hour"), (60_000, "minute"), (1_000, "second")];
    let millis = interval.as_millis();
    match units.iter().find(|(length, _)| millis.is_multiple_of(*length)) {
        Some((length, unit)) if millis / length == 1 => format!("every {unit}"),
        Some((length, unit)) if *length > 1_000 || millis < 60_000 => format!("every {} {unit}s", millis / length),
        _ => format!("every {}", humantime::format_duration(interval)),
    }
}

/// Describes a cron expression, such as `at 02:30 on Monday, Europe/Berlin`.
pub(super) fn cron(cron: &Cron, zone: &str) -> String {
    let mut text = times(cron);
    let days = days(cron);
    let months = values(cron.months, 1, 12);
    if !days.is_empty() {
        text = text + " " + &days;
    }
    if months.len() < 12 {
        text = text + " in " + &names(&months, |month| MONTHS[month as usize - 1].to_owned());
    }
    // For a schedule that runs in every hour, the zone is omitted. It matters only if its offset has a fraction of an
    // hour.
    if cron.every_hour() && days.is_empty() && months.len() == 12 { text } else { text + ", " + zone }
}

/// Describes the times of day, such as `at 02:30` or `every 15 minutes in the hours 09 to 17`.
fn times(cron: &Cron) -> String {
    let minutes = values(cron.minutes, 0, 59);
    let hours = values(cron.hours, 0, 23);
    let past = |minute: &u32| format!(":{minute:02}");

    if hours.len() == 24 {
        return match (even_interval(&minutes, 60), &minutes[..]) {
            (Some(1), _) => "every minute".to_owned(),
            (Some(interval), _) => format!("every {interval} minutes"),
            (None, [0]) => "every hour".to_owned(),
            (None, _) => format!("every hour at {}", and(minutes.iter().map(past).collect())),
        };
    }
    if minutes.len() * hours.len() <= MAX_LISTED {
        let times = hours.iter().flat_map(|hour| minutes.iter().map(move |minute| format!("{hour:02}:{minute:02}")));
        return format!("at {}", and(times.collect()));
    }

    let often = match even_interval(&minutes, 60) {
        Some(1) => "every minute".to_owned(),
        Some(interval) => format!("every {interval} minutes"),
        None => format!("at {}", and(minutes.iter().map(past).collect())),
    };
    match even_interval(&hours, 24) {
        Some(interval) if minutes == [0] => format!("every {interval} hours"),
        Some(interval) => format!("{often} of every {interval} hours"),
        None => {
            let word = if hours.len() == 1 { "hour" } else { "hours" };
            format!("{often} in the {word} {}", names(&hours, |hour| format!("{hour:02}")))
        }
    }
}

/// Describes the days, such as `on the 1st`. The text is empty if every day matches.
fn days(cron: &Cron) -> String {
    let days = values(cron.days, 1, 31);
    let weekdays = values(cron.weekdays, 0, 6);
    let has_all_days = days.len() == 31;
    let has_all_weekdays = weekdays.len() == 7;
    let is_daily = if cron.either_day { has_all_days || has_all_weekdays } else { has_all_days && has_all_weekdays };
    if is_daily {
        return String::new();
    }

    let of_month = names(&days, ordinal);
    // Weeks start on Monday, so that Saturday and Sunday are adjacent.
    let from_monday: Vec<u32> = (1..=7).filter(|day| weekdays.contains(&(day % 7))).collect();
    let of_week = names(&from_monday, |day| DAYS[day as usize % 7].to_owned());
    if has_all_weekdays {
        format!("on the {of_month}")
    } else if has_all_days {
        format!("on {of_week}")
    } else if cron.either_day {
        format!("on the {of_month} and on {of_week}")
    } else {
        format!("on the {of_month} if that is a {of_week}")
    }
}

fn ordinal(number: u32) -> String {
    let ending = match (number % 10, number / 10) {
        (1, 0 | 2 | 3) => "st",
        (2, 0 | 2) => "nd",
        (3, 0 | 2) => "rd",
        _ => "th",
    };
    format!("{number}{ending}")
}

/// Returns the interval between values that divide a cycle evenly, such as 20 for `[0, 20, 40]` in a cycle of 60.
fn even_interval(values: &[u32], cycle: u32) -> Option<u32> {
    let count = u32::try_from(values.len()).ok()?;
    if count < 2 || !cycle.is_multiple_of(count) {
        return None;
    }
    let interval = cycle / count;
    let are_multiples = values.iter().zip(0..).all(|(value, index)| *value == index * interval);
    if are_multiples { Some(interval) } else { None }
}

/// Lists the names of values. Three or more consecutive values are shown as a range.
fn names(values: &[u32], name: impl Fn(u32) -> String) -> String {
    let runs = values.chunk_by(|a, b| a + 1 == *b).flat_map(|run| match run {
        [first, .., last] if run.len() > 2 => vec![format!("{} to {}", name(*first), name(*last))],
        run => run.iter().map(|value| name(*value)).collect(),
    });
    and(runs.collect())
}

/// Joins items as `a, b and c`.
fn and(mut text: Vec<String>) -> String {
    let last = text.pop().unwrap_or_default();
    if text.is_empty() { last } else { format!("{} and {last}", text.join(", ")) }
}

fn values(bits: u64, min: u32, max: u32) -> Vec<u32> {
    (min..=max).filter(|value| bits >> value & 1 == 1).collect()
}
