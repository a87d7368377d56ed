//! Describes recurrences in English.

use std::time::Duration;

use super::cron::Cron;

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
    // A schedule that runs in every hour does not depend on the zone.
    if cron.every_hour() && days.is_empty() && months.len() == 12 { text } else { text + ", " + zone }
}

fn times(cron: &Cron) -> String {
    let minutes = values(cron.minutes, 0, 59);
    let hours = values(cron.hours, 0, 23);
    let past = |minute: &u32| format!(":{minute:02}");

    if hours.len() == 24 {
        return match (even_step(&minutes, 60), &minutes[..]) {
            (Some(1), _) => "every minute".to_owned(),
            (Some(step), _) => format!("every {step} minutes"),
            (None, [0]) => "every hour".to_owned(),
            (None, _) => format!("every hour at {}", and(minutes.iter().map(past).collect())),
        };
    }
    if minutes.len() * hours.len() <= MAX_LISTED {
        let times = hours.iter().flat_map(|hour| minutes.iter().map(move |minute| format!("{hour:02}:{minute:02}")));
        return format!("at {}", and(times.collect()));
    }

    let often = match even_step(&minutes, 60) {
        Some(1) => "every minute".to_owned(),
        Some(step) => format!("every {step} minutes"),
        None => format!("at {}", and(minutes.iter().map(past).collect())),
    };
    match even_step(&hours, 24) {
        Some(step) if minutes == [0] => format!("every {step} hours"),
        Some(step) => format!("{often} of every {step} hours"),
        None => {
            let word = if hours.len() == 1 { "hour" } else { "hours" };
            format!("{often} in the {word} {}", names(&hours, |hour| format!("{hour:02}")))
        }
    }
}

fn days(cron: &Cron) -> String {
    let days = values(cron.days, 1, 31);
    let weekdays = values(cron.weekdays, 0, 6);
    let of_month = (days.len() < 31).then(|| format!("on the {}", names(&days, ordinal)));
    // Weeks start on Monday, so that Saturday and Sunday are adjacent.
    let from_monday: Vec<u32> = (1..=7).filter(|day| weekdays.contains(&(day % 7))).collect();
    let of_week = (weekdays.len() < 7).then(|| names(&from_monday, |day| DAYS[day as usize % 7].to_owned()));
    match (of_month, of_week) {
        (Some(of_month), Some(of_week)) if cron.either_day => format!("{of_month} and on {of_week}"),
        (Some(of_month), Some(of_week)) => format!("{of_month} if that is a {of_week}"),
        (Some(of_month), None) => of_month,
        (None, Some(of_week)) => format!("on {of_week}"),
        (None, None) => String::new(),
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

/// Returns the step if the values divide the range from 0 to `round` evenly.
fn even_step(values: &[u32], round: u32) -> Option<u32> {
    let step = round / u32::try_from(values.len()).ok()?;
    let even = step * u32::try_from(values.len()).ok()? == round && step < round;
    (even && values.iter().zip(0..).all(|(value, place)| *value == place * step)).then_some(step)
}

/// Lists the names of values. Three or more consecutive values are shown as a range.
fn names(values: &[u32], name: impl Fn(u32) -> String) -> String {
    let runs = values.chunk_by(|a, b| a + 1 == *b).flat_map(|run| match run {
        [first, .., last] if run.len() > 2 => vec![format!("{} to {}", name(*first), name(*last))],
        run => run.iter().map(|value| name(*value)).collect(),
    });
    and(runs.collect())
}

fn and(mut text: Vec<String>) -> String {
    let last = text.pop().unwrap_or_default();
    if text.is_empty() { last } else { format!("{} and {last}", text.join(", ")) }
}

fn values(bits: u64, min: u32, max: u32) -> Vec<u32> {
    (min..=max).filter(|value| bits >> value & 1 == 1).collect()
}
