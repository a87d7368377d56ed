//! Overview: is anything wrong, since when, and why?

use std::cmp::Reverse;

use dtq_core::store::StoreError;
use dtq_core::types::{SeriesPoint, SeriesSpan};
use maud::{Markup, html};

use crate::common::overview::{QueueState, read_each};
use crate::diagnostics::finding::Kind;
use crate::text::phrases::{count, count_are, duration, number};
use crate::web::dashboard::charts::{Bars, Row, Series};
use crate::web::dashboard::fields::{queue_link, tasks_link};
use crate::web::dashboard::findings;
use crate::web::dashboard::layout::Page;
use crate::web::dashboard::parts::{Cell, Severity, fact, heads, or_notice, sentence};
use crate::web::dashboard::timeline::{Timeline, chosen_span, row};
use crate::web::dashboard::visit::Visit;
use crate::web::errors::HttpError;

/// The numbers of problems and of queues that are shown until the visitor asks for all.
const MAX_PROBLEMS: usize = 5;
const MAX_QUEUES: usize = 40;

pub(in crate::web::dashboard) async fn show(visit: Visit) -> Result<Page, HttpError> {
    let first = visit.snapshot.findings.first();
    let span = chosen_span(&visit, first)?;
    let has_queues = !visit.overview().queues.is_empty();
    let (title, head) = match first {
        Some(finding) => (finding.headline.as_str(), problems(&visit)),
        None if has_queues => ("No problems", no_problems(&visit)),
        None => ("No tasks", no_tasks(&visit)),
    };
    let queues = or_notice("The queues", queues(&visit, span).await);
    Ok(Page::new("Overview", title, html! { (head) (workflows(&visit)) (outbox(&visit)) @if has_queues { (queues) } }))
}

fn problems(visit: &Visit) -> Markup {
    let all = &visit.snapshot.findings;
    let shown = if visit.fields.text("problems") == "all" { all.len() } else { MAX_PROBLEMS.min(all.len()) };
    html! {
        @for (index, finding) in all[..shown].iter().enumerate() {
            @let buttons = html! { (findings::buttons(visit, finding)) (findings::queue_button(visit, finding)) };
            @if index == 0 {
                (findings::headline(visit, finding, buttons))
            } @else {
                (findings::line(visit, finding, buttons))
            }
        }
        @if shown < all.len() {
            p.more {
                a href=(visit.link_with(&[("problems", "all")])) { (count((all.len() - shown) as u64, "more problem")) }
            }
        }
    }
}

fn no_problems(visit: &Visit) -> Markup {
    let overview = visit.overview();
    let tasks = overview.queues.iter().flat_map(|queue| &queue.minutes).map(|point| point.counts.succeeded).sum();
    let workers = count(overview.workers.len() as u64, "worker");
    let queues = count(overview.queues.len() as u64, "queue");
    let detail = format!("{workers}, {queues}, {} succeeded in the last hour.", count(tasks, "task"));
    let retries: u64 = overview.queues.iter().map(|queue| queue.stats.retrying).sum();
    let facts = html! {
        @if retries > 0 {
            (fact("Retries", html! { a href="failures" { (count_are(retries, "task")) " waiting for a retry" } }))
        }
    };
    sentence(Severity::Plain, "No problems.", &detail, facts)
}

/// Returns the numbers of waiting and of blocked workflows, if there are any.
fn workflows(visit: &Visit) -> Markup {
    let queues = &visit.overview().queues;
    let waiting: u64 = queues.iter().map(|queue| queue.stats.waiting).sum();
    let failures = &visit.snapshot.failures;
    let blocked: u64 = failures.blocked().map(|error| error.stuck).sum();
    let is_partial = failures.blocked().any(|error| error.is_partial);
    html! {
        @if waiting + blocked > 0 {
            dl.workflows {
                (fact("Workflows, ordered and unique tasks", html! {
                    a href=(tasks_link("status:waiting")) { (number(waiting)) " waiting" } ", "
                    @if blocked > 0 {
                        a.bad href=(tasks_link("status:retrying error_kind:blocked")) {
                            @if is_partial { "at least " } (number(blocked)) " blocked"
                        }
                    } @else {
                        "0 blocked"
                    }
                }))
            }
        }
    }
}

fn outbox(visit: &Visit) -> Markup {
    let overview = visit.overview();
    html! { @if !overview.relays.is_empty() { dl.workflows { (fact("Outbox", overview.outbox_summary())) } } }
}

fn no_tasks(visit: &Visit) -> Markup {
    let command =
        r#"curl --json '{"task": "charge", "payload": {"order": 17, "cents": 500}}' localhost:8420/api/v1/tasks"#;
    let examples = html! {
        (fact("In Rust", html! { code { "charge::enqueue(17, 500).await?" } }))
        (fact("In a shell", html! { code { (command) } }))
    };
    let workers = format!("{} ready.", count_are(visit.overview().workers.len() as u64, "worker"));
    sentence(Severity::Plain, "No tasks yet.", &workers, examples)
}

/// Returns the timeline: queues with problems first, then the busiest ones.
async fn queues(visit: &Visit, span: SeriesSpan) -> Result<Markup, StoreError> {
    let mut queues: Vec<_> = visit.overview().queues.iter().collect();
    queues.sort_by_cached_key(|queue| {
        let problem = visit.snapshot.findings.iter().position(|finding| finding.queue.as_ref() == Some(&queue.name));
        let attempts: u64 = queue.minutes.iter().map(|point| point.counts.attempts()).sum();
        // By magnitude, so that rows keep their order while the page is open.
        (problem.unwrap_or(usize::MAX), Reverse(attempts.checked_ilog2()), queue.stats.unfinished() == 0)
    });
    let hidden = if visit.fields.text("queues") == "all" { 0 } else { queues.len().saturating_sub(MAX_QUEUES) };
    queues.truncate(queues.len() - hidden);
    let series = read_each(&queues, |queue| points(visit, queue, span)).await;
    let series = series.into_iter().collect::<Result<Vec<_>, _>>()?;
    let busiest = series.iter().flatten().map(|point| point.counts.succeeded).max().unwrap_or(0);
    let timeline = Timeline::of_span(visit, span);
    let rows = html! {
        @for (queue, points) in queues.iter().zip(&series) { (queue_row(visit, &timeline, queue, points, busiest)) }
    };
    Ok(html! {
        (timeline.table(
            "Queue",
            heads(&["Attempts per min", "Queued", "Oldest", "Running", "Retrying", "Dead letters"]),
            rows,
        ))
        @if hidden > 0 {
            p.more { a href=(visit.link_with(&[("queues", "all")])) { (count(hidden as u64, "more queue")) } }
        }
    })
}

/// Returns the time series of a queue.
pub(super) async fn points(
    visit: &Visit,
    queue: &QueueState,
    span: SeriesSpan,
) -> Result<Vec<SeriesPoint>, StoreError> {
    if span == SeriesSpan::Hour {
        Ok(queue.minutes.clone())
    } else {
        visit.client().queue(&queue.name).series(span).await
    }
}

/// Returns the succeeded and the failed attempts.
pub(super) fn attempts(timeline: &Timeline, points: &[SeriesPoint]) -> Bars {
    Bars {
        up: Series::counts("succeeded", timeline.values(points, |point| point.counts.succeeded)),
        down: Series::counts("failed", timeline.values(points, |point| point.counts.failures())),
        ..Bars::default()
    }
}

/// `busiest` is the highest bar of all queues.
fn queue_row(visit: &Visit, timeline: &Timeline, queue: &QueueState, points: &[SeriesPoint], busiest: u64) -> Markup {
    let QueueState { name, stats, limits, .. } = queue;
    let finding = visit.findings_of(name).next();
    let has = |kinds: &[Kind]| visit.findings_of(name).any(|finding| kinds.contains(&finding.kind));
    let has_failed = has(&[Kind::FailingVersion, Kind::FailingTask, Kind::FailingGroup, Kind::Failed]);
    let mut bars = attempts(timeline, points);
    let kind = match finding {
        Some(_) if has_failed => Row::FAILING,
        Some(_) => Row::DEEP,
        None => {
            // Busy queues have higher bars, and quiet ones stay readable.
            bars.peak = (bars.up.highest() * busiest as f64).sqrt();
            Row::PLAIN
        }
    };
    bars.marks
        .extend(limits.paused.iter().map(|pause| ("pause", timeline.line(pause.since, visit.now(), kind.underline()))));
    let head = html! {
        a href=(queue_link(name)) title=(name) { (name) }
        @if let Some(finding) = finding { small { (findings::hint(visit, finding)) } }
    };
    let errors = || visit.findings_of(name).filter_map(|finding| finding.error.as_ref());
    let has_retries = errors().any(|error| error.unfinished > 0);
    let has_dead_letters = errors().any(|error| error.dead_letters.count > 0);
    let retrying = Cell::number(stats.retrying).amber_if(has_retries);
    let dead_letters = Cell::number(stats.dead_letters).red_if(has_dead_letters);
    let cells = html! {
        (Cell::number(queue.last_minute().attempts()))
        (Cell::number(stats.queued).amber_if(has(&[
            Kind::Full,
            Kind::Paused,
            Kind::Stopped,
            Kind::NoWorker,
        ])).on_phones("queued"))
        (Cell::text(queue.oldest.map_or("0".into(), duration)).amber_if(has(&[Kind::Behind])))
        @match limits.concurrency {
            Some(limit) => (Cell::text(format!("{} of {}", number(stats.running), number(limit.into())))),
            None => (Cell::number(stats.running)),
        }
        (if has_retries { retrying.on_phones("retrying") } else { retrying })
        (if has_dead_letters { dead_letters.on_phones("dead letters") } else { dead_letters })
    };
    row(kind, head, timeline.bars(kind, bars), cells)
}
