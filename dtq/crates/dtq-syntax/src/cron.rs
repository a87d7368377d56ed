//! Parses cron expressions of five fields, and finds the local times that they match.
//!
//! The syntax is that of POSIX `crontab` with the Vixie cron extensions: `*`, numbers, ranges, steps of both, lists,
//! names of months and weekdays, and names such as `@hourly`.
//!
//! The `croner` crate does not fit: it drops a run if a daylight saving gap ends on a day that does not match, its
//! errors do not name the field, and it finds out that an expression never matches only by a long search.

/// The longest accepted expression in bytes.
const MAX_LEN: usize = 256;

const SECONDS_PER_DAY: i64 = 86_400;
/// The number of days to search for a match. The rarest match is a 29 February on a certain weekday, which
/// can be 40 years away.
const MAX_SEARCH_DAYS: i64 = 100 * 366;

const MONTHS: [&str; 12] = ["JAN", "FEB", "MAR", "APR", "MAY", "JUN", "JUL", "AUG", "SEP", "OCT", "NOV", "DEC"];
const WEEKDAYS: [&str; 7] = ["SUN", "MON", "TUE", "WED", "THU", "FRI", "SAT"];
/// The length of each month in a leap year.
const MONTH_LENGTHS: [u32; 12] = [31, 29, 31, 30, 31, 30, 31, 31, 30, 31, 30, 31];

const NICKNAMES: [(&str, &str); 7] = [
    ("@hourly", "0 * * * *"),
    ("@daily", "0 0 * * *"),
    ("@midnight", "0 0 * * *"),
    ("@weekly", "0 0 * * 0"),
    ("@monthly", "0 0 1 * *"),
    ("@yearly", "0 0 1 1 *"),
    ("@annually", "0 0 1 1 *"),
];

/// A parsed expression. Each field is a bit set of the allowed values: bit `n` is set if `n` matches.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Cron {
    /// 0 to 59.
    minutes: u64,
    /// 0 to 23.
    hours: u64,
    /// The days of the month, 1 to 31.
    days: u64,
    /// 1 to 12.
    months: u64,
    /// 0 (Sunday) to 6.
    weekdays: u64,
    /// True if both day fields restrict the day. A day then needs to match only one of them. A field that
    /// starts with `*` does not count as a restriction.
    either_day: bool,
}

/// One of the five fields.
struct Field {
    name: &'static str,
    min: u32,
    max: u32,
    /// The names of the values from `min` on, if they have any.
    names: &'static [&'static str],
}

const MINUTE: Field = Field { name: "minute", min: 0, max: 59, names: &[] };
const HOUR: Field = Field { name: "hour", min: 0, max: 23, names: &[] };
const DAY: Field = Field { name: "day of the month", min: 1, max: 31, names: &[] };
const MONTH: Field = Field { name: "month", min: 1, max: 12, names: &MONTHS };
const WEEKDAY: Field = Field { name: "day of the week", min: 0, max: 7, names: &WEEKDAYS };

impl Cron {
    /// Parses an expression. Returns a description of the problem if it is not valid or never matches.
    pub fn parse(text: &str) -> Result<Self, String> {
        if text.len() > MAX_LEN {
            return Err(format!("it is longer than {MAX_LEN} bytes"));
        }

        let lower = text.trim().to_ascii_lowercase();
        let plain = match NICKNAMES.iter().find(|(nickname, _)| *nickname == lower) {
            Some((_, plain)) => plain,
            None if lower.starts_with('@') => return Err(format!("{text:?} is not a known name: {}", nicknames())),
            None => text,
        };
        let fields: Vec<&str> = plain.split_ascii_whitespace().collect();
        let [minute, hour, day, month, weekday] = fields[..] else {
            return Err(wrong_count(fields.len()));
        };

        let weekdays = WEEKDAY.parse(weekday)?;
        let cron = Self {
            minutes: MINUTE.parse(minute)?,
            hours: HOUR.parse(hour)?,
            days: DAY.parse(day)?,
            months: MONTH.parse(month)?,
            // 7 also means Sunday.
            weekdays: (weekdays | weekdays >> 7) & 0x7f,
            either_day: !day.starts_with('*') && !weekday.starts_with('*'),
        };
        if cron.never_matches() {
            Err(format!("it never matches: none of its months has a day {day}"))
        } else {
            Ok(cron)
        }
    }

    /// Returns true if the expression matches in every hour. Such a schedule ignores changes of the local
    /// time.
    pub fn every_hour(&self) -> bool {
        self.hours == bits(0, 23, 1)
    }

    /// Returns true if none of the months has any of the days.
    fn never_matches(&self) -> bool {
        let first_day = self.days.trailing_zeros();
        let long_enough = |month: u32| has(self.months, month) && first_day <= MONTH_LENGTHS[month as usize - 1];
        !self.either_day && !(1..=12).any(long_enough)
    }

    fn matches_day(&self, date: Date) -> bool {
        let day = has(self.days, date.day);
        let weekday = has(self.weekdays, date.weekday);
        let day_fields_match = if self.either_day { day || weekday } else { day && weekday };
        has(self.months, date.month) && day_fields_match
    }

    /// Returns the first match at or after a local time. Both are seconds of local time since the start of
    /// 1970.
    pub fn first_from(&self, local: i64) -> Option<i64> {
        // Matches are at whole minutes, so round up.
        let minute = (local + 59).div_euclid(60);
        let today = (minute * 60).div_euclid(SECONDS_PER_DAY);
        let mut from = u32::try_from(minute.rem_euclid(SECONDS_PER_DAY / 60)).ok()?;
        for day in today..today + MAX_SEARCH_DAYS {
            if self.matches_day(Date::of(day))
                && let Some(minute) = self.first_minute(from)
            {
                return Some(day * SECONDS_PER_DAY + i64::from(minute) * 60);
            }
            from = 0;
        }
        None
    }

    /// Returns the first match at or after a minute of the day.
    fn first_minute(&self, from: u32) -> Option<u32> {
        let hour = from / 60;
        let minute = from % 60;
        if has(self.hours, hour)
            && let Some(minute) = next(self.minutes, minute)
        {
            return Some(hour * 60 + minute);
        }
        Some(next(self.hours, hour + 1)? * 60 + next(self.minutes, 0)?)
    }
}

impl Field {
    /// Parses a field to the set of allowed values.
    fn parse(&self, text: &str) -> Result<u64, String> {
        let mut all = 0;
        for item in text.split(',') {
            all |= self.item(item)?;
        }
        Ok(all)
    }

    /// Parses one item of a comma-separated list, such as `5`, `9-17` or `*/2`.
    fn item(&self, item: &str) -> Result<u64, String> {
        let (range, step) = match item.split_once('/') {
            Some((range, step)) => (range, self.step(step)?),
            None => (item, 1),
        };
        let (first, last) = match range.split_once('-') {
            Some((first, last)) => self.range(first, last)?,
            None if range == "*" => (self.min, self.last_value()),
            None if item.contains('/') => {
                let value = self.value(range)?;
                let max = self.max;
                let remedy = format!("a step must follow `*` or a range, as in \"{value}-{max}/{step}\"");
                return Err(format!("{item:?} is not {}: {remedy}", self.name_with_article()));
            }
            None => (self.value(range)?, self.value(range)?),
        };
        if first > last {
            return Err(format!("{item:?} is not {}: the range ends before it begins", self.name_with_article()));
        }
        Ok(bits(first, last, step))
    }

    /// Returns the name of the field with its article.
    fn name_with_article(&self) -> String {
        format!("{} {}", if self.name == "hour" { "an" } else { "a" }, self.name)
    }

    fn is_weekday(&self) -> bool {
        self.name == WEEKDAY.name
    }

    /// Returns the last value of `*`. For weekdays it is 6, because 7 is Sunday again.
    fn last_value(&self) -> u32 {
        if self.is_weekday() { 6 } else { self.max }
    }

    fn step(&self, text: &str) -> Result<u32, String> {
        let max = self.last_value() - self.min;
        match number(text).filter(|step| (1..=max).contains(step)) {
            Some(step) => Ok(step),
            None => Err(format!("{text:?} is not a valid step for the {}: write 1 to {max}", self.name)),
        }
    }

    /// Parses both ends of a range. `SUN` means 7 in `FRI-SUN`, but not in `SUN-SUN`, which is one day like `MON-MON`.
    fn range(&self, first: &str, last: &str) -> Result<(u32, u32), String> {
        let first = self.value(first)?;
        if self.is_weekday() && first > 0 && last.eq_ignore_ascii_case("SUN") {
            return Ok((first, 7));
        }
        Ok((first, self.value(last)?))
    }

    fn value(&self, text: &str) -> Result<u32, String> {
        if let Some(value) = number(text)
            && (self.min..=self.max).contains(&value)
        {
            return Ok(value);
        }
        for (value, name) in (self.min..).zip(self.names) {
            if name.eq_ignore_ascii_case(text) {
                return Ok(value);
            }
        }
        let names = if self.names.is_empty() { String::new() } else { format!(", or {} and so on", self.names[1]) };
        Err(format!("{text:?} is not {}: write {} to {}{names}", self.name_with_article(), self.min, self.max))
    }
}

fn number(text: &str) -> Option<u32> {
    // `parse` would also accept a sign.
    if text.bytes().all(|byte| byte.is_ascii_digit()) { text.parse().ok() } else { None }
}

fn wrong_count(count: usize) -> String {
    let hint = match count {
        6 | 7 => "; seconds and years are not supported: use `every` for intervals in seconds",
        _ => "",
    };
    format!("expected five fields (minute, hour, day of the month, month, day of the week), found {count}{hint}")
}

fn nicknames() -> String {
    NICKNAMES.map(|(nickname, _)| nickname).join(", ")
}

fn bits(first: u32, last: u32, step: u32) -> u64 {
    (first..=last).step_by(step as usize).fold(0, |all, value| all | 1 << value)
}

fn has(bits: u64, value: u32) -> bool {
    bits >> value & 1 == 1
}

/// Returns the first value that is at least `from`.
fn next(bits: u64, from: u32) -> Option<u32> {
    let left = bits.checked_shr(from)? << from;
    if left == 0 { None } else { Some(left.trailing_zeros()) }
}

/// The parts of a date that a cron expression uses.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Date {
    month: u32,
    day: u32,
    weekday: u32,
}

impl Date {
    /// Converts days since the start of 1970 to a date in the Gregorian calendar. The computation uses cycles
    /// of 400 years that start in March, so that the leap day is the last day of a year. This is
    /// `civil_from_days` from Howard Hinnant's "chrono-Compatible Low-Level Date Algorithms", which derives the
    /// constants.
    fn of(days: i64) -> Self {
        // Days since 1 March of the year 0.
        let shifted = days + 719_468;
        let of_cycle = shifted.rem_euclid(146_097);
        let year = (of_cycle - of_cycle / 1_460 + of_cycle / 36_524 - of_cycle / 146_096) / 365;
        let of_year = of_cycle - (365 * year + year / 4 - year / 100);
        let from_march = (5 * of_year + 2) / 153;
        let day = of_year - (153 * from_march + 2) / 5 + 1;
        let month = if from_march < 10 { from_march + 3 } else { from_march - 9 };
        // 1 January 1970 was a Thursday.
        let weekday = (days + 4).rem_euclid(7);
        let small = |number| u32::try_from(number).unwrap_or_default();
        Self { month: small(month), day: small(day), weekday: small(weekday) }
    }
}
