//! Webhooks in ordered groups. Each has metadata, an encrypted secret and an `on_failure` task.
//!
//! The main process enqueues them. `checks.rs` has what must hold at the end.

mod checks;

use std::fmt;
use std::time::Duration;

use anyhow::Context as _;
use dtq::EnqueueError;
use dtq::prelude::*;
use dtq::types::{Status, TaskId};
use fastrand::Rng;
use futures_util::future::join_all;
use serde::{Deserialize, Serialize};
use tokio::time::{sleep, timeout};

use crate::args::Options;
pub(crate) use checks::{Counts, check};

/// The id of the encryption key of all processes.
pub(crate) const KEY_ID: &str = "chaos";

/// The queue of `hook` and `hook_failed`.
const QUEUE: &str = "red";
/// The metadata key whose value is the name of the hook.
const REQUEST: &str = "request";

/// A run has one group for this many tasks.
const TASKS_PER_GROUP: usize = 50;
const HOOKS_PER_GROUP: u32 = 8;

/// The designed end of a hook.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
enum Behavior {
    Succeeds,
    /// Fails in its first two attempts.
    Retries,
    /// Snoozes in every other run, on average.
    Snoozes,
    /// Returns a permanent error.
    Rejected,
    /// Fails in all of its attempts.
    Exhausted,
    /// Fails slowly in its only attempt, so that a fault is likely to end that attempt first.
    Fragile,
}

impl Behavior {
    const ALL: [Self; 6] =
        [Self::Succeeds, Self::Retries, Self::Snoozes, Self::Rejected, Self::Exhausted, Self::Fragile];

    fn max_attempts(self) -> u32 {
        match self {
            Self::Fragile => 1,
            Self::Exhausted => 2,
            Self::Succeeds | Self::Retries | Self::Snoozes | Self::Rejected => 25,
        }
    }

    fn end(self) -> Status {
        match self {
            Self::Succeeds | Self::Retries | Self::Snoozes => Status::Succeeded,
            Self::Rejected | Self::Exhausted | Self::Fragile => Status::DeadLettered,
        }
    }
}

/// The hooks of one customer, in the order in which they are enqueued.
#[derive(Debug)]
pub(crate) struct Group {
    /// When its first hook is enqueued, from the start of the run.
    at: Duration,
    customer: usize,
    hooks: Vec<Behavior>,
}

/// What an `on_failure` task has received. This is its result.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Receipt {
    failed: TaskId,
    error_kind: String,
    request: Option<String>,
    has_token: bool,
}

/// Returns the idempotency key of a hook, which is also its metadata.
fn name(customer: usize, position: usize) -> String {
    format!("hook-{customer}-{position}")
}

fn token_of(customer: usize, position: usize) -> String {
    format!("token-{customer}-{position}")
}

#[dtq::task(queue = "red", group = "{customer}", ordered, on_failure = hook_failed, backoff = fixed("100ms"))]
async fn hook(
    ctx: &Context,
    customer: usize,
    position: usize,
    behavior: Behavior,
    token: Secret<String>,
) -> Result<(), TaskError> {
    if *token.expose() != token_of(customer, position) || ctx.meta(REQUEST) != Some(&name(customer, position)) {
        return Err(TaskError::permanent("the token or the metadata has changed"));
    }

    let millis = if behavior == Behavior::Fragile { 800 } else { 20 };
    sleep(Duration::from_millis(millis)).await;
    match behavior {
        Behavior::Retries if ctx.attempt() <= 2 => Err(TaskError::new("fails on purpose")),
        Behavior::Snoozes if fastrand::bool() => Err(TaskError::snooze(Duration::from_millis(100))),
        Behavior::Succeeds | Behavior::Retries | Behavior::Snoozes => Ok(()),
        Behavior::Rejected => Err(TaskError::permanent("fails permanently on purpose")),
        Behavior::Exhausted | Behavior::Fragile => Err(TaskError::new("fails on purpose")),
    }
}

#[dtq::task(queue = "red", max_attempts = 25, retention = "24h")]
async fn hook_failed(ctx: &Context, failed: FailedTask<hook>) -> Result<Receipt, TaskError> {
    sleep(Duration::from_millis(20)).await;
    Ok(Receipt {
        has_token: *failed.args.token.expose() == token_of(failed.args.customer, failed.args.position),
        request: ctx.meta(REQUEST).map(str::to_owned),
        error_kind: failed.error.kind.to_string(),
        failed: failed.id,
    })
}

pub(crate) fn plan(options: &Options) -> Vec<Group> {
    let mut rng = Rng::with_seed(options.seed.rotate_left(32));
    let count = options.tasks.div_ceil(TASKS_PER_GROUP);
    let group = |customer: usize| Group {
        // The last group also begins while there are faults.
        at: options.span().mul_f64(0.7 * customer as f64 / count as f64),
        customer,
        hooks: (0..HOOKS_PER_GROUP).map(|_| Behavior::ALL[rng.usize(..Behavior::ALL.len())]).collect(),
    };
    (0..count).map(group).collect()
}

/// Enqueues the hooks of all groups.
pub(crate) async fn enqueue_all(client: &Client, options: &Options) -> anyhow::Result<()> {
    let groups = plan(options);
    let calls = join_all(groups.iter().map(|group| group.enqueue(client)));
    timeout(options.span() + options.drain(), calls).await.map(drop).context("the store does not accept the hooks")
}

impl Group {
    /// Enqueues each hook after the store has accepted the previous one, so that lost replies do not change the order.
    async fn enqueue(&self, client: &Client) {
        sleep(self.at).await;
        for (position, behavior) in self.hooks.iter().enumerate() {
            let name = name(self.customer, position);
            loop {
                let token = Secret::new(token_of(self.customer, position));
                let call = hook::enqueue(self.customer, position, *behavior, token).meta(REQUEST, &name);
                match call.max_attempts(behavior.max_attempts()).idempotency_key(name.as_str()).on(client).await {
                    Ok(_) | Err(EnqueueError::InProgress { .. }) => break,
                    Err(_) => sleep(Duration::from_millis(100)).await,
                }
            }
            sleep(Duration::from_millis(50)).await;
        }
    }
}

impl fmt::Display for Group {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { at, customer, hooks } = self;
        write!(f, "{:7.3} s  {QUEUE}: ordered group {customer} {hooks:?}", at.as_secs_f64())
    }
}
