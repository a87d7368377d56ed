//! Claims tasks for a worker.

use std::collections::HashMap;
use std::time::Duration;

use dtq_core::store::remote::{Request, read_schedule};
use dtq_core::store::{BATCH, Claim, ClaimKind, ClaimReply, DueSchedule, LostAttempt, Result, WorkQuery};
use dtq_core::types::{Delivery, Lease, QueueName, Timestamp, WorkerId};
use redis::Value;
use serde::Serialize;
use serde_json::json;

use crate::lease_token::Token;
use crate::library::LIBRARY;
use crate::task_format::Options;
use crate::{RedisStore, lease_token, reply, task_format};

pub(super) async fn claim(store: &RedisStore, claim: &Claim) -> Result<ClaimReply> {
    let mut call = LIBRARY.claim.call(&store.keys.root(&claim.queue));
    call.arg(store.router.options().event_log_size)
        .arg(claim.worker.as_str())
        .arg(lease_token::consumer(&claim.worker, claim.lease))
        .arg(claim.max.min(BATCH))
        .arg(claim.reclaim_until.map_or(0, task_format::instant))
        .arg(match claim.kind {
            ClaimKind::Resumptions => "resumptions",
            ClaimKind::Tasks if claim.accepts_suspect => "suspect",
            ClaimKind::Tasks => "",
        })
        .arg(claim.manifest.as_deref().unwrap_or_default());
    let rare = RareArguments::of(claim);
    if rare != RareArguments::default() {
        call.arg(task_format::json(&rare));
    }

    let answer = store.router.call(claim.kind.operation(), &LIBRARY.claim, &call).await?;
    let (claimed, has_only_unknown_tasks) = read(claim, answer).ok_or_else(|| {
        let detail = format!("the tasks of queue {:?} cannot be read", claim.queue);
        store.router.corrupt(claim.kind.operation(), detail)
    })?;
    if has_only_unknown_tasks {
        store.waiters.ignore_unknown(&claim.queue);
    }
    Ok(claimed)
}

/// Returns for each queue the time until a claim has work.
pub(super) async fn next_work(store: &RedisStore, query: &WorkQuery) -> Result<Vec<Option<Duration>>> {
    let WorkQuery { kind, queues, unknown } = query;
    if store.router.is_cluster() {
        // Each queue would need its own call, so its claim may as well find out.
        return Ok(vec![Some(Duration::ZERO); queues.len()]);
    }

    let mut times = Vec::with_capacity(queues.len());
    for queues in queues.chunks(BATCH) {
        let roots: Vec<_> = queues.iter().map(|queue| store.keys.root(queue)).collect();
        let fields = json!({ "roots": roots, "resumptions": *kind == ClaimKind::Resumptions, "skipped": unknown });
        let reply = store.call(&Request::in_queue("next_work", &queues[0]).with(fields)).await?;
        times.extend(reply.fields().list("waits").map(|wait| wait.parse().map(Duration::from_millis)));
    }
    Ok(times)
}

/// The arguments that most claims do not have, see `lua/operations/claim.lua`.
#[derive(Default, PartialEq, Serialize)]
struct RareArguments<'a> {
    sweep: bool,
    unknown: &'a [String],
    #[serde(skip_serializing_if = "Option::is_none")]
    quota: Option<QuotaArgument<'a>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    running: Option<Vec<&'a str>>,
    releases: bool,
}

#[derive(PartialEq, Serialize)]
struct QuotaArgument<'a> {
    names: &'a [String],
    max: usize,
}

impl<'a> RareArguments<'a> {
    fn of(claim: &'a Claim) -> Self {
        let entries = |leases: &'a Vec<Lease>| leases.iter().filter_map(Token::of).map(|token| token.entry).collect();
        Self {
            sweep: claim.sweep,
            unknown: &claim.unknown,
            quota: claim.quota.as_ref().map(|quota| QuotaArgument { names: &quota.names, max: quota.max }),
            running: claim.owned_leases.as_ref().map(entries),
            releases: claim.releases_unlisted,
        }
    }
}

/// Parses the reply, which `lua/operations/claim.lua` describes. The flag is true if tasks are ready, but the worker
/// knows none of them.
fn read(claim: &Claim, answer: Value) -> Option<(ClaimReply, bool)> {
    let mut values = reply::list(answer)?.into_iter();
    let now = Timestamp::from_millis(reply::int(&values.next()?)?);
    let state = reply::text(values.next()?)?;
    let next_due = time_until(reply::int(&values.next()?)?);
    let next_upkeep = time_until(reply::int(&values.next()?)?);
    let next_due = next_due.filter(|due| now.plus(*due) < Timestamp::NEVER);

    let schedules = reply::list(values.next()?).unwrap_or_default().into_iter();
    let schedules = schedules.filter_map(|text| read_schedule(&claim.queue, &reply::bytes(text)?));
    let due_schedules = schedules.map(|schedule| DueSchedule { schedule, now }).collect();
    let lost = lost(&claim.queue, reply::list_or_nil(values.next()?)?)?;
    let has_suspects = values.next()? != Value::Nil;
    let over_quota = values.next()? != Value::Nil;

    // Three values follow for each task: its entry, its head (name and options) and its payload.
    let mut deliveries = Vec::with_capacity(values.len() / 3);
    while let Some(entry) = values.next() {
        let entry = reply::text(entry)?;
        match delivery(claim, now, &entry, values.next()?, values.next()?) {
            Some(delivery) => deliveries.push(delivery),
            None => tracing::error!(
                queue = %claim.queue, entry,
                "stream entry is not a valid task; it loses an attempt each time its lease expires"
            ),
        }
    }

    let claimed = ClaimReply {
        histories: HashMap::new(),
        deliveries,
        more: state == "more" || state == "undeclared",
        needs_manifest: state == "undeclared",
        has_suspects,
        next_due,
        next_upkeep,
        over_quota,
        due_schedules,
        paused: state == "paused",
        lost,
    };
    Some((claimed, state == "others"))
}

/// Converts the milliseconds until an event. The server sends -1 if there is no such event.
fn time_until(millis: i64) -> Option<Duration> {
    u64::try_from(millis).ok().map(Duration::from_millis)
}

/// Parses the lost attempts. Logs the damaged tasks among them, whose attempt is 0 and whose id may be invalid.
fn lost(queue: &QueueName, values: Vec<Value>) -> Option<Vec<LostAttempt>> {
    let mut values = values.into_iter();
    let mut lost = Vec::new();
    while let Some(id) = values.next() {
        let (id, name) = (reply::lossy_text(id)?, reply::lossy_text(values.next()?)?);
        let attempt = u32::try_from(reply::int(&values.next()?)?).ok()?;
        let status = task_format::status(&reply::text(values.next()?)?)?;
        let reason = reply::lossy_text(values.next()?)?;
        let metadata = serde_json::from_slice(&reply::bytes(values.next()?)?).unwrap_or_default();
        let worker = Some(WorkerId::named(reply::lossy_text(values.next()?)?));
        if attempt == 0 {
            tracing::error!(id = %format_args!("{queue}:{id}"), %status, error = ?reason, "damaged task failed");
        } else {
            let task = task_format::task_id(queue, &id)?;
            lost.push(LostAttempt { task, name, attempt, status, worker, reason, metadata });
        }
    }
    Some(lost)
}

fn delivery(claim: &Claim, now: Timestamp, entry: &str, head: Value, payload: Value) -> Option<Delivery> {
    let mut head = reply::lossy_text(head)?;
    let (name, text) = task_format::split_head(&head);
    let payload = reply::bytes(payload)?;
    let options = Options::read(text.as_bytes())?;
    let task = options.id.as_deref().unwrap_or_else(|| task_format::first_id(entry));
    let id = task_format::task_id(&claim.queue, task)?;
    let attempt = options.attempt();
    let token = Token { entry, task, attempt, started: now, worker: claim.worker.as_str(), options: text }.write();
    // The head begins with the task name, so its allocation is reused.
    head.truncate(name.len());
    Some(Delivery {
        task: head,
        payload,
        priority: options.priority(&id),
        policy: options.policy(),
        enqueued_at: options.enqueued_at(&id),
        expires_at: options.expires_at(options.enqueued_at(&id)),
        ready_at: if options.reclaimed { now } else { options.ready_at(entry)? },
        claimed_at: now,
        reclaimed: options.reclaimed,
        suspect: options.suspect,
        crashes: options.crashes,
        resumes: options.checkpoint,
        protects_steps: options.protects_steps(),
        step_deadline: options.step_deadline(),
        metadata: options.meta,
        lease: Lease::new(id, attempt, token, entry),
    })
}
