//! Prints the report: one JSON line, and a summary.

use std::collections::BTreeMap;

use dtq::types::Status;
use serde::Serialize;

use crate::args::{Options, Persistence};
use crate::hooks;
use crate::inject::{Cause, Diary, Window};
use crate::reconcile::Balance;
use crate::recovery::Times;
use crate::tail::Observed;

/// The result of a run.
#[derive(Debug, Serialize)]
pub(crate) struct Report {
    store: &'static str,
    persistence: &'static str,
    power_loss: bool,
    replicated: bool,
    seed: u64,
    seconds: f64,
    pub(crate) accepted: u64,
    executed_once: u64,
    executed_more: u64,
    never_executed: u64,
    absorbed: u64,
    pub(crate) lost: u64,
    /// Tasks that an emulated power failure lost, and unreplicated tasks that a failover lost.
    lost_with_server: u64,
    /// Completed before such a fault removed their records.
    forgotten: u64,
    unexplained: usize,
    pub(crate) drained: bool,
    recovery_ms_median: Option<u64>,
    recovery_ms_max: Option<u64>,
    /// Unfinished runs of killed workers that another worker repeated.
    recovered: usize,
    server_recovery_ms_median: Option<u64>,
    server_recovery_ms_max: Option<u64>,
    /// The causes of repeated runs.
    repeated_by: BTreeMap<&'static str, u64>,
    /// The outcomes of the scenarios with workflows.
    workflows: BTreeMap<&'static str, u64>,
    hooks: hooks::Counts,
    /// The transactions that have committed a task to the outbox.
    commits: usize,
    succeeded: u64,
    dead_lettered: u64,
    failed: u64,
    cancelled: u64,
    expired: u64,
    reclaimed: u64,
    /// Starts that were checked: while another customer waited for its turn, and under a rate.
    starts_in_turn: u64,
    starts_at_a_rate: u64,
    unknown_answers: u64,
    refused: u64,
    kills: usize,
    stops: usize,
    deploys: usize,
    cuts: usize,
    restarts: usize,
    failovers: usize,
    slot_moves: usize,
    stalls: usize,
    dropped_bytes: u64,
}

/// The data of a report.
pub(crate) struct Findings<'a> {
    pub(crate) options: &'a Options,
    pub(crate) seconds: f64,
    pub(crate) balance: &'a Balance,
    pub(crate) observed: &'a Observed,
    pub(crate) diary: &'a Diary,
    pub(crate) workflows: &'a BTreeMap<&'static str, u64>,
    pub(crate) hooks: hooks::Counts,
    pub(crate) commits: usize,
    pub(crate) drained: bool,
    pub(crate) tasks: Times,
    pub(crate) server: Times,
    pub(crate) problems: usize,
}

impl Report {
    pub(crate) fn of(found: &Findings<'_>) -> Self {
        let balance = found.balance;
        let options = found.options;
        let count = |cause| found.diary.windows.iter().filter(|window: &&Window| window.cause == cause).count();
        let ended = |status: Status| balance.statuses.get(status.as_str()).copied().unwrap_or(0);
        Self {
            store: options.store.name(),
            persistence: name(options.persistence()),
            power_loss: options.power_loss,
            replicated: options.is_replicated(),
            seed: options.seed,
            seconds: (found.seconds * 10.0).round() / 10.0,
            accepted: balance.accepted,
            executed_once: balance.executed_once,
            executed_more: balance.executed_more,
            never_executed: balance.never_executed,
            absorbed: found.observed.absorbed,
            lost: balance.lost,
            lost_with_server: balance.lost_with_server,
            forgotten: balance.forgotten,
            unexplained: found.problems,
            drained: found.drained,
            recovery_ms_median: found.tasks.median(),
            recovery_ms_max: found.tasks.max(),
            recovered: found.tasks.count(),
            server_recovery_ms_median: found.server.median(),
            server_recovery_ms_max: found.server.max(),
            repeated_by: balance.reasons.clone(),
            workflows: found.workflows.clone(),
            hooks: found.hooks,
            commits: found.commits,
            succeeded: ended(Status::Succeeded),
            dead_lettered: ended(Status::DeadLettered),
            failed: ended(Status::Failed),
            cancelled: ended(Status::Cancelled),
            expired: ended(Status::Expired),
            reclaimed: found.observed.reclaimed,
            starts_in_turn: balance.starts.in_turn,
            starts_at_a_rate: balance.starts.rated,
            unknown_answers: balance.unknown,
            refused: balance.refused,
            kills: count(Cause::Kill),
            stops: count(Cause::Stop),
            deploys: count(Cause::Deploy),
            cuts: count(Cause::Network),
            restarts: count(Cause::Restart),
            failovers: count(Cause::Failover),
            slot_moves: count(Cause::SlotMove),
            stalls: count(Cause::Stall),
            dropped_bytes: found.diary.dropped,
        }
    }

    /// 0 when the guarantee held; 1 when it did not, or the workers did not finish; 3 when all lost tasks were
    /// not yet synced or replicated.
    pub(crate) fn exit_code(&self) -> u8 {
        match self {
            Self { unexplained: 1.., .. } | Self { drained: false, .. } => 1,
            Self { lost: 0, .. } => 0,
            Self { lost, lost_with_server, .. } if lost == lost_with_server => 3,
            _ => 1,
        }
    }

    pub(crate) fn print(&self) -> anyhow::Result<()> {
        let ms = |time: Option<u64>| time.map_or("-".into(), |time| format!("{time} ms"));
        let list = |counts: &BTreeMap<_, _>| {
            counts.iter().map(|(what, count)| format!("{count} {what}")).collect::<Vec<_>>().join(", ")
        };
        eprintln!("{} ({}), seed {}, {:.1} s", self.store, self.persistence, self.seed, self.seconds);
        eprintln!(
            "  faults      {} kills, {} stops, {} deploys, {} of the network, {} server restarts; {} stalls of the machine",
            self.kills, self.stops, self.deploys, self.cuts, self.restarts, self.stalls
        );
        eprintln!("  topology    {} failovers, {} moves of slots", self.failovers, self.slot_moves);
        eprintln!(
            "  accepted    {} (answers that did not come and were asked for again: {})",
            self.accepted, self.unknown_answers
        );
        eprintln!(
            "  executed    {} once, {} more than once, {} cancelled or expired before",
            self.executed_once, self.executed_more, self.never_executed
        );
        eprintln!("  repeated by {}", list(&self.repeated_by));
        eprintln!(
            "  ended as    {} succeeded, {} dead-lettered, {} failed, {} cancelled, {} expired",
            self.succeeded, self.dead_lettered, self.failed, self.cancelled, self.expired
        );
        eprintln!("  workflows   {}", list(&self.workflows));
        eprintln!(
            "  hooks       {} starts in order, {} `on_failure` tasks ({} after the loss of a worker)",
            self.hooks.ordered_starts, self.hooks.failures, self.hooks.failures_by_lost_workers
        );
        eprintln!("  outbox      {} commits", self.commits);
        eprintln!("  starts      {} in turn, {} at a rate", self.starts_in_turn, self.starts_at_a_rate);
        eprintln!("  absorbed    {}; reclaimed {}", self.absorbed, self.reclaimed);
        eprintln!(
            "  recovery    median {}, longest {} ({} runs of killed workers)",
            ms(self.recovery_ms_median),
            ms(self.recovery_ms_max),
            self.recovered
        );
        eprintln!(
            "  after the server's return, first success: median {}, longest {}",
            ms(self.server_recovery_ms_median),
            ms(self.server_recovery_ms_max)
        );
        eprintln!(
            "  lost        {} ({} of them to power failures or failovers, which also took the records of {} that were done)",
            self.lost, self.lost_with_server, self.forgotten
        );
        eprintln!("  unexplained {}", self.unexplained);
        println!("{}", serde_json::to_string(self)?);
        Ok(())
    }
}

fn name(persistence: Persistence) -> &'static str {
    match persistence {
        Persistence::Always => "always",
        Persistence::Everysec => "everysec",
        Persistence::None => "none",
        Persistence::Full => "full",
        Persistence::Normal => "normal",
    }
}
