//! Work that is done at most once per key.

use dtq_core::store::{BeginOnceRequest, EndOnceRequest, OnceState, Result};
use dtq_core::types::Lease;
use redis::{Cmd, Value};

use crate::lease_token::Token;
use crate::library::{Function, LIBRARY};
use crate::{RedisStore, reply, task_format};

const BEGIN: &str = "begin_once";
const END: &str = "end_once";

pub(super) async fn begin(store: &RedisStore, request: &BeginOnceRequest) -> Result<OnceState> {
    let Some(call) = call(store, &LIBRARY.begin_once, &request.lease, &request.key, request.run) else {
        return Ok(OnceState::Lost);
    };
    let answer = reply::list(store.router.call(BEGIN, &LIBRARY.begin_once, &call).await?);
    let state = answer.and_then(|values| {
        let mut values = values.into_iter();
        match reply::text(values.next()?)?.as_str() {
            "lost" => Some(OnceState::Lost),
            "busy" => Some(OnceState::Busy),
            "begun" => Some(OnceState::Begun),
            "done" => Some(OnceState::Done(reply::bytes(values.next()?)?)),
            _ => None,
        }
    });
    state.ok_or_else(|| store.router.corrupt(BEGIN, "an unexpected reply"))
}

pub(super) async fn end(store: &RedisStore, end: &EndOnceRequest) -> Result<bool> {
    let Some(mut call) = call(store, &LIBRARY.end_once, &end.lease, &end.key, end.run) else { return Ok(false) };
    if let Some((result, ttl)) = &end.done {
        // The server rejects a time to live of zero.
        call.arg(task_format::millis(*ttl).max(1)).arg(result.as_ref());
    }
    Ok(matches!(store.router.call(END, &LIBRARY.end_once, &call).await?, Value::Int(1)))
}

fn call(store: &RedisStore, function: &Function, lease: &Lease, key: &str, run: u64) -> Option<Cmd> {
    let mut call = function.call(&store.keys.root(lease.task_id.queue()));
    let token = Token::of(lease)?;
    call.arg(key).arg(token.entry).arg(token.worker).arg(run);
    Some(call)
}
