//! The `queue overrides` command, and the output about overrides that other commands share.

use std::num::NonZeroUsize;

use clap::Args;
use dtq_core::types::{GroupOverride, QueueLimits, QueueName, Timestamp};

use crate::cli::error::CliResult;
use crate::cli::output::{Cell, Table, name_cell, note, number_cell, text_cell};
use crate::cli::session::Session;
use crate::common::groups::{self, queued_in};
use crate::text::phrases::{count_are, group_name, own_limits};
use crate::text::shell;
use crate::views::GroupOverrideView;

/// The number of overrides that `queue limits` shows.
const SUMMARY_ROWS: usize = 20;

/// The page to show.
#[derive(Debug, Clone, Args)]
pub(in crate::cli) struct Overrides {
    /// The queue
    #[arg(value_name = "QUEUE")]
    queue: QueueName,

    /// Start after this group
    #[arg(long, value_name = "GROUP")]
    after: Option<String>,

    /// The maximum number of groups
    #[arg(long, value_name = "N", default_value = "50")]
    limit: NonZeroUsize,

    /// Print one JSON object per line
    #[arg(long)]
    json: bool,
}

impl Overrides {
    pub(super) async fn run(&self, session: &mut Session) -> CliResult {
        session.warn_about_queues(std::slice::from_ref(&self.queue)).await?;
        let queue = session.client.queue(&self.queue);
        let limits = queue.limits().await?;
        let (page, next) = groups::page(&queue, self.after.as_deref(), self.limit.get()).await?;
        if self.json {
            page.iter().try_for_each(|own| session.out.json(&GroupOverrideView::new(&self.queue, own, &limits)))?;
        } else {
            let now = session.now().await?;
            session.out.table(&table(&page, &limits, now), "no overrides")?;
        }
        note_next_page(session, &self.queue, next);
        Ok(())
    }
}

/// Prints the first overrides of a queue, if it has any.
pub(super) async fn show_first(
    session: &mut Session,
    queue: &QueueName,
    limits: &QueueLimits,
    now: Timestamp,
) -> CliResult {
    if limits.overridden_group_count == 0 {
        return Ok(());
    }
    let (page, next) = groups::page(&session.client.queue(queue), None, SUMMARY_ROWS).await?;
    session.out.write(&format!("\n{} overridden\n", count_are(limits.overridden_group_count, "group")))?;
    session.out.table(&table(&page, limits, now), "")?;
    note_next_page(session, queue, next);
    Ok(())
}

fn table(page: &[GroupOverride], limits: &QueueLimits, now: Timestamp) -> Table {
    let mut table = Table::default();
    for own in page {
        table.row([
            name_cell("group", group_name(&own.group)),
            number_cell("queued", Cell::optional(queued_in(limits, &own.group))),
            name_cell("limits", own_limits(own).unwrap_or_else(|| "as declared".into())),
            text_cell("paused", own.paused.as_ref().map(|pause| super::since(pause, now)).unwrap_or_default()),
        ]);
    }
    table.hide_if_empty("paused");
    table
}

fn note_next_page(session: &Session, queue: &QueueName, next: Option<String>) {
    if let Some(after) = next {
        note(&format!("for more, run: {} queue overrides {queue} {}", session.program, shell::flag("after", &after)));
    }
}

/// Prints a warning unless a group is known to have queued tasks, because its name may be mistyped.
pub(super) fn warn_about_group(queue: &QueueName, group: &str, queued: Option<u64>) {
    let doubt = match queued {
        Some(0) => "has no queued tasks",
        None => "is not among the busiest groups",
        Some(_) => return,
    };
    note(&format!("group {group:?} {doubt} in queue {queue:?}; check its name if that is unexpected"));
}
