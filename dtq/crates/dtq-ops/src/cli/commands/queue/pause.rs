//! The commands `queue pause` and `queue resume`.

use clap::Args;
use dtq_core::types::QueueName;

use crate::cli::error::CliResult;
use crate::cli::session::Session;
use crate::views::PauseOutcomeView;

/// The queues to pause or to resume.
#[derive(Debug, Clone, Args)]
pub(in crate::cli) struct Pause {
    /// Queue names
    #[arg(required = true, value_name = "QUEUE")]
    queues: Vec<QueueName>,

    /// The reason, shown with the paused queue and in the audit log
    #[arg(long, value_name = "TEXT", default_value = "")]
    reason: String,

    /// Print one JSON object per line
    #[arg(long)]
    json: bool,
}

impl Pause {
    /// Pauses or resumes the queues.
    pub(super) async fn run(&self, session: &mut Session, pause: bool) -> CliResult {
        session.warn_about_queues(&self.queues).await?;
        let client = session.client_with_actor();
        for name in &self.queues {
            let queue = client.queue(name);
            let changed = if pause { queue.pause(&*self.reason).await? } else { queue.resume(&*self.reason).await? };
            let message = match (pause, changed) {
                (true, true) => "paused: running tasks will finish, but no new tasks will start",
                (true, false) => "nothing to do: it is already paused",
                (false, true) => "resumed",
                (false, false) => "nothing to do: it is not paused",
            };
            if self.json {
                session.out.json(&PauseOutcomeView { queue: name.clone(), paused: pause, changed })?;
            } else {
                session.out.line(&format!("{name}: {message}"))?;
            }
        }
        Ok(())
    }
}
