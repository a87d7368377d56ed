//! The command `retry`: requeues finished tasks.

use clap::Args;
use serde_json::json;

use crate::admin::{RequeueError, views};
use crate::cli::failure::{Done, Failure, exit};
use crate::cli::output::note;
use crate::cli::session::Session;
use crate::store::ActionOutcome;
use crate::types::TaskId;

/// The tasks to requeue.
#[derive(Debug, Clone, Args)]
pub(in crate::cli) struct Retry {
    /// Task ids, such as default:5-1796025140123-7
    #[arg(required = true, value_name = "ID")]
    ids: Vec<TaskId>,

    /// Replace the arguments with this JSON object
    #[arg(long, value_name = "JSON")]
    arguments: Option<String>,

    /// Also requeue tasks that succeeded; their results are deleted
    #[arg(long)]
    even_succeeded: bool,

    /// The reason, for the audit log
    #[arg(long, value_name = "TEXT", default_value = "", hide_default_value = true)]
    reason: String,

    /// Print one JSON object per line
    #[arg(long)]
    json: bool,
}

impl Retry {
    /// Requeues the tasks. Their attempts start again at 1.
    pub(super) async fn run(&self, session: &mut Session) -> Done {
        let mut requeue = session.acting().requeue(self.ids.clone());
        if let Some(arguments) = &self.arguments {
            check_arguments(session, &self.ids, arguments).await?;
            requeue = requeue.arguments(arguments.clone());
        }
        let requeue = if self.even_succeeded { requeue.even_succeeded() } else { requeue };
        let outcomes = requeue.send(&*self.reason).await.map_err(refused)?;
        print(session, &self.ids, &outcomes, "requeued", self.json)
    }
}

pub(super) fn refused(error: RequeueError) -> Failure {
    match error {
        RequeueError::Store(error) => Failure::work(error),
        error => Failure::usage(error),
    }
}

/// Checks new arguments against the task functions of the given tasks, if this program has them.
async fn check_arguments(session: &Session, ids: &[TaskId], arguments: &str) -> Done {
    for id in ids {
        let Some(record) = session.client.get(id).await? else { continue };
        match session.registry.as_ref().map(|registry| registry.get(&record.task)) {
            Some(Some(task)) => task
                .check_payload(arguments.as_bytes())
                .map_err(|error| Failure::usage(format!("task {:?}: {error}", record.task)))?,
            _ => note(&format!(
                "{id}: {} does not have the task {:?}: its arguments are not checked",
                session.program, record.task
            )),
        }
    }
    Ok(())
}

/// Prints the outcome for each task. The exit code is 1 when one was not requeued.
pub(super) fn print(session: &mut Session, ids: &[TaskId], outcomes: &[ActionOutcome], done: &str, json: bool) -> Done {
    for (id, outcome) in ids.iter().zip(outcomes) {
        let words = match outcome {
            ActionOutcome::Done => done.to_owned(),
            other => other.to_string(),
        };
        match (json, outcome) {
            (true, _) => session.out.json(&json!({ "id": id, "outcome": views::outcome(outcome), "says": words }))?,
            (false, ActionOutcome::Done | ActionOutcome::Requested) => session.out.line(&format!("{id}: {words}"))?,
            (false, _) => note(&format!("{id}: {words}")),
        }
    }
    match outcomes.iter().all(|outcome| matches!(outcome, ActionOutcome::Done | ActionOutcome::Requested)) {
        true => Ok(()),
        false => Err(Failure::silent(exit::FAILURE)),
    }
}
