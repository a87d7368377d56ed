//! The history of a workflow as a waterfall: one row for each step, timer and signal, on a time axis.
//!
//! A long history is folded. A folded row stands for consecutive events, and links to the page with only these events.

use std::collections::BTreeSet;
use std::ops::Range;
use std::time::Duration;

use dtq_core::types::stored_secrets::redacted_text;
use dtq_core::types::{Record, Status, TaskId, Timestamp};
use dtq_runtime::workflow::{HistoryEvent, HistoryEventKind, HistoryEventState, WorkflowHistory};
use maud::{Html, html};

use crate::common::workflows::FinishedTimes;
use crate::common::workflows::{
    RelatedTasks, SHOWN_TASKS, adds_to_history, describe_attempts, describe_inline_attempts, task_counts,
};
use crate::text::phrases::{count, date, duration, is_near, minute, number, time_of_day};
use crate::text::times::absolute;
use crate::web::dashboard::charts::{Path, Row};
use crate::web::dashboard::fields::task_link;
use crate::web::dashboard::parts::{Cell, NONE, excerpt, heads, message};
use crate::web::dashboard::timeline::{Timeline, row};
use crate::web::dashboard::visit::Visit;
use crate::web::errors::HttpError;

/// Up to this many events are not folded. A folded row has at most this many events, times a power of ten.
const MAX_UNFOLDED: usize = 50;

/// The number of parts into which more events are divided at most.
const MAX_FOLDS: usize = 20;

/// The last events, and the last failed, open and unread ones, always have their own rows.
const LATEST: usize = 3;
const NOTABLE: usize = 4;

/// The number of names in a folded row.
const MAX_NAMES: usize = 3;

/// The y of the bars, which stand on the line of their row.
const BAR_Y: f64 = 26.0;
const LINE_Y: f64 = 29.0;

/// Returns the indexes of the events that the fields `from` and `to` select. These count from 1, and include both ends.
pub(super) fn selected(visit: &Visit, history: &WorkflowHistory) -> Result<Range<usize>, HttpError> {
    let total = history.events.len();
    let start = visit.fields.optional::<usize>("from")?.unwrap_or(1).saturating_sub(1);
    let end = visit.fields.optional::<usize>("to")?.unwrap_or(total).min(total);
    // The workflow may have continued as new since the link was made.
    Ok(if start < end { start..end } else { 0..total })
}

/// Returns the indexes of the events that have their own rows.
pub(super) fn with_own_rows(history: &WorkflowHistory, range: Range<usize>) -> Vec<usize> {
    fold(&history.events, range).into_iter().filter(|part| part.len() == 1).flatten().collect()
}

/// Returns the tasks of the events that have their own rows.
pub(super) fn shown_tasks<'a>(visit: &Visit, history: &'a WorkflowHistory, range: Range<usize>) -> Vec<&'a TaskId> {
    with_own_rows(history, range).into_iter().flat_map(|index| page_of(visit, &history.events[index])).collect()
}

/// Returns the positions of the tasks that are shown for a step. The field `skip` opens a longer page.
fn task_page(visit: &Visit) -> Range<usize> {
    match visit.fields.optional::<usize>("skip") {
        Ok(Some(skip)) => skip..skip.saturating_add(MAX_UNFOLDED),
        _ => 0..SHOWN_TASKS,
    }
}

fn page_of<'a>(visit: &Visit, event: &'a HistoryEvent) -> impl Iterator<Item = &'a TaskId> + use<'a> {
    let page = task_page(visit);
    event.task_ids.iter().take(page.end).skip(page.start)
}

pub(super) fn waterfall(
    visit: &Visit,
    task: &Record,
    related: &RelatedTasks,
    history: &WorkflowHistory,
    range: Range<usize>,
) -> Html {
    let events = &history.events;
    let now = task.finished_at.unwrap_or(visit.now());
    let Some((start, end)) = extent(&events[range.clone()], now) else { return html! {} };
    let length = end.since(start).mul_f64(1.05).max(Duration::from_millis(50));
    let chart = Waterfall {
        visit,
        task,
        related,
        now,
        pauses: FinishedTimes::of(task, events),
        timeline: Timeline::starting(start, length, visit.now()),
    };
    let rows = html! {
        @for part in fold(events, range.clone()) {
            @if let [event] = &events[part.clone()] {
                (chart.event_row(event)) (chart.details(event, part.end))
            } @else {
                (chart.folded_row(events, part))
            }
        }
    };
    let heads = html! { (heads(&["Started", "Duration"])) th.note colspan="4" { "Result or error" } };
    html! {
        div.history {
            (chart.timeline.table("History", heads, rows))
            (navigation(visit, task, events.len(), range))
        }
    }
}

/// Returns when the first event began, and when the last one ended. Open events last until `now`.
fn extent(events: &[HistoryEvent], now: Timestamp) -> Option<(Timestamp, Timestamp)> {
    let start = events.first()?.started_at;
    Some((start, events.iter().map(|event| event.ended_at.unwrap_or(now)).max()?.max(start)))
}

/// Divides events into rows.
fn fold(events: &[HistoryEvent], range: Range<usize>) -> Vec<Range<usize>> {
    if range.len() <= MAX_UNFOLDED {
        return range.map(|index| index..index + 1).collect();
    }
    let mut size = MAX_UNFOLDED;
    while range.len() / size > MAX_FOLDS {
        size *= 10;
    }

    let notable = [
        HistoryEventState::Failed,
        HistoryEventState::InDoubt,
        HistoryEventState::Open,
        HistoryEventState::Unread,
        HistoryEventState::Skipped,
    ]
    .into_iter()
    .flat_map(|state| range.clone().rev().filter(move |&index| events[index].state == state).take(NOTABLE));
    let latest = range.clone().filter(|index| index + LATEST >= events.len());
    // The borders are multiples of the size, so that the rows stay the same while the history grows.
    let mut borders: BTreeSet<_> = range.clone().filter(|index| index % size == 0).collect();
    borders.extend(notable.chain(latest).flat_map(|index| [index, index + 1]));
    borders.extend([range.start, range.end]);
    borders.iter().zip(borders.iter().skip(1)).map(|(&start, &end)| start..end).collect()
}

fn link_to(visit: &Visit, range: &Range<usize>) -> String {
    visit.link_with(&[("from", &(range.start + 1).to_string()), ("to", &range.end.to_string()), ("skip", "")])
}

/// Formats `501–1,000`.
fn numbers(range: &Range<usize>) -> String {
    format!("{}–{}", number(range.start as u64 + 1), number(range.end as u64))
}

/// Says which events the table has, with links to the others.
fn navigation(visit: &Visit, task: &Record, total: usize, range: Range<usize>) -> Html {
    let earlier = range.start.saturating_sub(range.len())..range.start;
    let later = range.end..total.min(range.end + range.len());
    html! {
        @if range.len() < total {
            p.more.pages {
                span { "Events " (numbers(&range)) " of " (number(total as u64)) }
                @if !earlier.is_empty() { a href=(link_to(visit, &earlier)) { "Earlier" } }
                @if !later.is_empty() { a href=(link_to(visit, &later)) { "Later" } }
                a href=(task_link(&task.id)) { "All events" }
            }
        } @else if total > MAX_UNFOLDED {
            p.more { (count(total as u64, "event")) ". Open a range to see its events." }
        }
    }
}

struct Waterfall<'a> {
    visit: &'a Visit,
    task: &'a Record,
    related: &'a RelatedTasks,
    /// The end of the events that are open.
    now: Timestamp,
    pauses: FinishedTimes,
    timeline: Timeline,
}

impl Waterfall<'_> {
    fn event_row(&self, event: &HistoryEvent) -> Html {
        let kind = event.kind.as_str();
        // The name of a cancellation is its reason.
        let name = if event.kind == HistoryEventKind::Cancellation { "" } else { &event.name };
        let head = html! {
            span.status.(self.shape(event)) title=[&event.source] {
                @if event.kind != HistoryEventKind::Step { span.kind { (kind) } " " }
                @if event.is_inline { span.kind { "inline" } " " }
                @if let Some(id) = &event.task { a href=(task_link(id)) { (excerpt(name)) } } @else { (excerpt(name)) }
            }
        };
        let end = event.ended_at.unwrap_or(self.now);
        let takes_time =
            event.kind.is_step() || matches!(event.kind, HistoryEventKind::Timer | HistoryEventKind::Signal);
        let is_unstarted =
            matches!(event.state, HistoryEventState::Pending | HistoryEventState::Unread | HistoryEventState::Skipped);
        let has_duration = takes_time && !is_unstarted;
        let cells = html! {
            @if event.state == HistoryEventState::Pending {
                (Cell::text(NONE))
            } @else {
                (self.started(event.started_at))
            }
            @if has_duration {
                (Cell::text(duration(self.pauses.active_time(event.started_at, end))).on_phones(""))
            } @else {
                (Cell::text(NONE))
            }
            td.note.outcome colspan="4" { (self.outcome(event)) }
        };
        row(Row::PLAIN, head, self.timeline.lines(Row::PLAIN, self.bars(event, end)), cells)
    }

    /// Returns a row with the arguments and the attempts of each task of an event, and with what it waits for.
    fn details(&self, event: &HistoryEvent, position: usize) -> Html {
        let page = task_page(self.visit);
        let details = html! {
            @if let Some(arguments) = event.arguments.as_ref().filter(|json| *json != "{}") { code { (arguments) } " " }
            @if let Some(other) = &event.waits_for { "waits for " (other) }
            @if let Some(attempts) = describe_inline_attempts(event) { (attempts) }
            @for task in page_of(self.visit, event).filter_map(|id| self.related.get(id)) {
                @if event.tasks > 1 {
                    div {
                        a href=(task_link(&task.id)) { (task.id) } " "
                        code { (excerpt(&redacted_text(&task.payload))) } " " (describe_attempts(task))
                    }
                } @else if adds_to_history(task) {
                    (describe_attempts(task))
                }
            }
            @if event.task_ids.len() > page.end {
                @let position = position.to_string();
                a href=(self.visit.link_with(&[
                    ("from", &position),
                    ("to", &position),
                    ("skip", &page.end.to_string()),
                ])) {
                    (count((event.task_ids.len() - page.end) as u64, "more task"))
                }
            }
        };
        let is_empty = details.clone().into_string().is_empty();
        html! { @if !is_empty { tr.details { td colspan="8" { (details) } } } }
    }

    /// Returns true if a task of a step has failed, and will be tried again.
    fn is_failing(&self, event: &HistoryEvent) -> bool {
        let mut tasks = page_of(self.visit, event).filter_map(|id| self.related.get(id));
        event.state == HistoryEventState::Open && !event.attempts.is_empty() && !self.task.status.is_terminal()
            || tasks.any(|task| !task.status.is_terminal() && (task.status == Status::Retrying || task.attempt > 1))
    }

    /// Returns the class of the shape in front of an event's name.
    fn shape(&self, event: &HistoryEvent) -> &'static str {
        match event.state {
            HistoryEventState::Open if self.task.status.is_terminal() => "cancelled",
            HistoryEventState::Open if self.is_failing(event) => "retrying",
            HistoryEventState::Open if event.kind.is_step() => "running",
            HistoryEventState::Done => "succeeded",
            HistoryEventState::Failed | HistoryEventState::InDoubt | HistoryEventState::Skipped => "failed",
            HistoryEventState::Cancelled => "cancelled",
            _ => "waiting",
        }
    }

    /// Returns a bar for a step, and a line for a wait. The rest of a timer is dotted.
    fn bars(&self, event: &HistoryEvent, end: Timestamp) -> Vec<Path> {
        let line = |y| self.timeline.line(event.started_at, end, y);
        let mut paths = vec![match (event.kind, event.state) {
            (_, HistoryEventState::Pending) => return Vec::new(),
            (kind, HistoryEventState::Failed | HistoryEventState::InDoubt) if kind.is_step() => {
                ("step failed", line(BAR_Y))
            }
            (_, HistoryEventState::Open) if self.is_failing(event) => ("step failed", line(BAR_Y)),
            (kind, HistoryEventState::Open) if kind.is_step() => ("step task", line(BAR_Y)),
            (kind, HistoryEventState::Cancelled) if kind.is_step() => ("step wait", line(BAR_Y)),
            (_, HistoryEventState::Unread | HistoryEventState::Skipped) => ("step", line(BAR_Y)),
            (HistoryEventKind::Timer | HistoryEventKind::Signal, _) => ("wait", line(LINE_Y)),
            _ => ("step", line(BAR_Y)),
        }];
        if event.state == HistoryEventState::Open
            && let Some(due) = event.due_at
        {
            paths.push(("wait next", self.timeline.line(end, due, LINE_Y)));
        }
        paths
    }

    /// Returns the error, the value or the state of an event. Only the `operate` role sees values.
    fn outcome(&self, event: &HistoryEvent) -> Html {
        let counts = task_counts(event);
        let error = event.error.as_ref().filter(|error| !error.message.is_empty());
        let value = event.value.as_ref().filter(|value| *value != "null");
        // A result or an error already shows whether the step has succeeded.
        let is_obvious = event.kind == HistoryEventKind::Step
            && matches!(event.state_name(), "succeeded" | "failed")
            && (error.is_some() || value.is_some());
        html! {
            @if let Some(step) = &event.undoes { span { "undoes " (excerpt(step)) ":" } " " }
            @if let Some(counts) = counts {
                span { (counts) @if event.state == HistoryEventState::Pending { " pending" } } " "
            } @else if !is_obvious {
                span {
                    @if self.is_failing(event) { "retrying" } @else { (event.state_name()) }
                    @if event.state == HistoryEventState::Open {
                        @if let Some(due) = event.due_at { " until " (minute(due, self.visit.now())) }
                    }
                    @if error.is_some() { ":" }
                }
                " "
            }
            @if let Some(error) = error {
                (message(&error.message))
            } @else if let Some(value) = value {
                code title=(excerpt(value)) { (excerpt(value)) }
            } @else if event.kind == HistoryEventKind::Cancellation {
                (excerpt(&event.name))
            }
        }
    }

    fn folded_row(&self, all: &[HistoryEvent], range: Range<usize>) -> Html {
        let events = &all[range.clone()];
        let Some((start, end)) = extent(events, self.now) else { return html! {} };
        let with_state = |state| events.iter().filter(|event| event.state == state).count() as u64;
        let failed = with_state(HistoryEventState::Failed) + with_state(HistoryEventState::InDoubt);
        let open = with_state(HistoryEventState::Open);

        let head = html! { a.fold href=(link_to(self.visit, &range)) { (numbers(&range)) } };
        let class = if failed > 0 { "step folded failed" } else { "step folded" };
        let cells = html! {
            (self.started(start))
            (Cell::text(duration(self.pauses.active_time(start, end))).on_phones(""))
            td.note.outcome colspan="4" {
                @if failed > 0 { b { (number(failed)) " failed" } " of " }
                @else if open > 0 { (number(open)) " unfinished of " }
                span { (names(events)) }
            }
        };
        row(Row::PLAIN, head, self.timeline.lines(Row::PLAIN, [(class, self.timeline.line(start, end, BAR_Y))]), cells)
    }

    /// Shows `02:41:07`, or `14 Dec` for another day.
    fn started(&self, at: Timestamp) -> Cell {
        Cell::text(if is_near(at, self.visit.now()) { time_of_day(at) } else { date(at) }).tooltip(absolute(at))
    }
}

/// Counts events by name, such as `250 charge, 250 timer`.
fn names(events: &[HistoryEvent]) -> String {
    let mut names: Vec<(&str, u64)> = Vec::new();
    let mut others = 0;
    for event in events {
        let name = if event.kind == HistoryEventKind::Step { &event.name } else { event.kind.as_str() };
        match names.iter().position(|(other, _)| *other == name) {
            Some(index) => names[index].1 += 1,
            None if names.len() < MAX_NAMES => names.push((name, 1)),
            None => others += 1,
        }
    }
    let mut parts: Vec<_> =
        names.iter().map(|(name, events)| format!("{} {}", number(*events), excerpt(name))).collect();
    if others > 0 {
        parts.push(count(others, "other"));
    }
    parts.join(", ")
}
