//! Sends a signal to a task that a person or a remote caller has named.

use serde_json::value::RawValue;

use super::enqueue_by_name::Definition;
use crate::client::{Client, EnqueueError};
use crate::registry::Registry;
use crate::store::StoreError;
use crate::types::Record;

/// Why a signal was not sent.
#[derive(Debug, thiserror::Error)]
pub(crate) enum SignalError {
    #[error("{0} is not a workflow, so it receives no signals")]
    NotAWorkflow(String),
    #[error("the workflow is finished: the signal was not sent")]
    Finished,
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error(transparent)]
    Enqueue(#[from] EnqueueError),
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
    if client.signal(&task.id, name, &value).await? { Ok(()) } else { Err(SignalError::Finished) }
}
