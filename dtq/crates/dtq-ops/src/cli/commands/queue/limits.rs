//! The command `queue limits`.

use std::collections::BTreeMap;

use clap::Args;
use dtq_core::types::{
    GroupLimits, GroupOverride, HeldGroup, Limit, LimitChanges, LimitOverrides, PauseInfo, QueueLimits, QueueName,
    QueuedGroup, Rate, TaskLimit, Timestamp,
};
use dtq_runtime::registry::definition::Definition;
use serde::Serialize;

use super::overrides;
use crate::cli::error::CliResult;
use crate::cli::output::{Cell, Style, Table, escape, name_cell, note, number_cell, span};
use crate::cli::session::Session;
use crate::common::groups::{self, starts_per_second};
use crate::text::phrases::{count, count_are, declared_limits, group_limits, group_name, own_limits};
use crate::views;

/// The limits to show or to change.
#[derive(Debug, Clone, Args)]
pub(in crate::cli) struct Limits {
    /// The queue
    #[arg(value_name = "QUEUE")]
    queue: QueueName,

    /// Show or change the limits of this group only; they replace `group_concurrency` and `group_rate`
    #[arg(long, value_name = "GROUP")]
    group: Option<String>,

    /// Remove all of the group's own limits, except those that this command sets
    #[arg(long, requires = "group")]
    reset: bool,

    /// The depth limit: the maximum number of queued, delayed, retrying and waiting tasks
    #[arg(long, value_name = "N|none|declared", value_parser = change)]
    max_depth: Option<Change>,

    /// The concurrency limit: how many of the queue's tasks may run at once, across all workers; `none` removes the
    /// limit, and `declared` restores the one that the workers declare
    #[arg(long, value_name = "N|none|declared", value_parser = change)]
    concurrency: Option<Change>,

    /// The concurrency limit for one task name; `declared` restores the limit that the workers declare; can be
    /// repeated
    #[arg(long, value_name = "NAME=N|none|declared", value_parser = task_limit)]
    task_concurrency: Vec<(String, Option<Limit>)>,

    /// The rate limit, such as `100/m`, or `100/m,5` for a burst size of 5; `charge=100/m` limits one task name; can be
    /// repeated
    #[arg(long, value_name = "[NAME=]RATE|none|declared", value_parser = task_rate)]
    rate: Vec<(String, Option<Limit<Rate>>)>,

    /// The reason, for the audit log
    #[arg(long, value_name = "TEXT", default_value = "")]
    reason: String,

    /// Print a JSON object
    #[arg(long)]
    json: bool,
}

fn limit(text: &str) -> Result<Limit, String> {
    match text.to_lowercase().as_str() {
        "none" => Ok(Limit::Unlimited),
        number => number.parse().map(Limit::AtMost).map_err(|_| "expected a whole number, `none` or `declared`".into()),
    }
}

/// The new value of a limit, or `None` for the declared one.
type Change = Option<Limit>;

fn change(text: &str) -> Result<Change, String> {
    if text.eq_ignore_ascii_case("declared") { Ok(None) } else { limit(text).map(Some) }
}

fn task_limit(text: &str) -> Result<(String, Option<Limit>), String> {
    let (name, bound) = text.split_once('=').ok_or("expected NAME=N, NAME=none or NAME=declared")?;
    Ok((name.to_owned(), change(bound)?))
}

/// Parses a rate and its task name. The name is empty for the rate of the whole queue.
fn task_rate(text: &str) -> Result<(String, Option<Limit<Rate>>), String> {
    let (name, rate) = text.split_once('=').unwrap_or(("", text));
    let rate = match rate.to_lowercase().as_str() {
        "declared" => None,
        "none" => Some(Limit::Unlimited),
        _ => Some(Limit::AtMost(rate.parse()?)),
    };
    Ok((name.to_owned(), rate))
}

impl Limits {
    /// Changes the given limits, and prints all limits of the queue.
    pub(super) async fn run(&self, session: &mut Session) -> CliResult {
        let changes = self.changes();
        session.warn_about_queues(std::slice::from_ref(&self.queue)).await?;
        let names = self.task_concurrency.iter().map(|(name, _)| name).chain(self.rate.iter().map(|(name, _)| name));
        for name in names.filter(|name| !name.is_empty()) {
            session.warn_about_task(name).await?;
            warn_about_aliases(session, name).await?;
        }
        if let Some(group) = &self.group {
            return self.on_group(session, group, changes).await;
        }
        if !changes.is_empty() {
            session.client_with_actor().queue(&self.queue).set_limits(changes, &*self.reason).await?;
        }
        let limits = session.client.queue(&self.queue).limits().await?;
        if self.json {
            session.out.json(&views::LimitsView::new(&self.queue, &limits))
        } else {
            let now = session.now().await?;
            show(session, &self.queue, &limits, now)?;
            overrides::show_first(session, &self.queue, &limits, now).await
        }
    }

    async fn on_group(&self, session: &mut Session, group: &str, changes: LimitChanges) -> CliResult {
        let queue = session.client_with_actor().queue(&self.queue);
        let sets_limits = !changes.is_empty();
        groups::set_limits(&queue, group, changes, self.reset, &self.reason).await?;

        let own = groups::override_of(&queue, group).await?;
        let limits = queue.limits().await?;
        let queued = groups::queued_in(&limits, group);
        if sets_limits {
            overrides::warn_about_group(&self.queue, group, queued);
        }
        if self.json {
            return session.out.json(&GroupView::new(&self.queue, &own, &limits));
        }
        let now = session.now().await?;
        let mut rows = vec![
            ("queue", (&self.queue).into()),
            ("group", group_name(group).into()),
            ("paused", pause_cell(own.paused.as_ref(), now)),
            ("limits", own_limits(&own).unwrap_or_else(|| "as declared".into()).into()),
        ];
        if limits.declared.groups.has_any() {
            let shared = group_limits(own.limits_of("", limits.declared.groups));
            rows.push(("all tasks share", shared.unwrap_or_else(|| "no limit".into()).into()));
            if !own.task_concurrency.is_empty() || !own.task_rates.is_empty() {
                note("the limits for single tasks do not apply in this queue: remove them with --reset");
            }
        }
        rows.extend(queued.map(|queued| ("queued", queued.into())));
        rows.extend(limits.paused.as_ref().map(|pause| ("queue paused", pause_cell(Some(pause), now))));
        session.out.key_values(&rows)?;
        show_tasks_of_group(session, &own, &limits, now)
    }

    pub(in crate::cli) fn changes(&self) -> LimitChanges {
        let mut rates = BTreeMap::from_iter(self.rate.clone());
        let tasks = BTreeMap::from_iter(self.task_concurrency.clone());
        LimitChanges::from_overrides(LimitOverrides {
            depth: self.max_depth,
            concurrency: self.concurrency,
            rate: rates.remove(""),
            tasks,
            rates,
        })
    }
}

/// The output of `--group` with `--json`.
#[derive(Serialize)]
struct GroupView {
    #[serde(flatten)]
    overrides: views::GroupOverrideView,
    effective: Vec<EffectiveView>,
}

/// Limits that apply to a group, whether they are declared or overridden.
#[derive(Serialize)]
struct EffectiveView {
    /// `None` if all tasks of the queue share them.
    task: Option<String>,
    concurrency: Option<u32>,
    rate: Option<String>,
}

impl GroupView {
    fn new(queue: &QueueName, own: &GroupOverride, limits: &QueueLimits) -> Self {
        let of = |task: Option<&str>| {
            let GroupLimits { concurrency, rate, .. } = limits.in_group(task.unwrap_or_default(), own);
            EffectiveView { task: task.map(str::to_owned), concurrency, rate: rate.map(|rate| rate.to_string()) }
        };
        let effective = if limits.declared.groups.has_any() {
            vec![of(None)]
        } else {
            tasks_with_groups(limits).map(|task| of(Some(&task.task))).collect()
        };
        Self { overrides: views::GroupOverrideView::new(queue, own, limits), effective }
    }
}

fn tasks_with_groups(limits: &QueueLimits) -> impl Iterator<Item = &TaskLimit> {
    limits.tasks.iter().filter(|task| task.groups.is_some() || task.queued_groups > 0)
}

/// Prints the other stored names of a renamed task, to which a limit for this name does not apply.
async fn warn_about_aliases(session: &Session, name: &str) -> CliResult {
    let definition = Definition::find(&session.client, session.registry.as_ref(), name).await?;
    for other in definition.other_names(name) {
        note(&format!("tasks of this function may also be stored as {other:?}, which needs a limit of its own"));
    }
    Ok(())
}

fn pause_cell(pause: Option<&PauseInfo>, now: Timestamp) -> Cell {
    pause.map_or_else(|| "no".into(), |pause| Cell::styled(super::since(pause, now), Style::Warning))
}

fn show(session: &mut Session, queue: &QueueName, limits: &QueueLimits, now: Timestamp) -> CliResult {
    let of = |count: u64, bound: Option<u32>| match bound {
        Some(bound) => format!("{count} of {bound}"),
        None => format!("{count}, no limit"),
    };
    let declared = &limits.declared;
    let depth = of(limits.depth, limits.max_depth) + override_mark(limits.max_depth, declared.max_depth);
    let running = of(limits.running, limits.concurrency) + override_mark(limits.concurrency, declared.concurrency);
    let mut rows = vec![
        ("queue", queue.into()),
        ("paused", pause_cell(limits.paused.as_ref(), now)),
        ("depth", depth.into()),
        ("running", running.into()),
    ];
    if limits.rate.or(declared.rate).is_some() {
        rows.push(("rate", (or_no_limit(limits.rate) + override_mark(limits.rate, declared.rate)).into()));
    }
    rows.extend(declared_limits(&limits.declared).map(|text| ("declared", text.into())));
    session.out.key_values(&rows)?;
    show_task_limits(session, queue, limits, now)?;
    show_held_groups(session, limits, now)
}

fn override_mark<T: Copy + PartialEq>(effective: Option<T>, declared: Option<T>) -> &'static str {
    if declared.is_some() && effective != declared { " (overrides the declared limit)" } else { "" }
}

fn or_no_limit(bound: Option<impl ToString>) -> String {
    bound.map_or_else(|| "no limit".into(), |bound| bound.to_string())
}

/// Prints the effective and the declared limits of one group, for each task that has groups.
fn show_tasks_of_group(session: &mut Session, own: &GroupOverride, limits: &QueueLimits, now: Timestamp) -> CliResult {
    let mut table = Table::default();
    let mut notes = Vec::new();
    for task in tasks_with_groups(limits) {
        let declared = limits.of_groups(&task.task);
        let effective = limits.in_group(&task.task, own);
        let listed = task.busiest_groups.iter().find(|listed| listed.group == own.group);
        let cooldown_until = listed.and_then(|listed| listed.rate_limited_until).max(task.rate_limited_until);
        let cooldown = cooldown_until.filter(|until| *until > now).map(|until| span(until.since(now)));
        table.row([
            name_cell("task", &task.task),
            number_cell("concurrency", or_no_limit(effective.concurrency)),
            number_cell("declared", or_no_limit(declared.concurrency)),
            number_cell("rate", or_no_limit(effective.rate)),
            number_cell("declared", or_no_limit(declared.rate)),
            name_cell("cooldown", Cell::optional(cooldown)),
        ]);
        notes.extend(lower_limits(limits, task, effective));
    }
    table.hide_if_empty("cooldown");
    session.out.write("\n")?;
    session.out.table(&table, "no task of this queue is known to have groups")?;
    notes.iter().try_for_each(|note| session.out.line(note))
}

/// Describes the limits of a queue and of a task that keep a group from reaching its own.
fn lower_limits(queue: &QueueLimits, task: &TaskLimit, group: GroupLimits) -> Vec<String> {
    let name = &task.task;
    let scopes = [("queue", queue.concurrency, queue.rate), ("task", task.concurrency().bound(), task.rate().bound())];
    let mut notes = Vec::new();
    for (scope, concurrency, rate) in scopes {
        if let Some(max) = concurrency
            && group.concurrency.is_none_or(|own| max < own)
        {
            notes.push(format!("{name}: the {scope}'s lower concurrency limit of {max} also applies"));
        }
        if let Some(rate) = rate
            && starts_per_second(Some(rate)) < starts_per_second(group.rate)
        {
            notes.push(format!("{name}: the {scope}'s lower rate limit of {rate} also applies"));
        }
    }
    notes
}

/// Prints the limits by task, if there are any.
fn show_task_limits(session: &mut Session, queue: &QueueName, limits: &QueueLimits, now: Timestamp) -> CliResult {
    if limits.tasks.is_empty() {
        return Ok(());
    }
    let mut table = Table::default();
    for task in &limits.tasks {
        table.row([
            name_cell("task", &task.task),
            // The store counts the running tasks of a name only for its own concurrency limit.
            number_cell("running", Cell::optional(task.concurrency().bound().map(|_| task.running))),
            number_cell("limit", task.concurrency()),
            number_cell("declared", Cell::optional(task.declared_concurrency)),
            number_cell("override", Cell::optional(task.concurrency_override)),
            number_cell("rate", Cell::optional(task.rate().bound())),
            // Tasks with a group are listed below.
            number_cell(
                "throttled",
                Cell::optional((task.groups.is_none() || task.throttled > 0).then_some(task.throttled)),
            ),
        ]);
    }
    session.out.write("\n")?;
    session.out.table(&table, "")?;
    for task in &limits.tasks {
        if let Some(bounds) = task.groups.filter(|_| !limits.declared.groups.has_any()).and_then(group_limits) {
            session.out.write(&format!("Each group of {} has {bounds}.\n", escape(&task.task)))?;
        }
    }
    super::print_rate_limited(session, queue, limits, now)?;
    limits.tasks.iter().filter(|task| task.queued_groups > 0).try_for_each(|task| show_groups(session, task, now))
}

/// Prints the ordered groups that dead letters hold, if there are any.
fn show_held_groups(session: &mut Session, limits: &QueueLimits, now: Timestamp) -> CliResult {
    if limits.held_groups.is_empty() {
        return Ok(());
    }
    let mut table = Table::default();
    for HeldGroup { task, group, dead_letter, since, waiting, .. } in &limits.held_groups {
        table.row([
            name_cell("task", task),
            name_cell("group", group_name(group)),
            name_cell("dead letter", dead_letter),
            name_cell("held for", span(now.since(*since))),
            number_cell("waiting", waiting),
        ]);
    }
    session.out.write(&format!("\n{} held by dead letters\n", count_are(limits.held_group_count, "ordered group")))?;
    session.out.table(&table, "")
}

/// Prints the groups of a task with the most queued tasks.
fn show_groups(session: &mut Session, task: &TaskLimit, now: Timestamp) -> CliResult {
    let mut table = Table::default();
    for QueuedGroup { group, queued, rate_limited_until: cooldown_until, .. } in &task.busiest_groups {
        let cooldown = cooldown_until.map(|until| span(until.since(now))).unwrap_or_default();
        table.row([
            name_cell("group", group_name(group)),
            number_cell("queued", queued),
            name_cell("cooldown", cooldown),
        ]);
    }
    let groups = count(task.queued_groups, "group");
    session.out.write(&format!("\n{} has {groups} with queued tasks\n", escape(&task.task)))?;
    session.out.table(&table, "")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limits_are_numbers_or_words() {
        assert_eq!(limit("7"), Ok(Limit::AtMost(7)));
        assert_eq!(limit("none"), Ok(Limit::Unlimited));
        assert_eq!(task_limit("charge=declared"), Ok(("charge".into(), None)));
        assert_eq!(task_limit("billing:charge=0"), Ok(("billing:charge".into(), Some(Limit::AtMost(0)))));
        assert!(limit("-1").is_err() && limit("many").is_err() && task_limit("charge").is_err());
    }
}
