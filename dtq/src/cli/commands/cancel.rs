//! The command `cancel`.

use clap::{ArgGroup, Args};
use serde_json::json;

use crate::admin::{BulkReport, Tasks, views};
use crate::cli::confirm::Consent;
use crate::cli::failure::{Done, Failure, exit};
use crate::cli::filter::TaskArgs;
use crate::cli::output::note;
use crate::cli::session::Session;
use crate::store::CancelOutcome;
use crate::types::{QueueName, Status, TaskId};

/// The filters that cannot be combined with a key. No filter can be combined with ids.
const NOT_WITH_KEY: [&str; 5] = ["status", "enqueued_from", "enqueued_before", "finished_from", "finished_before"];

/// The tasks to cancel.
#[derive(Debug, Clone, Args)]
#[command(group = ArgGroup::new("which").args(["ids", "key", "queue"]).required(true).multiple(true))]
pub(in crate::cli) struct Cancel {
    /// Task ids, such as default:5-1796025140123-7; or use --key, or --queue for all unfinished tasks of a queue that
    /// match
    #[arg(conflicts_with_all = NOT_WITH_KEY, conflicts_with_all = ["key", "queue", "task"], value_name = "ID")]
    ids: Vec<TaskId>,

    /// Select the task with this idempotency key; --queue and --task narrow the search
    #[arg(long, value_name = "KEY", conflicts_with_all = NOT_WITH_KEY)]
    key: Option<String>,

    #[command(flatten)]
    filter: TaskArgs,

    #[command(flatten)]
    options: CancelOptions,
}

/// Options of commands that cancel tasks.
#[derive(Debug, Clone, Args)]
pub(super) struct CancelOptions {
    /// The reason, for the tasks' records and the audit log
    #[arg(long, value_name = "TEXT", default_value = "", hide_default_value = true)]
    reason: String,

    #[command(flatten)]
    consent: Consent,

    /// Print one JSON object per line
    #[arg(long)]
    pub(super) json: bool,

    /// Print only errors
    #[arg(long, short)]
    quiet: bool,
}

impl Cancel {
    pub(super) async fn run(&self, session: &mut Session) -> Done {
        let ids = match &self.key {
            Some(key) => vec![session.id_by_key(key, &self.filter.queue, self.filter.task.as_deref()).await?],
            None => self.ids.clone(),
        };
        if ids.is_empty() {
            return self.all(session).await;
        }
        self.options.consent.ask(&description(session, &ids).await?)?;
        let client = session.acting();
        let mut known = true;
        for id in &ids {
            let outcome = client.cancel(id, &*self.options.reason).await?;
            known &= outcome != CancelOutcome::NotFound;
            self.options.print(session, id, outcome)?;
        }
        if known { Ok(()) } else { Err(Failure::silent(exit::FAILURE)) }
    }

    /// Cancels all tasks that match the filter.
    async fn all(&self, session: &mut Session) -> Done {
        if let Some(status) = self.filter.status.iter().find(|status| status.is_terminal()) {
            return Err(Failure::usage(format!("tasks with the status {status} are finished and cannot be cancelled")));
        }
        let (client, now) = (session.acting(), session.now().await?);
        let queues = session.queues(&self.filter.queue).await?;
        let tasks = |queue| self.unfinished(self.filter.tasks(&client, queue, now));
        self.options.cancel(session, queues.iter().map(|queue| (queue.clone(), tasks(queue))).collect()).await
    }

    /// Selects the unfinished statuses when no status is given.
    fn unfinished(&self, tasks: Tasks) -> Tasks {
        match self.filter.status.is_empty() {
            true => Status::ALL.into_iter().filter(|it| !it.is_terminal()).fold(tasks, Tasks::status),
            false => tasks,
        }
    }
}

impl CancelOptions {
    /// Cancels tasks queue by queue, after a confirmation that shows their number.
    pub(super) async fn cancel(&self, session: &mut Session, wanted: Vec<(QueueName, Tasks)>) -> Done {
        let (mut found, mut lines) = (Vec::new(), String::new());
        for (queue, tasks) in wanted {
            let count = tasks.count_to_cancel().await?;
            if count > 0 {
                lines += &format!("\n  {count} of queue {queue:?} ({})", tasks.filter());
                found.push((queue, tasks));
            }
        }
        if found.is_empty() {
            note("no unfinished task matches");
            return Ok(());
        }
        self.consent.ask(&format!("This cancels unfinished tasks:{lines}"))?;
        for (queue, tasks) in found {
            let BulkReport { done, requested, left_alone, .. } = tasks.cancel(&*self.reason).await?;
            if self.json {
                session.out.json(&json!({
                    "queue": queue, "done": done, "requested": requested, "left_alone": left_alone
                }))?;
            } else if !self.quiet {
                let line = format!("{queue}: {done} cancelled, cancellation requested for {requested} running");
                session.out.line(&line)?;
            }
        }
        Ok(())
    }

    fn print(&self, session: &mut Session, id: &TaskId, outcome: CancelOutcome) -> Done {
        if self.json {
            return session.out.json(&views::CancellationView::new(id, outcome));
        }
        let words = match outcome {
            CancelOutcome::Cancelled => "cancelled".to_owned(),
            CancelOutcome::Requested => "cancellation requested".to_owned(),
            CancelOutcome::AlreadyFinished(status) => format!("nothing to do: {status} already"),
            CancelOutcome::NotFound => "unknown task".to_owned(),
        };
        match outcome {
            CancelOutcome::NotFound => note(&format!("{id}: {words}")),
            _ if self.quiet => {}
            _ => session.out.line(&format!("{id}: {words}"))?,
        }
        Ok(())
    }
}

/// Describes the tasks to cancel, for the confirmation.
async fn description(session: &Session, ids: &[TaskId]) -> Done<String> {
    let mut lines = vec![match ids.len() {
        1 => "This cancels the task".to_owned(),
        many => format!("This cancels {many} tasks:"),
    }];
    for id in ids {
        lines.push(match session.client.get(id).await? {
            Some(record) => format!("  {id}  {}  {}", record.task, record.status),
            None => format!("  {id}  (unknown task)"),
        });
    }
    Ok(lines.join("\n"))
}
