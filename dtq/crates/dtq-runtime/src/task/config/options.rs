//! The options that a configuration can set.

use std::collections::BTreeMap;
use std::fmt::{self, Display};
use std::panic::Location;
use std::sync::OnceLock;
use std::time::Duration;

use dtq_core::internal::times::format_duration;
use dtq_core::types::{Backoff, MissedRunPolicy, OverlapPolicy, Rate, attempt_limit};

use super::ConfiguredOption;
use crate::task::definition::TaskDef;
use crate::task::shared_options::QueueDef;

/// The changes to a definition of the type `D`, by the names of their options.
pub(super) struct Settings<D> {
    by_option: BTreeMap<&'static str, Setting<D>>,
    /// The line of the settings file that is being read. Otherwise, the source of a value is the caller.
    pub(super) line_of_file: Option<String>,
}

struct Setting<D> {
    shown: ConfiguredOption,
    apply: Box<dyn Fn(&mut D) + Send + Sync>,
}

impl<D: Copy> Settings<D> {
    #[track_caller]
    fn set(&mut self, option: &'static str, value: String, apply: impl Fn(&mut D) + Send + Sync + 'static) {
        let caller = Location::caller();
        let source = self.line_of_file.take().unwrap_or_else(|| format!("{}:{}", caller.file(), caller.line()));
        self.by_option
            .insert(option, Setting { shown: ConfiguredOption { option, value, source }, apply: Box::new(apply) });
    }

    pub(super) fn apply(&self, mut def: D) -> D {
        self.by_option.values().for_each(|setting| (setting.apply)(&mut def));
        def
    }

    pub(super) fn list(&self) -> impl Iterator<Item = &ConfiguredOption> {
        self.by_option.values().map(|setting| &setting.shown)
    }

    /// Returns the first problem that `find` has with one of the options.
    pub(super) fn check(&self, name: &str, def: &D, find: fn(&str, &D) -> Option<String>) -> Result<(), String> {
        self.list().try_for_each(|ConfiguredOption { option, source, .. }| match find(option, def) {
            Some(problem) => Err(describe_problem(source, option, name, &problem)),
            None => Ok(()),
        })
    }
}

impl<D> Default for Settings<D> {
    fn default() -> Self {
        Self { by_option: BTreeMap::new(), line_of_file: None }
    }
}

impl<D: Copy> fmt::Debug for Settings<D> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.list()).finish()
    }
}

/// The options of one task in a [`Config`](super::Config).
///
/// Each method has the name and the meaning of an
/// [option of the attribute](https://docs.rs/dtq/latest/dtq/attr.task.html#options), and the same rules apply when the
/// program starts. Where a method takes an `Option`, `None` removes the limit.
#[derive(Debug, Default)]
pub struct TaskConfig {
    pub(super) settings: Settings<TaskDef>,
    as_handler: OnceLock<&'static TaskDef>,
}

impl TaskConfig {
    /// Sets the priority, from 0 (lowest) to 9 (highest).
    #[track_caller]
    pub fn priority(&mut self, priority: u8) -> &mut Self {
        self.set("priority", priority.to_string(), move |def| def.priority = priority)
    }

    /// Sets the number of attempts, which may be [`UNLIMITED_ATTEMPTS`](crate::UNLIMITED_ATTEMPTS).
    #[track_caller]
    pub fn max_attempts(&mut self, attempts: u32) -> &mut Self {
        let limit = attempt_limit(attempts);
        let shown = limit.map_or("unlimited".to_owned(), |limit| limit.to_string());
        self.set("max_attempts", shown, move |def| def.policy.max_attempts = limit)
    }

    /// Sets how many attempts may lose their worker.
    #[track_caller]
    pub fn max_crashes(&mut self, crashes: u32) -> &mut Self {
        self.set("max_crashes", crashes.to_string(), move |def| def.policy.max_crashes = crashes)
    }

    /// Sets the delay between attempts. A [`Backoff`] can be parsed from the syntax of the attribute.
    #[track_caller]
    pub fn backoff(&mut self, backoff: Backoff) -> &mut Self {
        self.set("backoff", describe_backoff(&backoff), move |def| def.backoff = backoff)
    }

    /// Sets the time limit of each attempt, or of a whole workflow.
    #[track_caller]
    pub fn timeout(&mut self, timeout: Option<Duration>) -> &mut Self {
        self.set("timeout", or_none(timeout.map(format_duration)), move |def| def.policy.timeout = timeout)
    }

    /// Sets the time within which the task must start.
    #[track_caller]
    pub fn ttl(&mut self, ttl: Option<Duration>) -> &mut Self {
        self.set("ttl", or_none(ttl.map(format_duration)), move |def| def.policy.ttl = ttl)
    }

    /// Sets how long the finished task is kept.
    #[track_caller]
    pub fn retention(&mut self, retention: Duration) -> &mut Self {
        self.set("retention", format_duration(retention), move |def| {
            def.policy.retention = retention;
            def.policy.keeps_record = true;
        })
    }

    /// Sets whether a task that fails permanently becomes a dead letter.
    #[track_caller]
    pub fn dead_letter(&mut self, is_kept: bool) -> &mut Self {
        self.set("dead_letter", is_kept.to_string(), move |def| def.policy.dead_letter = is_kept)
    }

    /// Sets how many of these tasks may run at once.
    #[track_caller]
    pub fn concurrency(&mut self, limit: Option<u32>) -> &mut Self {
        self.set("concurrency", or_none(limit), move |def| def.concurrency = limit)
    }

    /// Sets how often these tasks may start.
    #[track_caller]
    pub fn rate(&mut self, rate: Option<Rate>) -> &mut Self {
        self.set("rate", or_none(rate), move |def| def.rate = rate)
    }

    /// Sets or removes the burst size of the task's only rate. With both `rate` and `group_rate`, use [`Rate::burst`].
    #[track_caller]
    pub fn burst(&mut self, tasks: impl Into<Option<u32>>) -> &mut Self {
        let tasks = tasks.into();
        self.set("burst", or_none(tasks), move |def| def.burst = tasks)
    }

    /// Sets how many tasks of each group may run at once.
    #[track_caller]
    pub fn group_concurrency(&mut self, limit: Option<u32>) -> &mut Self {
        self.set("group_concurrency", or_none(limit), move |def| def.group_concurrency = limit)
    }

    /// Sets how often the tasks of each group may start.
    #[track_caller]
    pub fn group_rate(&mut self, rate: Option<Rate>) -> &mut Self {
        self.set("group_rate", or_none(rate), move |def| def.group_rate = rate)
    }

    /// Replaces the schedule with a cron expression, or removes it.
    #[track_caller]
    pub fn cron(&mut self, expression: Option<&str>) -> &mut Self {
        let expression = expression.map(|text| &*text.to_owned().leak());
        self.set("cron", or_none(expression), move |def| def.cron = expression)
    }

    /// Sets the time zone of `cron`, such as `Europe/Berlin`.
    #[track_caller]
    pub fn tz(&mut self, zone: &str) -> &mut Self {
        let zone: &'static str = zone.to_owned().leak();
        self.set("tz", zone.to_owned(), move |def| def.tz = zone)
    }

    /// Replaces the schedule with an interval of at least a second, or removes it.
    #[track_caller]
    pub fn every(&mut self, interval: Option<Duration>) -> &mut Self {
        self.set("every", or_none(interval.map(format_duration)), move |def| def.every = interval)
    }

    /// Sets what happens to missed runs of the schedule.
    #[track_caller]
    pub fn missed(&mut self, policy: MissedRunPolicy) -> &mut Self {
        self.set("missed", policy.as_str().to_owned(), move |def| def.missed = policy)
    }

    /// Sets what happens when the task of the previous run has not finished.
    #[track_caller]
    pub fn overlap(&mut self, policy: OverlapPolicy) -> &mut Self {
        self.set("overlap", policy.as_str().to_owned(), move |def| def.overlap = policy)
    }

    #[track_caller]
    fn set(
        &mut self,
        option: &'static str,
        value: String,
        apply: impl Fn(&mut TaskDef) + Send + Sync + 'static,
    ) -> &mut Self {
        self.settings.set(option, value, apply);
        self
    }

    pub(super) fn apply(&self, def: &TaskDef) -> TaskDef {
        let has_schedule = self.settings.list().any(|set| matches!(set.option, "cron" | "every"));
        let def = TaskDef { has_only_configured_limits: !def.has_limits(), ..*def };
        self.settings.apply(if has_schedule { TaskDef { cron: None, every: None, ..def } } else { def })
    }

    /// Like [`Self::apply`], for the `on_failure` option of other tasks.
    pub(super) fn as_handler(&self, def: &TaskDef) -> &'static TaskDef {
        self.as_handler.get_or_init(|| Box::leak(Box::new(self.apply(def))))
    }
}

/// The limits of one queue in a [`Config`](super::Config).
///
/// Each method has the name and the meaning of an option of
/// [`dtq::queue!`](https://docs.rs/dtq/latest/dtq/macro.queue.html). `None` removes a limit.
#[derive(Debug, Default)]
pub struct QueueConfig(pub(super) Settings<QueueDef>);

impl QueueConfig {
    /// Sets how many of its tasks may run at once.
    #[track_caller]
    pub fn concurrency(&mut self, limit: Option<u32>) -> &mut Self {
        self.0.set("concurrency", or_none(limit), move |queue| queue.concurrency = limit);
        self
    }

    /// Sets how often its tasks may start.
    #[track_caller]
    pub fn rate(&mut self, rate: Option<Rate>) -> &mut Self {
        self.0.set("rate", or_none(rate), move |queue| queue.rate = rate);
        self
    }

    /// Sets how many tasks of each group may run at once, whatever their names are.
    #[track_caller]
    pub fn group_concurrency(&mut self, limit: Option<u32>) -> &mut Self {
        self.0.set("group_concurrency", or_none(limit), move |queue| queue.group_concurrency = limit);
        self
    }

    /// Sets how often the tasks of each group may start, whatever their names are.
    #[track_caller]
    pub fn group_rate(&mut self, rate: Option<Rate>) -> &mut Self {
        self.0.set("group_rate", or_none(rate), move |queue| queue.group_rate = rate);
        self
    }

    /// Sets or removes the burst size of the queue's only rate. With both `rate` and `group_rate`, use [`Rate::burst`].
    #[track_caller]
    pub fn burst(&mut self, tasks: impl Into<Option<u32>>) -> &mut Self {
        let tasks = tasks.into();
        self.0.set("burst", or_none(tasks), move |queue| queue.burst = tasks);
        self
    }

    /// Sets how many tasks may wait.
    #[track_caller]
    pub fn max_depth(&mut self, limit: Option<u32>) -> &mut Self {
        self.0.set("max_depth", or_none(limit), move |queue| queue.max_depth = limit);
        self
    }
}

/// Formats a problem with an option of the task or the queue `name`.
pub(super) fn describe_problem(source: &str, option: &str, name: &str, problem: &str) -> String {
    format!("{source}: `{option}` of `{name}`: {problem}")
}

fn or_none(value: Option<impl Display>) -> String {
    value.map_or("none".to_owned(), |value| value.to_string())
}

/// Formats a backoff for people.
#[deny(clippy::wildcard_enum_match_arm)]
pub fn describe_backoff(backoff: &Backoff) -> String {
    let show = humantime::format_duration;
    match backoff {
        Backoff::Exponential { base, factor, cap, jitter, .. } => {
            format!("exponential {} x{factor} to {} ±{:.0}%", show(*base), show(*cap), jitter * 100.0)
        }
        Backoff::Linear { step, cap, .. } => format!("linear {} to {}", show(*step), show(*cap)),
        Backoff::Fixed(delay) => format!("fixed {}", show(*delay)),
        Backoff::Custom(_) => "custom function".into(),
        other => format!("{other:?}"),
    }
}
