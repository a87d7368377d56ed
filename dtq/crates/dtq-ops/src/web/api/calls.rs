//! The fields that describe a call of a task, for a new task and for a schedule.

use dtq_core::internal::times::duration;
use dtq_core::types::{Delay, Metadata, NewTask, Priority, QueueName, check_task_name};
use dtq_runtime::admin::enqueue_by_name::{Definition, NamedCall};
use serde::Deserialize;
use serde_json::value::RawValue;
use utoipa::ToSchema;

use super::fields::{invalid, parse_field};
use crate::web::Site;
use crate::web::errors::HttpError;

/// A call without a delay. Missing options come from the definition of the task.
#[derive(Deserialize, ToSchema)]
pub(super) struct CallFields {
    /// The name of the task.
    #[schema(pattern = "^[A-Za-z0-9_][A-Za-z0-9_.:-]*$", max_length = 64)]
    task: String,
    /// The arguments, keyed by name.
    #[schema(value_type = Option<Object>)]
    payload: Option<Box<RawValue>>,
    #[schema(value_type = Option<QueueName>)]
    queue: Option<String>,
    #[schema(value_type = Option<Priority>)]
    priority: Option<u8>,
    #[schema(minimum = 1, maximum = 4294967295u32, format = Int64)]
    max_attempts: Option<u32>,
    /// The time to live: the task expires if it has not started by then.
    #[schema(examples("1h"))]
    ttl: Option<String>,
    /// The group, such as a tenant.
    #[schema(min_length = 1, max_length = 512)]
    pub(super) group: Option<String>,
    /// Up to 16 string key-value pairs. A key is 1 to 64 characters from `a-z A-Z 0-9 _ - .`, and a value is at most
    /// 256 bytes.
    #[schema(value_type = Option<std::collections::BTreeMap<String, String>>)]
    meta: Option<Metadata>,
}

impl CallFields {
    pub(super) fn parse(&self) -> Result<NamedCall, HttpError> {
        check_task_name(&self.task).map_err(|error| invalid("task", error))?;
        parse_field("queue", self.queue.as_deref(), QueueName::new)?;
        Ok(NamedCall {
            task: self.task.clone(),
            payload: self.payload.as_deref().map_or("{}", RawValue::get).to_owned(),
            queue: self.queue.clone(),
            priority: self.priority,
            max_attempts: self.max_attempts,
            ttl: parse_field("ttl", self.ttl.as_deref(), duration)?,
            delay: Delay::None,
            metadata: self.meta.clone().unwrap_or_default(),
        })
    }
}

/// Checks the payload of a call. Returns its task, without keys.
pub(super) fn new_task(site: &Site, definition: &Definition, call: NamedCall) -> Result<NewTask, HttpError> {
    let limit = site.client.limits().max_payload;
    if call.payload.len() > limit {
        return Err(HttpError::too_large("the payload", call.payload.len(), limit).at("payload"));
    }
    definition.check_payload(call.payload.as_bytes())?;
    Ok(definition.new_task(&site.client, call)?)
}
