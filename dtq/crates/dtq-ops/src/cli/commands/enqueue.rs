//! The `enqueue` command: enqueues one task by name. If the program has the task, its arguments are checked first.

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use dtq_core::internal::times::{duration, rfc3339};
use dtq_core::types::{Delay, Idempotency, NewTask, Timestamp, Unique};
use dtq_runtime::admin::enqueue_by_name::{Definition, EXAMPLE, NamedCall, unknown_task_hint};
use dtq_runtime::admin::filter::parse_pair;
use dtq_runtime::client::EnqueueError;
use dtq_runtime::registry::signature::Signature;
use dtq_runtime::registry::{Registry, payload_check};

use crate::cli::error::{CliError, CliResult};
use crate::cli::output::note;
use crate::cli::session::{Session, unknown};
use crate::views::EnqueuedView;

/// Options of a call. Missing options have the values of the task.
#[derive(Debug, Clone, Args)]
pub(in crate::cli) struct CallArgs {
    /// The task name, as listed by `tasks`
    pub(in crate::cli) task: String,

    /// The arguments as a JSON object, keyed by name; use - to read them from standard input
    #[arg(value_name = "JSON", default_value = "{}")]
    payload: String,

    /// Read the arguments from this file; use it for payloads over 128 KiB, the limit of a command-line argument
    #[arg(long, value_name = "FILE", conflicts_with = "payload")]
    payload_file: Option<PathBuf>,

    /// Additional arguments, which are reported as an error.
    #[arg(hide = true, value_name = "STRAY")]
    stray: Vec<String>,

    /// Use this queue [default: from the task definition]
    #[arg(long, value_name = "NAME")]
    queue: Option<String>,

    /// The priority, from 0 (lowest) to 9 (highest) [default: from the task definition]
    #[arg(long, value_name = "0..9")]
    priority: Option<u8>,

    /// The group, such as a tenant [default: from the task definition]
    #[arg(long, value_name = "NAME")]
    group: Option<String>,

    /// The maximum number of attempts [default: from the task definition]
    #[arg(long, value_name = "N")]
    max_attempts: Option<u32>,

    /// Add a metadata entry; can be repeated
    #[arg(long, value_name = "KEY=VALUE", value_parser = parse_pair)]
    meta: Vec<(String, String)>,
}

/// The task to enqueue.
#[derive(Debug, Clone, Args)]
pub(in crate::cli) struct Enqueue {
    #[command(flatten)]
    pub(in crate::cli) call: CallArgs,

    /// Delay the task, for example by 10m
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    delay: Option<Duration>,

    /// Delay the task until this time, such as 2026-05-01T08:00:00Z; a time in the past means no delay
    #[arg(long, value_name = "TIME", value_parser = rfc3339, conflicts_with = "delay")]
    at: Option<Timestamp>,

    /// The time to live, such as 1h: the task expires if it has not started by then [default: from the task definition]
    #[arg(long, value_name = "DURATION", value_parser = humantime::parse_duration)]
    ttl: Option<Duration>,

    /// The idempotency key: repeated calls return the same task [default: from the task definition]
    #[arg(long, value_name = "KEY")]
    idempotency_key: Option<String>,

    /// The unique key: the call is skipped while an unfinished task has the same key [default: from the task
    /// definition]
    #[arg(long, value_name = "KEY")]
    unique: Option<String>,

    /// Print a JSON object instead of the id
    #[arg(long)]
    json: bool,
}

impl Enqueue {
    /// Enqueues the task and prints its id.
    pub(super) async fn run(&self, session: &mut Session) -> CliResult {
        let (definition, call) = self.call.checked(session).await?;
        let call = NamedCall { ttl: self.ttl, delay: self.delay(), ..call };
        let task = definition.new_task(&session.client, call).map_err(CliError::usage)?;
        let idempotency = self.idempotency_key.as_deref().map(Idempotency::from);
        let keys = (idempotency, self.unique.as_deref().map(Unique::from), self.call.group.clone());
        let task = definition.with_keys(&session.client, task, keys).map_err(|error| self.call.refused(error))?;
        let results = session.client.enqueue_raw(vec![task]).await;
        let handles: Result<Vec<_>, _> = results.and_then(|results| results.into_iter().collect());
        let handles = handles.map_err(|error| match error {
            EnqueueError::Store { .. }
            | EnqueueError::InProgress { .. }
            | EnqueueError::Unique { .. }
            | EnqueueError::QueueFull { .. } => CliError::failure(error),
            // The client rejected the task before sending it.
            error => CliError::usage(error),
        })?;
        for handle in handles {
            let id = handle.id();
            if self.json {
                session.out.json(&EnqueuedView::new(&self.call.task, &handle))?;
            } else {
                session.out.line(&id.to_string())?;
            }
            if handle.is_duplicate() && !self.json {
                let other = if handle.payload_differs() { "; its arguments differ" } else { "" };
                let status = handle.status().await?.map(|status| format!(" and is {status}")).unwrap_or_default();
                note(&format!("no new task was created: this task has the same key{status}{other}"));
            }
        }
        Ok(())
    }

    fn delay(&self) -> Delay {
        let at = self.at.map_or(Delay::None, Delay::At);
        self.delay.map_or(at, Delay::After)
    }
}

impl CallArgs {
    /// Returns the arguments, from the command line, a file or standard input.
    fn payload(&self) -> CliResult<String> {
        let (read, index) = match &self.payload_file {
            Some(path) => (std::fs::read_to_string(path), path.display().to_string()),
            None if self.payload == "-" => (std::io::read_to_string(std::io::stdin()), "standard input".to_owned()),
            None => return Ok(self.payload.clone()),
        };
        let text = read.map_err(|error| self.refused(format!("its arguments cannot be read from {index}: {error}")))?;
        Ok(text.trim().to_owned())
    }

    /// Returns the task of the call, for a schedule.
    pub(super) async fn scheduled(&self, session: &Session) -> CliResult<NewTask> {
        let (definition, call) = self.checked(session).await?;
        let task = definition.new_task(&session.client, call).map_err(CliError::usage)?;
        definition.scheduled(&session.client, task, self.group.clone()).map_err(|error| self.refused(error))
    }

    /// Returns the definition of the task, and the call with checked arguments.
    async fn checked(&self, session: &Session) -> CliResult<(Definition, NamedCall)> {
        match (Signature::find(session.registry.as_ref(), &self.task), &session.registry) {
            (Some(task), _) => self.one_object(&payload_check::example(task.def.arguments))?,
            (None, Some(registry)) => return Err(self.unknown(registry)),
            (None, None) => self.one_object(EXAMPLE)?,
        }
        let task = self.task.clone();
        let payload = self.payload()?;
        let definition = Definition::find(&session.client, session.registry.as_ref(), &task).await?;
        definition.check_payload(payload.as_bytes()).map_err(|error| self.refused(error))?;
        if matches!(definition, Definition::Unknown) {
            let hint = unknown_task_hint(&session.client.workers().await?, &task).unwrap_or_default();
            note(&format!(
                "{task}: using default options, because {} does not define this task and cannot check its \
                 arguments.{hint}",
                session.program
            ));
        }
        let queue = self.queue.clone();
        let priority = self.priority;
        let max_attempts = self.max_attempts;
        let metadata = self.meta.iter().cloned().collect();
        Ok((definition, NamedCall { task, payload, queue, priority, max_attempts, metadata, ..NamedCall::default() }))
    }

    /// Returns an error when there are several arguments, because the shell has split an unquoted JSON object.
    fn one_object(&self, example: &str) -> CliResult {
        if self.stray.is_empty() {
            Ok(())
        } else {
            Err(self.refused(format!("pass the arguments as a single quoted JSON object: '{example}'")))
        }
    }

    fn unknown(&self, registry: &Registry) -> CliError {
        let known: Vec<_> = registry.iter().map(|task| task.def.name).collect();
        unknown("task", &self.task, &known, "Run the `tasks` command to list them")
    }

    fn refused(&self, error: impl ToString) -> CliError {
        CliError::usage(format!("task {:?}: {}", self.task, error.to_string()))
    }
}
