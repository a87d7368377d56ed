//! The fields that describe a call of a task, for a new task and for a schedule.

use serde_json::value::RawValue;

use super::fields::Fields;
use crate::admin::enqueue_by_name::{Definition, NamedCall};
use crate::internal::times::duration;
use crate::types::{Delay, NewTask, QueueName, check_task_name};
use crate::web::Site;
use crate::web::errors::HttpError;

/// Reads a call without a delay.
pub(super) fn read(it: &mut Fields) -> Result<NamedCall, HttpError> {
    Ok(NamedCall {
        task: it.require("task", |name| check_task_name(name).map(|()| name.to_owned()))?,
        payload: payload(it)?.unwrap_or_else(|| "{}".into()),
        queue: it.parse("queue", QueueName::new)?.as_ref().map(QueueName::to_string),
        priority: it.take("priority")?,
        max_attempts: it.take("max_attempts")?,
        ttl: it.parse("ttl", duration)?,
        delay: Delay::None,
    })
}

/// Takes the payload, byte for byte.
pub(super) fn payload(it: &mut Fields) -> Result<Option<String>, HttpError> {
    Ok(it.take::<Box<RawValue>>("payload")?.map(|json| json.get().to_owned()))
}

/// Checks the payload of a call. Returns its task, without keys.
pub(super) fn new_task(site: &Site, definition: &Definition<'_>, call: NamedCall) -> Result<NewTask, HttpError> {
    let limit = site.client.limits().max_payload;
    if call.payload.len() > limit {
        return Err(HttpError::too_large("the payload", call.payload.len(), limit).at("payload"));
    }
    definition.check_payload(call.payload.as_bytes())?;
    Ok(definition.new_task(call)?)
}
