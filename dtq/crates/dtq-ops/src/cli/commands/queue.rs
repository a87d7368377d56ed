//! The `queue` command: lists and manages queues.

mod limits;
mod overrides;
mod pause;
mod prune;

use clap::{Args, Subcommand};
use dtq_core::types::{Actor, PauseInfo, QueueLimits, QueueName, QueueStats, TaskLimit, Timestamp};

use super::PauseAction;
use crate::cli::error::CliResult;
use crate::cli::output::{Cell, Style, Table, escape, instant, name_cell, number_cell, span};
use crate::cli::session::Session;
use crate::common::queues::list_stats;
use crate::text::phrases::count_are;
use crate::views;

/// Commands for queues.
#[derive(Debug, Subcommand)]
pub(in crate::cli) enum QueueCommand {
    /// List queues with their task counts
    List(List),
    /// Pause queues, or one group: running tasks finish, but no new tasks start
    Pause(pause::Pause),
    /// Resume paused queues, or one group
    Resume(pause::Pause),
    /// Delete the backlog of a queue (all unfinished tasks that are not running), after a confirmation
    Purge(super::actions::PurgeQueue),
    /// Delete the records of finished tasks that have the default retention, to free space, after a confirmation
    Prune(prune::Prune),
    /// Show or change the limits of a queue, or of one group
    Limits(limits::Limits),
    /// List the groups that are paused or have their own limits
    Overrides(overrides::Overrides),
}

/// The queues to show.
#[derive(Debug, Clone, Args)]
pub(in crate::cli) struct List {
    /// Queue names [default: all]
    #[arg(value_name = "QUEUE")]
    queues: Vec<QueueName>,

    /// Print one JSON object per line
    #[arg(long)]
    json: bool,
}

impl QueueCommand {
    /// Returns true for commands that can be used before the first task is enqueued, and so before the store exists.
    pub(in crate::cli) fn creates_store(&self) -> bool {
        match self {
            Self::Pause(_) => true,
            Self::Limits(limits) => !limits.changes().is_empty(),
            _ => false,
        }
    }

    pub(super) async fn run(&self, session: &mut Session) -> CliResult {
        match self {
            Self::List(command) => command.run(session).await,
            Self::Pause(command) => command.run(session, PauseAction::Pause).await,
            Self::Resume(command) => command.run(session, PauseAction::Resume).await,
            Self::Purge(command) => command.run(session).await,
            Self::Prune(command) => command.run(session).await,
            Self::Limits(command) => command.run(session).await,
            Self::Overrides(command) => command.run(session).await,
        }
    }
}

impl List {
    async fn run(&self, session: &mut Session) -> CliResult {
        session.check_queues_exist(&self.queues).await?;
        let counts = list_stats(&session.client, &self.queues, &mut session.unavailable).await?;
        if self.json {
            return counts.iter().try_for_each(|(queue, stats)| session.out.json(&views::QueueView::new(queue, stats)));
        }
        session.out.table(&table(&counts), "no queues yet: no task has been enqueued")?;
        let now = session.now().await?;
        for (queue, _) in &counts {
            let limits = session.client.queue(queue).limits().await?;
            print_pauses(session, queue, &limits, now)?;
        }
        Ok(())
    }
}

/// Prints why tasks wait: a line if the queue or its groups are paused, and one for each task whose calls a service
/// refuses.
pub(super) fn print_pauses(
    session: &mut Session,
    queue: &QueueName,
    limits: &QueueLimits,
    now: Timestamp,
) -> CliResult {
    if let Some(pause) = &limits.paused {
        session.out.line(&format!("{queue:?} has been paused {}", since(pause, now)))?;
    }
    if let Some(groups) = paused_groups(session, queue, limits) {
        session.out.line(&format!("{queue}: {groups}"))?;
    }
    for task in &limits.tasks {
        if task.busiest_groups.iter().any(|group| group.rate_limited_until > Some(now)) {
            let hint = format!("run `{} queue limits {queue}` for details", session.program);
            session.out.line(&format!("groups of {} in {queue:?} are rate limited; {hint}", escape(&task.task)))?;
        }
    }
    print_rate_limited(session, queue, limits, now)
}

/// Says how many groups are paused, if any are.
fn paused_groups(session: &Session, queue: &QueueName, limits: &QueueLimits) -> Option<String> {
    if limits.paused_group_count == 0 {
        return None;
    }
    let groups = count_are(limits.paused_group_count, "group");
    Some(format!("{groups} paused; run `{} queue overrides {queue}` for details", session.program))
}

fn print_rate_limited(session: &mut Session, queue: &QueueName, limits: &QueueLimits, now: Timestamp) -> CliResult {
    for task in &limits.tasks {
        if let Some(until) = task.rate_limited_until.filter(|until| *until > now) {
            let name = escape(if task.task == TaskLimit::WHOLE_QUEUE { "every task" } else { &task.task });
            let left = span(until.since(now));
            let line = format!(
                "{name} in {queue:?} is rate limited for another {left} because a service refused a call; `queue \
                 resume` lifts the limit"
            );
            session.out.line(&line)?;
        }
    }
    Ok(())
}

/// Formats a pause as `since 2026-11-30 13:22:16Z (3m ago) by ann: the bank is down`.
fn since(pause: &PauseInfo, now: Timestamp) -> String {
    let Actor { name, reason, .. } = &pause.actor;
    let reason = if reason.is_empty() { String::new() } else { format!(": {}", escape(reason)) };
    format!("since {} by {}{reason}", instant(pause.since, now), escape(name))
}

pub(super) fn dead_letters(stats: &QueueStats) -> Cell {
    Cell::styled(stats.dead_letters, if stats.dead_letters > 0 { Style::Error } else { Style::Plain })
}

/// Formats queues as a table.
fn table(counts: &[(QueueName, QueueStats)]) -> Table {
    let mut table = Table::default();
    for (queue, stats) in counts {
        let failed = stats.failed.saturating_add(stats.dead_lettered);
        table.row([
            name_cell("queue", queue),
            number_cell("queued", stats.queued),
            number_cell("running", stats.running),
            number_cell("delayed", stats.delayed),
            number_cell("retrying", stats.retrying),
            number_cell("waiting", stats.waiting),
            number_cell("succeeded", stats.succeeded),
            number_cell("cancelled", stats.cancelled),
            number_cell("expired", stats.expired),
            number_cell("retries", stats.retries),
            number_cell(
                "failed permanently",
                Cell::styled(failed, if failed > 0 { Style::Error } else { Style::Plain }),
            ),
            number_cell("dead letters", dead_letters(stats)),
        ]);
    }
    table
}
