//! Settings from flags, environment variables, dtq.toml and defaults, in this order. An error names the setting and its
//! source.

use std::ffi::OsString;
use std::io::IsTerminal;
use std::path::PathBuf;
use std::time::Duration;

use bytesize::ByteSize;
use dtq_core::types::QueueName;
use dtq_runtime::environment::config_file::ConfigFile;
use dtq_runtime::environment::connect::{DEFAULT_URL, named_config_file};
use dtq_runtime::worker::WorkerConfig;
use tracing::Dispatch;
use tracing::level_filters::LevelFilter;
use tracing_log::{AsLog, LogTracer};
use tracing_subscriber::EnvFilter;

use super::args::{StoreArgs, WorkerArgs};
use super::log_escaping::{EscapedFields, EscapedJson};

/// The filter that enables the spans of attempts.
const ATTEMPT_SPANS: &str = "dtq::attempt=error";

/// A value and its source.
#[derive(Debug)]
pub(super) struct Setting<T> {
    pub(super) value: T,
    pub(super) source: String,
}

/// The settings file, which applies where no flag and no variable is set.
#[derive(Debug)]
pub(super) struct Sources {
    file: ConfigFile,
    path: PathBuf,
}

impl Sources {
    /// Reads the settings file.
    pub(super) fn read(args: &StoreArgs) -> Result<Self, String> {
        let (file, path) = ConfigFile::read(args.config.clone().or_else(named_config_file).as_deref())?;
        Ok(Self { file, path })
    }

    /// Returns the store's URL. An empty URL counts as not set, so that the next source applies.
    pub(super) fn url(&self, args: &StoreArgs) -> Result<Setting<String>, String> {
        let given = |url: &String| !url.is_empty();
        let flag = args.url.clone().filter(given);
        let file = self.file.url().map(str::to_owned);
        let found = self.pick("url", flag, None)?.filter(|found| given(&found.value));
        let found = found.or(file.map(|value| Setting { value, source: self.path.display().to_string() }));
        Ok(found.unwrap_or_else(|| Setting { value: DEFAULT_URL.into(), source: "the default".into() }))
    }

    /// Returns the settings of the HTTP API. Without an address, it gets the given one.
    ///
    /// The address in the settings file is ignored without the feature, because programs may share the file.
    pub(super) fn web(
        &self,
        flag: Option<String>,
        label: Option<String>,
        default: &str,
    ) -> Result<WebSettings, String> {
        let in_file = self.file.listen.clone().filter(|_| cfg!(feature = "web"));
        let listen = self.pick("listen", flag, in_file)?.filter(|found| !found.value.is_empty());
        let listen = listen.unwrap_or_else(|| Setting { value: default.into(), source: "the default".into() });
        let label = self.pick("label", label, self.file.label.clone())?.map(|found| found.value).unwrap_or_default();
        Ok(WebSettings { listen, label, keys: self.pick("keys", None, self.file.keys.clone())? })
    }

    /// Returns the value from the first source that has one.
    fn pick<T: Variable>(&self, name: &str, flag: Option<T>, file: Option<T>) -> Result<Option<Setting<T>>, String> {
        if let Some(value) = flag {
            return Ok(Some(Setting { value, source: format!("--{name}") }));
        }
        let source = format!("DTQ_{}", name.to_uppercase().replace('-', "_"));
        if let Some(text) = std::env::var_os(&source) {
            let value = T::read(text).ok_or_else(|| format!("{name} (from {source}): the value is not valid UTF-8"))?;
            return Ok(Some(Setting { value, source }));
        }
        Ok(file.map(|value| Setting { value, source: self.path.display().to_string() }))
    }
}

/// Types that can be read from an environment variable.
trait Variable: Sized {
    /// Returns `None` when the text is invalid.
    fn read(text: OsString) -> Option<Self>;
}

impl Variable for String {
    fn read(text: OsString) -> Option<Self> {
        text.into_string().ok()
    }
}

impl Variable for PathBuf {
    fn read(text: OsString) -> Option<Self> {
        Some(text.into())
    }
}

impl Variable for Vec<String> {
    fn read(text: OsString) -> Option<Self> {
        Some(String::read(text)?.split(',').map(str::to_owned).collect())
    }
}

/// The settings of the HTTP API.
#[derive(Debug)]
pub(super) struct WebSettings {
    pub(super) listen: Setting<String>,
    #[cfg_attr(not(feature = "web"), expect(dead_code, reason = "no server reads it"))]
    pub(super) label: String,
    #[cfg_attr(not(feature = "web"), expect(dead_code, reason = "no server reads them"))]
    pub(super) keys: Option<Setting<Vec<String>>>,
}

/// The settings of a worker.
#[derive(Debug)]
pub(super) struct Settings {
    pub(super) worker: WorkerConfig,
    pub(super) ready_file: Option<Setting<PathBuf>>,
    pub(super) web: Option<WebSettings>,
    json_logs: bool,
}

impl Settings {
    pub(super) fn read(sources: &Sources, flags: WorkerArgs) -> Result<Self, String> {
        let file = &sources.file;
        let mut worker = WorkerConfig::new();
        if let Some(found) = sources.pick("queues", flags.queues, file.queues.clone())? {
            worker = queues(worker, &found)?;
        }
        let in_file = |number: Option<usize>| number.map(|number| number.to_string());
        if let Some(found) = sources.pick("concurrency", flags.concurrency, in_file(file.concurrency))? {
            worker.concurrency = count("concurrency", &found)?;
        }
        if let Some(found) = sources.pick("threads", flags.threads, in_file(file.threads))? {
            worker.threads = count("threads", &found)?;
        }
        if let Some(found) = sources.pick("lease", flags.lease, file.lease.clone())? {
            worker.lease = duration("lease", &found)?;
            // All earlier settings are valid, so an error concerns the lease.
            worker.check().map_err(|rule| format!("lease (from {}): {rule}", found.source))?;
        }
        if let Some(found) = sources.pick("drain-timeout", flags.drain_timeout, file.drain_timeout.clone())? {
            worker.drain_timeout = duration("drain-timeout", &found)?;
        }
        if let Some(found) = sources.pick("cancel-grace", flags.cancel_grace, file.cancel_grace.clone())? {
            worker.cancel_grace = duration("cancel-grace", &found)?;
        }
        if let Some(found) = sources.pick("outbox-poll", flags.outbox_poll, file.outbox_poll.clone())? {
            worker.outbox_poll = duration("outbox-poll", &found)?;
            worker.check().map_err(|rule| format!("outbox-poll (from {}): {rule}", found.source))?;
        }
        if let Some(found) = sources.pick("ready-threshold", flags.ready_threshold, file.ready_threshold.clone())? {
            worker.ready_threshold = duration("ready-threshold", &found)?;
            worker.check().map_err(|rule| format!("ready-threshold (from {}): {rule}", found.source))?;
        }
        if let Some(found) = sources.pick("stall-timeout", flags.stall_timeout, file.stall_timeout.clone())? {
            worker.stall_timeout = duration("stall-timeout", &found)?;
            worker.check().map_err(|rule| format!("stall-timeout (from {}): {rule}", found.source))?;
        }
        if let Some(found) = sources.pick("retention-size", flags.retention_size, file.retention_size.clone())? {
            let bytes =
                size(&found.value).map_err(|error| format!("retention-size (from {}): {error}", found.source))?;
            worker.retention_size = Some(bytes);
        }
        if let Some(found) =
            sources.pick("unknown-task-timeout", flags.unknown_task_timeout, file.unknown_task_timeout.clone())?
        {
            worker.unknown_task_timeout = duration("unknown-task-timeout", &found)?;
        }
        if let Some(found) = sources.pick("subscribe-url", flags.subscribe_url, file.subscribe_url.clone())? {
            worker = worker.subscribe_url(found.value);
        }
        // An empty path counts as not set.
        let ready_file = sources.pick("ready-file", flags.ready_file, file.ready_file.clone())?;
        let ready_file = ready_file.filter(|found| !found.value.as_os_str().is_empty());
        let json_logs = sources.pick("log-format", flags.log_format, file.log_format.clone())?;
        let json_logs = json_logs.map_or(Ok(false), |found| json("log-format", &found))?;
        let web = Some(sources.web(flags.listen, flags.label, "")?).filter(|web| !web.listen.value.is_empty());
        Ok(Self { worker, ready_file, web, json_logs })
    }

    /// Returns the `tracing` subscriber of the worker.
    pub(super) fn logging(&self) -> Dispatch {
        logging(self.json_logs)
    }
}

/// Returns a `tracing` subscriber that writes log lines to standard error, filtered by `RUST_LOG`.
pub(super) fn logging(json: bool) -> Dispatch {
    let filter = EnvFilter::try_from_default_env().unwrap_or_else(|_| EnvFilter::new("info"));
    // Log lines of handlers show their task, whatever the filter says about dtq.
    let filter = match ATTEMPT_SPANS.parse() {
        Ok(spans) => filter.add_directive(spans),
        Err(_) => filter,
    };
    let builder = tracing_subscriber::fmt().with_env_filter(filter).with_writer(std::io::stderr);
    // Colours are only used on a terminal.
    let builder = builder.with_ansi(std::io::stderr().is_terminal());
    if json { builder.json().with_writer(|| EscapedJson).into() } else { builder.fmt_fields(EscapedFields).into() }
}

/// Makes `logging` the global subscriber, and sends it the records of the `log` crate. A subscriber or a logger that the program
/// has installed stays in place.
pub(super) fn install_logging(logging: Dispatch) {
    let _ = tracing::dispatcher::set_global_default(logging);
    let _ = LogTracer::init_with_filter(LevelFilter::current().as_log());
}

fn duration(name: &str, found: &Setting<String>) -> Result<Duration, String> {
    humantime::parse_duration(&found.value).map_err(|error| {
        format!("{name} (from {}): {:?} is not a duration such as 30s or 1m30s: {error}", found.source, found.value)
    })
}

/// Parses a size into bytes.
pub(super) fn size(text: &str) -> Result<u64, String> {
    text.parse().map(|ByteSize(bytes)| bytes).map_err(|_| format!("{text:?} is not a size such as 100MiB or 2GB"))
}

fn count(name: &str, found: &Setting<String>) -> Result<usize, String> {
    match found.value.trim().parse() {
        Ok(0) => Err(format!("{name} (from {}): it must be at least 1", found.source)),
        Ok(count) => Ok(count),
        Err(_) => Err(format!("{name} (from {}): {:?} is not a whole number such as 8", found.source, found.value)),
    }
}

fn json(name: &str, found: &Setting<String>) -> Result<bool, String> {
    match found.value.as_str() {
        "json" => Ok(true),
        "text" => Ok(false),
        other => Err(format!("{name} (from {}): {other:?} is neither text nor json", found.source)),
    }
}

fn queues(config: WorkerConfig, found: &Setting<Vec<String>>) -> Result<WorkerConfig, String> {
    let invalid = |text: &str, rule: String| format!("queues (from {}): {text:?}: {rule}", found.source);
    let mut plain = Vec::new();
    let mut weighted = Vec::new();
    for text in &found.value {
        let (name, weight) = text.split_once('=').map_or((text.as_str(), None), |(name, weight)| (name, Some(weight)));
        let name = QueueName::new(name.trim()).map_err(|error| invalid(text, error.to_string()))?;
        match weight {
            None => plain.push(name),
            Some(weight) => match weight.trim().parse::<u32>() {
                Ok(weight @ 1..) => weighted.push((name, weight)),
                _ => return Err(invalid(text, "a weight must be a whole number, 1 or more".into())),
            },
        }
    }
    match (plain.is_empty(), weighted.is_empty()) {
        (true, true) => Err(invalid("", "name at least one queue".into())),
        (false, true) => Ok(config.queues(plain)),
        (true, false) => Ok(config.weighted_queues(weighted)),
        (false, false) => {
            Err(invalid(&found.value.join(","), "give either all queues or none of them a weight".into()))
        }
    }
}
