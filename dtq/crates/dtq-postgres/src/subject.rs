//! Finds the task or the schedule that a request concerns, for the message of its error.

use dtq_core::types::TaskId;
use serde_json::Value;

/// The fields in which a request lists a batch of tasks or schedules.
const BATCHES: [&str; 8] = ["calls", "targets", "settlements", "leases", "attempts", "queries", "runs", "schedules"];

/// Names the first item of a request. One statement handles a whole batch, so the server does not say which of several
/// has caused an error.
pub(crate) fn describe(operation: &str, request: &Value) -> Option<String> {
    let is_for_schedules = matches!(operation, "declare" | "change_schedule" | "run_schedules");
    let kind = if is_for_schedules { "schedule" } else { "task" };
    let batch = BATCHES.iter().find_map(|field| request[field].as_array()).or(request.as_array());
    let mut names = batch.map_or(std::slice::from_ref(request), Vec::as_slice).iter().filter_map(id_or_name);
    let first = names.next()?;
    let others = if names.all(|name| name == first) { "" } else { " or another in its batch" };
    Some(format!("{kind} {first}{others}"))
}

/// A schedule and a new task have only a name. A row of the outbox has its task in `call`.
fn id_or_name(item: &Value) -> Option<&str> {
    let mut texts = [item, &item["workflow"], &item["id"]].into_iter().filter_map(Value::as_str);
    texts.find(|text| text.parse::<TaskId>().is_ok()).or(item["name"].as_str()).or(item["call"]["name"].as_str())
}
