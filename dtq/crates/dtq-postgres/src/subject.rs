//! Finds the tasks that a request concerns, for the message of its error.

use dtq_core::types::TaskId;
use serde_json::{Map, Value};

/// Names the task of a request. A task that has no id yet is given by its name. One statement handles a whole batch, so
/// the server does not say which of several tasks has caused an error.
pub(crate) fn tasks_of(request: &Value) -> Option<String> {
    let mut tasks = Vec::new();
    find_tasks(request, &mut tasks);
    let first = tasks.first()?;
    let others = if tasks.iter().all(|task| task == first) { "" } else { " or another in its batch" };
    Some(format!("task {first}{others}"))
}

fn find_tasks<'a>(value: &'a Value, tasks: &mut Vec<&'a str>) {
    match value {
        Value::String(id) if id.parse::<TaskId>().is_ok() => tasks.push(id),
        Value::Object(task) if is_new_task(task) => {
            tasks.extend(task["name"].as_str());
        }
        Value::Object(fields) => {
            // A claim lists the tasks that its worker is already running, but does not change them.
            let fields = fields.iter().filter(|(name, _)| *name != "owned_leases");
            fields.for_each(|(_, field)| find_tasks(field, tasks));
        }
        Value::Array(items) => items.iter().for_each(|item| find_tasks(item, tasks)),
        _ => {}
    }
}

/// An action has a name too, and may have a priority.
fn is_new_task(fields: &Map<String, Value>) -> bool {
    ["name", "priority", "workflow"].iter().all(|field| fields.contains_key(*field))
}
