//! Workers: what does each worker do, and what hangs?

use std::cmp::Reverse;
use std::collections::BTreeMap;

use dtq_core::types::{QueueName, WorkerInfo};
use maud::{Html, html};

use crate::diagnostics::finding::{Kind, Level};
use crate::text::phrases::{count, count_are, duration, number};
use crate::web::dashboard::charts::Row;
use crate::web::dashboard::fields::task_link;
use crate::web::dashboard::findings;
use crate::web::dashboard::layout::Page;
use crate::web::dashboard::parts::{Cell, NONE, excerpt, fact, head, heads};
use crate::web::dashboard::timeline::{Timeline, chosen_span, row};
use crate::web::dashboard::visit::Visit;
use crate::web::errors::HttpError;

/// The maximum number of marks for the slots of a worker.
const MARKS: u64 = 16;

pub(in crate::web::dashboard) async fn show(visit: Visit) -> Result<Page, HttpError> {
    let workers = &visit.overview().workers;
    let timeline = Timeline::of_span(&visit, chosen_span(&visit, visit.snapshot.findings.first())?);
    let mut sections: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for worker in workers {
        sections.entry((Reverse(&worker.version), &worker.queues)).or_default().push(worker);
    }
    let rows = html! {
        @for ((Reverse(version), queues), workers) in sections {
            @let queues = queues.iter().map(QueueName::as_str).collect::<Vec<_>>().join(", ");
            tr.title { th colspan="8" { (version) span { (excerpt(&queues)) } } }
            @for worker in workers { (worker_row(&visit, &timeline, worker)) }
        }
    };
    let columns = html! {
        th.note colspan="2" { "Slots" } th.note colspan="2" { "Longest running" } (heads(&["Started", "Heartbeat"]))
    };
    let kinds = [Kind::NoWorker, Kind::BlockedWorker, Kind::StalledWorker, Kind::LongRunning, Kind::MixedVersions];
    let main = html! {
        (summary(workers))
        @for finding in visit.snapshot.findings.iter().filter(|finding| kinds.contains(&finding.kind)).take(5) {
            (findings::entry(&visit, finding))
        }
        @if !workers.is_empty() { (timeline.table("Worker", columns, rows)) }
    };
    Ok(Page::new("Workers", "Workers", main))
}

fn summary(workers: &[WorkerInfo]) -> Html {
    if workers.is_empty() {
        return head(Level::Warning, "No live workers.", html! {}, html! {});
    }
    let busy = workers.iter().map(|worker| u64::from(worker.running)).sum();
    let free = workers.iter().map(|worker| u64::from(worker.concurrency.saturating_sub(worker.running))).sum();
    let facts = html! { (fact("Busy slots", number(busy))) (fact("Free slots", number(free))) };
    head(Level::Ok, &format!("{} live.", count_are(workers.len() as u64, "worker")), facts, html! {})
}

fn worker_row(visit: &Visit, timeline: &Timeline, worker: &WorkerInfo) -> Html {
    let now = visit.now();
    let longest = worker.longest_running.first();
    let mut lines = vec![("life", timeline.line(worker.started_at, now, 30.5))];
    lines.extend(longest.map(|task| ("task", timeline.line(task.since, now, 25.5))));
    let kind =
        if worker.hanging > 0 || worker.stalled.is_some() || worker.lacks_threads() { Row::DEEP } else { Row::PLAIN };
    let name = html! {
        span title=(worker.id) { (worker.id.short()) }
        @if worker.stalled.is_some() { small { span.status.retrying { "stalled" } } }
        @if worker.hanging > 0 { small { span.status.retrying { (count(worker.hanging.into(), "blocked slot")) } } }
        @else if worker.lacks_threads() { small { "all threads busy" } }
    };
    let cells = html! {
        td.note { (slots(worker)) }
        (Cell::text(format!("{} of {}", worker.running, worker.concurrency)).on_phones(""))
        @if let Some(task) = longest {
            td.note.key.name colspan="2" {
                a href=(task_link(&task.id)) { (task.task) } " " span.unit { (duration(now.since(task.since))) }
            }
        } @else {
            td.note.zero colspan="2" { (NONE) }
        }
        (Cell::time(Some(worker.started_at), now))
        (Cell::text(format!("{} s ago", now.since(worker.last_heartbeat_at).as_secs())))
    };
    row(kind, name, timeline.lines(kind, lines), cells)
}

/// Returns high marks for the busy slots and low marks for the free ones.
fn slots(worker: &WorkerInfo) -> Html {
    let slots = u64::from(worker.concurrency.max(1));
    let marks = slots.min(MARKS);
    let busy = (u64::from(worker.running) * marks).div_ceil(slots);
    let path: String =
        (0..marks).map(|mark| format!("M{}.5 14V{}", mark * 4 + 1, if mark < busy { 2 } else { 13 })).collect();
    html! { svg.slots width="64" height="14" aria-hidden="true" { path d=(path) {} } }
}
