//! The commands `queue pause` and `queue resume`.

use clap::Args;
use dtq_core::types::{QueueName, Status};

use super::overrides::warn_about_group;
use crate::cli::commands::PauseAction;
use crate::cli::error::CliResult;
use crate::cli::output::note;
use crate::cli::session::Session;
use crate::common::groups::queued_in;
use crate::text::phrases::count;
use crate::views::{GroupPauseOutcomeView, PauseOutcomeView};

/// The queues to pause or to resume.
#[derive(Debug, Clone, Args)]
pub(in crate::cli) struct Pause {
    /// Queue names
    #[arg(required = true, value_name = "QUEUE")]
    queues: Vec<QueueName>,

    /// Only this group, such as a tenant; repeatable
    #[arg(long, value_name = "GROUP")]
    group: Vec<String>,

    /// The reason, shown with the pause and in the audit log
    #[arg(long, value_name = "TEXT", default_value = "")]
    reason: String,

    /// Print one JSON object per line
    #[arg(long)]
    json: bool,
}

impl Pause {
    /// Pauses or resumes the queues.
    pub(super) async fn run(&self, session: &mut Session, action: PauseAction) -> CliResult {
        session.warn_about_queues(&self.queues).await?;
        for name in &self.queues {
            if self.group.is_empty() {
                self.on_queue(session, name, action).await?;
            }
            for group in &self.group {
                self.on_group(session, name, group, action).await?;
            }
        }
        Ok(())
    }

    async fn on_queue(&self, session: &mut Session, name: &QueueName, action: PauseAction) -> CliResult {
        let queue = session.client_with_actor().queue(name);
        let changed = match action {
            PauseAction::Pause => queue.pause(&*self.reason).await?,
            PauseAction::Resume => queue.resume(&*self.reason).await?,
        };
        if self.json {
            session.out.json(&PauseOutcomeView {
                queue: name.clone(),
                paused: action == PauseAction::Pause,
                changed,
            })?;
        } else {
            session.out.line(&format!("{name}: {}", outcome(action, changed)))?;
        }

        if action == PauseAction::Resume
            && let Some(groups) = super::paused_groups(session, name, &queue.limits().await?)
        {
            note(&format!("{name}: this ends the cooldowns of groups, but not their pause: {groups}"));
        }
        Ok(())
    }

    async fn on_group(&self, session: &mut Session, name: &QueueName, group: &str, action: PauseAction) -> CliResult {
        let queue = session.client_with_actor().queue(name);
        let handle = queue.group(group);
        let changed = match action {
            PauseAction::Pause => handle.pause(&*self.reason).await?,
            PauseAction::Resume => handle.resume(&*self.reason).await?,
        };
        let limits = queue.limits().await?;
        let queued = queued_in(&limits, group);
        if self.json {
            let view = GroupPauseOutcomeView {
                queue: name.clone(),
                group: group.to_owned(),
                paused: action == PauseAction::Pause,
                changed,
                queued,
            };
            session.out.json(&view)?;
        } else {
            let tasks = queued.map(|queued| format!(" ({})", count(queued, "queued task"))).unwrap_or_default();
            session.out.line(&format!("{name}, group {group:?}{tasks}: {}", outcome(action, changed)))?;
        }

        if action == PauseAction::Pause {
            // The tasks of a failing group may all be in their backoff.
            if queue.tasks().status(Status::Retrying).group(group).page(None, 1).await?.tasks.is_empty() {
                warn_about_group(name, group, queued);
            }
        } else if limits.paused.is_some() {
            note(&format!("the whole queue is still paused; run `{} queue resume {name}`", session.program));
        }
        Ok(())
    }
}

fn outcome(action: PauseAction, changed: bool) -> &'static str {
    match action {
        PauseAction::Pause if changed => "paused: running tasks will finish, but no new tasks will start",
        PauseAction::Pause => "nothing to do: it is already paused",
        PauseAction::Resume if changed => "resumed",
        PauseAction::Resume => "nothing to do: it is not paused",
    }
}
