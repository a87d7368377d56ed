//! Which rows must not overtake each other: the signals to one workflow, the tasks of one ordered group, and the calls that replace
//! each other. Such rows have the same *order key*, and wait for an earlier one that is failing.

use dtq_core::internal::canonical::text_hash;
use dtq_core::internal::codec::json;
use dtq_core::store::{RowAction, WorkflowRef};
use dtq_core::types::{NewTask, QueueName};
use serde_json::Value;

use super::resolve::{ResolveError, Resolver};
use super::row_format::{Options, Resolved};
use super::table::Content;
use crate::task::keys;

/// The order key of a row.
pub(super) struct Order {
    pub(super) key: String,
    /// True if the row waits for earlier failing rows with this key. A row that may start a workflow does not, because
    /// earlier signals fail until that workflow exists.
    pub(super) waits: bool,
}

/// What an order key is built from. The number of the variant is part of the stored hash.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Source {
    Group,
    UniqueKey,
    Workflow,
}

impl Resolver<'_> {
    /// Returns the order key of a valid row, or `None` if its order does not matter.
    pub(super) async fn order(&mut self, queue: &QueueName, action: &RowAction) -> Result<Option<Order>, ResolveError> {
        match action {
            RowAction::Enqueue(task) => Ok(self.order_of_task(task)),
            RowAction::Signal { workflow, .. } => self.order_of_signal(queue, workflow).await.map(Some),
            RowAction::Unknown => Ok(None),
        }
    }

    /// Returns the order key of an invalid row, as far as its content shows it.
    pub(super) async fn order_of_invalid(
        &mut self,
        queue: &QueueName,
        content: &Content,
    ) -> Result<Option<Order>, ResolveError> {
        let options: Value = serde_json::from_str(&content.options).unwrap_or_default();
        let option = |name: &str| options[name].as_str().map(str::to_owned);
        let workflow = match Options::read(&content.options) {
            Ok(Options::Resolved(Resolved::Task(stored))) => {
                return Ok(self.order_of_task(&stored.into_task(queue, &content.name, String::new())));
            }
            Ok(Options::Resolved(Resolved::SignalById(id))) => Some(WorkflowRef::Id(id)),
            Ok(Options::Resolved(Resolved::SignalByKey { names, key })) => Some(WorkflowRef::Key { names, key }),
            _ => match (option("workflow"), option("workflow_key")) {
                (Some(name), Some(key)) => Some(WorkflowRef::Key { names: vec![name], key }),
                _ => option("workflow_id").and_then(|id| id.parse().ok()).map(WorkflowRef::Id),
            },
        };
        if let Some(workflow) = workflow {
            return self.order_of_signal(queue, &workflow).await.map(Some);
        }

        // The row is a call that was written in SQL. This chooses its key like `order_of_task`.
        let definition = self.definition(&content.name).await?;
        let [idempotency, unique, group] = definition.templates();
        let merges = match option("unique_mode") {
            Some(mode) => mode == "latest",
            None => definition.unique_mode.merges_calls() || option("debounce").is_some(),
        };
        let (_, unique_template) = unique;
        let has_unique_key = unique_template.is_some() || option("unique").is_some();
        let (source, (option_name, template)) = if definition.ordered.is_some() {
            (Source::Group, group)
        } else if merges && has_unique_key {
            (Source::UniqueKey, unique)
        } else {
            (Source::Workflow, idempotency)
        };
        let key = option(option_name).or_else(|| keys::key_from_payload(template?, content.payload.as_bytes()));
        Ok(key.map(|key| Order {
            key: self.order_key(queue, source, &content.name, &key),
            waits: source != Source::Workflow,
        }))
    }

    fn order_of_task(&self, task: &NewTask) -> Option<Order> {
        let (source, key) = if task.ordered.is_some()
            && let Some(group) = &task.group
        {
            (Source::Group, group.as_str())
        } else if let Some(key) = task.merge_key() {
            (Source::UniqueKey, key)
        } else {
            (Source::Workflow, task.idempotency.as_ref()?.key.as_str())
        };
        Some(Order { key: self.order_key(&task.queue, source, &task.task, key), waits: source != Source::Workflow })
    }

    /// A workflow has the same order key whether it is named by its id or by its idempotency key.
    async fn order_of_signal(&mut self, queue: &QueueName, workflow: &WorkflowRef) -> Result<Order, ResolveError> {
        let (name, key) = match workflow {
            WorkflowRef::Key { names, key } => (names.first().cloned().unwrap_or_default(), key.clone()),
            WorkflowRef::Id(id) => match self.recipient(id).await? {
                Some((name, Some(key))) => (name, key),
                // Without a known key, the id alone identifies the workflow.
                _ => (String::new(), id.to_string()),
            },
        };
        Ok(Order { key: self.order_key(queue, Source::Workflow, &name, &key), waits: true })
    }

    /// Returns a hash, because a key may have characters that the database rejects.
    fn order_key(&self, queue: &QueueName, source: Source, task: &str, key: &str) -> String {
        let task = self.registry.get(task).map_or(task, |task| task.def.name);
        format!("{:016x}", text_hash(json(&(queue, source as u8, task, key)).as_bytes()))
    }
}
