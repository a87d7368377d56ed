//! The `failures` command: shows the retries, the dead letters and the expired tasks, grouped by error.

use clap::Args;
use dtq_core::types::{QueueName, Timestamp};

use crate::cli::error::CliResult;
use crate::cli::output::note;
use crate::cli::session::Session;
use crate::common::overview::{CheckDepth, Overview};
use crate::diagnostics::failures::{self, CommonError};
use crate::views::CommonErrorView;

/// The errors to show.
#[derive(Debug, Clone, Args)]
pub(in crate::cli) struct Failures {
    /// Only these queues, separated by commas
    #[arg(long, value_name = "QUEUE", value_delimiter = ',')]
    queue: Vec<QueueName>,

    /// The maximum number of errors
    #[arg(long, value_name = "N", default_value_t = 10)]
    limit: usize,

    /// Print one JSON object per line
    #[arg(long)]
    json: bool,
}

impl Failures {
    pub(super) async fn run(&self, session: &mut Session) -> CliResult {
        session.check_queues_exist(&self.queue).await?;
        let mut overview = Overview::read(&session.client, CheckDepth::Full).await?;
        if !self.queue.is_empty() {
            overview.queues.retain(|queue| self.queue.contains(&queue.name));
            overview.unreadable.retain(|(queue, _)| self.queue.contains(queue));
        }
        let failures = failures::Failures::read(&session.client, &overview).await?;
        session.unavailable = failures.unavailable(&overview);

        for error in failures.errors.iter().take(self.limit) {
            if self.json {
                session.out.json(&CommonErrorView::new(error))?;
            } else {
                print(session, error, overview.now())?;
            }
        }
        if failures.errors.len() > self.limit {
            note(&format!("showing {} of {} errors; raise --limit to see more", self.limit, failures.errors.len()));
        }
        if failures.errors.is_empty() && !self.json {
            session.out.line("no retries and no dead letters")?;
        }
        Ok(())
    }
}

fn print(session: &mut Session, error: &CommonError, now: Timestamp) -> CliResult {
    let program = session.program;
    let mut rows = vec![("Error", error.message.lines().next().unwrap_or_default().to_owned())];
    rows.extend(error.facts(now));
    rows.push(("Example", format!("{program} get {}", error.example)));
    if error.may_need_pause() {
        rows.push(("To pause", format!("{program} {}", error.pause_command())));
    }
    for (label, command, tasks, applies) in [
        ("To retry now", "run-now", &error.retries, error.retries.count > 0),
        ("To requeue", "requeue", &error.dead_letters, error.can_requeue),
        ("To discard", "dlq discard", &error.dead_letters, error.ends_with_discard()),
    ] {
        if applies {
            rows.push((label, format!("{program} {}", tasks.command(command))));
            rows.extend(tasks.describe_excess().map(|excess| ("", format!("(this {excess})"))));
        }
    }

    session.out.line(&format!("{} in {}", error.state.as_str(), error.queue))?;
    for (label, value) in rows {
        session.out.line(&format!("  {label:<17}  {value}"))?;
    }
    session.out.write("\n")
}
