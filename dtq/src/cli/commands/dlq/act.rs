//! The commands `dlq requeue`, `dlq discard` and `dlq purge`.

use clap::{ArgGroup, Args};
use serde_json::json;

use crate::admin::{BulkReport, DeadLetters};
use crate::cli::commands::retry;
use crate::cli::confirm::Consent;
use crate::cli::failure::{Done, Failure, exit};
use crate::cli::filter::LetterArgs;
use crate::cli::output::note;
use crate::cli::session::Session;
use crate::client::Client;
use crate::store::ActionOutcome;
use crate::types::{QueueName, TaskId};

/// The number of error groups that a confirmation shows.
const NAMED: usize = 5;

/// The selected dead letters: by id, or by queue and filter.
#[derive(Debug, Clone, Args)]
#[command(group = ArgGroup::new("which").args(["ids", "queue"]).required(true).multiple(true))]
struct Selection {
    /// Task ids, such as default:5-1796025140123-7; or use --queue for all dead letters of a queue that match
    #[arg(conflicts_with_all = ["queue", "task", "kind", "saying", "older_than", "newer_than"], value_name = "ID")]
    ids: Vec<TaskId>,

    #[command(flatten)]
    filter: LetterArgs,

    /// The reason, for the audit log
    #[arg(long, value_name = "TEXT", default_value = "", hide_default_value = true)]
    reason: String,

    #[command(flatten)]
    consent: Consent,

    /// Print one JSON object per line
    #[arg(long)]
    json: bool,
}

impl Selection {
    /// Describes the selected dead letters and asks for confirmation. Returns false when none match.
    async fn ask(&self, session: &Session, what: &str) -> Done<bool> {
        if !self.ids.is_empty() {
            let ids: Vec<_> = self.ids.iter().map(|id| format!("\n  {id}")).collect();
            return self.consent.ask(&format!("{what}{}", ids.concat())).map(|()| true);
        }
        let mut lines = Vec::new();
        for queue in session.queues(&self.filter.queue).await? {
            let letters = self.filter.letters(&session.client, &queue);
            let found = letters.groups().await?;
            let count = found.groups.iter().map(|group| group.count).sum::<u64>() + found.others;
            if count == 0 {
                continue;
            }
            lines.push(format!("{what}: {count} of queue {queue:?} ({})", letters.filter()));
            lines.extend(found.groups.iter().take(NAMED).map(|group| {
                format!("  {:>6}  {}  {}: {}", group.count, group.task, group.kind.as_str(), group.message)
            }));
        }
        if lines.is_empty() {
            note("no dead letter matches");
            return Ok(false);
        }
        self.consent.ask(&lines.join("\n")).map(|()| true)
    }

    /// Applies an action to all selected dead letters, queue by queue.
    async fn all(&self, session: &mut Session, done: &str, act: impl AsyncFn(DeadLetters) -> Done<BulkReport>) -> Done {
        let client = session.acting();
        let mut all_done = true;
        for queue in session.queues(&self.filter.queue).await? {
            let report = act(self.filter.letters(&client, &queue)).await?;
            all_done &= report.refused.is_empty();
            self.print(session, &queue, report, done)?;
        }
        if all_done { Ok(()) } else { Err(Failure::silent(exit::FAILURE)) }
    }

    fn print(&self, session: &mut Session, queue: &QueueName, report: BulkReport, done: &str) -> Done {
        let BulkReport { done: count, left_alone, refused, .. } = report;
        if self.json {
            let refused: Vec<_> = refused.iter().map(|(id, holder)| json!({ "id": id, "holder": holder })).collect();
            return session.out.json(&json!({
                "queue": queue, "done": count, "left_alone": left_alone, "refused": refused
            }));
        }
        let mut line = format!("{queue}: {count} {done}");
        if left_alone > 0 {
            line += &format!("; {left_alone} skipped because they changed");
        }
        if !refused.is_empty() {
            line += &format!("; {} refused", refused.len());
        }
        for (id, holder) in refused {
            note(&format!("{id}: {}", ActionOutcome::KeyHeld(holder)));
        }
        session.out.line(&line)
    }

    /// Applies an action to each id.
    async fn each(
        &self,
        session: &mut Session,
        done: &str,
        act: impl AsyncFn(&Client, &TaskId) -> Done<ActionOutcome>,
    ) -> Done {
        let client = session.acting();
        let mut outcomes = Vec::new();
        for id in &self.ids {
            outcomes.push(act(&client, id).await?);
        }
        retry::print(session, &self.ids, &outcomes, done, self.json)
    }
}

/// The dead letters to requeue.
#[derive(Debug, Clone, Args)]
pub(in crate::cli) struct Requeue {
    #[command(flatten)]
    selection: Selection,
}

impl Requeue {
    pub(super) async fn run(&self, session: &mut Session) -> Done {
        let (selection, done) = (&self.selection, "requeued");
        if !selection.ids.is_empty() {
            let requeue = session.acting().requeue(selection.ids.clone());
            let outcomes = requeue.send(&*selection.reason).await.map_err(retry::refused)?;
            return retry::print(session, &selection.ids, &outcomes, done, selection.json);
        }
        match selection.ask(session, "This requeues dead letters").await? {
            true => selection.all(session, done, async |letters| Ok(letters.requeue(&*selection.reason).await?)).await,
            false => Ok(()),
        }
    }
}

/// The dead letters to discard.
#[derive(Debug, Clone, Args)]
pub(in crate::cli) struct Discard {
    #[command(flatten)]
    selection: Selection,
}

impl Discard {
    pub(super) async fn run(&self, session: &mut Session) -> Done {
        let (selection, done) = (&self.selection, "discarded");
        match selection.ask(session, "This discards dead letters").await? {
            false => Ok(()),
            true if selection.ids.is_empty() => {
                selection.all(session, done, async |letters| Ok(letters.discard(&*selection.reason).await?)).await
            }
            true => {
                selection
                    .each(session, done, async |client, id| Ok(client.discard(id, &*selection.reason).await?))
                    .await
            }
        }
    }
}

/// The dead letters to delete.
#[derive(Debug, Clone, Args)]
pub(in crate::cli) struct Purge {
    #[command(flatten)]
    selection: Selection,
}

impl Purge {
    pub(super) async fn run(&self, session: &mut Session) -> Done {
        let (selection, done) = (&self.selection, "deleted");
        match selection.ask(session, "This deletes dead letters and their records").await? {
            false => Ok(()),
            true if selection.ids.is_empty() => {
                selection.all(session, done, async |letters| Ok(letters.purge(&*selection.reason).await?)).await
            }
            true => {
                let act =
                    async |client: &Client, id: &TaskId| Ok(client.purge_dead_letter(id, &*selection.reason).await?);
                selection.each(session, done, act).await
            }
        }
    }
}
