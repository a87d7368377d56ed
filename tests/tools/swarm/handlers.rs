//! The tasks and subscribers. Those with a [`Job`] record each attempt in the ledger, and the others their completed
//! items.

use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use dtq::prelude::*;
use serde::{Deserialize, Serialize};

use crate::database::Database;
use crate::ledger::{End, Event, Execution, Ledger, Receipt, now};
use crate::plan::{Feature, Kind};
use crate::workload::workflows;

pub(crate) const STREAM: &str = "stream";
pub(crate) const CLAIMING: &str = "claiming";
pub(crate) const LIST: &str = "list";

/// The keys that the schedules write.
pub(crate) const SCHEDULES: [&str; 2] = ["tick", "tock"];

/// The metadata key whose value is the key of the item.
pub(crate) const ITEM: &str = "item";

/// Registers the functions of some features, and those that every run uses.
pub(crate) fn register(app: &mut App, features: &[Feature]) {
    app.only_registered().register::<work>().register::<simple>().register::<poison>().register::<poison_failed>();
    for feature in features {
        match feature {
            Feature::PlainFunctions => app.register::<plain>().register::<simple_plain>(),
            Feature::Groups => app.register::<grouped>(),
            Feature::Rates => app.register::<rated>(),
            Feature::OrderedGroups => app.register::<in_order>().register::<in_order_failed>(),
            Feature::OnFailure => app.register::<guarded>().register::<guarded_failed>(),
            Feature::Batches => app.register::<batched>(),
            Feature::Debounce => app.register::<debounced>(),
            Feature::Checkpoints => app.register::<resumed>(),
            Feature::Workflows => workflows::register(app).register::<needs_file>().register::<inline_work>(),
            Feature::Schedules => app.register::<tick>().register::<tock>().register::<nightly>(),
            Feature::Streams => app.subscribe::<on_entry>(),
            Feature::Claiming => app.subscribe::<on_claimed_entry>(),
            Feature::ReliableLists => app.subscribe::<on_value>(),
            _ => app,
        };
    }
}

/// What a task does in its attempts.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Job {
    pub(crate) key: String,
    pub(crate) millis: u64,
    pub(crate) behavior: Behavior,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Behavior {
    #[default]
    Succeeds,
    /// Fails in this many attempts, and then succeeds.
    Fails(u32),
    /// Panics in this many attempts, and then succeeds.
    Panics(u32),
    /// Snoozes in every other execution, on average.
    Snoozes,
    /// Returns a permanent error.
    Rejected,
    /// Fails in all of its attempts.
    Exhausted,
}

impl Job {
    /// Ends an execution as designed. The result of a success is the token of the execution.
    fn finish(&self, ctx: &Context, execution: &mut Execution<'_>) -> Result<String, TaskError> {
        let failure = || (End::Failed, Err(TaskError::new("fails on purpose")));
        let outcome;
        (execution.end, outcome) = match self.behavior {
            Behavior::Exhausted => failure(),
            Behavior::Fails(times) | Behavior::Panics(times) if ctx.attempt() <= times => failure(),
            Behavior::Snoozes if fastrand::bool() => (End::Snoozed, Err(TaskError::snooze(Duration::from_millis(100)))),
            Behavior::Rejected => (End::Rejected, Err(TaskError::permanent("fails on purpose"))),
            _ => (End::Succeeded, Ok(execution.token.clone())),
        };
        assert!(outcome.is_ok() || !matches!(self.behavior, Behavior::Panics(_)), "panics on purpose");
        outcome
    }

    pub(crate) fn secret(&self) -> Secret<String> {
        Secret::new(format!("password of {}", self.key))
    }

    /// Returns the key if the metadata and the secret are those that the task was enqueued with.
    fn verified_key(&self, ctx: &Context, secret: &Secret<String>) -> Option<String> {
        (ctx.meta(ITEM) == Some(&self.key) && secret.expose() == self.secret().expose()).then(|| self.key.clone())
    }
}

async fn pause(millis: u64) {
    tokio::time::sleep(Duration::from_millis(millis)).await;
}

#[dtq::task(queue = "main", backoff = exponential(base = "100ms", cap = "1s", jitter = 0.5))]
pub(crate) async fn work(ctx: &Context, #[state] ledger: &Ledger, job: Job) -> Result<String, TaskError> {
    let mut execution = ledger.begin(ctx, &job.key);
    pause(job.millis).await;
    let token = job.finish(ctx, &mut execution)?;
    if let Some(database) = Database::sometimes() {
        ledger.write(Event::Completing { task: ctx.task_id().clone(), token: token.clone() });
        execution.end = End::Dropped;
        let mut execution = Some(execution);
        // An error would use up an attempt. A repetition after a successful commit must be refused like a lost lease.
        while let Err(error) = complete(ctx, database, &token, &mut execution).await {
            if error.to_string().contains("has lost its lease") {
                return Err(error);
            }
            tracing::warn!(%error, "the completion is repeated");
            pause(20).await;
        }
    }
    Ok(token)
}

#[dtq::task(inline, backoff = fixed("100ms"))]
pub(crate) async fn inline_work(ctx: &Context, #[state] ledger: &Ledger, job: Job) -> Result<String, TaskError> {
    let mut execution = ledger.begin(ctx, &job.key);
    pause(job.millis).await;
    job.finish(ctx, &mut execution)
}

/// Writes the token together with the task's success. The execution ends before the commit, which is its settlement.
async fn complete(
    ctx: &Context,
    database: &Database,
    token: &str,
    execution: &mut Option<Execution<'_>>,
) -> Result<(), TaskError> {
    let mut tx = database.begin().await?;
    ctx.complete_in(&mut tx, token.to_owned()).await?;
    sqlx::query("INSERT INTO writes VALUES ($1, $2)")
        .bind(ctx.task_id().to_string())
        .bind(token)
        .execute(&mut *tx)
        .await?;
    // A fault needs some time to fall between the call and its commit.
    pause(10).await;
    if let Some(mut execution) = execution.take() {
        execution.end = End::Succeeded;
    }
    Ok(tx.commit().await?)
}

#[dtq::task(queue = "threads")]
pub(crate) fn plain(ctx: &Context, #[state] ledger: &Ledger, job: Job) -> Result<String, TaskError> {
    let mut execution = ledger.begin(ctx, &job.key);
    std::thread::sleep(Duration::from_millis(job.millis));
    job.finish(ctx, &mut execution)
}

/// `checks/concurrency.rs` has the same limits.
#[dtq::task(queue = "limited", group = "{customer}", group_concurrency = 2, concurrency = 5)]
pub(crate) async fn grouped(
    ctx: &Context,
    #[state] ledger: &Ledger,
    job: Job,
    customer: u32,
) -> Result<String, TaskError> {
    let _ = customer;
    work(ctx, ledger, job).await
}

/// `checks/rates.rs` has the same limits.
#[dtq::task(queue = "limited", group = "{customer}", group_rate = "5/s, burst 2", rate = "20/s, burst 2")]
pub(crate) async fn rated(
    ctx: &Context,
    #[state] ledger: &Ledger,
    job: Job,
    customer: u32,
) -> Result<String, TaskError> {
    grouped(ctx, ledger, job, customer).await
}

/// The retry delay is long enough for later tasks of the group to arrive.
#[dtq::task(
    queue = "main",
    group = "{customer}",
    ordered(on_dead_letter = "release"),
    on_failure = in_order_failed,
    backoff = fixed("600ms")
)]
pub(crate) async fn in_order(
    ctx: &Context,
    #[state] ledger: &Ledger,
    job: Job,
    secret: Secret<String>,
    customer: u32,
) -> Result<String, TaskError> {
    let _ = customer;
    guarded(ctx, ledger, job, secret).await
}

#[dtq::task(queue = "other", on_failure = guarded_failed, backoff = fixed("100ms"))]
pub(crate) async fn guarded(
    ctx: &Context,
    #[state] ledger: &Ledger,
    job: Job,
    secret: Secret<String>,
) -> Result<String, TaskError> {
    job.verified_key(ctx, &secret).ok_or_else(|| TaskError::permanent("the secret or the metadata has changed"))?;
    work(ctx, ledger, job).await
}

#[dtq::task(queue = "main", on_failure = poison_failed)]
pub(crate) async fn poison(#[state] ledger: &Ledger) {
    pause(200).await;
    ledger.fault(Kind::Poison, &ledger.process, now());
    std::process::abort();
}

#[dtq::task(queue = "main", max_attempts = 100, retention = "24h")]
async fn in_order_failed(ctx: &Context, #[state] ledger: &Ledger, failed: FailedTask<in_order>) {
    record_failure(ctx, ledger, &failed, failed.args.job.verified_key(ctx, &failed.args.secret));
    pause(20).await;
}

#[dtq::task(queue = "other", max_attempts = 100, retention = "24h")]
async fn guarded_failed(ctx: &Context, #[state] ledger: &Ledger, failed: FailedTask<guarded>) {
    record_failure(ctx, ledger, &failed, failed.args.job.verified_key(ctx, &failed.args.secret));
}

#[dtq::task(queue = "main", max_attempts = 100, retention = "24h")]
async fn poison_failed(ctx: &Context, #[state] ledger: &Ledger, failed: FailedTask<poison>) {
    record_failure(ctx, ledger, &failed, ctx.meta(ITEM).map(str::to_owned));
    ledger.done(format!("poison-{}/{}", failed.id.queue(), failed.error.kind));
}

fn record_failure<T: Task>(ctx: &Context, ledger: &Ledger, failed: &FailedTask<T>, key: Option<String>) {
    let (handler, error_kind) = (ctx.task_id().clone(), failed.error.kind.to_string());
    ledger.write(Event::HandledFailure(Receipt { handler, failed: failed.id.clone(), error_kind, key }));
}

#[dtq::task(queue = "main")]
pub(crate) async fn simple(#[state] ledger: &Ledger, key: String, millis: u64) {
    pause(millis).await;
    ledger.done(key);
}

#[dtq::task(queue = "threads")]
pub(crate) fn simple_plain(#[state] ledger: &Ledger, key: String, millis: u64) {
    std::thread::sleep(Duration::from_millis(millis));
    ledger.done(key);
}

/// Fails permanently until the main process creates a file in the folder of the run.
#[dtq::task(queue = "other")]
pub(crate) async fn needs_file(file: String) -> Result<(), TaskError> {
    if Path::new(&file).exists() { Ok(()) } else { Err(TaskError::permanent("fails on purpose")) }
}

#[dtq::task(queue = "main", batch(size = 4, wait = "500ms"))]
pub(crate) async fn batched(#[state] ledger: &Ledger, #[each] keys: Vec<String>) {
    pause(50).await;
    keys.into_iter().for_each(|key| ledger.done(key));
}

#[dtq::task(queue = "other", debounce(key = "{subject}", wait = "300ms", max_wait = "2s"))]
pub(crate) async fn debounced(#[state] ledger: &Ledger, subject: String, version: u32) {
    ledger.done(format!("{subject}/{version}"));
}

#[dtq::task(queue = "other")]
pub(crate) async fn resumed(ctx: &Context, #[state] ledger: &Ledger, key: String) -> Result<(), TaskError> {
    for part in ctx.last_checkpoint()?.unwrap_or(0)..3_u32 {
        pause(100).await;
        ctx.progress(f64::from(part) / 3.0, "working");
        ctx.log(format!("part {part} is done"));
        ctx.checkpoint(&(part + 1))?;
        ctx.flush().await?;
    }
    ledger.done(key);
    Ok(())
}

#[dtq::task(queue = "main", every = "1s", max_attempts = 100, retention = "5m")]
async fn tick(#[state] ledger: &Ledger) {
    ledger.done(SCHEDULES[0]);
}

#[dtq::task(queue = "other", every = "2s", max_attempts = 100, retention = "5m")]
async fn tock(#[state] ledger: &Ledger) {
    ledger.done(SCHEDULES[1]);
}

/// A schedule that is hardly ever due, and still checked.
#[dtq::task(queue = "main", cron = "30 2 * * *")]
async fn nightly() {}

/// Requests a retry in the first attempt of some messages.
async fn handle(ledger: &Ledger, key: String, meta: &Message) -> Outcome {
    pause(100).await;
    if meta.attempt() == 1 && key.ends_with('0') {
        return Outcome::Retry;
    }
    ledger.done(key);
    Outcome::Ack
}

#[dtq::subscriber(stream = "stream", group = "swarm", min_idle = "2s")]
async fn on_entry(key: String, meta: &Message, #[state] ledger: &Ledger) -> Outcome {
    handle(ledger, key, meta).await
}

#[dtq::subscriber(claiming = "claiming", group = "swarm", min_idle = "2s")]
async fn on_claimed_entry(key: String, meta: &Message, #[state] ledger: &Ledger) -> Outcome {
    handle(ledger, key, meta).await
}

#[dtq::subscriber(reliable_list = "list", min_idle = "2s")]
async fn on_value(key: String, meta: &Message, #[state] ledger: &Ledger) -> Result<(), TaskError> {
    static DELIVERIES: AtomicU64 = AtomicU64::new(0);
    let delivery = DELIVERIES.fetch_add(1, Ordering::Relaxed);
    ledger.write(Event::Received(delivery));
    // In many parts, so that a frozen worker reads new values before it settles the old ones.
    for _ in 0..20 {
        pause(40).await;
    }
    ledger.done(key);
    ledger.write(Event::Settling(delivery));
    if meta.ack().await.is_ok() {
        ledger.write(Event::Settled(delivery));
    }
    Ok(())
}
