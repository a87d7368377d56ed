//! The settings of a worker by name. This table defines their flags, their environment variables and their keys in
//! dtq.toml.

use std::collections::BTreeMap;
use std::time::Duration;

use bytesize::ByteSize;
use dtq_core::internal::times;
use dtq_core::types::QueueName;

use super::worker_config::WorkerConfig;

/// One setting of a worker.
#[derive(Debug)]
pub struct WorkerSetting {
    /// Its flag without the leading hyphens, which is also its key in dtq.toml.
    pub name: &'static str,
    /// Its description.
    pub help: &'static str,
    /// The description of its default.
    pub default: &'static str,
    setter: Setter,
}

/// A method of [`WorkerConfig`], by the kind of its value.
#[derive(Debug)]
enum Setter {
    Queues,
    QueueSlots,
    Count(fn(WorkerConfig, usize) -> WorkerConfig),
    Duration(fn(WorkerConfig, Duration) -> WorkerConfig),
    Size(fn(WorkerConfig, u64) -> WorkerConfig),
    Memory(fn(WorkerConfig, usize) -> WorkerConfig),
    Url(fn(WorkerConfig, String) -> WorkerConfig),
}

/// All settings.
pub const SETTINGS: &[WorkerSetting] = &[
    WorkerSetting {
        name: "queues",
        help: "The queues to claim tasks from, in order of preference; write NAME=WEIGHT to serve them by weight \
               instead",
        default: "the queues of the program's tasks",
        setter: Setter::Queues,
    },
    WorkerSetting {
        name: "concurrency",
        help: "The maximum number of tasks that run at once, apart from those of queues with their own slots",
        default: "64",
        setter: Setter::Count(WorkerConfig::concurrency),
    },
    WorkerSetting {
        name: "queue-slots",
        help: "Gives queues their own slots, such as video=2,mail=50",
        default: "all queues share the slots",
        setter: Setter::QueueSlots,
    },
    WorkerSetting {
        name: "threads",
        help: "The maximum number of blocking (non-async) task functions that run at once",
        default: "the number of CPU cores",
        setter: Setter::Count(WorkerConfig::threads),
    },
    WorkerSetting {
        name: "lease",
        help: "How long a lease lasts without renewal; the tasks of a dead or paused worker run again after this time",
        default: "10s",
        setter: Setter::Duration(WorkerConfig::lease),
    },
    WorkerSetting {
        name: "drain-timeout",
        help: "How long a shutdown waits for running tasks",
        default: "25s",
        setter: Setter::Duration(WorkerConfig::drain_timeout),
    },
    WorkerSetting {
        name: "cancel-grace",
        help: "How long a task may keep running after it is cancelled or loses its lease",
        default: "10s",
        setter: Setter::Duration(WorkerConfig::cancel_grace),
    },
    WorkerSetting {
        name: "subscribe-url",
        help: "The server that subscribers read messages from, as redis://HOST:PORT/DB",
        default: "the store",
        setter: Setter::Url(WorkerConfig::subscribe_url),
    },
    WorkerSetting {
        name: "outbox-poll",
        help: "How often to poll an outbox that has no due rows",
        default: "100ms",
        setter: Setter::Duration(WorkerConfig::outbox_poll),
    },
    WorkerSetting {
        name: "ready-threshold",
        help: "The worker fails its readiness probe after being unable to claim tasks for this long",
        default: "10s",
        setter: Setter::Duration(WorkerConfig::ready_threshold),
    },
    WorkerSetting {
        name: "stall-timeout",
        help: "The worker fails its liveness probe when one of its loops is stuck for this long",
        default: "2m",
        setter: Setter::Duration(WorkerConfig::stall_timeout),
    },
    WorkerSetting {
        name: "retention-size",
        help: "How much space the records of finished tasks may use in each queue",
        default: "512MiB, or a tenth of Redis's maxmemory",
        setter: Setter::Size(WorkerConfig::retention_size),
    },
    WorkerSetting {
        name: "max-result",
        help: "The largest encoded result; a larger one fails its task",
        default: "16MiB",
        setter: Setter::Memory(WorkerConfig::max_result),
    },
    WorkerSetting {
        name: "workflow-cache",
        help: "The size of the cache of suspended workflows; 0 turns it off",
        default: "16MiB",
        setter: Setter::Memory(WorkerConfig::workflow_cache),
    },
    WorkerSetting {
        name: "unknown-task-timeout",
        help: "How long a task may wait for a worker that knows it and can decode it, before it becomes a dead letter",
        default: "24h",
        setter: Setter::Duration(WorkerConfig::unknown_task_timeout),
    },
];

impl WorkerSetting {
    /// Parses a value, applies it, and validates the result.
    pub fn apply(&self, config: WorkerConfig, text: &str) -> Result<WorkerConfig, String> {
        let config = match self.setter {
            Setter::Queues => queues(config, text)?,
            Setter::QueueSlots => config.queue_slots(slots_of_queues(text)?),
            Setter::Count(set) => set(config, count(text)?),
            Setter::Duration(set) => set(config, duration(text)?),
            Setter::Size(set) => set(config, size(text)?),
            Setter::Memory(set) => set(config, size(text)?.try_into().unwrap_or(usize::MAX)),
            Setter::Url(set) => set(config, text.to_owned()),
        };
        config.check().map(|()| config)
    }

    /// Returns true if the value is a list, separated by commas.
    pub const fn is_list(&self) -> bool {
        matches!(self.setter, Setter::Queues | Setter::QueueSlots)
    }

    pub(super) const fn is_integer(&self) -> bool {
        matches!(self.setter, Setter::Count(_))
    }

    /// Returns the placeholder of the value in `--help`.
    pub const fn value_name(&self) -> &'static str {
        match self.setter {
            Setter::Queues => "NAME,...",
            Setter::QueueSlots => "NAME=N,...",
            Setter::Count(_) => "N",
            Setter::Duration(_) => "DURATION",
            Setter::Size(_) | Setter::Memory(_) => "SIZE",
            Setter::Url(_) => "URL",
        }
    }
}

fn duration(text: &str) -> Result<Duration, String> {
    times::duration(text).map_err(|error| format!("{text:?} is not a duration: {error}"))
}

/// Parses a size into bytes.
pub fn size(text: &str) -> Result<u64, String> {
    text.parse().map(|ByteSize(bytes)| bytes).map_err(|_| format!("{text:?} is not a size such as 100MiB or 2GB"))
}

fn count(text: &str) -> Result<usize, String> {
    text.trim().parse().map_err(|_| format!("{text:?} is not a whole number such as 8"))
}

fn slots_of_queues(list: &str) -> Result<BTreeMap<QueueName, usize>, String> {
    let mut found = BTreeMap::new();
    for text in list.split_terminator(',') {
        let (name, slots) =
            text.split_once('=').ok_or_else(|| format!("{text:?} is not a queue with its slots, such as video=2"))?;
        let name = QueueName::new(name.trim()).map_err(|error| format!("{text:?}: {error}"))?;
        if found.insert(name, count(slots)?).is_some() {
            return Err(format!("{text:?}: name each queue only once"));
        }
    }
    Ok(found)
}

fn queues(config: WorkerConfig, list: &str) -> Result<WorkerConfig, String> {
    let invalid = |text: &str, rule: String| format!("{text:?}: {rule}");
    if list.is_empty() {
        return Err(invalid("", "name at least one queue".into()));
    }
    let mut queues = Vec::new();
    for text in list.split(',') {
        let (name, weight) = text.split_once('=').unwrap_or((text, "1"));
        let name = QueueName::new(name.trim()).map_err(|error| invalid(text, error.to_string()))?;
        let Ok(weight @ 1..) = weight.trim().parse::<u32>() else {
            return Err(invalid(text, "a weight must be a whole number, 1 or more".into()));
        };
        queues.push((name, weight));
    }
    Ok(if list.contains('=') {
        config.weighted_queues(queues)
    } else {
        config.queues(queues.into_iter().map(|(name, _)| name))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_help_names_the_real_defaults() {
        for setting in SETTINGS.iter().filter(|setting| !setting.default.contains(' ')) {
            let config = setting.apply(WorkerConfig::new(), setting.default).unwrap();
            assert_eq!(format!("{config:?}"), format!("{:?}", WorkerConfig::new()), "{}", setting.name);
        }
    }
}
