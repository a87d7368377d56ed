//! The `audit` command: lists administrative actions.

use clap::Args;
use dtq_core::types::QueueName;

use crate::cli::error::CliResult;
use crate::cli::output::{Table, instant, name_cell, number_cell, text_cell};
use crate::cli::session::Session;
use crate::common::queues::list_audit_entries;
use crate::views;

/// The entries to list.
#[derive(Debug, Clone, Args)]
pub(in crate::cli) struct Audit {
    /// Only this queue; can be repeated [default: all]
    #[arg(long, value_name = "QUEUE")]
    queue: Vec<QueueName>,

    /// The maximum number of entries
    #[arg(long, value_name = "N", default_value_t = 50)]
    limit: usize,

    /// Print one JSON object per line
    #[arg(long)]
    json: bool,
}

impl Audit {
    /// Lists the entries, newest first.
    pub(super) async fn run(&self, session: &mut Session) -> CliResult {
        session.check_queues_exist(&self.queue).await?;
        let entries = list_audit_entries(&session.client, &self.queue, self.limit, &mut session.unavailable).await?;
        if self.json {
            return entries.iter().try_for_each(|entry| session.out.json(&views::AuditEntryView::new(entry)));
        }
        let now = session.now().await?;
        let mut table = Table::default();
        for entry in &entries {
            table.row([
                name_cell("when", instant(entry.at, now)),
                name_cell("queue", &entry.queue),
                name_cell("action", entry.action),
                // A pause or a limit changes no tasks.
                number_cell("tasks", if entry.tasks > 0 { entry.tasks.to_string() } else { String::new() }),
                name_cell("by", &entry.actor.name),
                name_cell("target", &entry.target),
                text_cell("reason", &entry.actor.reason),
            ]);
        }
        session.out.table(&table, "the audit log is empty")
    }
}
