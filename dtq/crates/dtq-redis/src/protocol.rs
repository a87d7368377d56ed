//! Sends the requests of `dtq_core::store::remote`. `lua/protocol.lua` is the other side.

use bytes::Bytes;
use dtq_core::internal::boxed;
use dtq_core::store::Result;
use dtq_core::store::remote::{Reply, Request};
use dtq_core::types::NewTask;
use futures_util::future::BoxFuture;
use redis::Cmd;
use serde_json::{Map, Value, json};

use crate::connection::router::Router;
use crate::key_names::Keys;
use crate::library::{Function, LIBRARY};
use crate::{reply, task_format};

/// Runs the Lua function of a request on the keys of its queue, or on those that belong to no queue.
pub(crate) fn send<'a>(router: &'a Router, keys: &'a Keys, request: &'a Request) -> BoxFuture<'a, Result<Reply>> {
    boxed(async move {
        let label = request.label;
        let is_dry_run = request.fields.get("dry_run") == Some(&Value::Bool(true));
        let function = LIBRARY.find(request.operation, is_dry_run);
        let function = function.ok_or_else(|| router.corrupt(label, "the library has no such operation"))?;
        let answer = router.call(label, function, &command(function, router, keys, request)).await?;
        let (body, attachments) = parse(answer).ok_or_else(|| router.corrupt(label, "an unexpected reply"))?;
        Ok(Reply { label, address: router.url().address.to_string(), body, attachments })
    })
}

fn command(function: &Function, router: &Router, keys: &Keys, request: &Request) -> Cmd {
    #[derive(serde::Serialize)]
    struct Object<'a> {
        max_events: String,
        #[serde(flatten)]
        fields: &'a Map<String, Value>,
    }
    let root = request.queue.as_ref().map_or_else(|| keys.fleet(), |queue| keys.root(queue));
    let mut command = function.call_with(&root, request.attachments.iter().map(Bytes::len).sum());
    for attachment in &request.attachments {
        command.arg(&attachment[..]);
    }
    let max_events = router.options().event_log_size.to_string();
    command.arg(task_format::json(&Object { max_events, fields: &request.fields }));
    command
}

fn parse(answer: redis::Value) -> Option<(Value, Vec<Bytes>)> {
    let mut parts = reply::list(answer)?;
    // A damaged record may have text that is not UTF-8.
    let body = serde_json::from_str(&reply::lossy_text(parts.pop()?)?).ok()?;
    Some((body, parts.into_iter().map(reply::bytes).collect::<Option<_>>()?))
}

/// Attaches the payload of a new task, and returns its object.
pub(crate) fn attach_task(request: &mut Request, task: &NewTask, options: &str, how: &str) -> Value {
    let payload = request.attach(task.payload.clone());
    json!({ "priority": task.priority.level(), "name": task.task, "options": options, "how": how, "payload": payload })
}
