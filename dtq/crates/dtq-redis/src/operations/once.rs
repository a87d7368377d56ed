//! Work that is done at most once per key.

use dtq_core::store::{BeginOnceRequest, EndOnceRequest, OncePage, OnceState, Result};
use dtq_core::types::{Lease, QueueName};
use serde_json::json;

use crate::RedisStore;
use crate::key_names::literal;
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

/// These keys have no index, so this scans the server that has the queue.
pub(super) async fn results(store: &RedisStore, queue: &QueueName, after: Option<String>) -> Result<OncePage> {
    const OPERATION: &str = "once_results";
    let corrupt = |_| store.router.corrupt(OPERATION, "an unexpected reply");
    let root = store.keys.root(queue);
    let prefix = store.keys.once(queue);

    let mut scan = redis::cmd("SCAN");
    scan.arg(after.as_deref().unwrap_or("0")).arg("MATCH").arg(literal(&prefix) + "*").arg("COUNT").arg(1000);
    let (cursor, keys): (String, Vec<String>) =
        redis::from_redis_value(store.router.run_at(OPERATION, &root, &scan).await?).map_err(corrupt)?;
    let next = if cursor == "0" { None } else { Some(cursor) };
    let mut page = OncePage { results: Vec::new(), next };
    if keys.is_empty() {
        return Ok(page);
    }

    let records = store.router.run_at(OPERATION, &root, redis::cmd("MGET").arg(&keys)).await?;
    let records: Vec<Option<String>> = redis::from_redis_value(records).map_err(corrupt)?;
    for (key, record) in keys.iter().zip(records) {
        // The format is that of once.lua. Work in progress has no result yet.
        if let Some((_, result)) = record.unwrap_or_default().split_once('\n')
            && !result.is_empty()
        {
            page.results.push((key[prefix.len()..].to_owned(), result.to_owned().into()));
        }
    }
    Ok(page)
}

fn request(store: &RedisStore, function: &'static Function, lease: &Lease, key: &str, run: u64) -> Option<Request> {
    let fields = json!({ "lease": Token::of(lease)?.to_json(), "key": key, "run": run.to_string() });
    Some(store.request(function, lease.task_id.queue()).with(fields))
}
