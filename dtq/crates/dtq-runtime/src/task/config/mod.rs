//! Options from configuration: the program's `#[dtq::config]` function and its settings file replace those in the
//! attributes.
//!
//! Like an attribute, the configuration belongs to the program. It is read once, and every client and worker applies
//! it.

mod checks;
#[cfg(feature = "cli")]
mod file;
mod options;

use std::collections::BTreeMap;
use std::panic::Location;
use std::sync::OnceLock;
use std::time::Duration;

use dtq_core::internal::suggest;
use dtq_core::types::task_error::BoxError;
#[cfg(feature = "cli")]
pub use file::use_file;
use options::Settings;
pub use options::{QueueConfig, TaskConfig, describe_backoff};

use super::definition::{Defaults, Task, TaskDef};
use super::set_up_result::SetUpValue;
use super::shared_options::{QueueDef, queue_def};
use crate::environment::linked::collect;

static CONFIG: OnceLock<Result<Config, String>> = OnceLock::new();

tokio::task_local! {
    /// Set while the program's function runs.
    static IS_READING: ();
}

/// Replaces options of tasks and queues when the program starts. A
/// [`#[dtq::config]`](https://docs.rs/dtq/latest/dtq/attr.config.html) function receives it.
#[derive(Default)]
pub struct Config {
    tasks: BTreeMap<String, TaskConfig>,
    queues: BTreeMap<String, QueueConfig>,
    /// What it has read from the settings file.
    #[cfg(feature = "cli")]
    file: Vec<crate::environment::config_file::FileOption>,
}

/// An option that the configuration sets.
#[derive(Debug, Clone, serde::Serialize)]
pub struct ConfiguredOption {
    /// The name, as in the attribute.
    pub option: &'static str,
    /// The value, for people.
    pub value: String,
    /// The file and the line that set it.
    pub source: String,
}

impl Config {
    /// Returns the options of a task, to replace some of them.
    pub fn task<T: Task>(&mut self) -> &mut TaskConfig {
        self.tasks.entry(T::DEF.name.to_owned()).or_default()
    }

    /// Returns the limits of a queue, to replace some of them. Pass its name or its [`QueueDef`].
    pub fn queue(&mut self, queue: impl AsRef<str>) -> &mut QueueConfig {
        self.queues.entry(queue.as_ref().to_owned()).or_default()
    }

    /// Returns the program's configuration, which the first call reads.
    pub(crate) fn get() -> Result<&'static Self, String> {
        Self::get_or_read(Self::with_default_file)
    }

    fn get_or_read(add_file: impl FnOnce(Self) -> Result<Self, String>) -> Result<&'static Self, String> {
        // A nested call would wait for itself.
        if CONFIG.get().is_none() && IS_READING.try_with(|()| ()).is_ok() {
            return Err("a `#[dtq::config]` function cannot create a client or enqueue a task".to_owned());
        }
        let read = || add_file(IS_READING.sync_scope((), Self::from_function)?)?.checked();
        CONFIG.get_or_init(read).as_ref().map_err(String::clone)
    }

    fn from_function() -> Result<Self, String> {
        let mut config = Self::default();
        match Vec::from_iter(functions())[..] {
            [] => {}
            [function] => (function.run)(&mut config)
                .map(drop)
                .map_err(|error| format!("the configuration at {} failed: {error}", function.location))?,
            [first, second, ..] => {
                return Err(format!(
                    "the program has `#[dtq::config]` at {} and at {}: keep one, and let it call the other function",
                    first.location, second.location
                ));
            }
        }
        Ok(config)
    }

    #[cfg(not(feature = "cli"))]
    fn with_default_file(self) -> Result<Self, String> {
        crate::environment::connect::reject_file_with_options().map(|()| self)
    }

    /// Checks each value on its own.
    fn checked(self) -> Result<Self, String> {
        for (name, task) in &self.tasks {
            task.settings.check(name, &task.apply(&TaskDef::new("")), checks::invalid_value)?;
        }
        for (name, queue) in &self.queues {
            queue.0.check(name, &queue.0.apply(queue_def("")), checks::invalid_queue_value)?;
        }
        Ok(self)
    }

    /// Returns a task with its configured options.
    pub(crate) fn apply(&self, def: &TaskDef) -> TaskDef {
        let own = self.tasks.get(def.name).map_or(*def, |task| task.apply(def));
        let on_failure =
            def.on_failure.map(|handler| self.tasks.get(handler.name).map_or(handler, |task| task.as_handler(handler)));
        TaskDef { on_failure, ..own }
    }

    /// Returns an error if the configured options of a task do not fit its others. `def` must be
    /// [applied](Self::apply).
    pub(crate) fn check(&self, def: &TaskDef) -> Result<(), String> {
        self.tasks.get(def.name).map_or(Ok(()), |task| task.settings.check(def.name, def, checks::conflict))
    }

    /// Returns what a call of a task starts from.
    pub(crate) fn defaults(&self, def: &TaskDef) -> Result<Defaults<'static>, String> {
        let mut involved = [def].into_iter().chain(def.on_failure);
        if !involved.any(|def| self.tasks.contains_key(def.name)) {
            return Ok(def.defaults());
        }
        // Only the registry knows the configured limits of the queue, so only it checks the task against them.
        let def = TaskDef { queue_limits: None, ..self.apply(def) };
        self.check(&def).map(|()| def.defaults())
    }

    /// Returns a queue with its configured limits.
    pub(crate) fn apply_to_queue(&self, queue: QueueDef) -> Result<QueueDef, String> {
        let Some(QueueConfig(settings)) = self.queues.get(queue.name) else { return Ok(queue) };
        let queue = settings.apply(queue);
        settings.check(queue.name, &queue, checks::queue_conflict)?;
        Ok(queue)
    }

    /// Returns the names of the configured queues.
    pub(crate) fn queue_names(&self) -> impl Iterator<Item = &str> {
        self.queues.keys().map(String::as_str)
    }

    /// Returns an error if it names a task or a queue that is not among these.
    pub(crate) fn check_names(&self, tasks: &[&str], queues: &[&str]) -> Result<(), String> {
        self.tasks.iter().try_for_each(|(name, task)| check_name("task", name, &task.settings, tasks))?;
        self.queues.iter().try_for_each(|(name, queue)| check_name("queue", name, &queue.0, queues))
    }
}

fn check_name<D: Copy>(what: &str, name: &str, settings: &Settings<D>, known: &[&str]) -> Result<(), String> {
    let Some(ConfiguredOption { source, .. }) = settings.list().next().filter(|_| !known.contains(&name)) else {
        return Ok(());
    };
    let remedy = match suggest::nearest(name, known) {
        Some(nearest) => format!("did you mean `{nearest}`?"),
        None => "define it in the code, or give this program its own settings file with DTQ_CONFIG".to_owned(),
    };
    Err(format!("{source}: this program has no {what} named `{name}`: {remedy}"))
}

dtq_core::impl_debug!(Config { tasks: self.tasks, queues: self.queues, .. });

/// The configured options of each task and each queue, by name.
#[derive(Debug, Default)]
pub struct ConfiguredOptions {
    /// Those of tasks.
    pub tasks: BTreeMap<&'static str, Vec<&'static ConfiguredOption>>,
    /// Those of queues.
    pub queues: BTreeMap<&'static str, Vec<&'static ConfiguredOption>>,
}

/// Returns all configured options.
pub fn configured_options() -> ConfiguredOptions {
    let Ok(config) = Config::get() else { return ConfiguredOptions::default() };
    ConfiguredOptions {
        tasks: config.tasks.iter().map(|(name, task)| (name.as_str(), task.settings.list().collect())).collect(),
        queues: config.queues.iter().map(|(name, queue)| (name.as_str(), queue.0.list().collect())).collect(),
    }
}

/// A function with `#[dtq::config]`.
#[derive(Debug)]
pub struct ConfigFunction {
    run: fn(&mut Config) -> Result<SetUpValue, BoxError>,
    location: &'static Location<'static>,
}

impl ConfigFunction {
    /// Wraps a function that is defined at the caller's location.
    #[track_caller]
    pub const fn new(run: fn(&mut Config) -> Result<SetUpValue, BoxError>) -> Self {
        Self { run, location: Location::caller() }
    }
}

collect! {
    /// All linked functions with `#[dtq::config]`.
    CONFIGS: [ConfigFunction], fn functions
}

/// Returns the end of an error message that says where an option of a task is configured, if it is.
pub(crate) fn cite(task: &str, option: &str) -> Option<String> {
    let setting = Config::get().ok()?.tasks.get(task)?.settings.list().find(|set| set.option == option)?;
    Some(format!("; {} sets its `{option}`", setting.source))
}

/// Like [`cite`], if `timeout` is the configured one. Otherwise the text is empty.
pub(crate) fn cite_timeout(task: &'static str, timeout: Duration) -> String {
    let is_configured =
        Config::get().is_ok_and(|config| config.apply(&TaskDef::new(task)).policy.timeout == Some(timeout));
    cite(task, "timeout").filter(|_| is_configured).unwrap_or_default()
}
