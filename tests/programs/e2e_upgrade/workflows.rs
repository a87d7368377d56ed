//! Workflows that wait in each way. The recorded histories replay against this code, so its steps must not change.

use dtq::prelude::*;
use dtq::{Call, StepError};

use crate::tasks::{Act, LONG, numbered, perform, work};

pub(crate) const GO: Signal<String> = Signal::new("go");

pub(crate) fn call(name: impl Into<String>, act: Act) -> Call<work> {
    work::enqueue(name.into(), act)
}

async fn step(flow: &Flow, name: impl Into<String>) -> Result<String, StepError> {
    flow.run(call(name, Act::Succeeds)).await
}

#[dtq::task(timeout = "1d")]
pub(crate) async fn sleeps(flow: &Flow, name: String) -> Result<String, TaskError> {
    flow.log("falls asleep");
    flow.finally(call(format!("{name}: final step"), Act::Succeeds));
    let result = step(flow, format!("{name}: before")).await?;
    flow.sleep(LONG).await;
    Ok(step(flow, format!("{name}: woke with the {result}")).await?)
}

#[dtq::task(timeout = "90m")]
pub(crate) async fn times_out(flow: &Flow) -> Result<String, TaskError> {
    flow.compensate(call("timeout: undone", Act::Succeeds));
    Ok(flow.signal(GO).await)
}

#[dtq::task(idempotency_key = "{name}")]
pub(crate) async fn listens(flow: &Flow, name: String) -> Result<String, TaskError> {
    let is_patched = flow.patched("greeting");
    let answer = dtq::select! {
        answer = flow.signal(GO) => answer,
        () = flow.sleep(LONG) => "nothing".to_owned(),
    };
    Ok(step(flow, format!("{name}: heard {answer}, patched {is_patched}")).await?)
}

#[dtq::task]
pub(crate) async fn fans_out(flow: &Flow) -> Result<String, TaskError> {
    let acts = [Act::Succeeds, Act::Hangs, Act::Retries];
    let steps = flow.run_many(work::enqueue_many(acts.map(|act| (format!("fan-out: {act:?}"), act))));
    flow.enqueue(call("fan-out: detached", Act::Succeeds).delay(LONG));
    let results = steps.await.into_iter().flatten().count();
    Ok(step(flow, format!("fan-out: has {results} results")).await?)
}

#[dtq::task]
pub(crate) async fn parent(flow: &Flow) -> Result<String, TaskError> {
    flow.run(sleeps::enqueue("child".into())).await?;
    Ok(step(flow, "parent: after the child").await?)
}

#[dtq::task]
pub(crate) async fn continues(flow: &Flow, round: u32) -> Result<(), TaskError> {
    flow.run(call(format!("round {round}"), if round == 2 { Act::Hangs } else { Act::Succeeds })).await?;
    if round == 3 { Ok(()) } else { flow.continue_as_new(continues::enqueue(round + 1)).await }
}

/// Is undone after its third step. `forward` is the act of that step, and `back` that of the first compensation to run.
#[dtq::task]
pub(crate) async fn saga(flow: &Flow, name: String, forward: Act, back: Act) -> Result<(), TaskError> {
    let part = |part: &str, act| call(format!("{name}: {part}"), act);
    flow.run(part("reserve", Act::Succeeds)).compensate(part("release", Act::Succeeds)).await?;
    flow.run(part("charge", Act::Succeeds)).compensate(part("refund", back)).await?;
    flow.run(part("check", forward)).await?;
    Err(TaskError::cancel("out of stock"))
}

#[dtq::task]
pub(crate) async fn fails_after_its_pivot(flow: &Flow) -> Result<String, TaskError> {
    flow.run(call("pivot", Act::Succeeds)).pivot().await?;
    Ok(flow.run(call("after the pivot", Act::Dies)).await?)
}

#[dtq::task]
pub(crate) async fn two_numbers(flow: &Flow, first: u64) -> Result<(), TaskError> {
    flow.run(numbered::enqueue(first)).await?;
    Ok(flow.run(numbered::enqueue(first + 1)).await?)
}

/// For a commit that has no inline steps, the option is removed.
#[dtq::task(inline, backoff = fixed("2h"))]
async fn inline_step(ctx: &Context, name: String, act: Act) -> Result<String, TaskError> {
    ctx.log(format!("{name} begins"));
    ctx.flush().await?;
    perform(&name, act).await
}

#[dtq::task]
pub(crate) async fn has_inline_steps(flow: &Flow, act: Act) -> Result<String, TaskError> {
    let result = flow.run(inline_step::enqueue(format!("inline {act:?}: first"), Act::Succeeds)).await?;
    Ok(flow.run(inline_step::enqueue(format!("inline {act:?}: second, with the {result}"), act)).await?)
}
