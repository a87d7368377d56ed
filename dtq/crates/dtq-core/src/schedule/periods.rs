//! Divides the time of a schedule into periods, and records which of them have a task.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::{Recurrence, RecurrenceError, first_run, last_run};
use crate::internal::times::TimeBound;
use crate::types::{Period, Schedule, Timestamp, Timing};

/// How many backfills a schedule remembers.
const MAX_REQUESTS: usize = 8;

/// How many of its earlier times a schedule remembers.
const MAX_PAST_TIMINGS: usize = 16;

const MILLISECOND: Duration = Duration::from_millis(1);

/// The stored form of [`Schedule::progress`].
#[derive(Debug, Clone, Serialize, Deserialize)]
struct Progress {
    /// Where the regular periods begin. Those before it have the current times.
    first: Timestamp,
    /// Where the next regular period begins.
    until: Timestamp,
    /// The times that the schedule has had, each with the moment from which it applies.
    timings: Vec<(Timestamp, Timing)>,
    /// The ranges that have a task. They are sorted, and do not touch.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    enqueued: Vec<Period>,
    /// The ids of the latest backfills, each with the end of its last task.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    requests: Vec<(String, Timestamp)>,
}

impl Progress {
    /// Begins the record of a new schedule, or continues one of an earlier format, which has only the end of what has
    /// run. `times` are the earliest that are known.
    fn new(schedule: &Schedule, edited_at: Option<Timestamp>, times: &Recurrence, now: Timestamp) -> Self {
        let end = schedule.progress.as_deref().and_then(Timestamp::parse).or(schedule.last_run_at);
        let until = end.unwrap_or_else(|| last_run(times, schedule.since.min(edited_at.unwrap_or(now))));
        // The times before the edit are unknown. If they have left no run, none is owed from before it.
        let since = edited_at.filter(|at| schedule.since == *at && schedule.last_run_at <= Some(until));
        Self {
            first: until,
            until,
            timings: vec![(since.unwrap_or(until), times.timing().clone())],
            enqueued: Vec::from_iter(end.map(|end| Period::new(Timestamp::default(), end))),
            requests: Vec::new(),
        }
    }
}

/// Parses a line of [`Schedule::edits`].
fn read_edit(line: &str) -> Option<(Timestamp, Timing)> {
    let (at, timing) = line.split_once(' ')?;
    Some((Timestamp::from_millis(at.parse().ok()?), serde_json::from_str(timing).ok()?))
}

/// The periods of a schedule.
#[derive(Debug, Clone)]
pub struct Periods {
    progress: Progress,
    /// [`Progress::timings`] and the edits since then, in their order.
    timings: Vec<(Timestamp, Recurrence)>,
    /// The last of them.
    recurrence: Recurrence,
    now: Timestamp,
}

impl Periods {
    /// Reads the progress of a schedule.
    ///
    /// # Errors
    /// Returns an error if this program cannot read the schedule's times.
    pub fn of(schedule: &Schedule, now: Timestamp) -> Result<Self, RecurrenceError> {
        let recurrence = Recurrence::from_timing(&schedule.spec.timing)?;
        // Earlier times that this program cannot read are left out, so that an edit repairs the schedule.
        let parse = |(since, timing): (Timestamp, Timing)| {
            let is_current = timing == schedule.spec.timing;
            Some((since, if is_current { recurrence.clone() } else { Recurrence::from_timing(&timing).ok()? }))
        };
        let edits = Vec::from_iter(schedule.edits.lines().filter_map(read_edit).filter_map(parse));
        let stored = schedule.progress.as_deref().and_then(|text| serde_json::from_str(text).ok());
        let mut progress = stored.unwrap_or_else(|| match edits.first() {
            Some((at, times)) => Progress::new(schedule, Some(*at), times, now),
            None => Progress::new(schedule, None, &recurrence, now),
        });
        let mut timings = Vec::from_iter(progress.timings.drain(..).filter_map(parse).chain(edits));
        timings.push((schedule.since, recurrence.clone()));
        timings.dedup_by(|later, earlier| later.1.timing() == earlier.1.timing());

        let until = progress.until;
        if until > now && first_run(&recurrence, now, Some(until)).is_some_and(|next| next <= until) {
            // The clock was set back so far that the schedule would be idle, so it follows the clock.
            progress.until = last_run(&recurrence, now);
            progress.first = progress.first.min(progress.until);
            progress.enqueued.retain_mut(|range| {
                range.end = range.end.min(progress.until);
                range.start < range.end
            });
        }
        let mut later = now;
        for (since, _) in timings.iter_mut().rev() {
            later = later.min(*since);
            *since = later;
        }
        Ok(Self { progress, timings, recurrence, now })
    }

    /// Returns the schedule's current times.
    pub fn recurrence(&self) -> &Recurrence {
        &self.recurrence
    }

    /// Returns the new [`Schedule::progress`].
    pub fn to_text(&self) -> String {
        let mut progress = self.progress.clone();
        let past = self.timings.partition_point(|(since, _)| *since <= progress.until);
        let forgotten = past.saturating_sub(MAX_PAST_TIMINGS);
        if forgotten > 0 {
            progress.first = self.start_of(self.timings[forgotten].0).max(progress.first);
        }
        progress.timings.extend(self.timings.iter().skip(forgotten).map(|(since, own)| (*since, own.timing().clone())));
        // Cannot fail: it contains only strings and numbers.
        serde_json::to_string(&progress).unwrap_or_default()
    }

    /// Returns each of the schedule's times, with the moments after which and up to which it applies.
    fn spans(&self) -> impl DoubleEndedIterator<Item = (Timestamp, Timestamp, &Recurrence)> {
        let end = |index| self.timings.get(index + 1).map_or(Timestamp::MAX, |(since, _): &(_, _)| *since);
        self.timings.iter().enumerate().map(move |(index, (since, times))| (*since, end(index), times))
    }

    /// Returns the start of the period that contains a moment.
    fn start_of(&self, at: Timestamp) -> Timestamp {
        if at < self.progress.first {
            return last_run(&self.recurrence, at);
        }
        let mut spans = self.spans().rev().filter(|(since, ..)| *since < at);
        let run = spans.find_map(|(since, to, times)| Some(last_run(times, at.min(to))).filter(|run| *run > since));
        run.unwrap_or_default().max(self.progress.first)
    }

    /// Returns the end of the period that contains a moment.
    fn end_of(&self, at: Timestamp) -> Option<Timestamp> {
        if at < self.progress.first {
            return Some(self.recurrence.next_after(at)?.min(self.progress.first));
        }
        let mut spans = self.spans().filter(|(_, to, _)| at < *to);
        spans.find_map(|(since, to, times)| times.next_after(at.max(since)).filter(|run| *run <= to))
    }

    /// Returns the first range without a task, from a moment on.
    fn gap_from(&self, at: Timestamp) -> Period {
        let next_range = |at| self.progress.enqueued.iter().find(|range| range.end > at);
        let start = next_range(at).filter(|range| range.start <= at).map_or(at, |range| range.end);
        Period::new(start, next_range(start).map_or(Timestamp::MAX, |range| range.start))
    }

    /// Returns the oldest regular period that has no task. It may end in the future.
    pub fn peek(&self) -> Option<Period> {
        let gap = self.gap_from(self.progress.until);
        Some(Period::new(gap.start, self.end_of(gap.start)?.min(gap.end)))
    }

    /// Passes the regular periods that have ended, oldest first. The caller [records](Self::record) those that get a
    /// task.
    pub fn take_due(&mut self) -> impl Iterator<Item = Period> {
        std::iter::from_fn(|| {
            let period = self.peek().filter(|period| period.end <= self.now)?;
            self.progress.until = period.end;
            Some(period)
        })
    }

    /// Passes all regular periods that have ended.
    pub fn skip_due(&mut self) {
        self.progress.until = self.progress.until.max(self.start_of(self.now));
    }

    /// Records that a period has a task.
    pub fn record(&mut self, period: Period) {
        let ranges = &mut self.progress.enqueued;
        ranges.insert(ranges.partition_point(|range| *range < period), period);
        ranges.dedup_by(|later, earlier| {
            let touches = later.start <= earlier.end;
            if touches {
                earlier.end = earlier.end.max(later.end);
            }
            touches
        });
    }

    /// Returns the parts of a period that have had no task. That is all or none of it, unless the ranges with a task
    /// had other times.
    pub fn missing(&self, period: Period) -> impl Iterator<Item = Period> {
        let gaps = std::iter::successors(Some(self.gap_from(period.start)), |gap| Some(self.gap_from(gap.end)));
        gaps.take_while(move |gap| gap.start < period.end)
            .map(move |gap| Period::new(gap.start, gap.end.min(period.end)))
    }

    /// Returns the end of the last period that a backfill has enqueued.
    pub fn request(&self, id: &str) -> Option<Timestamp> {
        self.progress.requests.iter().find_map(|(own, until)| (own == id).then_some(*until))
    }

    /// Records how far a backfill has come.
    pub fn record_request(&mut self, id: &str, until: Timestamp) {
        let requests = &mut self.progress.requests;
        requests.retain(|(own, _)| own != id);
        requests.insert(0, (id.to_owned(), until));
        requests.truncate(MAX_REQUESTS);
    }

    /// Returns the periods that have ended, from the one that contains `from`.
    fn since(&self, from: Timestamp) -> impl Iterator<Item = Period> {
        let starting = |start| Some(Period::new(start, self.end_of(start).filter(|end| *end <= self.now)?));
        std::iter::successors(starting(self.start_of(from.min(self.now))), move |period| starting(period.end))
    }

    /// Returns the latest period that has ended.
    pub fn last_complete(&self) -> Option<Period> {
        self.since(self.start_of(self.now).minus(MILLISECOND)).next()
    }

    /// Returns the periods that have ended, and that contain a range or mostly lie in it. Of a long period, only the
    /// first day counts. Dates are days in the schedule's zone, and both count.
    pub fn within(&self, from: TimeBound, to: TimeBound) -> impl Iterator<Item = Period> {
        let resolve = |bound, days: u64| match bound {
            TimeBound::Day(day) => self.recurrence.instant_of_local(day.plus(Duration::from_hours(24 * days))),
            TimeBound::Local(time) => self.recurrence.instant_of_local(time),
            _ => bound.resolve(self.now),
        };
        let (from, to) = (resolve(from, 0), resolve(to, 1));
        self.since(from).take_while(move |period| from < to && period.start < to).filter(move |period| {
            let middle = period.start.plus(period.duration().min(Duration::from_hours(24)) / 2).minus(MILLISECOND);
            (from..to).contains(&middle) || period.start <= from && to <= period.end
        })
    }
}
