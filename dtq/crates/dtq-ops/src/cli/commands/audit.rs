//! The `audit` command: lists administrative actions.

use clap::Args;
use dtq_core::types::QueueName;

use crate::cli::error::CliResult;
use crate::cli::output::{Table, instant, name_column, number_column, text_column};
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
        let headings = [
            name_column("when"),
            name_column("queue"),
            name_column("action"),
            number_column("tasks"),
            name_column("by"),
            name_column("target"),
            text_column("reason"),
        ];
        let mut table = Table::new(&headings);
        for entry in &entries {
            table.row([
                instant(entry.at, now).into(),
                (&entry.queue).into(),
                entry.action.into(),
                // A pause or a limit changes no tasks.
                if entry.tasks > 0 { entry.tasks.to_string() } else { String::new() }.into(),
                (&entry.actor.name).into(),
                (&entry.target).into(),
                (&entry.actor.reason).into(),
            ]);
        }
        session.out.table(&table, "the audit log is empty")
    }
}
