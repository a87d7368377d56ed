//! The tasks. Each run records its start and its end in the ledger of its process.

use std::time::Duration;

use dtq::prelude::*;
use dtq::types::{Delay, NewTask, Policy, Priority};
use dtq::{Call, Task};
use futures_util::future::join_all;
use tokio::time::sleep;

use crate::ledger::{End, Ledger};
use crate::plan::{Design, Planned, QUEUES};

/// Works for a while. The result names the run.
#[dtq::task]
pub(crate) async fn steady(ctx: &Context, #[state] ledger: &Ledger, key: String, ms: u64) -> String {
    let run = ledger.begin(key, ctx.attempt());
    sleep(Duration::from_millis(ms)).await;
    run.ends(End::Ok)
}

/// The same for a customer, with limits. See `limits.rs`.
#[dtq::task(queue = "limited", group = "{customer}", group_concurrency = 2, concurrency = 5)]
async fn limited(ctx: &Context, #[state] ledger: &Ledger, key: String, ms: u64, customer: u32) -> String {
    let _ = customer;
    steady(ctx, ledger, key, ms).await
}

/// The same with rates. See `starts.rs`.
#[dtq::task(queue = "limited", group = "{customer}", group_rate = "5/s", rate = "20/s", burst = 2)]
async fn rated(ctx: &Context, #[state] ledger: &Ledger, key: String, ms: u64, customer: u32) -> String {
    limited(ctx, ledger, key, ms, customer).await
}

/// The same as a plain function, which blocks its thread.
#[dtq::task]
fn plain(ctx: &Context, #[state] ledger: &Ledger, key: String, ms: u64) -> String {
    let run = ledger.begin(key, ctx.attempt());
    std::thread::sleep(Duration::from_millis(ms));
    run.ends(End::Ok)
}

/// Fails in its first attempts.
#[dtq::task(backoff = exponential(base = "100ms", cap = "1s", jitter = 0.5))]
async fn flaky(
    ctx: &Context,
    #[state] ledger: &Ledger,
    key: String,
    ms: u64,
    failures: u32,
) -> Result<String, TaskError> {
    let run = ledger.begin(key, ctx.attempt());
    sleep(Duration::from_millis(ms)).await;
    if ctx.attempt() <= failures {
        run.ends(End::Failed);
        return Err(TaskError::new("fails on purpose"));
    }
    Ok(run.ends(End::Ok))
}

/// Panics in its first attempts.
#[dtq::task(backoff = fixed("150ms"))]
async fn panics(ctx: &Context, #[state] ledger: &Ledger, key: String, ms: u64, panics: u32) -> String {
    let run = ledger.begin(key, ctx.attempt());
    sleep(Duration::from_millis(ms)).await;
    assert!(ctx.attempt() > panics, "panics on purpose");
    run.ends(End::Ok)
}

/// Fails permanently in its first attempt.
#[dtq::task]
pub(crate) async fn permanent(
    ctx: &Context,
    #[state] ledger: &Ledger,
    key: String,
    ms: u64,
) -> Result<String, TaskError> {
    let run = ledger.begin(key, ctx.attempt());
    sleep(Duration::from_millis(ms)).await;
    run.ends(End::Permanent);
    Err(TaskError::permanent("fails permanently on purpose"))
}

/// Calls steps in all queues: the first half at the same time, the others one after another. Returns the run of each.
#[dtq::task]
async fn errand(flow: &Flow, key: String, ms: u64, steps: u32) -> Result<Vec<String>, TaskError> {
    let step = |n: u32| {
        let call = steady::enqueue(step_key(&key, n), ms).queue(QUEUES[n as usize % QUEUES.len()]);
        flow.run(call.max_attempts(Design::Steady.max_attempts()))
    };
    let together = join_all((0..steps / 2).map(step)).await;
    let mut runs = together.into_iter().collect::<Result<Vec<_>, _>>()?;
    for n in steps / 2..steps {
        runs.push(step(n).await?);
    }
    Ok(runs)
}

/// The name of a step in the ledgers.
pub(crate) fn step_key(workflow: &str, n: u32) -> String {
    format!("{workflow}/{n}")
}

/// Creates the task to enqueue.
pub(crate) fn new_task(planned: &Planned) -> anyhow::Result<NewTask> {
    let key = planned.key.clone();
    let ms = planned.ms;
    let (task, payload) = match planned.design {
        Design::Steady | Design::Long | Design::Expiring => encoded(&steady::enqueue(key, ms))?,
        Design::Limited { customer } => encoded(&limited::enqueue(key, ms, customer))?,
        Design::Rated { customer } => encoded(&rated::enqueue(key, ms, customer))?,
        Design::Plain => encoded(&plain::enqueue(key, ms))?,
        Design::Flaky { failures } => encoded(&flaky::enqueue(key, ms, failures))?,
        Design::Hopeless { .. } => encoded(&flaky::enqueue(key, ms, u32::MAX))?,
        Design::Panics { panics: times } => encoded(&panics::enqueue(key, ms, times))?,
        Design::Permanent => encoded(&permanent::enqueue(key, ms))?,
        Design::Workflow { steps } => encoded(&errand::enqueue(key, ms, steps))?,
    };
    let mut task = NewTask::new(planned.queue.clone(), task, payload);
    task.group = planned.design.customer().map(|customer| customer.to_string());
    task.priority = Priority::new(planned.priority)?;
    task.delay = planned.delay.map_or(Delay::None, Delay::After);
    task.policy = policy(planned);
    Ok(task.idempotent(planned.key.as_str()))
}

fn encoded<T: Task>(call: &Call<T>) -> anyhow::Result<(String, Vec<u8>)> {
    Ok((T::DEF.name.to_owned(), call.args().to_payload().map_err(anyhow::Error::msg)?.into()))
}

fn policy(planned: &Planned) -> Policy {
    let mut policy = Policy::DEFAULT;
    policy.max_attempts = planned.design.max_attempts();
    policy.dead_letter = planned.design.dead_letter();
    policy.ttl = planned.ttl;
    policy
}
