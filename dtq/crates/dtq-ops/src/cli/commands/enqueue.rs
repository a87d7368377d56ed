//! The `enqueue` command: enqueues one task by name. If the program has the task, its arguments are checked first.

use std::path::PathBuf;

use clap::Args;
use dtq_core::internal::read_text;
use dtq_core::types::{Delay, NewTask};
use dtq_runtime::Client;
use dtq_runtime::admin::enqueue_by_name::{CallError, EXAMPLE, NamedCall, unknown_task_hint};
use dtq_runtime::client::EnqueueError;
use dtq_runtime::client::overrides::Overrides;
use dtq_runtime::registry::definition::Definition;
use dtq_runtime::registry::signature::Signature;
use dtq_runtime::registry::{Registry, payload_check};

use crate::cli::call_options::TaskOptionArgs;
use crate::cli::error::{CliError, CliResult};
use crate::cli::output::note;
use crate::cli::session::{Session, unknown};
use crate::views::EnqueuedView;

/// The task and the arguments of a call.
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
}

/// The task to enqueue.
#[derive(Debug, Clone, Args)]
pub(in crate::cli) struct Enqueue {
    #[command(flatten)]
    pub(in crate::cli) call: CallArgs,

    #[command(flatten)]
    options: TaskOptionArgs,

    /// Print a JSON object instead of the id
    #[arg(long)]
    json: bool,
}

impl Enqueue {
    /// Enqueues the task and prints its id.
    pub(super) async fn run(&self, session: &mut Session) -> CliResult {
        let task = self.call.task(session, &self.options.0, Definition::resolve).await?;
        if matches!(task.delay, Delay::At(_)) && task.expires_before_start(session.now().await?) {
            return Err(self
                .call
                .refused("it would expire before it is due: choose an earlier --at, or a longer --ttl".to_owned()));
        }
        let is_in_program = session.registry.as_ref().is_none_or(|registry| registry.queues().contains(&task.queue));
        if !is_in_program && self.options.0.queue.is_some() {
            session.warn_about_queues(std::slice::from_ref(&task.queue)).await?;
        }
        let results = session.client.enqueue_raw(vec![task]).await;
        let handles: Result<Vec<_>, _> = results.and_then(|results| results.into_iter().collect());
        let handles = handles.map_err(|error| match error {
            EnqueueError::QueueFull { queue, depth, limit, .. } => CliError::failure(format!(
                "queue {queue:?} is full: its backlog is {depth} and its depth limit is {limit}; try again later, or \
                 raise the limit with `{} queue limits {queue} --max-depth N`",
                session.program
            )),
            EnqueueError::Store { .. }
            | EnqueueError::OtherArguments { .. }
            | EnqueueError::NotSucceeded { .. }
            | EnqueueError::BeingCancelled { .. } => CliError::failure(error),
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
                let other =
                    if handle.payload_differs() { "; its arguments differ" } else { "; it has these arguments" };
                let status = handle.status().await?.map(|status| format!(" and is {status}")).unwrap_or_default();
                note(&format!("no new task was created: this task has the same key{status}{other}"));
            }
        }
        Ok(())
    }
}

impl CallArgs {
    /// Returns the arguments, from the command line, a file or standard input.
    fn payload(&self) -> CliResult<String> {
        let (read, source) = match &self.payload_file {
            Some(path) => (std::fs::File::open(path).and_then(read_text), path.display().to_string()),
            None if self.payload == "-" => (read_text(std::io::stdin()), "standard input".to_owned()),
            None => return Ok(self.payload.clone()),
        };
        let text =
            read.map_err(|error| self.refused(format!("its arguments cannot be read from {source}: {error}")))?;
        Ok(text.trim().to_owned())
    }

    /// Checks the call and returns its task. `resolve` applies the task's definition, for one call or for a schedule.
    pub(super) async fn task(
        &self,
        session: &Session,
        overrides: &Overrides,
        resolve: fn(&Definition, &Client, NamedCall) -> Result<NewTask, CallError>,
    ) -> CliResult<NewTask> {
        if let Some(task) = Signature::find(session.registry.as_ref(), &self.task) {
            self.check_one_object(&payload_check::example(task.def.arguments))?;
        } else if let Some(registry) = &session.registry {
            return Err(self.unknown(registry));
        } else {
            self.check_one_object(EXAMPLE)?;
        }
        let task = &self.task;
        let call = NamedCall { task: task.clone(), payload: self.payload()?, overrides: overrides.clone() };
        let definition = Definition::find(&session.client, session.registry.as_ref(), task).await?;
        let resolved =
            resolve(&definition, &session.client, call).map_err(|error| CliError::usage(error.describe(task)))?;
        if definition.is_unknown {
            let hint = unknown_task_hint(&session.client.workers().await?, task).unwrap_or_default();
            note(&format!(
                "{task}: using default options, because {} does not define this task and cannot check its \
                 arguments.{hint}",
                session.program
            ));
        }
        Ok(resolved)
    }

    /// Returns an error when there are several arguments, because the shell has split an unquoted JSON object.
    fn check_one_object(&self, example: &str) -> CliResult {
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
