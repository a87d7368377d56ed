//! The methods of [`Client`] for workflows.

use serde::Serialize;
use uuid::Uuid;

use super::replay::Replay;
use super::summary::StepSummary;
use crate::client::{Client, EnqueueError};
use crate::store::{Message, Signal, StoreError};
use crate::types::{TaskId, Timestamp};

impl Client {
    /// Returns the steps that a [workflow](crate::Flow) has called, in order. Returns none for other tasks.
    pub async fn steps(&self, workflow: &TaskId) -> Result<Vec<StepSummary>, StoreError> {
        let history = self.store().history(workflow).await?;
        // A newer version may have written the history.
        Replay::new(history, Timestamp::default()).map(|replay| replay.steps()).map_err(|detail| StoreError::Corrupt {
            operation: "history",
            store: self.store().address().to_owned(),
            detail,
        })
    }

    /// Sends a signal to a [workflow](crate::Flow), which receives it with [`Flow::signal`](crate::Flow::signal). Returns false
    /// if the workflow is finished or unknown.
    ///
    /// # Errors
    /// Returns an error if the value cannot be encoded, or if the store fails.
    pub async fn signal<T: Serialize + ?Sized>(
        &self,
        workflow: &TaskId,
        name: impl Into<String>,
        value: &T,
    ) -> Result<bool, EnqueueError> {
        let name = name.into();
        let message = Message::signal(&name, value);
        let message = message.map_err(|detail| EnqueueError::Unencodable { task: name, detail })?;
        let signal = Signal { workflow: workflow.clone(), id: Uuid::new_v4().simple().to_string(), message };
        self.store().signal(signal).await.map_err(|cause| EnqueueError::Store { tasks: 1, cause })
    }
}
