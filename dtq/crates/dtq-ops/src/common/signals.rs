//! Sends a signal to a task that a person or a remote caller has named.

use std::sync::LazyLock;

use dtq_core::internal::clock::Clock;
use dtq_core::types::{Record, stored_secrets};
use dtq_runtime::client::Client;
use dtq_runtime::registry::Registry;
use dtq_runtime::registry::definition::Definition;
use dtq_runtime::workflow::runtime::{Host, Runtime};
use dtq_runtime::workflow::{Signal, SignalError};
use serde_json::value::RawValue;

/// All replays share one runtime, which limits their threads, and remembers the functions that hang.
static RUNTIME: LazyLock<Option<Runtime>> = LazyLock::new(|| Runtime::new(0, Host::Check(Clock::System)).ok());

/// Parses the value of a signal that a person has typed. `example` is how they must type a string.
pub(crate) fn parse_value(text: &str, example: &str) -> Result<Box<RawValue>, String> {
    serde_json::from_str(text)
        .map_err(|error| format!("not valid JSON: {error}; put text in double quotes, as in {example}"))
}

/// Sends a signal, unless the task is known not to be a workflow, or to wait for another type.
/// `registry` has the tasks of this program, and `key` is the signal's idempotency key.
pub(crate) async fn send(
    client: &Client,
    registry: Option<&Registry>,
    task: &Record,
    name: &str,
    value: Option<&RawValue>,
    key: Option<&str>,
) -> Result<(), SignalError> {
    let definition = Definition::find_with_signals(client, registry, &task.task).await?;
    if definition.is_workflow() == Some(false) {
        return Err(SignalError::not_a_workflow(task.id.clone()));
    }
    if let Some(value) = value {
        stored_secrets::reject(value.get().as_bytes())
            .map_err(|detail| SignalError::invalid(name.to_owned(), detail))?;
    }
    let function = registry.and_then(|registry| registry.get(&task.task));
    // Only the function knows the type, so this replays it. If that fails, a worker decides.
    if let Some(function) = function.filter(|_| task.waits_for.as_ref().is_some_and(|waits| waits.contains(name)))
        && let Some(runtime) = &*RUNTIME
        && let Ok(Some(mut history)) = client.export_history(&task.id).await
    {
        history.add_signal(name.to_owned(), value.unwrap_or(RawValue::NULL).to_owned());
        let forecast = client.scope(function.replay(history, runtime)).await;
        if forecast.is_ok_and(|forecast| forecast.skips_latest_signal) {
            let detail = "its value does not have the type that the workflow waits for".to_owned();
            return Err(SignalError::invalid(name.to_owned(), detail));
        }
    }
    let mut call = client.signal(&task.id, Signal::dynamic(name), value);
    if definition.may_have_secrets(name) && value.is_some_and(|value| value.get() != "null") {
        if definition.would_expose_secrets(client) {
            let detail = "its value may have a secret, and the workers encrypt theirs: set DTQ_ENCRYPTION_KEYS for \
                          this program too, or list a signal without secrets in the workflow's `signals` option";
            return Err(SignalError::invalid(name.to_owned(), detail.to_owned()));
        }
        call = call.sealed();
    }
    match key {
        Some(key) => call.idempotency_key(key).await,
        None => call.await,
    }
}
