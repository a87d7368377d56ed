//! Sends a signal to a task that a person or a remote caller has named.

use dtq_core::types::{Record, stored_secrets};
use dtq_runtime::client::Client;
use dtq_runtime::registry::Registry;
use dtq_runtime::registry::definition::Definition;
use dtq_runtime::workflow::{Signal, SignalError};
use serde_json::value::RawValue;

/// Parses the value of a signal that a person has typed. `example` is how they must type a string.
pub(crate) fn parse_value(text: &str, example: &str) -> Result<Box<RawValue>, String> {
    serde_json::from_str(text)
        .map_err(|error| format!("not valid JSON: {error}; put text in double quotes, as in {example}"))
}

/// Sends a signal, unless the task is known not to be a workflow. `registry` has the tasks of this program.
pub(crate) async fn send(
    client: &Client,
    registry: Option<&Registry>,
    task: &Record,
    name: &str,
    value: Option<&RawValue>,
) -> Result<(), SignalError> {
    let definition = Definition::find(client, registry, &task.task).await?;
    if definition.is_workflow() == Some(false) {
        return Err(SignalError::not_a_workflow(task.id.clone()));
    }
    if let Some(value) = value {
        stored_secrets::reject(value.get().as_bytes())
            .map_err(|detail| SignalError::invalid(name.to_owned(), detail))?;
    }
    client.signal(&task.id, Signal::dynamic(name), value).await
}
