//! The `events` command: prints past and live events.

use std::time::Duration;

use clap::Args;
use dtq_core::types::{Event, EventCursor, EventKind, QueueName, TaskId};
use dtq_runtime::environment::signals::Signals;

use crate::cli::error::{CliError, CliResult};
use crate::cli::output::note;
use crate::cli::session::Session;
use crate::common::events::EventReader;
use crate::views;

const PAGE_SIZE: usize = 500;

/// How long one read waits for events before it checks for new queues, and how long to pause after an error of the
/// store.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The events to print.
#[derive(Debug, Clone, Args)]
pub(in crate::cli) struct Events {
    /// Print new events as they happen, until Ctrl-C
    #[arg(long, short)]
    follow: bool,

    /// With --follow, print the stored events first
    #[arg(long, requires = "follow")]
    from_start: bool,

    /// Only this queue; can be repeated [default: all queues, plus worker events]
    #[arg(long, value_name = "QUEUE")]
    queue: Vec<QueueName>,

    /// Only the task with this id, such as default:5-1796025140123-7
    #[arg(long, value_name = "ID")]
    task_id: Option<TaskId>,

    /// Only this kind, such as TASK_FAILED or failed; can be repeated
    #[arg(long, value_name = "KIND", value_parser = kind)]
    kind: Vec<EventKind>,

    /// Print one JSON object per line
    #[arg(long)]
    json: bool,
}

/// Parses the name of an event kind. The prefix `TASK_` may be omitted.
fn kind(text: &str) -> Result<EventKind, String> {
    let name = text.to_ascii_uppercase().replace('-', "_");
    let fits = |kind: &EventKind| kind.as_str() == name || kind.as_str().strip_prefix("TASK_") == Some(&name);
    let known = || EventKind::ALL.iter().map(|kind| kind.as_str()).collect::<Vec<_>>().join(", ");
    EventKind::ALL.iter().copied().find(fits).ok_or_else(|| format!("expected one of {}", known()))
}

impl Events {
    pub(super) async fn run(&self, session: &mut Session) -> CliResult {
        let queues = match &self.task_id {
            Some(id) => std::slice::from_ref(id.queue()),
            None => {
                session.check_queues_exist(&self.queue).await?;
                &self.queue
            }
        };
        let start = if self.follow && !self.from_start { EventCursor::end() } else { EventCursor::start() };
        let reader = EventReader::new(&session.client, queues, start, PAGE_SIZE).await?;
        if !self.follow {
            return self.print_stored(session, reader).await;
        }

        let mut signals = Signals::listen().map_err(CliError::failure)?;
        tokio::select! {
            result = self.print_live(session, reader) => result,
            () = signals.next() => Ok(()),
        }
    }

    /// Prints the stored events, oldest first.
    async fn print_stored(&self, session: &mut Session, mut reader: EventReader) -> CliResult {
        loop {
            let events = reader.next_page(Duration::ZERO).await?;
            if events.is_empty() {
                return Ok(());
            }
            self.print(session, &events)?;
        }
    }

    async fn print_live(&self, session: &mut Session, mut reader: EventReader) -> CliResult {
        // The first read only finds the current end of the log.
        let mut wait = Duration::ZERO;
        loop {
            match reader.next_page(wait).await {
                Ok(events) => {
                    self.print(session, &events)?;
                    wait = POLL_INTERVAL;
                }
                Err(error) if error.is_transient() => {
                    note(&format!("{error}; retrying"));
                    tokio::time::sleep(POLL_INTERVAL).await;
                }
                Err(error) => return Err(error.into()),
            }
        }
    }

    fn print(&self, session: &mut Session, events: &[Event]) -> CliResult {
        events.iter().filter(|event| self.matches(event)).try_for_each(|event| {
            if self.json { session.out.json(&views::EventView::new(event)) } else { session.out.line(&line(event)) }
        })
    }

    fn matches(&self, event: &Event) -> bool {
        if !self.kind.is_empty() && !self.kind.contains(&event.kind) {
            return false;
        }
        if self.task_id.is_some() {
            return event.task == self.task_id;
        }
        // The reader has already selected the queues. `--queue` also leaves out worker events, which have no task.
        self.queue.is_empty() || event.task.is_some()
    }
}

/// Returns false for events that can happen to a task before its first attempt.
fn belongs_to_attempt(kind: EventKind) -> bool {
    !matches!(kind, EventKind::Queued | EventKind::Requeued | EventKind::Cancelled | EventKind::Expired)
}

fn line(event: &Event) -> String {
    let subject = match (&event.task, &event.worker) {
        (Some(task), _) if belongs_to_attempt(event.kind) => format!("{task}  attempt {}", event.attempt),
        (Some(task), _) => task.to_string(),
        (None, Some(worker)) => worker.to_string(),
        (None, None) => String::new(),
    };
    format!("{}  {:<23}  {subject}", event.at, event.kind)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kinds_are_known_by_long_and_short_names() {
        for name in ["TASK_DEAD_LETTERED", "dead-lettered", "dead_lettered"] {
            assert_eq!(kind(name), Ok(EventKind::DeadLettered));
        }
        assert_eq!(kind("worker_started"), Ok(EventKind::WorkerStarted));
        assert!(kind("done").unwrap_err().contains("TASK_SUCCEEDED"));
    }
}
