//! Settings from flags, environment variables, dtq.toml and defaults, in this order. An error names the setting and its
//! source.

use std::ffi::OsString;
use std::io::IsTerminal;
use std::path::PathBuf;

use dtq_runtime::client::Client;
use dtq_runtime::environment::config_file::ConfigFile;
use dtq_runtime::environment::connect::named_config_file;
use dtq_runtime::environment::worker_settings::{SETTINGS, WorkerSetting};
use dtq_runtime::task::config;
use dtq_runtime::worker::WorkerConfig;
use dtq_runtime::{has_task_log_layer, task_log_layer};
use tracing::level_filters::LevelFilter;
use tracing::{Dispatch, Level};
use tracing_log::{AsLog, LogTracer};
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::{EnvFilter, Layer, Registry};

use super::args::{StoreArgs, WorkerArgs};
use super::log_escaping::{EscapedFields, EscapedJson};

/// The filter that enables the spans of attempts.
const ATTEMPT_SPANS: &str = "dtq::attempt=error";

/// A value and its source.
#[derive(Debug, Clone)]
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
        if args.config.is_some() {
            config::use_file(&file)?;
        }
        Ok(Self { file, path })
    }

    /// Returns the store's URL, if one is set. An empty URL counts as not set, so that the next source applies.
    pub(super) fn url(&self, args: &StoreArgs) -> Result<Option<Setting<String>>, String> {
        let is_set = |url: &Setting<String>| !url.value.is_empty();
        let flag = args.url.clone().filter(|url| !url.is_empty());
        let has_flag = flag.is_some();
        let in_file = self.in_file("url").filter(is_set);

        if let Some(url) = flag_or_variable("url", flag)?.filter(is_set) {
            // With `--config staging.toml`, a forgotten DTQ_URL must not silently select another store.
            if !has_flag
                && args.config.is_some()
                && let Some(in_file) = in_file
                && in_file.value != url.value
            {
                return Err(format!(
                    "DTQ_URL differs from the URL in {}: unset it, or choose with --url",
                    in_file.source
                ));
            }
            return Ok(Some(url));
        }
        Ok(in_file)
    }

    /// Returns the URL of the client that the program has set. A setting with another URL is an error.
    pub(super) fn url_of(&self, client: &Client, args: &StoreArgs) -> Result<Setting<String>, String> {
        // As in `url`, the file's URL may be overridden unless the operator has named the file for this command.
        let in_file = if args.config.is_some() { self.in_file("url") } else { None };
        for Setting { value, source } in flag_or_variable("url", args.url.clone())?.into_iter().chain(in_file) {
            client.check_url(&value, &source).map_err(|error| error.to_string())?;
        }
        Ok(Setting { value: client.url().to_owned(), source: "this program".into() })
    }

    pub(super) fn log_format(&self, flag: Option<String>) -> Result<LogFormat, String> {
        let Some(found) = self.pick("log-format", flag)? else { return Ok(LogFormat::Text) };
        match found.value.to_lowercase().as_str() {
            "text" => Ok(LogFormat::Text),
            "json" => Ok(LogFormat::Json),
            other => Err(format!("log-format (from {}): {other:?} is neither text nor json", found.source)),
        }
    }

    /// Returns the settings of the HTTP API. `default` is the address to use if none is set.
    ///
    /// The address in the settings file is ignored without the `web` feature, because programs may share the file.
    pub(super) fn web(
        &self,
        flag: Option<String>,
        label: Option<String>,
        default: &str,
    ) -> Result<WebSettings, String> {
        let listen = if cfg!(feature = "web") { self.pick("listen", flag) } else { flag_or_variable("listen", flag) };
        let listen = listen?.filter(|found| !found.value.is_empty());
        let listen = listen.unwrap_or_else(|| Setting { value: default.into(), source: "the default".into() });
        let label = self.pick("label", label)?.map(|found| found.value).unwrap_or_default();
        Ok(WebSettings { listen, label, keys: self.pick("keys", None)? })
    }

    /// Returns the value from the first source that has one.
    fn pick<T: Variable>(&self, name: &str, flag: Option<T>) -> Result<Option<Setting<T>>, String> {
        Ok(flag_or_variable(name, flag)?.or_else(|| self.in_file(name)))
    }

    fn in_file<T: Variable>(&self, name: &str) -> Option<Setting<T>> {
        Some(Setting { value: T::read_from_file(self.file.get(name)?)?, source: self.path.display().to_string() })
    }
}

fn flag_or_variable<T: Variable>(name: &str, flag: Option<T>) -> Result<Option<Setting<T>>, String> {
    if let Some(value) = flag {
        return Ok(Some(Setting { value, source: format!("--{name}") }));
    }
    let source = variable(name);
    let Some(text) = dtq_runtime::environment::variable(&source) else { return Ok(None) };
    let value = T::read(text).ok_or_else(|| format!("{name} (from {source}): the value is not valid UTF-8"))?;
    Ok(Some(Setting { value, source }))
}

/// Returns the environment variable of a setting.
pub(super) fn variable(name: &str) -> String {
    format!("DTQ_{}", name.to_uppercase().replace('-', "_"))
}

/// Types that can be read from an environment variable.
trait Variable: Sized {
    /// Returns `None` when the text is invalid.
    fn read(text: OsString) -> Option<Self>;

    fn read_from_file(text: &str) -> Option<Self> {
        Self::read(text.into())
    }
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

    /// An empty array is deliberate, unlike an empty variable.
    fn read_from_file(text: &str) -> Option<Self> {
        if text.is_empty() { Some(Vec::new()) } else { Self::read(text.into()) }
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
    pub(super) until_idle: bool,
    pub(super) ready_file: Option<Setting<PathBuf>>,
    pub(super) web: Option<WebSettings>,
    log_format: LogFormat,
    task_log_level: Option<Level>,
}

impl Settings {
    pub(super) fn read(sources: &Sources, flags: WorkerArgs) -> Result<Self, String> {
        let mut worker = WorkerConfig::new();
        for setting @ WorkerSetting { name, .. } in SETTINGS {
            if let Some(Setting { value, source }) = sources.pick(name, flags.config.get(name))? {
                worker = setting.apply(worker, &value).map_err(|error| format!("{name} (from {source}): {error}"))?;
            }
        }
        // An empty path counts as not set.
        let ready_file = sources.pick("ready-file", flags.ready_file)?;
        let ready_file = ready_file.filter(|found| !found.value.as_os_str().is_empty());
        let log_format = sources.log_format(flags.log_format)?;
        let task_log_level = match sources.pick("task-log-level", flags.task_log_level)? {
            Some(found) => level("task-log-level", &found)?,
            None => None,
        };
        // A worker has no default address, so it serves HTTP only if one is set.
        let web = sources.web(flags.listen, flags.label, "")?;
        let web = if web.listen.value.is_empty() { None } else { Some(web) };
        Ok(Self { worker, until_idle: flags.until_idle, ready_file, web, log_format, task_log_level })
    }

    /// Returns the `tracing` subscriber of the worker.
    pub(super) fn logging(&self) -> Dispatch {
        logging(self.log_format, self.task_log_level)
    }

    /// Warns if task logs were requested, but the program has installed a subscriber that does not write them.
    pub(super) fn warn_if_task_log_is_missing(&self) {
        if self.task_log_level.is_some() && !tracing::dispatcher::get_default(has_task_log_layer) {
            tracing::warn!(
                "task-log-level has no effect on the program's own subscriber: add `dtq::task_log_layer` to it"
            );
        }
    }
}

/// Returns a `tracing` subscriber that writes log lines to standard error, filtered by `RUST_LOG`. With a
/// `task_log_level`, it also writes to the logs of tasks.
pub(super) fn logging(format: LogFormat, task_log_level: Option<Level>) -> Dispatch {
    let filter = EnvFilter::try_from_default_env().unwrap_or_else(|_| EnvFilter::new("info"));
    // Log lines of handlers show their task, whatever the filter says about dtq.
    let filter = match ATTEMPT_SPANS.parse() {
        Ok(spans) => filter.add_directive(spans),
        Err(_) => filter,
    };
    // Colours are only used on a terminal.
    let output = tracing_subscriber::fmt::layer::<Registry>()
        .with_ansi(std::io::stderr().is_terminal())
        .log_internal_errors(true);
    let output = match format {
        LogFormat::Text => output.fmt_fields(EscapedFields).with_writer(std::io::stderr).boxed(),
        LogFormat::Json => output.json().with_writer(|| EscapedJson).boxed(),
    };
    match task_log_level {
        Some(level) => Registry::default().with(output.with_filter(filter)).with(task_log_layer(level)).into(),
        // A filter on the whole subscriber is cheaper than one on a layer.
        None => Registry::default().with(output).with(filter).into(),
    }
}

/// Makes `logging` the global subscriber, and sends it the records of the `log` crate. A subscriber or a logger that
/// the program has installed stays in place.
pub(super) fn install_logging(logging: Dispatch) {
    let _ = tracing::dispatcher::set_global_default(logging);
    let _ = LogTracer::init_with_filter(LevelFilter::current().as_log());
}

#[derive(Debug, Clone, Copy)]
pub(super) enum LogFormat {
    Text,
    Json,
}

/// Returns `None` for `off`, and for an empty value.
fn level(name: &str, Setting { value, source }: &Setting<String>) -> Result<Option<Level>, String> {
    if value.is_empty() {
        return Ok(None);
    }
    match value.parse::<LevelFilter>() {
        Ok(filter) => Ok(filter.into_level()),
        Err(_) => Err(format!("{name} (from {source}): {value:?} is not off, error, warn, info, debug or trace")),
    }
}
