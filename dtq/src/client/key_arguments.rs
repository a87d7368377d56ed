//! The arguments from which a task builds its keys and its group. A requeue must not change them, because the stored task
//! keeps its keys and its group.

use serde::Deserialize;
use serde_json::Value;

use super::{Client, RequeueError};
use crate::task::{definition_json, linked};
use crate::types::Record;

/// The fields of a task's definition that name these arguments. `task/definition_json.rs` writes them.
#[derive(Deserialize)]
struct Templates {
    idempotency_key: Option<String>,
    unique: Option<String>,
    group: Option<String>,
    argument_aliases: Vec<String>,
}

impl Templates {
    /// Returns the templates of a task function in this program, or else those that a worker has stored.
    async fn find(client: &Client, name: &str) -> Result<Option<Self>, RequeueError> {
        let own = linked::tasks().find(|task| task.def.name == name || task.def.aliases.contains(&name));
        let json = match own {
            Some(task) => Some(definition_json::object(&task.def).to_string()),
            None => client.store().definitions(Some(name)).await?.remove(name),
        };
        Ok(json.and_then(|json| serde_json::from_str(&json).ok()))
    }

    /// Returns the first option that uses an argument which differs, and that argument.
    fn first_change(&self, old: &Value, new: &Value) -> Option<(&'static str, String)> {
        let options = [("idempotency_key", &self.idempotency_key), ("unique", &self.unique), ("group", &self.group)];
        options.into_iter().find_map(|(option, template)| {
            let mut arguments = template.as_deref()?.split(['{', '}']).skip(1).step_by(2);
            Some((option, arguments.find(|argument| self.differs(argument, old, new))?.to_owned()))
        })
    }

    fn differs(&self, argument: &str, old: &Value, new: &Value) -> bool {
        match (old.get(argument), new.get(argument)) {
            // The argument may be stored under any of the aliases.
            (None, None) => self.argument_aliases.iter().any(|alias| old.get(alias) != new.get(alias)),
            (old, new) => old != new,
        }
    }
}

/// Returns an error if new arguments would give a task another key or group.
pub(super) async fn check_unchanged(client: &Client, task: &Record, payload: &[u8]) -> Result<(), RequeueError> {
    let Some(templates) = Templates::find(client, &task.task).await? else { return Ok(()) };
    let parse = |json: &[u8]| serde_json::from_slice::<Value>(json).unwrap_or_default();
    match templates.first_change(&parse(&task.payload), &parse(payload)) {
        Some((option, argument)) => Err(RequeueError::ChangesKey { id: task.id.clone(), option, argument }),
        None => Ok(()),
    }
}
