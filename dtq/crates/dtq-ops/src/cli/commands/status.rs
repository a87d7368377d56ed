//! The `status` command: shows queues and workers on one screen.

use std::time::Duration;

use clap::Args;
use dtq_core::internal::times::duration;
use dtq_core::types::{QueueName, Timestamp, WorkerInfo};
use dtq_runtime::admin::unavailable::FLEET;
use dtq_runtime::environment::signals::Signals;

use super::{queue, workers};
use crate::cli::error::{CliError, CliResult};
use crate::cli::output::{Table, ago, name_cell, number_cell, span, text_cell};
use crate::cli::session::Session;
use crate::common::overview::{CheckDepth, Overview, QueueState};
use crate::text::phrases::count_are;
use crate::text::times::absolute;
use crate::views::OverviewView;

/// Output options.
#[derive(Debug, Clone, Args)]
pub(in crate::cli) struct Status {
    /// Refresh the output until Ctrl-C
    #[arg(long, short)]
    watch: bool,

    /// The refresh interval
    #[arg(long, value_name = "DURATION", default_value = "2s", value_parser = duration, requires = "watch")]
    interval: Duration,

    /// Print one JSON object per refresh
    #[arg(long)]
    json: bool,
}

impl Status {
    pub(super) async fn run(&self, session: &mut Session) -> CliResult {
        if !self.watch {
            return self.show(session).await;
        }
        let mut signals = Signals::listen().map_err(CliError::failure)?;
        let mut refreshes = tokio::time::interval(self.interval.max(Duration::from_millis(100)));
        refreshes.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                _ = refreshes.tick() => {
                    if session.out.is_terminal() && !self.json {
                        // Clears the screen.
                        session.out.write("\x1b[H\x1b[2J")?;
                    }
                    self.show(session).await?;
                }
                () = signals.next() => return Ok(()),
            }
        }
    }

    async fn show(&self, session: &mut Session) -> CliResult {
        let overview = Overview::read(&session.client, CheckDepth::Light).await?;
        if self.json {
            session.out.json(&OverviewView::new(&overview))?;
        } else {
            Self::print(session, &overview)?;
            for (name, error) in overview.missing() {
                let what =
                    if name == FLEET { "the lists of queues and workers".into() } else { format!("queue {name}") };
                session.out.line(&format!("{what} cannot be read: {error}"))?;
            }
        }
        match overview.missing().next() {
            Some((_, error)) if !self.watch => Err(error.clone().into()),
            _ => Ok(()),
        }
    }

    fn print(session: &mut Session, overview: &Overview) -> CliResult {
        let Overview { store, address, queues, .. } = overview;
        session.out.line(&format!("{} {} at {address}, {}", store.product, store.version, absolute(store.now)))?;
        session.out.write("\n")?;
        if queues.is_empty() && overview.missing().next().is_none() {
            session.out.line("no queues yet: no task has been enqueued")?;
        } else {
            session.out.table(&queue_table(queues), "")?;
            for state in queues {
                print_queue_notes(session, state, store.now)?;
            }
        }
        let retrying: u64 = queues.iter().map(|queue| queue.stats.retrying).sum();
        if retrying > 0 {
            let tasks = count_are(retrying, "task");
            session.out.line(&format!("{tasks} retrying; run `{} failures` to see why", session.program))?;
        }
        if !overview.relays.is_empty() {
            let mut line = format!("outbox: {}", overview.outbox_summary());
            if overview.relays.iter().any(|relay| relay.database_problem.is_some()) {
                line += &format!("; a relay cannot use its database: run `{} doctor`", session.program);
            }
            session.out.line(&line)?;
        }
        session.out.write("\n")?;
        print_workers(session, overview)
    }
}

/// Prints a line for each reason why a queue rejects tasks or does not start them.
fn print_queue_notes(session: &mut Session, state: &QueueState, now: Timestamp) -> CliResult {
    let QueueState { name: queue, limits, unknown, .. } = state;
    let program = session.program;
    if state.reached_depth_limit().is_some() {
        session.out.line(&format!("{queue} is full and rejects new tasks; run `{program} doctor` to see why"))?;
    }
    queue::print_pauses(session, queue, limits, now)?;
    // Paused groups also count as overridden, and `print_pauses` has reported them.
    if limits.overridden_group_count > limits.paused_group_count {
        let groups = count_are(limits.overridden_group_count, "group");
        let hint = format!("run `{program} queue overrides {queue}` for details");
        session.out.line(&format!("{queue}: {groups} overridden; {hint}"))?;
    }
    if limits.held_group_count > 0 {
        let groups = count_are(limits.held_group_count, "ordered group");
        session.out.line(&format!("{queue}: {groups} held; run `{program} doctor` to see why"))?;
    }
    if !unknown.is_empty() {
        let names = unknown.iter().map(|tasks| tasks.line(now)).collect::<Vec<_>>().join(", ");
        session.out.line(&format!("{queue}: no live worker can run {names}"))?;
    }
    Ok(())
}

fn print_workers(session: &mut Session, overview: &Overview) -> CliResult {
    let workers = &overview.workers;
    if workers.is_empty() {
        // The list is also empty if it could not be read, which `show` reports.
        return if overview.fleet_error.is_some() { Ok(()) } else { session.out.line("no live workers") };
    }
    let running = sum(workers, |worker| worker.running);
    let slots = sum(workers, |worker| worker.concurrency);
    let fleet = if workers.len() == 1 { "1 worker".into() } else { format!("{} workers", workers.len()) };
    session.out.line(&format!("{fleet}, {running} of {slots} slots busy"))?;
    session.out.table(&table(workers, overview.store.now), "")
}

fn queue_table(queues: &[QueueState]) -> Table {
    let mut table = Table::default();
    for QueueState { name, stats, oldest, .. } in queues {
        table.row([
            name_cell("queue", name),
            number_cell("queued", stats.queued),
            number_cell("oldest", oldest.map(span).unwrap_or_default()),
            number_cell("running", stats.running),
            number_cell("delayed", stats.delayed),
            number_cell("retrying", stats.retrying),
            number_cell("waiting", stats.waiting),
            number_cell("dead letters", queue::dead_letters(stats)),
        ]);
    }
    table
}

fn sum(workers: &[WorkerInfo], number: impl Fn(&WorkerInfo) -> u32) -> u64 {
    workers.iter().map(|worker| u64::from(number(worker))).sum()
}

/// Formats workers as a short table.
fn table(workers: &[WorkerInfo], now: Timestamp) -> Table {
    let mut table = Table::default();
    for worker in workers {
        let queues: Vec<_> = worker.queues.iter().map(QueueName::as_str).collect();
        table.row([
            name_cell("worker", &worker.id),
            name_cell("running", workers::slots(worker)),
            name_cell("heartbeat", ago(worker.last_heartbeat_at, now)),
            text_cell("queues", queues.join(", ")),
        ]);
    }
    table
}
