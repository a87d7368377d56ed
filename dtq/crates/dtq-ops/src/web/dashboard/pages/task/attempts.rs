//! The attempts of a task on a time axis.

use std::time::Duration;

use dtq_core::types::{Attempt, Record, Status, Timestamp};
use maud::{Html, html};

use crate::common::attempts::has_started;
use crate::text::phrases::{duration, time_of_day};
use crate::web::dashboard::charts::Row;
use crate::web::dashboard::parts::{Cell, NONE, heads, message, status};
use crate::web::dashboard::timeline::{Timeline, row};
use crate::web::dashboard::visit::Visit;

/// The vertical positions of the lines in a row, in pixels from its top.
const RUN_Y: f64 = 25.5;
const WAIT_Y: f64 = 29.0;
const FAILURE_Y: f64 = 39.0;

pub(super) fn table(visit: &Visit, task: &Record) -> Html {
    let end = task.finished_at.unwrap_or(task.due_at.unwrap_or_default().max(visit.now()));
    let length = end.since(task.enqueued_at).mul_f64(1.05).max(Duration::from_secs(2));
    let timeline = Timeline::starting(task.enqueued_at, length, visit.now());
    // An attempt waits from the end of the one before, or from a requeue between them.
    let waits_from = |before: Option<&Attempt>, start: Timestamp| {
        let requeued = task.requeued.map(|requeued| requeued.at).filter(|at| *at <= start);
        before.map_or(task.enqueued_at, |before| before.ended_at).max(requeued.unwrap_or_default())
    };
    let waits: Vec<_> = task
        .attempts
        .iter()
        .enumerate()
        .map(|(index, attempt)| (waits_from(task.attempts[..index].last(), attempt.started_at), attempt))
        .collect();
    let rows = html! {
        @for equal in waits.chunk_by(|(_, before), (_, after)| repeats(before, after)) { (failed(&timeline, equal)) }
        @if !task.status.is_terminal() || task.status == Status::Succeeded {
            (latest(&timeline, task, waits_from(task.attempts.last(), Timestamp::MAX), end))
        }
    };
    timeline.table(
        "",
        html! { (heads(&["Started", "Waited", "Duration"])) th.note colspan="3" { "Error and worker" } },
        rows,
    )
}

/// Returns true if the next attempt had the same error. A requeue starts again at attempt 1.
fn repeats(before: &Attempt, after: &Attempt) -> bool {
    after.number > before.number && after.failure == before.failure
}

/// Returns one row for attempts with the same error, each with the start of its wait. The cells describe the last one.
fn failed(timeline: &Timeline, attempts: &[(Timestamp, &Attempt)]) -> Html {
    let (Some((_, first)), Some(&(waits_from, attempt))) = (attempts.first(), attempts.last()) else { return html! {} };
    let Attempt { number, started_at, ended_at, worker, failure, .. } = attempt;
    let lines = attempts.iter().flat_map(|(waits_from, attempt)| {
        [
            ("wait", timeline.line(*waits_from, attempt.started_at, WAIT_Y)),
            ("down", timeline.line(attempt.started_at, attempt.ended_at, FAILURE_Y)),
        ]
    });
    let shape = if failure.kind.is_cancellation() { "cancelled" } else { "failed" };
    let name = html! {
        @if attempts.len() > 1 { "Attempts " (first.number) "–" (number) }
        @else if has_started(attempt) { "Attempt " (number) }
        @else { "While waiting" }
        small { span.status.(shape) { (failure.kind.as_str().replace('_', " ")) } }
    };
    let cells = html! {
        (times(waits_from, has_started(attempt).then_some(*started_at), *ended_at))
        td.note.attempt colspan="3" {
            (message(&failure.message))
            @if let Some(worker) = worker {
                small title=(worker) { @if attempts.len() > 1 { "the last on " } (worker.short()) }
            }
        }
    };
    row(Row::DEEP, name, timeline.lines(Row::DEEP, lines), cells)
}

/// Returns the attempt that succeeded, runs, or comes next.
fn latest(timeline: &Timeline, task: &Record, waits_from: Timestamp, end: Timestamp) -> Html {
    let mut lines = vec![("wait", timeline.line(waits_from, task.started_at.unwrap_or(end), WAIT_Y))];
    lines.extend(task.started_at.map(|start| ("task", timeline.line(start, end, RUN_Y))));
    let number = if task.status == Status::Retrying { task.attempt.saturating_add(1) } else { task.attempt };
    let cells = html! {
        (times(waits_from, task.started_at, end))
        td.note.attempt colspan="3" { @if let Some(worker) = &task.worker { (worker) } }
    };
    row(
        Row::DEEP,
        html! { "Attempt " (number) small { (status(task.status)) } },
        timeline.lines(Row::DEEP, lines),
        cells,
    )
}

fn times(waits_from: Timestamp, start: Option<Timestamp>, end: Timestamp) -> Html {
    let Some(start) = start else { return html! { @for _ in 0..3 { (Cell::text(NONE)) } } };
    html! {
        (Cell::text(time_of_day(start)))
        (Cell::text(duration(start.since(waits_from))))
        (Cell::text(duration(end.since(start))).on_phones(""))
    }
}
