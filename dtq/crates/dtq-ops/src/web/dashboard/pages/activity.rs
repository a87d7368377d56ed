//! Activity: who changed something, and what happens now?

use std::cmp::Reverse;
use std::time::Duration;

use dtq_core::build;
use dtq_core::store::{EventQuery, StoreError};
use dtq_core::types::{AuditAction, AuditEntry, Event, EventCursor, QueueName};
use dtq_runtime::admin::unavailable::Unavailable;
use maud::{Html, html};
use tokio::sync::Mutex;
use tokio::time::Instant;

use crate::common::queues::audit_logs;
use crate::diagnostics::finding::Level;
use crate::text::phrases::{count, minute, time_of_day};
use crate::text::times::absolute;
use crate::web::dashboard::fields::task_link;
use crate::web::dashboard::layout::Page;
use crate::web::dashboard::parts::{excerpt, head, or_notice};
use crate::web::dashboard::visit::Visit;
use crate::web::errors::HttpError;
use crate::web::visibility::values;

/// The number of rows of each table.
const ROWS: usize = 30;

/// The number of entries that are read from the audit logs of all queues together, for each page.
const MAX_AUDIT_ENTRIES: usize = 3000;

/// Each page also reads the entries of the later ones.
const MAX_PAGES: usize = 10;

/// After this time without a visitor, the list of events starts again.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);

pub(in crate::web::dashboard) async fn show(visit: Visit) -> Result<Page, HttpError> {
    let queues: Vec<_> = visit.overview().queues.iter().map(|queue| queue.name.clone()).collect();
    let page = visit.fields.optional::<u8>("page")?.map_or(0, usize::from).min(MAX_PAGES - 1);
    let entries = merged_actions(&visit, &queues, page + 1).await;
    let headline = match entries.as_ref().map(|(entries, _)| entries.first()) {
        Ok(Some(last)) => format!("The last manual action was at {}.", minute(last.at, visit.now())),
        Ok(None) => "No manual actions.".into(),
        Err(_) => "Activity".into(),
    };
    let link = |page: usize| visit.link_with(&[("page", &page.to_string())]);
    let actions = entries.map(|(entries, is_partial)| {
        html! {
            (action_table(&visit, entries.chunks(ROWS).nth(page).unwrap_or_default()))
            p.more.pages {
                @if page > 0 { a href=(link(page - 1)) { "Later" } }
                @if is_partial || entries.len() > (page + 1) * ROWS {
                    @if page + 1 < MAX_PAGES { a href=(link(page + 1)) { "Earlier" } }
                    @else { "The " code { "audit" } " command shows earlier actions." }
                }
            }
        }
    });
    let events = visit.site.dashboard.events.read(&visit, queues).await;
    let main = html! {
        (head(Level::Ok, &headline, html! {}, html! {}))
        div.two {
            div { (or_notice("Manual actions", actions)) }
            div { (or_notice("Events", events.map(|events| event_table(&events)))) }
        }
    };
    Ok(Page::new("Activity", "Activity", main))
}

/// Returns the table of the latest manual actions on some queues.
pub(super) async fn actions(visit: &Visit, queues: &[QueueName], rows: usize) -> Result<Html, StoreError> {
    let (entries, _) = merged_actions(visit, queues, 1).await?;
    Ok(action_table(visit, &entries[..rows.min(entries.len())]))
}

/// Returns the manual actions for some pages, newest first, and whether a queue has more. The batches of one bulk
/// action become one entry.
async fn merged_actions(
    visit: &Visit,
    queues: &[QueueName],
    pages: usize,
) -> Result<(Vec<AuditEntry>, bool), StoreError> {
    let limit = (MAX_AUDIT_ENTRIES / queues.len().max(1)).clamp(ROWS, 500) * pages;
    let mut entries = audit_logs(&visit.client(), queues, limit, &mut Unavailable::default()).await?;
    let is_partial = entries.chunk_by(|one, other| one.queue == other.queue).any(|own| own.len() == limit);
    entries.dedup_by(|older, newer| {
        let is_same = (&older.queue, older.action, &older.target, &older.actor)
            == (&newer.queue, newer.action, &newer.target, &newer.actor);
        let is_batch = is_same && older.tasks > 0 && newer.at.since(older.at).as_secs() < 10;
        if is_batch {
            newer.at = older.at;
            newer.tasks += older.tasks;
        }
        is_batch
    });
    entries.sort_by_key(|entry| Reverse(entry.at));
    Ok((entries.into_iter().map(|entry| values::audit_entry(entry, visit.access.role())).collect(), is_partial))
}

/// Describes an action without its actor: `paused emails: “provider is down”`. Leaves out filters, which can quote
/// payloads.
pub(super) fn describe(entry: &AuditEntry) -> String {
    let AuditEntry { queue, target, .. } = entry;
    let on_tasks = |verb| format!("{verb} {} in {queue}", count(entry.tasks, "task"));
    let queue_or_group = if target.starts_with("group ") { format!("{target} of {queue}") } else { queue.to_string() };
    let on_schedule = |verb| format!("{verb} the schedule {target}");
    let action = match entry.action {
        AuditAction::Cancel => on_tasks("cancelled"),
        AuditAction::Requeue => on_tasks("requeued"),
        AuditAction::RunNow => format!("ran {} in {queue} early", count(entry.tasks, "task")),
        AuditAction::Change => on_tasks("changed"),
        AuditAction::Discard => on_tasks("discarded"),
        AuditAction::PurgeDeadLetters | AuditAction::PurgeBacklog => on_tasks("purged"),
        AuditAction::Prune => on_tasks("pruned the records of"),
        AuditAction::Pause => format!("paused {queue_or_group}"),
        AuditAction::Resume => format!("resumed {queue_or_group}"),
        AuditAction::SetLimits => format!("changed the limits of {queue} ({target})"),
        AuditAction::AddSchedule => on_schedule("added"),
        AuditAction::ChangeSchedule => on_schedule("changed"),
        AuditAction::PauseSchedule => on_schedule("paused"),
        AuditAction::ResumeSchedule => on_schedule("resumed"),
        AuditAction::RemoveSchedule => on_schedule("removed"),
        AuditAction::RunSchedule => on_schedule("ran"),
        AuditAction::DropSignals => on_tasks("dropped the unreadable signals of"),
        _ => format!("changed {queue}"),
    };
    if entry.actor.reason.is_empty() { action } else { format!("{action}: “{}”", excerpt(&entry.actor.reason)) }
}

fn action_table(visit: &Visit, entries: &[AuditEntry]) -> Html {
    html! {
        @if !entries.is_empty() {
            table.log {
                thead { tr { th { "Manual actions" } th {} th {} } }
                tbody { @for entry in entries { tr {
                    td title=(absolute(entry.at)) { (minute(entry.at, visit.now())) }
                    td title=(entry.actor.name) { (entry.actor.name) }
                    td title=(entry.target) { (describe(entry)) }
                } } }
            }
        }
    }
}

fn event_table(events: &[Event]) -> Html {
    html! {
        table.events {
            thead { tr { th { "Events" } th {} th {} } }
            tbody { @for event in events.iter().rev() { tr {
                td { (time_of_day(event.at)) }
                td { (event.kind.as_str().trim_start_matches("TASK_").replace('_', " ").to_lowercase()) }
                td {
                    @if let Some(id) = &event.task { a href=(task_link(id)) { code { (id) } } }
                    @if let Some(worker) = &event.worker { (worker.short()) }
                }
            } } }
        }
        p.more.zero { "New events appear while this page is open, up to " (ROWS) " every five seconds." }
    }
}

/// The events since a visitor opened the page. The stores read their logs only forwards.
#[derive(Default)]
pub(in crate::web::dashboard) struct LatestEvents(Mutex<Option<Tail>>);

struct Tail {
    /// Oldest first.
    events: Vec<Event>,
    cursor: EventCursor,
    read_at: Instant,
}

impl LatestEvents {
    async fn read(&self, visit: &Visit, queues: Vec<QueueName>) -> Result<Vec<Event>, StoreError> {
        let mut tail = self.0.lock().await;
        let watched = tail.take().filter(|tail| tail.read_at.elapsed() < IDLE_TIMEOUT);
        let (mut events, after) = watched.map_or((Vec::new(), EventCursor::end()), |tail| (tail.events, tail.cursor));
        let query = EventQuery::new(queues, after).limit(ROWS);
        let mut page = visit.client().events(query.clone()).await?;
        if page.events.len() >= ROWS {
            // Skips the rest, so that the list does not fall behind a busy store.
            page.next = visit.client().events(build!(EventQuery { after: EventCursor::end(), ..query })).await?.next;
        }
        events.extend(page.events);
        events.drain(..events.len().saturating_sub(ROWS));
        *tail = Some(Tail { events: events.clone(), cursor: page.next, read_at: Instant::now() });
        Ok(events)
    }
}
