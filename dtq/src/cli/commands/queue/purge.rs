//! The command `queue purge`.

use clap::Args;
use serde_json::json;

use crate::admin::Tasks;
use crate::cli::commands::cancel::CancelOptions;
use crate::cli::failure::Done;
use crate::cli::session::Session;
use crate::types::{QueueName, Status};

/// The waiting tasks to cancel.
#[derive(Debug, Clone, Args)]
pub(in crate::cli) struct Purge {
    /// The queue
    #[arg(value_name = "QUEUE")]
    queue: QueueName,

    /// Only tasks with this name
    #[arg(long, value_name = "NAME")]
    task: Option<String>,

    /// Cancel running tasks, too
    #[arg(long)]
    stop_running: bool,

    /// Only count the tasks
    #[arg(long)]
    dry_run: bool,

    #[command(flatten)]
    options: CancelOptions,
}

impl Purge {
    pub(super) async fn run(&self, session: &mut Session) -> Done {
        session.queues(std::slice::from_ref(&self.queue)).await?;
        let waiting = session.acting().queue(&self.queue).tasks().waiting();
        let tasks = self.task.iter().fold(waiting, Tasks::task);
        let tasks = if self.stop_running { tasks.status(Status::Running) } else { tasks };
        if !self.dry_run {
            return self.options.cancel(session, vec![(self.queue.clone(), tasks)]).await;
        }
        let (queue, count) = (&self.queue, tasks.count_to_cancel().await?);
        match self.options.json {
            true => session.out.json(&json!({ "queue": queue, "would_cancel": count })),
            false => session.out.line(&format!("{queue}: {count} would be cancelled")),
        }
    }
}
