//! The `failures` command: shows what is failing now, grouped by error.

use clap::Args;
use dtq_core::types::{QueueName, Timestamp};

use crate::cli::error::CliResult;
use crate::cli::output::{ago, note, relative};
use crate::cli::session::Session;
use crate::common::overview::{CheckDepth, Overview};
use crate::diagnostics::failures::{self, ErrorState, OngoingError};
use crate::text::phrases::count;
use crate::views::OngoingErrorView;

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
                session.out.json(&OngoingErrorView::new(error))?;
            } else {
                print(session, error, overview.now())?;
            }
        }
        if failures.errors.len() > self.limit {
            note(&format!("showing {} of {} errors; raise --limit to see more", self.limit, failures.errors.len()));
        }
        if self.json {
            return Ok(());
        }

        if failures.errors.is_empty() {
            session.out.line("no task is being retried")?;
        }
        let dead_letters = overview.queues.iter().map(|queue| queue.stats.dead_letters).sum();
        if dead_letters > 0 {
            let dead_letters = count(dead_letters, "dead letter");
            session.out.line(&format!("{dead_letters}: run `{} dlq group` to see the errors", session.program))?;
        }
        Ok(())
    }
}

fn print(session: &mut Session, error: &OngoingError, now: Timestamp) -> CliResult {
    let program = session.program;
    let mut rows = vec![
        ("pattern", error.describe_error()),
        ("latest error", error.message.lines().next().unwrap_or_default().to_owned()),
        ("in common", error.describe_shared()),
        ("blocking", error.describe_blocked()),
    ];
    rows.extend(error.last_failure_at.map(|at| ("last failure", ago(at, now))));
    rows.extend(error.last_due_at.map(|at| ("all due", relative(at, now))));
    rows.push(("example", format!("{program} get {}", error.example)));
    if error.state == ErrorState::Failing {
        rows.push(("to pause", format!("{program} {}", error.pause_command())));
    }
    if error.retrying > 0 {
        rows.push(("to retry now", format!("{program} {}", error.retry_command())));
        rows.extend(error.describe_excess().map(|excess| ("", format!("(this {excess})"))));
    }

    session.out.line(&format!("{} in {} ({})", error.describe_tasks(), error.queue, error.state.as_str()))?;
    for (label, value) in rows.iter().filter(|(_, value)| !value.is_empty()) {
        session.out.line(&format!("  {label:<12}  {value}"))?;
    }
    session.out.write("\n")
}
