//! A table whose rows share a time axis: a name, a chart and six columns.

use std::time::Duration;

use dtq_core::types::{SeriesPoint, SeriesSpan, Timestamp};
use maud::{Html, html};

use super::charts::{self, Bars, Path, Row};
use super::visit::Visit;
use crate::diagnostics::finding::Finding;
use crate::text::phrases::{date, time_of_day};
use crate::web::errors::HttpError;

const DAY: i64 = 86_400;

/// The distances between labels that an axis can have, in seconds. Longer ones are whole days.
const LABEL_INTERVALS: [i64; 13] = [1, 2, 5, 15, 30, 60, 120, 300, 600, 1800, 3600, 7200, 14_400];

/// The same in milliseconds, for an axis of less than two seconds.
const SHORT_LABEL_INTERVALS: [i64; 6] = [10, 20, 50, 100, 200, 500];

/// The maximum number of labels.
const MAX_LABELS: i64 = 7;

pub(super) struct Timeline {
    start: Timestamp,
    /// The time of one unit of x in milliseconds; at least 1.
    interval: i64,
    /// The number of units.
    width: usize,
    /// Instants that have a dotted line, oldest first. The latest one has a label.
    events: Vec<(Timestamp, String)>,
    /// The links to other spans.
    choice: Html,
}

/// Returns the span that the visitor chose, or the one that contains the start of a problem.
pub(super) fn chosen_span(visit: &Visit, problem: Option<&Finding>) -> Result<SeriesSpan, HttpError> {
    let start = problem.and_then(|finding| finding.error.as_ref()?.first_failure_at);
    let age = start.map_or(Duration::ZERO, |start| visit.now().since(start));
    let shortest = SeriesSpan::ALL.iter().copied().find(|span| age < span.length());
    Ok(visit.fields.optional("span")?.or(shortest).unwrap_or(SeriesSpan::Week))
}

impl Timeline {
    /// Creates an axis that ends now, with one unit for each bar. It marks new versions.
    pub(super) fn of_span(visit: &Visit, span: SeriesSpan) -> Self {
        let interval = span.interval().as_millis() as i64;
        let width = span.points();
        let start = span.interval_start(visit.now(), width - 1);
        let versions = visit.overview().versions.iter().filter(|version| version.since >= start);
        let events = versions.map(|version| (version.since, format!("version {}", version.name))).collect();
        let choice = html! {
            span.choice {
                @for &other in SeriesSpan::ALL {
                    @let (number, unit) = other.as_str().split_at(1);
                    a href=(visit.link_with(&[("span", other.as_str())]))
                        aria-current=[(other == span).then_some("true")] {
                        (number) " " (unit)
                    }
                    " "
                }
            }
        };
        Self { start, interval, width, events, choice }
    }

    /// Creates an axis of any length, for lines. It marks the current time.
    pub(super) fn starting(start: Timestamp, length: Duration, now: Timestamp) -> Self {
        let width = length.as_millis().clamp(1, 600) as usize;
        let interval = (length.as_millis().div_ceil(width as u128) as i64).max(1);
        let events = if now.since(start) < length { vec![(now, "now".to_owned())] } else { Vec::new() };
        Self { start, interval, width, events, choice: html! {} }
    }

    /// Returns the position of an instant, within the axis.
    pub(super) fn x(&self, at: Timestamp) -> f64 {
        let units = at.since(self.start).as_millis() as f64 / self.interval as f64;
        (units.min(self.width as f64) * 100.0).floor() / 100.0
    }

    /// Returns the bar that contains an instant.
    fn bar(&self, at: Timestamp) -> Option<usize> {
        let bar = self.x(at) as usize;
        if at >= self.start && bar < self.width { Some(bar) } else { None }
    }

    /// Returns a value for each bar. The points may have been read an interval later than the axis ends.
    pub(super) fn values<T: Default + Clone>(
        &self,
        points: &[SeriesPoint],
        value: impl Fn(&SeriesPoint) -> T,
    ) -> Vec<T> {
        let mut values = vec![T::default(); self.width];
        for point in points {
            if let Some(bar) = self.bar(point.at) {
                values[bar] = value(point);
            }
        }
        values
    }

    /// Returns the data of a horizontal line. It is visible however short the time is.
    pub(super) fn line(&self, from: Timestamp, to: Timestamp, y: f64) -> String {
        let from = self.x(from);
        let to = self.x(to);
        format!("M{from} {y}H{:.2}", to.max(from + self.width as f64 / 300.0))
    }

    pub(super) fn bars(&self, row: Row, mut bars: Bars) -> Html {
        bars.marks.push(self.event_lines(row));
        bars.draw(row)
    }

    pub(super) fn lines(&self, row: Row, lines: impl IntoIterator<Item = Path>) -> Html {
        charts::lines(row, self.width, lines.into_iter().chain([self.event_lines(row)]))
    }

    fn event_lines(&self, row: Row) -> Path {
        ("event", self.events.iter().map(|(at, _)| format!("M{} 0V{}", self.x(*at), row.height())).collect())
    }

    /// Returns the table. `heads` are the heads of the six columns.
    pub(super) fn table(&self, name: &str, heads: Html, rows: Html) -> Html {
        html! {
            table.timeline data-start=(self.start.as_millis()) data-interval=(self.interval) data-bars=(self.width) {
                thead { tr { th { (self.choice) (name) } th.chart { (self.axis()) } (heads) } }
                tbody { (rows) }
            }
        }
    }

    fn axis(&self) -> Html {
        let share = |at| 100.0 * self.x(at) / self.width as f64;
        html! {
            svg.axis height="36" aria-hidden="true" {
                @if let Some((at, name)) = self.events.last() {
                    @let x = format!("{:.2}%", share(*at));
                    @let is_late = share(*at) > 75.0;
                    line.event x1=(x) x2=(x) y1="4" y2="36" {}
                    text.event.end[is_late] x=(x) dx=(if is_late { -5 } else { 5 }) y="12" { (name) }
                }
                @for (at, label) in self.labels() {
                    @let x = format!("{:.2}%", share(at));
                    line x1=(x) x2=(x) y1="32" y2="36" {}
                    // A label at an end would stick out, or overlap its neighbour if it were moved.
                    @if (5.0..95.0).contains(&share(at)) { text x=(x) y="28" { (label) } }
                }
            }
        }
    }

    /// Returns round times with their text.
    fn labels(&self) -> impl Iterator<Item = (Timestamp, String)> {
        let start = self.start.as_millis();
        let length = self.interval * self.width as i64;
        let distance = label_distance(length);
        // The first multiple of the distance on the axis.
        let first = start + (-start).rem_euclid(distance);
        (first..start + length).step_by(distance as usize).map(Timestamp::from_millis).map(move |at| {
            // The slices cut `02:41:07` to `:07` and to `02:41`.
            match distance / 1000 {
                0 => (at, format!("{}.{:03}", &time_of_day(at)[5..], at.as_millis().rem_euclid(1000))),
                ..60 => (at, time_of_day(at)),
                60..DAY => (at, time_of_day(at)[..5].to_owned()),
                _ => (at, date(at)),
            }
        })
    }
}

/// Returns the distance between the labels of an axis with this length. Both are in milliseconds.
fn label_distance(length: i64) -> i64 {
    if length < 2000
        && let Some(distance) = SHORT_LABEL_INTERVALS.into_iter().find(|distance| *distance > length / MAX_LABELS)
    {
        return distance;
    }
    let min_seconds = length / 1000 / MAX_LABELS;
    let rounded_up_to_days = (min_seconds + DAY - 1) / DAY * DAY;
    let seconds = LABEL_INTERVALS.into_iter().find(|seconds| *seconds > min_seconds).unwrap_or(rounded_up_to_days);
    seconds * 1000
}

/// Returns a row of the table.
pub(super) fn row(kind: Row, name: Html, chart: Html, cells: Html) -> Html {
    html! { tr class=(kind.class) { th { (name) } td.chart { (chart) } (cells) } }
}
