//! Sends a signal to a task that a person or a remote caller has named.

use serde_json::value::RawValue;

use super::enqueue_by_name::Definition;
use crate::client::Client;
use crate::registry::Registry;
use crate::store::StoreError;
use crate::types::Record;
use crate::workflow::{self, Signal};

/// Why a signal was not sent.
#[derive(Debug, thiserror::Error)]
pub(crate) enum SignalError {
    #[error("{0} is not a workflow, so it receives no signals")]
    NotAWorkflow(String),
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error(transparent)]
    NotSent(#[from] workflow::SignalError),
}

/// Sends a signal, unless the task is known not to be a workflow. `registry` has the tasks of this program.
pub(crate) async fn send(
    client: &Client,
    registry: Option<&Registry>,
    task: &Record,
    name: &str,
    value: Option<&RawValue>,
) -> Result<(), SignalError> {
    if Definition::find(client, registry, &task.task).await?.is_workflow() == Some(false) {
        return Err(SignalError::NotAWorkflow(task.task.clone()));
    }
    Ok(client.signal(&task.id, Signal::dynamic(name), value).await?)
}
