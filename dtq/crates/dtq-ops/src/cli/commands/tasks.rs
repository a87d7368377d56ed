//! The `tasks` command: lists registered tasks.

use std::panic::catch_unwind;

use clap::Args;
use dtq_core::internal::backoff;
use dtq_core::types::{OnDeadLetter, QueueName, UniqueMode};
use dtq_runtime::__private::ALL_ARGUMENTS;
use dtq_runtime::outbox::Outbox;
use dtq_runtime::registry::Registry;
use dtq_runtime::registry::definition::{self, Definition};
use dtq_runtime::task::definition::TaskDef;

use super::check;
use crate::cli::error::CliResult;
use crate::cli::output::{Output, Table, name_column, number_column, text_column};
use crate::cli::session::Session;
use crate::text::phrases::{count, declared_limits, duration};

/// Output options and checks.
#[derive(Debug, Clone, Args)]
pub(in crate::cli) struct Tasks {
    /// Print one JSON object per line
    #[arg(long)]
    json: bool,

    /// Run the set-up function first, to find the tasks that it registers and the outbox to check (automatic if the
    /// program has no other tasks)
    #[arg(long)]
    pub(in crate::cli) set_up: bool,

    /// Before a deployment, list stored tasks that this program cannot run and workflows that it cannot replay; the
    /// exit code is 1 if there are any
    #[arg(long)]
    pub(in crate::cli) check: bool,

    /// Check this queue; can be repeated [default: the queues of the program's tasks]
    #[arg(long, value_name = "QUEUE", requires = "check")]
    queue: Vec<QueueName>,
}

impl Tasks {
    /// Lists stored tasks that this program cannot run.
    pub(in crate::cli) async fn check(
        &self,
        session: &mut Session,
        registry: &Registry,
        outboxes: &[Outbox],
    ) -> CliResult {
        check::run(session, registry, outboxes, &self.queue, self.json).await
    }

    pub(in crate::cli) fn list(&self, registry: &Registry, out: &mut Output) -> CliResult {
        if self.json {
            return registry.iter().try_for_each(|task| out.json(&Definition::of(task.signature())));
        }
        let headings = [
            name_column("task"),
            name_column("queue"),
            number_column("priority"),
            name_column("attempts"),
            name_column("backoff"),
            name_column("arguments"),
            text_column("options"),
        ];
        let mut table = Table::new(&headings);
        for def in registry.iter().map(|task| &task.def) {
            table.row([
                def.name.into(),
                def.queue.into(),
                def.priority.into(),
                attempts(def).into(),
                definition::backoff(def).unwrap_or_default().into(),
                def.arguments.join(", ").into(),
                details(def).into(),
            ]);
        }
        out.table(&table, "no tasks are registered")
    }
}

/// Formats the attempts of a task and the sum of their delays, such as `30 attempts over 18 h`.
fn attempts(def: &TaskDef) -> String {
    let Some(limit) = def.stored_policy().max_attempts else { return "no limit".to_owned() };
    let attempts = count(limit.into(), "attempt");
    // A custom function may panic.
    match catch_unwind(|| backoff::span(&def.backoff, limit, 0.5)) {
        Ok(Some(span)) if !span.is_zero() => format!("{attempts} over {}", duration(span)),
        _ => attempts,
    }
}

fn unique(key: &str, mode: UniqueMode) -> String {
    let key = if key == ALL_ARGUMENTS { "by all arguments".to_owned() } else { format!("{key:?}") };
    match mode {
        UniqueMode::Latest => format!("unique {key}"),
        UniqueMode::Debounce { .. } => format!("debounce {key}"),
        UniqueMode::UntilFinished => format!("unique {key} until finished"),
        UniqueMode::Period(period) => format!("unique {key} for {}", duration(period)),
    }
}

/// Formats the options of a task that have no column.
fn details(def: &TaskDef) -> String {
    let workflow = def.workflow.then(|| "workflow".to_owned());
    let batch = def.batch.map(|batch| format!("batch of up to {}", batch.size));
    let aliases = (!def.aliases.is_empty()).then(|| format!("alias {}", def.aliases.join(", ")));
    let limit = def.concurrency.map(|max| format!("concurrency {max}"));
    let rate = def.rate.map(|rate| format!("rate {rate}"));
    let group_limit = def.group_concurrency.map(|max| format!("group concurrency {max}"));
    let group_rate = def.group_rate.map(|rate| format!("group rate {rate}"));
    let unique = def.unique.map(|key| unique(key, def.unique_mode));
    let batch_limit = def.batch.and_then(|batch| batch.concurrency).map(|max| format!("batch concurrency {max}"));
    let queue_limits = def.queue_limits.as_ref().and_then(declared_limits).map(|limits| format!("queue {limits}"));
    let key = def.idempotency_key.map(|key| format!("idempotency key {key:?}"));
    let order = def.group.zip(def.ordered).map(|(group, on_dead_letter)| match on_dead_letter {
        OnDeadLetter::Release => format!("ordered by {group:?}"),
        OnDeadLetter::Hold => format!("ordered by {group:?}; a dead letter holds its group"),
    });
    let on_failure = def.on_failure.map(|handler| format!("on failure {}", handler.name));
    let timeout = def.policy.timeout.map(|time| format!("timeout {}", duration(time)));
    let ttl = def.policy.ttl.map(|time| format!("ttl {}", duration(time)));
    let dead_letter = (!def.policy.dead_letter).then(|| "no dead letter".to_owned());
    [
        workflow,
        batch,
        batch_limit,
        definition::recurrence(def),
        aliases,
        limit,
        rate,
        group_limit,
        group_rate,
        unique,
        key,
        order,
        on_failure,
        timeout,
        ttl,
        dead_letter,
        queue_limits,
    ]
    .into_iter()
    .flatten()
    .collect::<Vec<_>>()
    .join("; ")
}
