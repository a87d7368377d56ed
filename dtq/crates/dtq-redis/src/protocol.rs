//! The requests and replies of operations, as JSON objects with attachments. `lua/protocol.lua` describes them.
//!
//! Lua keeps only 14 digits of a number, so a larger one must be sent as text if it has to be exact.

use std::fmt::Display;
use std::time::Duration;

use bytes::Bytes;
use dtq_core::internal::boxed;
use dtq_core::store::Result;
use dtq_core::types::{Actor, NewTask, QueueName, TaskId, Timestamp};
use futures_util::future::BoxFuture;
use redis::Cmd;
use serde::Deserialize;
use serde_json::{Map, Value, json};

use crate::connection::router::Router;
use crate::library::Function;
use crate::{reply, task_format};

/// The position of the first attachment. Lua counts from one, and the JSON object comes first.
const FIRST_ATTACHMENT: usize = 2;

/// A call of an operation.
pub(crate) struct Request {
    function: &'static Function,
    operation: &'static str,
    root: String,
    fields: Map<String, Value>,
    attachments: Vec<Bytes>,
}

impl Request {
    /// Starts a request on the keys under `root`.
    pub(crate) fn new(function: &'static Function, root: String) -> Self {
        Self { function, operation: function.operation, root, fields: Map::new(), attachments: Vec::new() }
    }

    /// Gives the call another name in errors and metrics than that of its function.
    pub(crate) fn named(self, operation: &'static str) -> Self {
        Self { operation, ..self }
    }

    /// Adds the fields of a JSON object.
    pub(crate) fn with(mut self, mut object: Value) -> Self {
        remove_nulls(&mut object);
        if let Value::Object(fields) = object {
            self.fields.extend(fields);
        }
        self
    }

    /// Adds an attachment, and returns the value for its field.
    pub(crate) fn attach(&mut self, bytes: Bytes) -> usize {
        self.attachments.push(bytes);
        FIRST_ATTACHMENT + self.attachments.len() - 1
    }

    /// Attaches the payload of a new task, and returns its object.
    pub(crate) fn attach_task(&mut self, task: &NewTask, options: &str, how: &str) -> Value {
        let payload = self.attach(task.payload.clone());
        json!({ "priority": task.priority.level(), "name": task.task, "options": options, "how": how, "payload": payload })
    }

    pub(crate) fn send<'a>(&self, router: &'a Router) -> BoxFuture<'a, Result<Reply<'a>>> {
        boxed(call(router, self.function, self.operation, self.command(router)))
    }

    fn command(&self, router: &Router) -> Cmd {
        #[derive(serde::Serialize)]
        struct Object<'a> {
            max_events: String,
            #[serde(flatten)]
            fields: &'a Map<String, Value>,
        }
        let mut command = self.function.call_with(&self.root, self.attachments.iter().map(Bytes::len).sum());
        command.arg(task_format::json(&Object {
            max_events: router.options().event_log_size.to_string(),
            fields: &self.fields,
        }));
        for attachment in &self.attachments {
            command.arg(&attachment[..]);
        }
        command
    }
}

/// Returns the object for an entry of the audit log.
pub(crate) fn audit(target: &str, actor: &Actor) -> Value {
    json!({ "target": target, "actor": actor.name, "reason": actor.reason })
}

/// Lua would decode `null` to a value that counts as true.
fn remove_nulls(value: &mut Value) {
    match value {
        Value::Object(fields) => {
            fields.retain(|_, field| !field.is_null());
            fields.values_mut().for_each(remove_nulls);
        }
        Value::Array(items) => items.iter_mut().for_each(remove_nulls),
        _ => {}
    }
}

async fn call<'a>(router: &'a Router, function: &Function, operation: &'static str, command: Cmd) -> Result<Reply<'a>> {
    let parse = |answer| {
        let mut parts = reply::list(answer)?.into_iter();
        // A damaged record may have text that is not UTF-8.
        let object = serde_json::from_str(&reply::lossy_text(parts.next()?)?).ok()?;
        Some(Reply { router, operation, object, attachments: parts.map(reply::bytes).collect::<Option<_>>()? })
    };
    parse(router.call(operation, function, &command).await?)
        .ok_or_else(|| router.corrupt(operation, "an unexpected reply"))
}

/// The reply of an operation.
pub(crate) struct Reply<'a> {
    router: &'a Router,
    operation: &'static str,
    object: Value,
    attachments: Vec<Bytes>,
}

impl Reply<'_> {
    pub(crate) fn fields(&self) -> Fields<'_> {
        Fields { object: &self.object, attachments: &self.attachments }
    }

    /// Converts the reply. If `convert` returns `None`, the error says that `what` cannot be read.
    pub(crate) fn read<T>(&self, what: impl Display, convert: impl FnOnce(Fields<'_>) -> Option<T>) -> Result<T> {
        convert(self.fields()).ok_or_else(|| self.router.corrupt(self.operation, format!("{what} cannot be read")))
    }
}

/// An object in a reply. Its methods return `None` if a field is missing or has another type.
#[derive(Clone, Copy)]
pub(crate) struct Fields<'a> {
    object: &'a Value,
    /// All attachments of the reply.
    pub(crate) attachments: &'a [Bytes],
}

impl<'a> Fields<'a> {
    pub(crate) fn get<T: Deserialize<'a>>(self, name: &str) -> Option<T> {
        T::deserialize(self.object.get(name)?).ok()
    }

    pub(crate) fn text(self, name: &str) -> Option<&'a str> {
        self.get(name)
    }

    /// A missing field is false, as in Lua.
    pub(crate) fn flag(self, name: &str) -> bool {
        self.get(name) == Some(true)
    }

    pub(crate) fn time(self, name: &str) -> Option<Timestamp> {
        self.get(name).map(Timestamp::from_millis)
    }

    pub(crate) fn duration(self, name: &str) -> Option<Duration> {
        self.get(name).map(Duration::from_millis)
    }

    pub(crate) fn task_id(self, queue: &QueueName, name: &str) -> Option<TaskId> {
        task_format::task_id(queue, self.text(name)?)
    }

    pub(crate) fn attachment(self, name: &str) -> Option<Bytes> {
        self.attachments.get(self.get::<usize>(name)?.checked_sub(FIRST_ATTACHMENT)?).cloned()
    }

    pub(crate) fn object(self, name: &str) -> Option<Self> {
        Some(Self { object: self.object.get(name)?, ..self })
    }

    /// Returns the items of a list. Lua writes an empty list as `{}`, so anything but an array has none.
    pub(crate) fn list(self, name: &str) -> &'a [Value] {
        self.object[name].as_array().map_or(&[], Vec::as_slice)
    }

    pub(crate) fn objects(self, name: &str) -> impl Iterator<Item = Self> + use<'a> {
        self.list(name).iter().map(move |object| Self { object, ..self })
    }

    pub(crate) fn texts(self, name: &str) -> impl Iterator<Item = &'a str> + use<'a> {
        self.list(name).iter().filter_map(Value::as_str)
    }
}
