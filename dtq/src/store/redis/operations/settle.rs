//! Settles attempts.

use redis::{Cmd, Value};

use super::calls::{self, Call, Item};
use crate::store::redis::RedisStore;
use crate::store::redis::lease_token::Token;
use crate::store::redis::library::LIBRARY;
use crate::store::redis::reply;
use crate::store::redis::task_format;
use crate::store::{Result, SettleOutcome, Settlement, Suspension, Transition};
use crate::types::{QueueName, Timestamp};

const OPERATION: &str = "settle";

pub(super) async fn settle(store: &RedisStore, settlements: Vec<Settlement>) -> Result<Vec<SettleOutcome>> {
    let mut answers: Vec<SettleOutcome> = settlements.iter().map(expected_outcome).collect();
    for call in calls::split(settlements.iter().enumerate().filter_map(item)) {
        for (index, settled) in send(store, &settlements, &call).await? {
            answers[index] = settled;
        }
    }
    Ok(answers)
}

fn expected_outcome(settlement: &Settlement) -> SettleOutcome {
    match Token::of(&settlement.delivery.lease) {
        Some(_) => SettleOutcome::Applied(settlement.transition.status(settlement.delivery.policy.dead_letter)),
        None => SettleOutcome::Stale,
    }
}

fn item((index, settlement): (usize, &Settlement)) -> Option<Item<'_>> {
    let task = &settlement.delivery.lease.task_id;
    Token::of(&settlement.delivery.lease)?;
    let bytes = settlement.delivery.payload.len() + result(&settlement.transition).map_or(0, <[u8]>::len);
    // A call reads all records before it writes any.
    Some(Item { index, queue: task.queue(), once: Some(task), bytes })
}

fn result(transition: &Transition) -> Option<&[u8]> {
    match transition {
        Transition::Succeeded { result } => result.as_deref(),
        _ => None,
    }
}

/// Sends one call. Returns the replies that differ from the requested status.
async fn send(store: &RedisStore, settlements: &[Settlement], call: &Call<'_>) -> Result<Vec<(usize, SettleOutcome)>> {
    let mut items: Vec<(usize, Token<'_>)> =
        call.items.iter().filter_map(|&index| Some((index, Token::of(&settlements[index].delivery.lease)?))).collect();
    // The library reads consecutive entries with one command.
    items.sort_by_key(|(_, token)| numbers(token.entry));
    let mut command = LIBRARY.settle.call(&store.keys.root(call.queue));
    command.arg(store.router.options().event_log_size);
    for (index, token) in &items {
        command.arg(token.entry).arg(token.task).arg(token.attempt);
        write(&mut command, token, &settlements[*index].transition);
    }
    let answer = store.router.call(OPERATION, &LIBRARY.settle, &command).await?;
    let Reply { exceptions, peers } =
        read(&items, answer).ok_or_else(|| store.router.corrupt(OPERATION, "an unexpected reply"))?;
    peers.iter().for_each(|peer| store.exchanges.start(call.queue, peer));
    Ok(exceptions)
}

/// Returns the priority, time and number of an entry, for sorting.
fn numbers(entry: &str) -> [u64; 3] {
    let mut parts = entry.split('-').map(|part| part.parse().unwrap_or_default());
    std::array::from_fn(|_| parts.next().unwrap_or_default())
}

/// Writes the status, start, delay, kind of failure and text.
fn write(command: &mut Cmd, token: &Token<'_>, transition: &Transition) {
    let started = token.started.as_millis();
    match transition {
        Transition::Succeeded { result: None } => command.arg("succeeded").arg(started).arg("").arg("").arg(""),
        Transition::Succeeded { result: Some(result) } => {
            // The prefix distinguishes an empty result from no result.
            command.arg("succeeded").arg(started).arg("").arg("").arg([b"=", &result[..]].concat())
        }
        Transition::Retry { delay, failure } | Transition::RateLimited { delay, failure } => command
            .arg(if matches!(transition, Transition::Retry { .. }) { "retry" } else { "rate_limited" })
            .arg(started)
            .arg(task_format::millis(*delay))
            .arg(failure.kind.as_str())
            .arg(&failure.message),
        Transition::Snooze { delay } => {
            command.arg("snooze").arg(started).arg(task_format::millis(*delay)).arg("").arg("")
        }
        Transition::Suspend(Suspension { until, wakes, writes, waits_for }) => command
            .arg("suspend")
            .arg(started)
            .arg(task_format::instant(until.unwrap_or(Timestamp::NEVER)))
            .arg("")
            .arg(format!("{wakes} {writes} {waits_for}")),
        Transition::Failed { failure } => {
            command.arg("failed").arg(started).arg("").arg(failure.kind.as_str()).arg(&failure.message)
        }
        Transition::Cancelled { reason } => command.arg("cancelled").arg(started).arg("").arg("").arg(reason),
        Transition::Release => command.arg("release").arg(started).arg("").arg("").arg(""),
    };
}

#[derive(Default)]
struct Reply {
    /// The settlements whose result is not the requested status, by their position in the request.
    exceptions: Vec<(usize, SettleOutcome)>,
    /// The queues for which the call stored transfers.
    peers: Vec<QueueName>,
}

fn read(items: &[(usize, Token<'_>)], answer: Value) -> Option<Reply> {
    let mut values = reply::list(answer)?.into_iter();
    let mut found = Reply::default();
    while let (Some(number), Some(word)) = (values.next(), values.next()) {
        let word = reply::text(word)?;
        let Some(item) = usize::try_from(reply::int(&number)?).ok()?.checked_sub(1) else {
            found.peers.push(QueueName::new(&word).ok()?);
            continue;
        };
        let settled =
            if word == "stale" { SettleOutcome::Stale } else { SettleOutcome::Applied(task_format::status(&word)?) };
        found.exceptions.push((items.get(item)?.0, settled));
    }
    Some(found)
}
