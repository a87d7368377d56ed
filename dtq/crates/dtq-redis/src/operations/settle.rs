//! Settles attempts. `lua/operations/settle.lua` describes the arguments and the reply.
//!
//! Most successes take the *fast path*: the worker encodes their records, which saves time on the server. They are sent
//! in *runs*, whose common arguments are written once. All other settlements take the *general path*, on which the
//! server reads and changes each task.
//!
//! The server replies only for attempts that did not end as requested.

use dtq_core::internal::codec::json;
use dtq_core::store::remote::batches::{self, Batch, Item};
use dtq_core::store::remote::suspension_kind;
use dtq_core::store::{Result, SettleOutcome, Settlement, Suspension, Transition};
use dtq_core::types::{QueueName, Timestamp};
use redis::{Cmd, Value};

use crate::lease_token::Token;
use crate::library::LIBRARY;
use crate::task_format::{self, SuccessOptions};
use crate::{RedisStore, reply};

const OPERATION: &str = "settle";

/// The largest payload that a worker sends back to the server as part of a record. The server reads larger ones from
/// its stream.
const MAX_RESENT_PAYLOAD: usize = 8192;

pub(super) async fn settle(store: &RedisStore, settlements: Vec<Settlement>) -> Result<Vec<SettleOutcome>> {
    let attempts: Vec<_> = settlements.iter().enumerate().filter_map(Attempt::new).collect();
    // A lease of another store is stale.
    let mut outcomes = vec![SettleOutcome::Stale; settlements.len()];
    for Attempt { index, settlement, .. } in &attempts {
        outcomes[*index] = SettleOutcome::Applied(settlement.transition.status(settlement.delivery.policy.dead_letter));
    }

    for call in batches::split(attempts.iter().enumerate().map(|(position, attempt)| attempt.item(position))) {
        let of_call = call.items.iter().map(|&position| &attempts[position]).collect();
        for (index, outcome) in send(store, &call, of_call).await? {
            outcomes[index] = outcome;
        }
    }
    Ok(outcomes)
}

/// A settlement with its parsed lease.
struct Attempt<'a> {
    /// Its position in the request.
    index: usize,
    settlement: &'a Settlement,
    token: Token<'a>,
    entry: EntryName,
    /// `None` if it needs the general path.
    run: Option<Run<'a>>,
    options: Option<SuccessOptions<'a>>,
}

/// What the successes in one run of the fast path have in common, see `lua/successes.lua`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Run<'a> {
    worker: &'a str,
    stream: u64,
    /// `None` for first entries, whose names are the ids of their tasks.
    attempt: Option<u32>,
    retention: u64,
    has_key_or_order: bool,
}

impl<'a> Attempt<'a> {
    fn new((index, settlement): (usize, &'a Settlement)) -> Option<Self> {
        let token = Token::of(&settlement.delivery.lease)?;
        let entry = EntryName::parse(token.entry);
        let is_success = matches!(settlement.transition, Transition::Succeeded { .. });
        let is_small = settlement.delivery.payload.len() <= MAX_RESENT_PAYLOAD;
        let options = if is_success && is_small { SuccessOptions::read(token.options) } else { None };
        let run = options.as_ref().map(|&SuccessOptions { retention, has_key_or_order, .. }| Run {
            worker: token.worker,
            stream: entry.stream,
            attempt: if token.is_first_entry() { None } else { Some(token.attempt) },
            retention,
            has_key_or_order,
        });
        Some(Self { index, settlement, token, entry, run, options })
    }

    fn result(&self) -> Option<&'a [u8]> {
        match &self.settlement.transition {
            Transition::Succeeded { result } => result.as_deref(),
            _ => None,
        }
    }

    fn item(&self, position: usize) -> Item<'a> {
        let task = &self.settlement.delivery.lease.task_id;
        let bytes = self.settlement.delivery.payload.len() + self.result().map_or(0, <[u8]>::len);
        // A task must not occur twice in a call, which reads the records of several tasks before it writes any.
        Item { index: position, queue: task.queue(), once: Some(task), bytes }
    }
}

/// Sends one call. Returns the replies that differ from the requested status.
async fn send(
    store: &RedisStore,
    call: &Batch<'_>,
    mut attempts: Vec<&Attempt<'_>>,
) -> Result<Vec<(usize, SettleOutcome)>> {
    // This puts the general path first, because `None` sorts first, and then each run. Within those, entries are in
    // stream order, so that the server can read consecutive ones with one command.
    attempts.sort_unstable_by_key(|attempt| (attempt.run, attempt.entry));
    let (general, successes) = attempts.split_at(attempts.partition_point(|attempt| attempt.run.is_none()));

    let mut command = LIBRARY.settle.call(&store.keys.root(call.queue));
    command.arg(store.router.options().event_log_size).arg(general.len());
    for Attempt { token, settlement, .. } in general {
        command.arg(token.entry).arg(token.task).arg(token.attempt).arg(token.started.as_millis()).arg(token.worker);
        write_transition(&mut command, &settlement.transition);
        command.arg(if settlement.is_workflow_failure() { "workflow" } else { "" });
    }
    for run in successes.chunk_by(|one, other| one.run == other.run) {
        write_run(&mut command, run);
    }

    let answer = store.router.call(OPERATION, &LIBRARY.settle, &command).await?;
    let Reply { exceptions, peers } =
        read(&attempts, answer).ok_or_else(|| store.router.corrupt(OPERATION, "an unexpected reply"))?;
    for peer in &peers {
        store.exchanges.start(call.queue, peer);
    }
    Ok(exceptions)
}

/// The parts of an entry's name, such as `5-1796025140123-7`, for sorting.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct EntryName {
    stream: u64,
    time: u64,
    sequence: u64,
}

impl EntryName {
    fn parse(entry: &str) -> Self {
        let mut parts = entry.split('-').map(|part| part.parse::<u64>().unwrap_or_default());
        let stream = parts.next().unwrap_or_default();
        let time = parts.next().unwrap_or_default();
        let sequence = parts.next().unwrap_or_default();
        Self { stream, time, sequence }
    }
}

/// Writes a run of successes.
fn write_run(command: &mut Cmd, attempts: &[&Attempt<'_>]) {
    let Some(run) = attempts.first().and_then(|attempt| attempt.run) else { return };
    command.arg(run.worker).arg(run.stream).arg(run.attempt.map(|number| number.to_string()).unwrap_or_default());
    command.arg(run.retention).arg(if run.has_key_or_order { "keys" } else { "" }).arg(attempts.len());
    for attempt in attempts {
        // The id within the stream, without the stream's number.
        command.arg(attempt.token.entry.split_once('-').map_or("", |(_, id)| id));
    }
    let mut buffer = Vec::new();
    for attempt in attempts {
        let Some(options) = &attempt.options else { continue };
        let delivery = &attempt.settlement.delivery;
        command.arg(task_format::success_record(&mut buffer, delivery, &attempt.token, options, attempt.result()));
    }
    if run.attempt.is_some() {
        for attempt in attempts {
            command.arg(attempt.token.task);
        }
    }
}

/// Writes four arguments: the outcome, the delay, the kind of failure and a text. Those that do not apply are empty.
fn write_transition(command: &mut Cmd, transition: &Transition) {
    match transition {
        Transition::Succeeded { result: None } => command.arg("succeeded").arg("").arg("").arg(""),
        Transition::Succeeded { result: Some(result) } => {
            // `result` in place of a kind of failure says that the text is the result.
            command.arg("succeeded").arg("").arg("result").arg(&result[..])
        }
        Transition::Retry { delay, failure } | Transition::RateLimited { delay, failure } => command
            .arg(if matches!(transition, Transition::Retry { .. }) { "retry" } else { "rate_limited" })
            .arg(task_format::millis(*delay))
            .arg(failure.kind.as_str())
            .arg(&failure.message),
        Transition::Snooze { delay } => command.arg("snooze").arg(task_format::millis(*delay)).arg("").arg(""),
        Transition::Postpone { delay, failure } => {
            command.arg("snooze").arg(task_format::millis(*delay)).arg(failure.kind.as_str()).arg(&failure.message)
        }
        Transition::Suspend(Suspension { until, wakes, writes, waits_for, kind }) => {
            let (error, message) = transition.failure().map_or(("", ""), |one| (one.kind.as_str(), &one.message));
            let fields = [suspension_kind(kind), &wakes.to_string(), &writes.to_string(), waits_for, message];
            command
                .arg("suspend")
                .arg(task_format::instant(until.unwrap_or(Timestamp::NEVER)))
                .arg(error)
                .arg(json(&fields))
        }
        Transition::Failed { failure } => {
            command.arg("failed").arg("").arg(failure.kind.as_str()).arg(&failure.message)
        }
        Transition::Cancelled { reason } => command.arg("cancelled").arg("").arg("").arg(reason),
        Transition::Dropped { reason } => command.arg("dropped").arg("").arg("").arg(reason),
        Transition::Release => command.arg("release").arg("").arg("").arg(""),
    };
}

#[derive(Default)]
struct Reply {
    /// The settlements whose result is not the requested status, by their position in the request.
    exceptions: Vec<(usize, SettleOutcome)>,
    /// The queues for which the call stored transfers.
    peers: Vec<QueueName>,
}

fn read(attempts: &[&Attempt<'_>], answer: Value) -> Option<Reply> {
    let mut values = reply::list_or_nil(answer)?.into_iter();
    let mut found = Reply::default();
    while let (Some(number), Some(word)) = (values.next(), values.next()) {
        let word = reply::text(word)?;
        // Attempts are numbered from 1. After a 0, the word is the name of a peer.
        let Some(item) = usize::try_from(reply::int(&number)?).ok()?.checked_sub(1) else {
            found.peers.push(QueueName::new(&word).ok()?);
            continue;
        };
        let settled =
            if word == "stale" { SettleOutcome::Stale } else { SettleOutcome::Applied(task_format::status(&word)?) };
        found.exceptions.push((attempts.get(item)?.index, settled));
    }
    Some(found)
}
