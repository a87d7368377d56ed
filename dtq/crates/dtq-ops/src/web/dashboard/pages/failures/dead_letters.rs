//! The lower part of the Failures page: dead letters grouped by their error, with the buttons that requeue them.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

use dtq_core::build;
use dtq_core::store::StoreError;
use dtq_core::types::{ErrorKind, SeriesSpan, Status, TaskSummary, Timestamp};
use dtq_runtime::admin::{ErrorGroup, TaskFilter};
use maud::{Markup, html};

use crate::common::overview::{QueueState, read_each};
use crate::diagnostics::Kind;
use crate::text::phrases::{count, minute, number, percent, time_of_day};
use crate::web::dashboard::charts::{Bars, Row, Series};
use crate::web::dashboard::fields::task_link;
use crate::web::dashboard::forms::{Form, requeue_or_discard};
use crate::web::dashboard::parts::{Cell, Severity, heads, or_notice, sentence};
use crate::web::dashboard::timeline::{Timeline, chosen_span, row};
use crate::web::dashboard::visit::Visit;
use crate::web::errors::HttpError;
use crate::web::visibility::values;

/// The number of dead letters that the page reads, of all queues together.
const EXAMINED: usize = 2000;

/// The number of rows.
const ROWS: usize = 50;

const HOUR: Duration = Duration::from_secs(3600);

/// Dead letters with the same queue, task name and error.
struct SameError<'a> {
    queue: &'a QueueState,
    /// The message, with `#` for each number.
    pattern: String,
    kind: ErrorKind,
    latest: TaskSummary,
    /// When they failed, newest first.
    times: Vec<Timestamp>,
    last_hour: u64,
    /// The number of older dead letters in the queue that were not read.
    unread: u64,
    /// True if some of those may be from the last hour.
    may_have_more_recent: bool,
}

pub(super) async fn section(visit: &Visit) -> Result<Markup, HttpError> {
    let span = chosen_span(visit, visit.snapshot.findings.first())?;
    let shares = shares(&visit.overview().queues);
    let mut errors = Vec::new();
    let mut notices = Vec::new();
    let read = read_each(&shares, |(queue, share)| errors_of(visit, queue, *share)).await;
    for ((queue, _), found) in shares.iter().zip(read) {
        match found {
            Ok(found) => errors.extend(found),
            Err(error) => notices.push(or_notice(queue.name.as_str(), Err(error))),
        }
    }
    errors.sort_by_key(|error| Reverse((error.last_hour, error.times.len())));
    let total: u64 = shares.iter().map(|(queue, _)| queue.stats.dead_letters).sum();
    let shown: u64 = errors.iter().take(ROWS).map(|error| error.times.len() as u64).sum();
    Ok(html! {
        (head(visit, &errors, total))
        @for notice in notices { (notice) }
        @if !errors.is_empty() { (table(visit, span, &errors[..errors.len().min(ROWS)])) }
        @if shown < total {
            p.more {
                "These rows cover " (number(shown)) " of the newest dead letters. "
                a href="tasks?filter=status:dead_lettered" { "Show all " (number(total)) }
            }
        }
    })
}

/// Returns how many dead letters to read of each queue. Queues with few leave their share to the others.
fn shares(queues: &[QueueState]) -> Vec<(&QueueState, usize)> {
    let mut queues: Vec<_> = queues.iter().filter(|queue| queue.stats.dead_letters > 0).collect();
    queues.sort_by_key(|queue| queue.stats.dead_letters);
    let mut left = EXAMINED;
    let mut shares = Vec::new();
    for (index, queue) in queues.iter().enumerate() {
        let share = (left / (queues.len() - index)).max(1);
        left = left.saturating_sub(share.min(queue.stats.dead_letters as usize));
        shares.push((*queue, share));
    }
    shares
}

async fn errors_of<'a>(visit: &Visit, queue: &'a QueueState, most: usize) -> Result<Vec<SameError<'a>>, StoreError> {
    let mut letters = visit.client().queue(&queue.name).dead_letters().newest_first().list(most).await?;
    let is_all = letters.len() < most;
    // The buttons act on the dead letters until the time of the page.
    letters.retain(|letter| letter.finished_at <= Some(visit.now()));
    let unread = if is_all { 0 } else { queue.stats.dead_letters.saturating_sub(letters.len() as u64) };
    let oldest_read = letters.last().and_then(|letter| letter.finished_at);
    let may_have_more_recent = unread > 0 && oldest_read.is_none_or(|at| visit.now().since(at) <= HOUR);
    let mut errors = BTreeMap::new();
    for letter in values::summaries(letters, visit.access.role()) {
        let (Some(at), Some(failure)) = (letter.finished_at, &letter.last_failure) else { continue };
        let kind = failure.kind;
        let pattern = ErrorGroup::pattern_of(&failure.message);
        let error = errors.entry((letter.task.clone(), kind.as_str(), pattern.clone()));
        let error = error.or_insert(SameError {
            queue,
            pattern,
            kind,
            latest: letter,
            times: Vec::new(),
            last_hour: 0,
            unread,
            may_have_more_recent,
        });
        error.times.push(at);
        if visit.now().since(at) <= HOUR {
            error.last_hour += 1;
        }
    }
    Ok(errors.into_values().collect())
}

fn head(visit: &Visit, errors: &[SameError<'_>], total: u64) -> Markup {
    let plain = |headline: &str, detail: &str| sentence(Severity::Plain, headline, detail, html! {});
    let Some(first) = errors.first() else {
        if total == 0 {
            return plain("No dead letters.", "They are kept for 30 days.");
        }
        return plain(&format!("{}.", count(total, "dead letter")), "");
    };

    let recent: u64 = errors.iter().map(|error| error.last_hour).sum();
    if recent == 0 {
        let latest = errors.iter().filter_map(|error| error.latest.finished_at).max().unwrap_or_default();
        let older = format!("{} in total, most recently at {}.", number(total), minute(latest, visit.now()));
        return plain("No dead letters in the last hour.", &older);
    }

    let alike = errors.iter().filter(|error| error.pattern == first.pattern && error.queue.name == first.queue.name);
    let share = percent(alike.map(|error| error.last_hour).sum(), recent);
    let at_least = if errors.iter().any(|error| error.may_have_more_recent) { "At least " } else { "" };
    let headline = format!("{at_least}{} in the last hour.", count(recent, "dead letter"));
    let detail = format!("{share}% are in {} and have the same error.", first.queue.name);
    sentence(Severity::Bad, &headline, &detail, html! {})
}

fn table(visit: &Visit, span: SeriesSpan, errors: &[SameError<'_>]) -> Markup {
    let timeline = Timeline::of_span(visit, span);
    let series = |error: &SameError<'_>| {
        let mut counts = vec![0; span.points()];
        error.times.iter().filter_map(|at| timeline.bar(*at)).for_each(|bar| counts[bar] += 1);
        Series::counts("dead letters", counts)
    };
    let series: Vec<_> = errors.iter().map(series).collect();
    let peak = series.iter().map(Series::highest).fold(0.0, f64::max);
    let rows = html! {
        @for (error, down) in errors.iter().zip(series) {
            (error.row(visit, timeline.bars(Row::TEXT, Bars { down, peak, ..Bars::default() })))
        }
    };
    timeline.table("Task", html! { (heads(&["Count", "Last hour", "First", "Latest"])) th colspan="2" {} }, rows)
}

impl SameError<'_> {
    fn row(&self, visit: &Visit, chart: Markup) -> Markup {
        let at_least = |letters, has_more| format!("{}{}", number(letters), if has_more { "+" } else { "" });
        let link = task_link(&self.latest.id);
        let letters = at_least(self.times.len() as u64, self.unread > 0);
        let first_at = if self.unread == 0 { self.times.last().copied() } else { None };
        let cells = html! {
            (Cell::text(&letters).on_phones(""))
            (Cell::text(at_least(self.last_hour, self.may_have_more_recent)))
            (Cell::time(first_at, visit.now()))
            (Cell::time(self.latest.finished_at, visit.now()))
            td.n.key colspan="2" { (self.form(visit, &letters)) }
        };
        let text = if self.pattern.is_empty() { self.kind.as_str() } else { &self.pattern };
        let error = html! { a.error href=(link) title=(text) { code { (text) } } (chart) };
        row(Row::TEXT, html! { a href=(link) { (self.latest.task) } small { (self.queue.name) } }, error, cells)
    }

    fn form(&self, visit: &Visit, letters: &str) -> Markup {
        let queue = &self.queue.name;
        let task = &self.latest.task;
        let most = self.times.len() as u64 + self.unread;
        let mut effect =
            format!("Applies to all {task} dead letters with this error, as of {}.", time_of_day(visit.now()));
        if self.unread > 0 {
            effect += &format!(" There may be up to {}.", number(most));
        }
        if visit.findings_of(queue).any(|finding| finding.kind == Kind::Failing) {
            effect += &format!(" {queue} is still failing.");
        }
        let filter = build!(TaskFilter {
            queue: vec![queue.clone()],
            status: vec![Status::DeadLettered],
            task: Some(task.clone()),
            error_kind: Some(self.kind),
            error_pattern: Some(self.pattern.clone()),
            ..TaskFilter::default()
        });
        requeue_or_discard(
            Form::bulk(visit, &filter.to_string(), most, queue.as_str()).class("plain"),
            letters,
            &effect,
        )
    }
}
