//! The `tasks` command: lists registered tasks.

use std::panic::catch_unwind;

use clap::Args;
use dtq_core::internal::backoff;
use dtq_core::types::{OnDeadLetter, QueueName, UniqueMode};
use dtq_runtime::__private::ALL_ARGUMENTS;
use dtq_runtime::registry::Registry;
use dtq_runtime::registry::definition::{self, Definition};
use dtq_runtime::task::config::{self, ConfiguredOption, ConfiguredOptions};
use dtq_runtime::task::definition::TaskDef;
use serde::Serialize;

use super::check;
use crate::cli::error::CliResult;
use crate::cli::output::{Output, Table, name_cell, number_cell, text_cell};
use crate::cli::session::Session;
use crate::text::phrases::{count, declared_limits, duration};

/// Output options and checks.
#[derive(Debug, Clone, Args)]
pub(in crate::cli) struct Tasks {
    /// Print one JSON object per line
    #[arg(long)]
    json: bool,

    /// Run the set-up function first, to find the tasks that it registers (automatic if the program has no other tasks)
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
    pub(in crate::cli) async fn check(&self, session: &mut Session, registry: &Registry) -> CliResult {
        check::run(session, registry, &self.queue, self.json).await
    }

    pub(in crate::cli) fn list(&self, registry: &Registry, out: &mut Output) -> CliResult {
        let configured = config::configured_options();
        if self.json {
            return registry.iter().try_for_each(|task| {
                out.json(&Listed {
                    definition: Definition::of(task.signature()),
                    configured: configured.tasks.get(task.def.name).cloned().unwrap_or_default(),
                    configured_for_queue: configured.queues.get(task.def.queue).cloned().unwrap_or_default(),
                })
            });
        }
        let mut table = Table::default();
        for def in registry.iter().map(|task| &task.def) {
            table.row([
                name_cell("task", def.name),
                name_cell("queue", def.queue),
                number_cell("priority", def.priority),
                name_cell("attempts", attempts(def)),
                name_cell("backoff", definition::backoff(def).unwrap_or_default()),
                name_cell("arguments", def.arguments.join(", ")),
                text_cell("options", details(def)),
            ]);
        }
        out.table(&table, "no tasks are registered")?;
        list_configured(&configured, out)
    }
}

/// A line of `tasks --json`.
#[derive(Serialize)]
struct Listed {
    #[serde(flatten)]
    definition: Definition,
    configured: Vec<&'static ConfiguredOption>,
    configured_for_queue: Vec<&'static ConfiguredOption>,
}

/// Lists the options that do not come from the attributes, if there are any.
fn list_configured(ConfiguredOptions { tasks, queues }: &ConfiguredOptions, out: &mut Output) -> CliResult {
    if tasks.is_empty() && queues.is_empty() {
        return Ok(());
    }
    let mut table = Table::default();
    let of_tasks = tasks.iter().map(|(name, options)| (format!("task {name}"), options));
    let of_queues = queues.iter().map(|(name, options)| (format!("queue {name}"), options));
    for (owner, options) in of_tasks.chain(of_queues) {
        for ConfiguredOption { option, value, source } in options {
            table.row([
                name_cell("configured", &owner),
                name_cell("option", option),
                name_cell("value", value),
                text_cell("source", source),
            ]);
        }
    }
    out.line("")?;
    out.table(&table, "")
}

/// Formats the attempts of a task and the sum of their delays, such as `30 attempts over 18 h`.
fn attempts(def: &TaskDef) -> String {
    let Some(limit) = def.stored_policy().max_attempts else { return "no limit".to_owned() };
    let attempts = count(limit.into(), "attempt");
    let average_jitter = 0.5;
    // A custom backoff function may panic.
    match catch_unwind(|| backoff::span(&def.backoff, limit, average_jitter)) {
        Ok(Some(span)) if !span.is_zero() => format!("{attempts} over {}", duration(span)),
        _ => attempts,
    }
}

#[deny(clippy::wildcard_enum_match_arm)]
fn unique(key: &str, mode: UniqueMode) -> String {
    let key = if key == ALL_ARGUMENTS { "by all arguments".to_owned() } else { format!("{key:?}") };
    match mode {
        UniqueMode::Latest => format!("unique {key}"),
        UniqueMode::Debounce { .. } => format!("debounce {key}"),
        UniqueMode::UntilFinished => format!("unique {key} until finished"),
        UniqueMode::Period(period) => format!("unique {key} for {}", duration(period)),
        _ => format!("unique {key} ({mode:?})"),
    }
}

/// Formats the options of a task that have no column.
fn details(def: &TaskDef) -> String {
    let mut parts = Vec::new();
    if def.workflow {
        parts.push("workflow".to_owned());
    }
    if def.inline {
        parts.push("inline".to_owned());
    }
    if let Some(batch) = def.batch {
        parts.push(format!("batch of up to {}", batch.size));
        parts.extend(batch.concurrency.map(|max| format!("batch concurrency {max}")));
    }
    parts.extend(definition::recurrence(def));
    if !def.aliases.is_empty() {
        parts.push(format!("alias {}", def.aliases.join(", ")));
    }
    parts.extend(def.concurrency.map(|max| format!("concurrency {max}")));
    parts.extend(def.rate.map(|rate| format!("rate {rate}")));
    parts.extend(def.group_concurrency.map(|max| format!("group concurrency {max}")));
    parts.extend(def.group_rate.map(|rate| format!("group rate {rate}")));
    parts.extend(def.unique.map(|key| unique(key, def.unique_mode)));
    parts.extend(def.idempotency_key.map(|key| format!("idempotency key {key:?}")));
    if let Some(group) = def.group
        && let Some(on_dead_letter) = def.ordered
    {
        parts.push(if on_dead_letter == OnDeadLetter::Hold {
            format!("ordered by {group:?}; a dead letter holds its group")
        } else {
            format!("ordered by {group:?}")
        });
    }
    parts.extend(def.on_failure.map(|handler| format!("on failure {}", handler.name)));
    parts.extend(def.policy.timeout.map(|time| format!("timeout {}", duration(time))));
    parts.extend(def.policy.ttl.map(|time| format!("ttl {}", duration(time))));
    if !def.policy.dead_letter {
        parts.push("no dead letter".to_owned());
    }
    if let Some(limits) = def.queue_limits.as_ref().and_then(declared_limits) {
        parts.push(format!("queue {limits}"));
    }
    parts.join("; ")
}
