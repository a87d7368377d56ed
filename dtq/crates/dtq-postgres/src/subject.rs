//! Finds the tasks that a request concerns, for the message of its error.

use dtq_core::types::TaskId;
use serde_json::Value;

/// Names the first task of a request, as in `task high:5-1700000000000-17 and 2 more`. A task that has no id yet is
/// given by its name.
pub(crate) fn tasks_of(request: &Value) -> Option<String> {
    let mut tasks = Vec::new();
    find_tasks(request, &mut tasks);
    match tasks.as_slice() {
        [] => None,
        [only] => Some(format!("task {only}")),
        [first, others @ ..] => Some(format!("task {first} and {} more", others.len())),
    }
}

fn find_tasks<'a>(value: &'a Value, tasks: &mut Vec<&'a str>) {
    match value {
        Value::String(id) if id.parse::<TaskId>().is_ok() => tasks.push(id),
        // Only a new task has both a name and a priority.
        Value::Object(task) if task.contains_key("name") && task.contains_key("priority") => {
            tasks.extend(task["name"].as_str());
        }
        Value::Object(fields) => fields.values().for_each(|field| find_tasks(field, tasks)),
        Value::Array(items) => items.iter().for_each(|item| find_tasks(item, tasks)),
        _ => {}
    }
}
