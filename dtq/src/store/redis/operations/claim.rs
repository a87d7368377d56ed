//! Claims tasks for a worker.

use std::time::Duration;

use redis::Value;

use super::schedules;
use crate::store::redis::RedisStore;
use crate::store::redis::lease_token;
use crate::store::redis::lease_token::Token;
use crate::store::redis::library::LIBRARY;
use crate::store::redis::reply;
use crate::store::redis::task_format;
use crate::store::redis::task_format::Options;
use crate::store::{BATCH, Claim, ClaimKind, ClaimReply, FunctionLimit, LostAttempt, Result};
use crate::types::{Delivery, Lease, QueueName, Timestamp};

pub(super) async fn claim(store: &RedisStore, claim: &Claim) -> Result<ClaimReply> {
    let mut call = LIBRARY.claim.call(&store.keys.root(&claim.queue));
    call.arg(store.router.options().event_log_size)
        .arg(lease_token::consumer(&claim.worker, claim.lease))
        .arg(claim.max.min(BATCH))
        .arg(task_format::millis(claim.heartbeat_timeout).max(1))
        .arg(claim.reclaim_until.map_or(0, task_format::instant))
        .arg(if claim.sweep { "sweep" } else { "" })
        .arg(claim.unknown.join("\n"))
        .arg(claim.functions.as_ref().map(function_limit).unwrap_or_default())
        .arg(match claim.kind {
            ClaimKind::Resumptions => "resumptions",
            ClaimKind::Tasks if claim.accepts_suspect => "suspect",
            ClaimKind::Tasks => "",
        });
    if let Some(holding) = &claim.holding {
        call.arg("redeliver");
        for token in holding.iter().filter_map(Token::of) {
            call.arg(token.entry);
        }
    }

    let answer = store.router.call(claim.kind.operation(), &LIBRARY.claim, &call).await?;
    let (claimed, only_others) = read(claim, answer).ok_or_else(|| {
        let detail = format!("the tasks of queue {:?} cannot be read", claim.queue);
        store.router.corrupt(claim.kind.operation(), detail)
    })?;
    if only_others {
        store.waiting.ignore_unknown(&claim.queue);
    }
    Ok(claimed)
}

fn function_limit(limit: &FunctionLimit) -> String {
    format!("{}\n{}", limit.threads, limit.names.join("\n"))
}

/// Parses the reply. Also returns whether the only ready tasks are such that the worker does not know.
fn read(claim: &Claim, answer: Value) -> Option<(ClaimReply, bool)> {
    let mut values = reply::list(answer)?.into_iter();
    let now = Timestamp::from_millis(reply::int(&values.next()?)?);
    let state = reply::text(values.next()?)?;
    let mut time = || Some(u64::try_from(reply::int(&values.next()?)?).ok().map(Duration::from_millis));
    let next_due = time()?;
    let next_upkeep = time()?;
    let next_due = next_due.filter(|due| now.plus(*due) < Timestamp::NEVER);

    let due_schedules = schedules::due_schedules(&claim.queue, now, values.next()?);
    let lost = lost(&claim.queue, reply::list(values.next()?)?)?;
    let waiting = reply::texts(values.next()?)?;
    let has_suspects = waiting.iter().any(|word| word == "suspects");
    let needs_threads = waiting.iter().any(|word| word == "functions");

    let mut deliveries = Vec::with_capacity(values.len() / 4);
    while let Some(entry) = values.next() {
        let entry = reply::text(entry)?;
        match delivery(claim, now, &entry, [values.next()?, values.next()?, values.next()?]) {
            Some(delivery) => deliveries.push(delivery),
            None => tracing::error!(
                queue = %claim.queue, entry,
                "stream entry is not a valid task; it loses an attempt each time its lease expires"
            ),
        }
    }

    let claimed = ClaimReply {
        deliveries,
        more: state == "more",
        has_suspects,
        next_due,
        next_upkeep,
        needs_threads,
        due_schedules,
        paused: state == "paused",
        lost,
    };
    Some((claimed, state == "others"))
}

fn lost(queue: &QueueName, values: Vec<Value>) -> Option<Vec<LostAttempt>> {
    let mut values = values.into_iter();
    let mut lost = Vec::new();
    while let Some(id) = values.next() {
        lost.push(LostAttempt {
            task: task_format::task_id(queue, &reply::text(id)?)?,
            name: reply::lossy_text(values.next()?)?,
            attempt: u32::try_from(reply::int(&values.next()?)?).ok()?,
            status: task_format::status(&reply::text(values.next()?)?)?,
            reason: reply::text(values.next()?)?,
        });
    }
    Some(lost)
}

fn delivery(claim: &Claim, now: Timestamp, entry: &str, [task, payload, options]: [Value; 3]) -> Option<Delivery> {
    let task = reply::text(task)?;
    let payload = reply::bytes(payload)?;
    let options = Options::read(&reply::bytes(options)?)?;
    let id = task_format::task_id(&claim.queue, options.id.as_deref().unwrap_or(entry))?;
    let attempt = options.attempt();
    let token = Token {
        entry,
        task: options.id.as_deref().unwrap_or(entry),
        attempt,
        started: now,
        worker: claim.worker.as_str(),
    }
    .write();
    Some(Delivery {
        task,
        payload,
        priority: id.priority(),
        policy: options.policy(),
        enqueued_at: options.enqueued_at(&id),
        expires_at: options.expires_at(options.enqueued_at(&id)),
        ready_at: if options.reclaimed { now } else { options.ready_at(entry)? },
        claimed_at: now,
        reclaimed: options.reclaimed,
        suspect: options.suspect,
        resumes: options.checkpoint,
        traceparent: options.traceparent,
        lease: Lease { task_id: id, attempt, token },
    })
}
