//! Queue: do the workers keep up, and how can the damage be stopped?

use std::cmp::Reverse;
use std::time::Duration;

use dtq_core::store::StoreError;
use dtq_core::types::{AttemptCounts, QueueName, QueueSample, SeriesPoint, SeriesSpan};
use dtq_runtime::admin::bulk::Action;
use maud::{Html, html};

use super::{activity, overview};
use crate::common::overview::QueueState;
use crate::diagnostics::finding::{Kind, Level};
use crate::text::phrases::{count, declared_limits, duration, number, percent};
use crate::web::dashboard::charts::{Bars, Row, Series};
use crate::web::dashboard::fields::{task_link, tasks_link};
use crate::web::dashboard::forms::{Form, bulk_button, pause_or_resume};
use crate::web::dashboard::layout::Page;
use crate::web::dashboard::parts::{Cell, fact, head, heads, or_notice};
use crate::web::dashboard::timeline::{Timeline, chosen_span, row};
use crate::web::dashboard::visit::Visit;
use crate::web::dashboard::{findings, groups};
use crate::web::errors::HttpError;

const MINUTE: Duration = Duration::from_secs(60);

pub(in crate::web::dashboard) async fn show(visit: Visit) -> Result<Page, HttpError> {
    let name: QueueName = visit.fields.required("name")?;
    // A queue that cannot be read is missing from the overview too, but it has a finding.
    let Some(queue) = visit.queue(&name) else {
        let unknown = || HttpError::not_found(format!("no task has ever been enqueued in queue {name}"));
        let unreadable = visit.findings_of(&name).next().ok_or_else(unknown)?;
        return Ok(Page::new("Overview", name.as_str(), findings::lead(&visit, unreadable)));
    };
    let span = chosen_span(&visit, visit.trouble_of(&name))?;
    let points = overview::points(&visit, queue, span).await;
    let tasks = tasks(&visit, queue).await;
    let overrides = groups::overrides(&visit, queue).await;
    let actions = activity::actions(&visit, std::slice::from_ref(&name), 3).await;
    let main = html! {
        (summary(&visit, queue))
        div.alarming[visit.has_failing_tasks(&name)] {
            (or_notice("The charts", points.map(|points| charts(&visit, queue, span, &points))))
        }
        div.two {
            div {
                (or_notice("The tasks", tasks))
                (or_notice("Manual actions", actions))
                (or_notice("The overridden groups", overrides))
            }
            div { (held_groups(&visit, queue)) (groups::busiest(&visit, queue)) }
        }
        div.actions.more {
            @if visit.trouble_of(&name).is_some() && queue.limits.paused.is_none() { (pause_or_resume(&visit, queue)) }
            (limits_form(&visit, queue)) (groups::forms_for_any(&visit, &name)) (purge_form(&visit, queue))
        }
    };
    Ok(Page::new("Overview", name.as_str(), main))
}

fn summary(visit: &Visit, queue: &QueueState) -> Html {
    let first = visit.trouble_of(&queue.name);
    html! {
        @if let Some(first) = first { (findings::lead(visit, first)) } @else { (backlog(visit, queue)) }
        @for finding in visit.findings_of(&queue.name).skip(first.is_some().into()) {
            (findings::entry(visit, finding))
        }
    }
}

/// Describes a queue without problems.
fn backlog(visit: &Visit, queue: &QueueState) -> Html {
    let growth = growth(queue);
    let (state, facts) = if queue.oldest.unwrap_or_default() <= MINUTE {
        ("is keeping up", html! {})
    } else if growth < 0.0 {
        ("is catching up", fact("Time left", duration(MINUTE.mul_f64(queue.stats.queued as f64 / -growth))))
    } else {
        ("has a backlog", html! {})
    };
    head(Level::Ok, &format!("{} {state}.", queue.name), facts, pause_or_resume(visit, queue))
}

/// Returns the change of the number of ready tasks per minute, over up to five minutes.
fn growth(queue: &QueueState) -> f64 {
    let recent = queue.minutes.iter().rev().take(6).filter_map(|point| Some((point.at, point.sample?.queued)));
    let mut samples = recent.take_while(|(_, ready)| *ready > 0);
    let (Some((to, after)), Some((from, before))) = (samples.next(), samples.last()) else { return 0.0 };
    (after as f64 - before as f64) / to.since(from).div_duration_f64(MINUTE)
}

fn limits_form(visit: &Visit, queue: &QueueState) -> Html {
    let limits = [
        ("Concurrency limit", "concurrency", queue.limits.concurrency.map(|limit| limit.to_string())),
        ("Rate limit, such as 50/s", "rate", queue.limits.rate.map(|rate| rate.to_string())),
        ("Depth limit", "depth", queue.limits.max_depth.map(|limit| limit.to_string())),
    ];
    let mut form = Form::new(visit).hidden("queue", &queue.name);
    for (label, name, value) in limits {
        let value = value.unwrap_or_default();
        // `actions.rs` compares the two fields, so that a limit which the visitor has not edited gets no override.
        form = form.input(label, name, &value).hidden(&format!("old_{name}"), value);
    }
    let help = match declared_limits(&queue.limits.declared) {
        Some(declared) => format!("The workers declare {declared}. Leave a field empty to use what they declare."),
        None => "Leave a field empty for no limit.".to_owned(),
    };
    form.ask("Queue limits", &help, &[("limits", "Change limits")])
}

fn purge_form(visit: &Visit, queue: &QueueState) -> Html {
    let filter = format!("queue:{} status:backlog", queue.name);
    html! { @if queue.stats.backlog() > 0 { (bulk_button(visit, Action::PurgeBacklog, &filter, "Purge queue")) } }
}

/// One chart of the queue with its numbers.
struct Chart<'a> {
    kind: Row,
    name: &'a str,
    unit: &'a str,
    /// The status of the tasks that the name links to.
    status: Option<&'a str>,
    bars: Bars,
    now: Html,
    highest: String,
    limit: Option<String>,
    note: String,
}

impl<'a> Chart<'a> {
    fn new(kind: Row, name: &'a str, bars: Bars, now: u64) -> Self {
        let highest = number(now.max(bars.up.highest().max(bars.down.highest()) as u64));
        let now = html! { (number(now)) };
        Self { kind, name, unit: "", status: None, bars, now, highest, limit: None, note: String::new() }
    }

    fn row(self, timeline: &Timeline, queue: &QueueName) -> Html {
        let link = self.status.map(|status| tasks_link(&format!("queue:{queue} status:{status}")));
        let name = html! {
            @if let Some(link) = link { a href=(link) { (self.name) } } @else { (self.name) }
            " " span.unit { (self.unit) }
        };
        let cells = html! {
            td.n.key { (self.now) } (Cell::text(self.highest)) (Cell::optional(self.limit))
            td.note colspan="3" { (self.note) }
        };
        row(self.kind, name, timeline.bars(self.kind, self.bars), cells)
    }
}

fn charts(visit: &Visit, queue: &QueueState, span: SeriesSpan, points: &[SeriesPoint]) -> Html {
    let timeline = Timeline::of_span(visit, span);
    let stats = &queue.stats;
    let limits = &queue.limits;
    // The newest point is still filling, so the "Now" column shows the one before it.
    let last = points.iter().nth_back(1).map(|point| point.counts.clone()).unwrap_or_default();
    let per_interval =
        if span == SeriesSpan::Hour { "per min".into() } else { format!("per {}", duration(span.interval())) };
    let sampled = |unit, value: fn(QueueSample) -> u64| {
        let up = Series::counts(unit, timeline.values(points, |point| point.sample.map_or(0, value)));
        Bars { up, ..Bars::default() }
    };
    let attempts = Chart {
        unit: &per_interval,
        now: html! {
            (number(last.attempts())) @if last.failures() > 0 { small { (number(last.failures())) " failed" } }
        },
        highest: number(points.iter().map(|point| point.counts.attempts()).max().unwrap_or(0)),
        limit: limits.rate.map(|rate| rate.to_string()),
        ..Chart::new(Row::BOTH, "Attempts", overview::attempts(&timeline, points), 0)
    };
    let ready = Chart {
        status: Some("queued"),
        limit: limits.max_depth.map(|limit| number(limit.into())),
        note: match growth(queue).round() as i64 {
            0 => String::new(),
            more @ 1.. => format!("{} more every minute", number(more.unsigned_abs())),
            fewer => format!("{} fewer every minute", number(fewer.unsigned_abs())),
        },
        ..Chart::new(Row::HIGH, "Queued", sampled("queued", |sample| sample.queued), stats.queued)
    };
    let is_at_limit = limits.concurrency.is_some_and(|limit| stats.running >= limit.into());
    let running = Chart {
        status: Some("running"),
        limit: limits.concurrency.map(|limit| number(limit.into())),
        note: if is_at_limit { "at the limit".into() } else { String::new() },
        ..Chart::new(Row::HIGH, "Running", sampled("running", |sample| sample.running), stats.running)
    };
    let down = Series::counts("failed permanently", timeline.values(points, |point| point.counts.failed));
    let dead_letters = Chart {
        unit: &per_interval,
        status: Some("dead_lettered"),
        note: if stats.dead_letters > 0 { count(stats.dead_letters, "dead letter") } else { String::new() },
        ..Chart::new(Row::DEEP, "Failed permanently", Bars { down, ..Bars::default() }, last.failed)
    };
    let all = [attempts, time_in_queue(&timeline, queue, points, &last), ready, running, dead_letters];
    let rows = html! { @for chart in all { (chart.row(&timeline, &queue.name)) } };
    timeline.table("", html! { (heads(&["Now", "Highest", "Limit"])) th colspan="3" {} }, rows)
}

/// Returns the chart of how long the tasks had waited when they started. `last` is the last complete interval.
///
/// It shows the mean, because the buckets are too wide for quantiles of long waits.
fn time_in_queue(
    timeline: &Timeline,
    queue: &QueueState,
    points: &[SeriesPoint],
    last: &AttemptCounts,
) -> Chart<'static> {
    let up = Series::new("s", timeline.values(points, |point| Some(point.counts.waits.mean()?.as_secs_f64())));
    Chart {
        unit: "mean",
        now: html! { (last.waits.mean().map_or("–".into(), duration)) },
        highest: duration(Duration::from_secs_f64(up.highest())),
        note: queue.oldest.map(|time| format!("oldest queued task: {}", duration(time))).unwrap_or_default(),
        ..Chart::new(Row::HIGH, "Time in queue", Bars { up, ..Bars::default() }, 0)
    }
}

/// Returns the table of recent attempts by task name.
async fn tasks(visit: &Visit, queue: &QueueState) -> Result<Html, StoreError> {
    let (time, counts) = visit.client().queue(&queue.name).task_counts().await?;
    let mut tasks: Vec<_> = counts.into_iter().collect();
    tasks.sort_by_key(|(_, counts)| Reverse(counts.attempts()));
    let busy = |counts: &AttemptCounts| counts.durations.sum.as_millis() as u64;
    let all_busy = tasks.iter().map(|(_, counts)| busy(counts)).sum();
    let limit = |name: &str| queue.limits.tasks.iter().find(|limit| limit.task == name)?.concurrency().bound();
    let errors = || visit.findings_of(&queue.name).filter(|it| it.kind <= Kind::FailingTask).flat_map(|it| &it.error);
    let is_failing = |name| errors().any(|error| error.names.contains(name));
    Ok(html! {
        @if !tasks.is_empty() {
            table.by-name {
                thead { tr {
                    th { "Task, last " (duration(time)) }
                    (heads(&["Attempts per min", "Failed attempts", "Mean", "p95", "Time share", "Limit"]))
                } }
                tbody { @for (name, counts) in &tasks { tr {
                    th { a href=(tasks_link(&format!("queue:{} task:{name}", queue.name))) { (name) } }
                    (Cell::number((counts.attempts() * 60).div_ceil(time.as_secs().max(60))))
                    (failed_share(counts).coloured(is_failing(name).then_some(Level::Problem)))
                    (Cell::optional(counts.durations.mean().map(duration)))
                    (Cell::optional(counts.durations.quantile(0.95).map(|time| format!("≈ {}", duration(time)))))
                    (Cell::text(format!("{}%", percent(busy(counts), all_busy))))
                    (Cell::optional(limit(name).map(|limit| number(limit.into()))))
                } } }
            }
        }
    })
}

/// Returns the share of attempts that failed, including those that are retried. It is 0 only if none has failed.
fn failed_share(counts: &AttemptCounts) -> Cell {
    let share = percent(counts.failures(), counts.attempts());
    if counts.failures() == 0 {
        Cell::number(0)
    } else if share == 0 {
        Cell::text("< 1%")
    } else {
        Cell::text(format!("{share}%"))
    }
}

/// Returns the table of the ordered groups that dead letters hold.
fn held_groups(visit: &Visit, queue: &QueueState) -> Html {
    let groups = &queue.limits.held_groups;
    html! {
        @if !groups.is_empty() {
            table {
                thead { tr { th { "Held group" } th { "Task" } (heads(&["Waiting", "Held since"])) } }
                tbody { @for held in groups { tr {
                    th title=(held.group) { a href=(task_link(&held.dead_letter)) { (held.group) } } td { (held.task) }
                    (Cell::number(held.waiting)) (Cell::time(Some(held.since), visit.now()))
                } } }
            }
        }
    }
}
