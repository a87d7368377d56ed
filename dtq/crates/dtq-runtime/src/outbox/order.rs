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

/// The place of a row among others.
pub(super) struct Order {
    pub(super) key: String,
    /// False for a row that may start a workflow. Its signals wait for it, but it does not wait for them.
    pub(super) waits: bool,
}

/// What an order key is built from.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Source {
    Group,
    UniqueKey,
    Workflow,
}

impl Resolver<'_> {
    /// Returns the place of a valid row.
    pub(super) async fn order(&mut self, queue: &QueueName, action: &RowAction) -> Result<Option<Order>, ResolveError> {
        match action {
            RowAction::Enqueue(task) => Ok(self.order_of_task(task)),
            RowAction::Signal { workflow, .. } => self.order_of_signal(queue, workflow).await.map(Some),
            RowAction::Unknown => Ok(None),
        }
    }

    /// Returns the place of an invalid row, as far as its content shows it.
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
            _ => match option("workflow").zip(option("workflow_key")) {
                Some((name, key)) => Some(WorkflowRef::Key { names: vec![name], key }),
                None => option("workflow_id").and_then(|id| id.parse().ok()).map(WorkflowRef::Id),
            },
        };
        if let Some(workflow) = workflow {
            return self.order_of_signal(queue, &workflow).await.map(Some);
        }

        let definition = self.definition(&content.name).await?;
        let [idempotency, unique, group] = definition.templates();
        let merges = match option("unique_mode") {
            Some(mode) => mode == "latest",
            None => definition.unique_mode.merges_calls() || option("debounce").is_some(),
        };
        let (source, (name, template)) = if definition.ordered.is_some() {
            (Source::Group, group)
        } else if merges && (unique.1.is_some() || option("unique").is_some()) {
            (Source::UniqueKey, unique)
        } else {
            (Source::Workflow, idempotency)
        };
        let key = option(name).or_else(|| fill(template?, &content.payload));
        Ok(key.map(|key| Order {
            key: self.order_key(queue, source, &content.name, &key),
            waits: source != Source::Workflow,
        }))
    }

    fn order_of_task(&self, task: &NewTask) -> Option<Order> {
        let group = task.ordered.and(task.group.as_deref()).map(|group| (Source::Group, group));
        let unique = task.merge_key().map(|key| (Source::UniqueKey, key));
        let workflow = task.idempotency.as_ref().map(|idempotency| (Source::Workflow, &*idempotency.key));
        let (source, key) = group.or(unique).or(workflow)?;
        Some(Order { key: self.order_key(&task.queue, source, &task.task, key), waits: source != Source::Workflow })
    }

    /// A workflow has the same order key whether it is named by its id or by its idempotency key.
    async fn order_of_signal(&mut self, queue: &QueueName, workflow: &WorkflowRef) -> Result<Order, ResolveError> {
        let (name, key) = match workflow {
            WorkflowRef::Key { names, key } => (names.first().cloned().unwrap_or_default(), key.clone()),
            WorkflowRef::Id(id) => match self.recipient(id).await? {
                Some((name, Some(key))) => (name, key),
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

/// Builds a key from arguments that cannot all be decoded. This gives the true key if those in the template are strings or numbers.
fn fill(template: &str, payload: &str) -> Option<String> {
    let arguments: Value = serde_json::from_str(payload).ok()?;
    let text_of =
        |argument| arguments.get(argument).map(|value| value.as_str().map_or_else(|| value.to_string(), str::to_owned));
    let parts = template.split(['{', '}']).enumerate();
    parts.map(|(index, part)| if index % 2 == 0 { Some(part.to_owned()) } else { text_of(part) }).collect()
}
