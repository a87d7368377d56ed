//! Work that is done at most once per key.

use dtq_core::store::{BeginOnceRequest, EndOnceRequest, OnceState, Result};
use dtq_core::types::Lease;
use serde_json::json;

use crate::RedisStore;
use crate::lease_token::Token;
use crate::library::{Function, LIBRARY};
use crate::protocol::Request;
use crate::task_format::millis;

pub(super) async fn begin(store: &RedisStore, begin: &BeginOnceRequest) -> Result<OnceState> {
    let Some(request) = request(store, &LIBRARY.begin_once, &begin.lease, &begin.key, begin.run) else {
        return Ok(OnceState::Lost);
    };
    request.send(&store.router).await?.read("the state of the work", |reply| match reply.text("state")? {
        "lost" => Some(OnceState::Lost),
        "busy" => Some(OnceState::Busy),
        "begun" => Some(OnceState::Begun),
        "done" => reply.attachment("result").map(OnceState::Done),
        _ => None,
    })
}

pub(super) async fn end(store: &RedisStore, end: &EndOnceRequest) -> Result<bool> {
    let Some(mut request) = request(store, &LIBRARY.end_once, &end.lease, &end.key, end.run) else { return Ok(false) };
    if let Some((result, retention)) = &end.done {
        // The server rejects a time to live of zero.
        let done = json!({ "result": request.attach(result.clone()), "retention": millis(*retention).max(1) });
        request = request.with(done);
    }
    Ok(request.send(&store.router).await?.fields().flag("is_applied"))
}

fn request(store: &RedisStore, function: &'static Function, lease: &Lease, key: &str, run: u64) -> Option<Request> {
    let fields = json!({ "lease": Token::of(lease)?.to_json(), "key": key, "run": run.to_string() });
    Some(store.request(function, lease.task_id.queue()).with(fields))
}
