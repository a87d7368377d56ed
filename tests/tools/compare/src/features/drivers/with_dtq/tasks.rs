//! dtq's tasks for the feature benchmark. The `commands` program has them too.

use std::ops::Range;
use std::time::Duration;

use dtq::prelude::*;

use crate::ledger::{GROUP_LIMIT, ledger, message, note};

pub(crate) const QUEUE: &str = "items";
pub(crate) const GO: Signal<usize> = Signal::new("go");
pub(crate) const PROGRESS: &str = "half done";
/// The backoff of a retried task, in every library that has one.
pub(crate) const BACKOFF: Duration = Duration::from_millis(1);
/// The rate limit in starts per second.
pub(crate) const RATE: u32 = 1_000_000;

const FIXED_BACKOFF: dtq::types::Backoff = dtq::types::Backoff::Fixed(BACKOFF);
const RATE_LIMIT: dtq::types::limits::Rate = dtq::types::limits::Rate::per_second(RATE);

#[dtq::task(queue = QUEUE)]
pub(crate) async fn plain(number: usize, note: String) {
    ledger().run(number, &note);
}

#[dtq::task(queue = QUEUE, backoff = FIXED_BACKOFF)]
pub(crate) async fn retried(number: usize, note: String) -> Result<(), TaskError> {
    ledger().run_after_failure(number, &note).map_err(TaskError::new)
}

#[dtq::task(queue = QUEUE, unique = "{number}")]
pub(crate) async fn unique(number: usize, note: String) {
    ledger().run(number, &note);
}

#[dtq::task(queue = QUEUE, idempotency_key = "{number}")]
pub(crate) async fn idempotent(number: usize, note: String) {
    ledger().run(number, &note);
}

#[dtq::task(queue = QUEUE, group = "{group}")]
pub(crate) async fn grouped(group: usize, number: usize, note: String) {
    let _ = group;
    ledger().run(number, &note);
}

#[dtq::task(queue = QUEUE, group = "{group}", ordered)]
pub(crate) async fn ordered(group: usize, number: usize, note: String) {
    let _ = group;
    ledger().run_in_order(number, &note);
}

#[dtq::task(queue = QUEUE, group = "{group}", group_concurrency = GROUP_LIMIT)]
pub(crate) async fn limited(group: usize, number: usize, note: String) {
    let _ = group;
    ledger().run_within_limit(number, &note).await;
}

#[dtq::task(queue = QUEUE, rate = RATE_LIMIT)]
pub(crate) async fn rated(number: usize, note: String) {
    ledger().run(number, &note);
}

/// Its wait is short, so that the last batches do not decide the time of the run.
#[dtq::task(queue = QUEUE, batch(size = 50, wait = "20ms"))]
pub(crate) async fn batched(#[each] number: Vec<usize>, note: String) {
    ledger().run_batch(&number, &note);
}

#[dtq::task(queue = QUEUE)]
pub(crate) async fn with_once(ctx: &Context, number: usize, note: String) -> Result<(), TaskError> {
    let effect = || async {
        ledger().run(number, &note);
        Ok::<_, TaskError>(())
    };
    Ok(ctx.once(number.to_string(), Duration::from_hours(1), effect).await?)
}

#[dtq::task(queue = QUEUE)]
pub(crate) async fn with_progress(ctx: &Context, number: usize, note: String) {
    ctx.progress(0.5, PROGRESS);
    ctx.log(PROGRESS);
    ledger().run(number, &note);
}

#[dtq::task(queue = QUEUE)]
pub(crate) async fn with_secret(number: usize, note: Secret<String>) {
    ledger().run(number, note.expose());
}

#[dtq::task(inline)]
pub(crate) async fn inline(number: usize, note: String) {
    ledger().run(number, &note);
}

/// Returns the numbers of a workflow's steps.
fn steps_of(number: usize, steps: usize) -> Range<usize> {
    number * steps..(number + 1) * steps
}

#[dtq::task(queue = QUEUE)]
pub(crate) async fn chain(flow: &Flow, number: usize, steps: usize, is_inline: bool) -> Result<(), TaskError> {
    for step in steps_of(number, steps) {
        if is_inline { flow.run(inline::enqueue(step, note())) } else { flow.run(plain::enqueue(step, note())) }
            .await?;
    }
    ledger().end_workflow(number);
    Ok(())
}

#[dtq::task(queue = QUEUE)]
pub(crate) async fn fan_out(flow: &Flow, number: usize, steps: usize, is_inline: bool) -> Result<(), TaskError> {
    let calls = steps_of(number, steps).map(|step| (step, note()));
    let steps =
        if is_inline { flow.run_many(inline::enqueue_many(calls)) } else { flow.run_many(plain::enqueue_many(calls)) };
    steps.await.into_iter().collect::<Result<(), _>>()?;
    ledger().end_workflow(number);
    Ok(())
}

/// The loop of `examples/agent`.
#[dtq::task(queue = QUEUE)]
pub(crate) async fn agent(flow: &Flow, question: String, turns: usize) -> Result<(), TaskError> {
    let mut conversation = vec![question];
    for _ in 0..turns {
        let reply = flow.run(ask_model::enqueue(conversation.clone())).await?;
        let output = flow.run(call_tool::enqueue()).await?;
        conversation.extend([reply, output]);
    }
    ledger().end_workflow(0);
    Ok(())
}

#[dtq::task(inline)]
pub(crate) async fn ask_model(conversation: Vec<String>) -> String {
    ledger().reply_to(&conversation)
}

#[dtq::task(inline)]
pub(crate) async fn call_tool() -> String {
    message()
}

#[dtq::task(queue = QUEUE)]
pub(crate) async fn await_signal(flow: &Flow, number: usize) {
    let signal = flow.signal(GO).await;
    ledger().end_with_signal(number, Some(signal));
}
