//! Stores the manifests of workers, and reads the definitions of tasks.

use std::collections::BTreeMap;

use dtq_core::internal::lock;
use dtq_core::store::{Declaration, DeclareOutcome, DeclareReply, DeclaredLimits, ManifestPart, QueueManifest, Result};
use dtq_core::types::{GroupLimits, Rate};
use serde_json::{Value, json};

use super::{enqueue, schedules};
use crate::library::LIBRARY;
use crate::protocol::Request;
use crate::task_format;
use crate::{RedisStore, reply};

/// Returns the request that declares or withdraws a part of a manifest, see `lua/operations/declare.lua`.
fn request(store: &RedisStore, Declaration { manifest: hash, part, stamp }: &Declaration) -> Request {
    let request = match part {
        ManifestPart::Definitions(definitions) => {
            let definitions = definitions.iter().map(|(task, json)| json!({ "task": task, "json": json }));
            store.fleet_request(&LIBRARY.declare).with(json!({ "definitions": Value::from_iter(definitions) }))
        }
        ManifestPart::Queue(manifest) => for_queue(store, manifest),
    };
    request.with(json!({ "manifest": hash, "stamp": stamp.map(task_format::instant) }))
}

pub(super) async fn withdraw(store: &RedisStore, declaration: &Declaration) -> Result<()> {
    request(store, declaration).with(json!({ "withdraws": true })).named("withdraw").send(&store.router).await.map(drop)
}

pub(super) async fn declare(store: &RedisStore, declaration: &Declaration) -> Result<DeclareReply> {
    let reply = request(store, declaration).send(&store.router).await?;
    if let ManifestPart::Queue(QueueManifest { queue, schedules, .. }) = &declaration.part {
        // A queue with schedules must be in the index of all queues. If the server lacked a schedule, it may have lost
        // all its data, including that index. So this handle forgets that it has indexed the queue, and does it again.
        let has_created_schedule = reply.fields().texts("outcomes").any(|outcome| outcome == "created");
        if has_created_schedule {
            lock(&store.indexed_queues).remove(queue);
        }
        if !schedules.is_empty()
            && let Err(error) = enqueue::index_queue_once(store, queue).await
        {
            tracing::debug!(%queue, %error, "queue could not be listed; the next declaration tries again");
        }
    }
    reply.read("the outcomes", |reply| {
        Some(DeclareReply {
            stamp: reply.time("stamp")?,
            outcomes: reply.texts("outcomes").map(outcome).collect::<Option<_>>()?,
        })
    })
}

fn for_queue(store: &RedisStore, manifest: &QueueManifest) -> Request {
    let mut request = store.request(&LIBRARY.declare, &manifest.queue);
    let tasks = manifest.limits.iter().map(|(task, DeclaredLimits { concurrency, rate, groups, batch_size })| {
        json!({
            "task": task, "declared_concurrency": concurrency, "declared_rate": rate.map(Rate::parts),
            "groups": groups.map(GroupLimits::parts), "batch_size": batch_size,
        })
    });
    let schedules = Value::from_iter(manifest.schedules.iter().map(|spec| schedules::attach(&mut request, spec)));
    let of_queue = manifest.queue_limits.map(
        |own| json!({ "depth": own.max_depth, "concurrency": own.concurrency, "rate": own.rate.map(Rate::parts) }),
    );
    let limits = json!({ "queue": of_queue, "tasks": Value::from_iter(tasks), "has_limits": manifest.has_limits() });
    request.with(json!({ "limits": limits, "schedules": schedules }))
}

fn outcome(word: &str) -> Option<DeclareOutcome> {
    match word {
        "created" | "stored" => Some(DeclareOutcome::Stored),
        "outdated" => Some(DeclareOutcome::Outdated),
        "taken" => Some(DeclareOutcome::Taken),
        "full" => Some(DeclareOutcome::Full),
        _ => None,
    }
}

pub(super) async fn definitions(store: &RedisStore, name: Option<&str>) -> Result<BTreeMap<String, String>> {
    const OPERATION: &str = "definitions";
    let key = store.keys.definitions();
    if let Some(name) = name {
        let answer = store.router.run(OPERATION, redis::cmd("HGET").arg(key).arg(name)).await?;
        return Ok(reply::text(answer).map(|text| (name.to_owned(), text)).into_iter().collect());
    }
    let answer = store.router.run(OPERATION, redis::cmd("HGETALL").arg(key)).await?;
    redis::from_redis_value(answer).map_err(|_| store.router.corrupt(OPERATION, "an unexpected reply"))
}
