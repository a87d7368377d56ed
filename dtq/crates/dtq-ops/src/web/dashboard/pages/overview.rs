//! Overview: is anything wrong, since when, and why?

use std::cmp::Reverse;

use dtq_core::store::StoreError;
use dtq_core::types::{SeriesPoint, SeriesSpan};
use maud::{Html, html};

use crate::common::overview::{QueueState, read_each};
use crate::diagnostics::finding::{Finding, Kind, Level};
use crate::text::phrases::{count, duration, number};
use crate::web::dashboard::charts::{Bars, Row, Series};
use crate::web::dashboard::fields::{queue_link, tasks_link};
use crate::web::dashboard::findings;
use crate::web::dashboard::layout::Page;
use crate::web::dashboard::parts::{Cell, fact, head, heads, long_fact, or_notice};
use crate::web::dashboard::timeline::{Timeline, chosen_span, row};
use crate::web::dashboard::visit::Visit;
use crate::web::errors::HttpError;

/// The numbers of problems and of queues that are shown until the visitor asks for all.
const MAX_PROBLEMS: usize = 5;
const MAX_QUEUES: usize = 40;

pub(in crate::web::dashboard) async fn show(visit: Visit) -> Result<Page, HttpError> {
    let all = &visit.snapshot.findings;
    let first = all.first().filter(|finding| finding.level < Level::Note);
    let span = chosen_span(&visit, first)?;
    let has_queues = !visit.overview().queues.is_empty();
    let (title, head) = match first {
        Some(finding) => (finding.headline.as_str(), findings::lead(&visit, finding)),
        None if has_queues => ("No problems", no_problems(&visit)),
        None => ("No tasks", no_tasks(&visit)),
    };
    let shown = if visit.fields.text("problems") == "all" { all.len() } else { MAX_PROBLEMS.min(all.len()) };
    let queues = or_notice("The queues", queues(&visit, span).await);
    let main = html! {
        (head)
        @for finding in all[..shown].iter().skip(first.is_some().into()) { (findings::entry(&visit, finding)) }
        @if shown < all.len() {
            p.more { a href=(visit.link_with(&[("problems", "all")])) { (all.len() - shown) " more" } }
        }
        @if has_queues { (queues) }
    };
    Ok(Page::new("Overview", title, main))
}

fn no_problems(visit: &Visit) -> Html {
    let overview = visit.overview();
    let tasks = overview.queues.iter().flat_map(|queue| &queue.minutes).map(|point| point.counts.succeeded).sum();
    let waiting: u64 = overview.queues.iter().map(|queue| queue.stats.waiting).sum();
    let facts = html! {
        (fact("Workers", overview.workers.len()))
        (fact("Succeeded in the last hour", number(tasks)))
        @if waiting > 0 { (fact("Waiting", html! { a href=(tasks_link("status:waiting")) { (number(waiting)) } })) }
        @if !overview.relays.is_empty() { (fact("Outbox", overview.outbox_summary())) }
    };
    head(Level::Ok, "No problems.", facts, html! {})
}

fn no_tasks(visit: &Visit) -> Html {
    let command = concat!(
        r#"curl --oauth2-bearer KEY --json '{"task": "charge", "payload": {"order": 17, "cents": 500}}' "#,
        "localhost:8420/api/v1/tasks"
    );
    let examples = html! {
        (fact("Workers", visit.overview().workers.len()))
        (long_fact("In Rust", html! { code { "charge::enqueue(17, 500).await?" } }))
        (long_fact("In a shell", html! { code { (command) } }))
    };
    head(Level::Ok, "No tasks yet.", examples, html! {})
}

/// Returns the timeline: queues with problems first, then the busiest ones.
async fn queues(visit: &Visit, span: SeriesSpan) -> Result<Html, StoreError> {
    let mut queues: Vec<_> = visit.overview().queues.iter().collect();
    queues.sort_by_cached_key(|queue| {
        let problem = visit.trouble_of(&queue.name).map(|finding| (finding.level, finding.kind));
        let attempts: u64 = queue.minutes.iter().map(|point| point.counts.attempts()).sum();
        // By magnitude, so that rows keep their order while the page is open.
        (problem.is_none(), problem, Reverse(attempts.checked_ilog2()), queue.stats.unfinished() == 0)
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
fn queue_row(visit: &Visit, timeline: &Timeline, queue: &QueueState, points: &[SeriesPoint], busiest: u64) -> Html {
    let QueueState { name, stats, limits, .. } = queue;
    let finding = visit.trouble_of(name);
    let level_if =
        |applies: &dyn Fn(&Finding) -> bool| visit.findings_of(name).find(|it| applies(it)).map(|it| it.level);
    let level_of = |kinds: &[Kind]| level_if(&|finding| kinds.contains(&finding.kind));
    let has_failed = visit.has_failing_tasks(name);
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
        @if let Some(finding) = finding { small { (findings::hint(finding)) } }
    };
    let retries = level_if(&|finding| finding.error.as_ref().is_some_and(|error| error.unfinished > 0));
    let letters = level_if(&|finding| finding.error.as_ref().is_some_and(|error| error.dead_letters.count > 0));
    let retrying = Cell::number(stats.retrying).coloured(retries);
    let dead_letters = Cell::number(stats.dead_letters).coloured(letters);
    let cells = html! {
        (Cell::number(queue.last_minute().attempts()))
        (Cell::number(stats.queued)
            .coloured(level_of(&[Kind::Full, Kind::Paused, Kind::Stopped, Kind::NoWorker]))
            .on_phones("queued"))
        (Cell::text(queue.oldest.map_or("0".into(), duration)).coloured(level_of(&[Kind::Behind])))
        @match limits.concurrency {
            Some(limit) => (Cell::text(format!("{} of {}", number(stats.running), number(limit.into())))),
            None => (Cell::number(stats.running)),
        }
        (if retries.is_some() { retrying.on_phones("retrying") } else { retrying })
        (if letters.is_some() { dead_letters.on_phones("dead letters") } else { dead_letters })
    };
    row(kind, head, timeline.bars(kind, bars), cells)
}
