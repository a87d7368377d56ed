//! The `queue prune` command.

use bytesize::ByteSize;
use clap::Args;
use dtq_core::build;
use dtq_core::store::PruneReport;
use dtq_core::types::QueueName;
use dtq_runtime::environment::worker_settings::size;

use crate::cli::confirm::Confirmation;
use crate::cli::error::CliResult;
use crate::cli::session::Session;
use crate::common::queues::queues_or_all;
use crate::text::phrases::count;
use crate::views::PrunedView;

/// The records to delete.
#[derive(Debug, Clone, Args)]
pub(in crate::cli) struct Prune {
    /// Queue names [default: all]
    #[arg(value_name = "QUEUE")]
    queues: Vec<QueueName>,

    /// Keep the newest records up to this size in each queue, such as 10MiB
    #[arg(long, value_name = "SIZE", default_value = "0", value_parser = size)]
    keep: u64,

    /// Show how much space the records use, without deleting them
    #[arg(long)]
    dry_run: bool,

    /// The reason, for the audit log
    #[arg(long, value_name = "TEXT", default_value = "")]
    reason: String,

    #[command(flatten)]
    confirmation: Confirmation,

    /// Print one JSON object per line
    #[arg(long)]
    json: bool,
}

impl Prune {
    pub(super) async fn run(&self, session: &mut Session) -> CliResult {
        session.check_queues_exist(&self.queues).await?;
        let queues = queues_or_all(&session.client, &self.queues).await?;
        if !self.dry_run {
            self.confirm(&queues)?;
        }
        for queue in queues {
            let pruned = if self.dry_run {
                build!(PruneReport {
                    kept_bytes: session.client.store().prunable_bytes(&queue).await?,
                    ..PruneReport::default()
                })
            } else {
                session.client_with_actor().queue(&queue).prune(self.keep, &self.reason).await?
            };
            let kept = ByteSize(pruned.kept_bytes);
            if self.json {
                session.out.json(&PrunedView::new(&queue, &pruned))?;
            } else if self.dry_run {
                let excess = ByteSize(pruned.kept_bytes.saturating_sub(self.keep));
                session.out.line(&format!("{queue}: {excess} can be pruned"))?;
            } else {
                let records = count(pruned.tasks, "record");
                let freed = ByteSize(pruned.freed_bytes);
                session.out.line(&format!("{queue}: {records} pruned, {freed} freed, {kept} kept"))?;
            }
        }
        Ok(())
    }

    fn confirm(&self, queues: &[QueueName]) -> CliResult {
        let names: Vec<_> = queues.iter().map(QueueName::as_str).collect();
        let names = if names.is_empty() { "all queues".into() } else { names.join(", ") };
        let kept = if self.keep > 0 {
            format!(", except the newest {} in each queue", ByteSize(self.keep))
        } else {
            String::new()
        };
        self.confirmation.ask(&format!(
            "This deletes the records and results of finished tasks in {names}{kept}. Dead letters stay, and tasks \
             with a key lose only their arguments."
        ))
    }
}
