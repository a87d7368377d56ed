//! Options and parameters of a task that contradict each other.

use syn::{Expr, ExprLit, Lit};

use crate::entries::{Entry, Value, find};
use crate::errors::Errors;
use crate::function::Function;
use crate::params::{self, Argument, Param};
use crate::{determinism, values};

/// What the values of a task's options imply.
#[derive(Clone, Copy, Default)]
pub(crate) struct OptionEffects {
    /// A call may be merged into another one.
    pub(crate) merges: bool,
    /// A dead letter holds its ordered group.
    pub(crate) holds_group: bool,
    /// `batch` has a concurrency limit.
    pub(crate) limits_batches: bool,
}

/// Reports the errors that concern several options or parameters of a task.
pub(crate) fn check(
    function: &Function,
    params: &[Param],
    settings: &[Entry],
    effects: OptionEffects,
    errors: &mut Errors,
) {
    if function.body.is_none() {
        check_declaration(params, settings, errors);
    } else if params::is_workflow(params) {
        for entry in find_all(settings, &["max_attempts", "max_crashes", "concurrency", "rate", "group", "batch"]) {
            errors.at(
                &entry.key,
                "this option does not apply to a workflow: put it on the tasks that the workflow runs as steps",
            );
        }
    }
    check_implementation(function, params, errors);
    check_inline(function, params, settings, errors);
    check_batch(params, settings, errors);
    check_limits(settings, errors);
    check_order(settings, effects, errors);
    check_schedule(params, settings, errors);
    check_aliases(settings, effects, errors);
}

fn find_all<'a>(settings: &'a [Entry], names: &'a [&str]) -> impl Iterator<Item = &'a Entry> {
    names.iter().filter_map(|name| find(settings, name))
}

fn check_declaration(params: &[Param], settings: &[Entry], errors: &mut Errors) {
    const MESSAGE: &str =
        "a declaration lists only the task's arguments: move this parameter to the function with `#[dtq::implement]`";
    for param in params {
        match param {
            Param::Context(span) | Param::Flow(span) => errors.at_span(*span, MESSAGE),
            Param::State(ty) => errors.at(ty, MESSAGE),
            Param::Argument(_) => {}
        }
    }
    if let Some(entry) = find(settings, "permanent_if") {
        errors.at(
            &entry.key,
            "this option belongs on the implementation: write `#[dtq::implement(task, permanent_if = ..)]`",
        );
    }
}

/// Checks the function that implements a task or a workflow. A declaration has none.
pub(crate) fn check_implementation(function: &Function, params: &[Param], errors: &mut Errors) {
    let Some(body) = &function.body else { return };
    if params::is_workflow(params) {
        check_workflow_signature(function, params, errors);
        determinism::check_workflow(body, errors);
    } else {
        determinism::check_plain_task(body, errors);
    }
}

fn check_workflow_signature(function: &Function, params: &[Param], errors: &mut Errors) {
    if function.sig.asyncness.is_none() {
        errors.at(&function.sig.ident, "a workflow must be an `async fn`, because it awaits its steps");
    }
    for param in params {
        match param {
            Param::State(ty) => {
                errors.at(ty, "a workflow cannot take shared state: move this parameter to the step that uses it");
            }
            Param::Context(span) => errors.at_span(*span, "a workflow takes `flow: &Flow` instead of a `Context`"),
            Param::Flow(_) | Param::Argument(_) => {}
        }
    }
}

fn check_inline(function: &Function, params: &[Param], settings: &[Entry], errors: &mut Errors) {
    const NEEDS_QUEUE: &[&str] = &[
        "queue",
        "priority",
        "retention",
        "ttl",
        "concurrency",
        "rate",
        "group",
        "idempotency_key",
        "unique",
        "debounce",
        "batch",
        "on_failure",
    ];
    let Some(inline) = find(settings, "inline") else { return };
    if function.body.is_none() {
        errors.at(&inline.key, "the worker of a workflow runs its inline steps, so they need a body: remove `inline`");
    } else if params::is_workflow(params) {
        errors.at(
            &inline.key,
            "a workflow cannot be an inline step: remove `inline`, or call a helper that takes `flow`",
        );
    } else if function.sig.asyncness.is_none() {
        errors
            .at(&inline.key, "an inline step must be an `async fn`: remove `inline` from work that blocks its thread");
    }
    for entry in find_all(settings, NEEDS_QUEUE) {
        errors.at(&entry.key, format!("`{}` needs a task in a queue: remove this option, or `inline`", entry.name()));
    }
}

fn check_batch(params: &[Param], settings: &[Entry], errors: &mut Errors) {
    match (find(settings, "batch"), params::arguments(params).find(|argument| argument.each)) {
        (Some(batch), None) => {
            errors.at(
                &batch.key,
                "a batch needs an argument to collect: mark one, as in `#[each] documents: Vec<String>`",
            );
        }
        (None, Some(Argument { ident, .. })) => {
            errors.at(
                ident,
                "`#[each]` requires the `batch` option: write `#[dtq::task(batch(size = 100, wait = \"1s\"))]`",
            );
        }
        (Some(_), Some(_)) => {
            check_batch_function(params, errors);
            if let Some(entry) = find(settings, "concurrency") {
                errors.at(
                    &entry.key,
                    "this limit counts tasks: to limit the batches, move it inside `batch(size = .., ..)`",
                );
            }
            if let Some(entry) = find(settings, "group_concurrency") {
                errors.at(
                    &entry.key,
                    "this limit counts tasks, not batches, so it would only make the batches smaller: limit the \
                     batches of all groups with `concurrency` inside `batch(..)`",
                );
            }
        }
        (None, None) => {}
    }
}

/// Checks a function that has an argument with `#[each]`.
pub(crate) fn check_batch_function(params: &[Param], errors: &mut Errors) {
    if let Some(Argument { ident, .. }) = params::arguments(params).filter(|argument| argument.each).nth(1) {
        errors.at(ident, "a batch can collect only one argument: combine them in a struct or a tuple");
    }
    for param in params {
        if let Param::Context(span) = param {
            errors.at_span(
                *span,
                "a batch function runs many tasks at once, so it cannot take a `Context`: remove this parameter",
            );
        }
    }
}

pub(crate) fn check_burst(settings: &[Entry], errors: &mut Errors) {
    let Some(burst) = find(settings, "burst") else { return };
    match Vec::from_iter(find_all(settings, &["rate", "group_rate"]))[..] {
        [] => errors.at(&burst.key, "`burst` requires a rate limit: add `rate = \"100/m\"`"),
        [rate] if !matches!(&rate.value, Value::Set(rate) if values::has_burst(rate)) => {}
        _ => errors.at(
            &burst.key,
            "a burst belongs to one rate: remove `burst`, and write it in that rate, as in \"100/m, burst 10\"",
        ),
    }
}

fn check_limits(settings: &[Entry], errors: &mut Errors) {
    let find = |name| find(settings, name);
    if let Some(unique) = find("unique")
        && find("debounce").is_some()
    {
        errors.at(
            &unique.key,
            "`debounce` already makes the task unique: keep only one of the two options, with your `key`",
        );
    }
    check_burst(settings, errors);
    if find("group").is_none() {
        for entry in find_all(settings, &["group_concurrency", "group_rate", "ordered"]) {
            errors.at(&entry.key, format!("`{}` requires a group: add `group = \"{{tenant}}\"`", entry.name()));
        }
    }
}

fn check_order(settings: &[Entry], effects: OptionEffects, errors: &mut Errors) {
    let find = |name| find(settings, name);
    if find("ordered").is_none() {
        return;
    }
    for entry in find_all(settings, &["group_concurrency", "batch"]) {
        errors.at(&entry.key, "an ordered group runs one task at a time: remove this option, or `ordered`");
    }
    if effects.merges
        && let Some(entry) = find("debounce").or(find("unique"))
    {
        errors.at(
            &entry.key,
            "a later call cannot change an ordered task: remove `ordered`, or skip such calls with \
             `until = \"finished\"` inside `unique(..)`",
        );
    }
    if effects.holds_group
        && let Some(entry) = find("dead_letter")
        && is_false(entry)
    {
        errors.at(
            &entry.key,
            "only a dead letter can hold an ordered group: remove this option, or let the group continue with \
             `ordered(on_dead_letter = \"release\")`",
        );
    }
}

/// Keys, limits, the order of a group and a schedule belong to one stored name, so two names would have two of each.
fn check_aliases(settings: &[Entry], effects: OptionEffects, errors: &mut Errors) {
    const BY_STORED_NAME: &[&str] = &[
        "idempotency_key",
        "unique",
        "debounce",
        "concurrency",
        "rate",
        "group_concurrency",
        "group_rate",
        "ordered",
        "cron",
        "every",
    ];
    let Some(aliases) = find(settings, "aliases") else { return };
    let option = match find_all(settings, BY_STORED_NAME).next() {
        Some(entry) => entry.name(),
        None if effects.limits_batches => "batch(concurrency)".to_owned(),
        None => return,
    };
    errors.at(
        &aliases.key,
        format!(
            "`{option}` applies to one stored name, so this task cannot have aliases: keep its stored name with \
             `name = \"old_name\"` instead"
        ),
    );
}

fn is_false(entry: &Entry) -> bool {
    let Value::Set(value) = &entry.value else { return false };
    matches!(values::peel(value), Expr::Lit(ExprLit { lit: Lit::Bool(value), .. }) if !value.value)
}

fn check_schedule(params: &[Param], settings: &[Entry], errors: &mut Errors) {
    let cron = find(settings, "cron");
    let every = find(settings, "every");
    for (option, schedule) in [("tz", cron), ("missed", cron.or(every)), ("overlap", cron.or(every))] {
        if schedule.is_none()
            && let Some(entry) = find(settings, option)
        {
            errors.at(&entry.key, format!("`{option}` requires a schedule: add `cron = \"..\"`"));
        }
    }
    if cron.or(every).is_none() {
        return;
    }

    let set_to = |option, word| {
        find(settings, option).filter(|entry| matches!(&entry.value, Value::Set(value) if values::is_word(value, word)))
    };
    let period = params::period(params);
    let keeps_every_run = period.is_some() || set_to("missed", "all").is_some();
    let dropping = [set_to("missed", "skip"), set_to("missed", "once"), find(settings, "ttl")];
    for entry in dropping.into_iter().flatten().filter(|_| period.is_some()) {
        errors.at(&entry.key, "a function that takes a `Period` gets every one: remove this option, or the parameter");
    }
    if params::is_workflow(params)
        && !keeps_every_run
        && let Some(allow) = set_to("overlap", "allow")
    {
        errors.at(&allow.key, "the runs of a workflow would pile up while a step fails: remove this option");
    }
    if keeps_every_run && let Some(unique) = find(settings, "unique") {
        errors.at(&unique.key, "this key could drop a run: remove it, because the schedule's runs do not overlap");
    }

    let second_schedule = if cron.is_some() { every } else { None };
    for entry in second_schedule.into_iter().chain(find_all(settings, &["debounce", "idempotency_key", "group"])) {
        errors.at(
            &entry.key,
            "a scheduled task can declare only one schedule, and no key but `unique`: remove this option; a group or \
             a second schedule can be added at run time",
        );
    }
    let is_period = |argument: &Argument| period.is_some_and(|period| period.ident == argument.ident);
    for Argument { ident, .. } in params::arguments(params).filter(|argument| !argument.default && !is_period(argument))
    {
        errors.at(ident, format!("a schedule passes only a `Period`: write `#[arg(default)] {ident}`"));
    }
}
